"""The global variables that change what applications store, or who may log in, on MySQL and MariaDB.

Left out are those that kingbus sets by a server's role (`read_only`, `event_scheduler`, semi-sync), those of
replication and durability, which `doctor` judges, those that each login overrides, paths, timeouts and tuning.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.mysql.servers.dialect import ReplicationSqlDialect

Version = tuple[int, ...]
_NEVER: Final = (1000,)


class Rule(Enum):
    """Which values of a candidate are as good as the primary's."""

    SAME = auto()
    AT_LEAST = auto()
    """ON counts as more than OFF."""
    AT_LEAST_OR_UNLIMITED = auto()
    """0 means that there is no limit."""
    AT_MOST = auto()


@dataclass(frozen=True, slots=True)
class Setting:
    name: str
    rule: Rule = Rule.SAME
    mysql_sets_since: Version = ()
    mariadb_sets_since: Version = ()
    """The first release that can change the variable while it runs."""
    has_option: bool = True
    can_persist: bool = True
    may_prevent_start: bool = False
    """Whether the option needs something else at the server, such as a plugin."""
    former_name: str = ""

    def is_dynamic(self, dialect: ReplicationSqlDialect) -> bool:
        return dialect.version >= (self.mariadb_sets_since if dialect.is_mariadb else self.mysql_sets_since)


def _each(names: str, rule: Rule = Rule.SAME) -> list[Setting]:
    return [Setting(name, rule) for name in names.split()]


def _static(names: str) -> list[Setting]:
    return [Setting(name, mysql_sets_since=_NEVER, mariadb_sets_since=_NEVER) for name in names.split()]


def _without_option(names: str) -> list[Setting]:
    return [Setting(name, has_option=False) for name in names.split()]


_COMPUTING: Final = (
    # A new character set resets the collation, and so comes first.
    *_each("time_zone sql_mode character_set_server collation_server"),
    *_each("auto_increment_increment auto_increment_offset div_precision_increment group_concat_max_len"),
    *_each("lc_time_names default_week_format block_encryption_mode default_regex_flags max_sort_length"),
)
HANDED_OVER: Final = (*_COMPUTING, Setting("init_connect"))
"""What a promotion gives to the candidate."""
SETTINGS: Final = (
    # The values that a statement computes.
    *_COMPUTING,
    *_each("old_mode character_set_collations windowing_use_high_precision"),
    *_without_option("default_collation_for_utf8mb4 sql_auto_is_null sql_select_limit"),
    *_static("innodb_autoinc_lock_mode"),
    # The tables and indexes that DDL makes.
    Setting("explicit_defaults_for_timestamp", mysql_sets_since=(5, 7, 22), mariadb_sets_since=(10, 10)),
    Setting("default_storage_engine", may_prevent_start=True),
    Setting("enforce_storage_engine", may_prevent_start=True),
    Setting("innodb_encrypt_tables", may_prevent_start=True),
    Setting("default_table_encryption", may_prevent_start=True),
    *_each("innodb_default_row_format innodb_strict_mode innodb_large_prefix mysql56_temporal_format"),
    *_each("sql_generate_invisible_primary_key sql_require_primary_key"),
    Setting("restrict_fk_on_non_standard_key", can_persist=False),
    *_each("system_versioning_alter_history innodb_ft_enable_stopword"),
    *_static("lower_case_table_names disabled_storage_engines ngram_token_size ft_min_word_len ft_max_word_len"),
    *_static("innodb_ft_min_token_size innodb_ft_max_token_size"),
    # What a transaction sees and keeps.
    Setting("transaction_isolation", former_name="tx_isolation"),
    *_each("autocommit completion_type innodb_snapshot_isolation xa_detach_on_prepare enable_cascade_triggers"),
    *_static("innodb_rollback_on_timeout innodb_native_foreign_keys"),
    # The statements that are refused, or cut short.
    *_without_option("foreign_key_checks unique_checks check_constraint_checks sql_safe_updates"),
    *_each("updatable_views_with_limit"),
    *_each("max_allowed_packet local_infile log_bin_trust_function_creators", Rule.AT_LEAST),
    *_each("max_sp_recursion_depth cte_max_recursion_depth max_recursive_iterations", Rule.AT_LEAST),
    # Who may log in, and with which privileges.
    *_each("init_connect activate_all_roles_on_login activate_mandatory_roles mandatory_roles partial_revokes"),
    *_each("automatic_sp_privileges default_password_lifetime secure_auth proxy_protocol_networks"),
    *_each("check_proxy_users mysql_native_password_proxy_users sha256_password_proxy_users"),
    *_each("caching_sha2_password_proxy_users"),
    *_each("max_connections max_password_errors", Rule.AT_LEAST),
    Setting("max_user_connections", Rule.AT_LEAST_OR_UNLIMITED),
    Setting("offline_mode", Rule.AT_MOST),
    Setting("authentication_policy", may_prevent_start=True),
    Setting("disconnect_on_expired_password", mysql_sets_since=_NEVER),
    *_static("skip_name_resolve skip_show_database default_authentication_plugin"),
    Setting("tls_version", mysql_sets_since=_NEVER, mariadb_sets_since=_NEVER, may_prevent_start=True),
    # Last, so that the statements before it still work from a client without TLS.
    *_each("require_secure_transport"),
)
VARIABLE_NAMES: Final = tuple(name for each in SETTINGS for name in (each.name, each.former_name) if name)
