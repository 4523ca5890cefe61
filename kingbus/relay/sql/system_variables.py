"""Defines the MySQL system variables that the relay offers to clients, and stores the values that each session sets.

A name that is not in `SYSTEM_VARIABLE_DEFINITIONS` raises error 1193 and is missing from SHOW VARIABLES, so clients
conclude that the feature does not exist. That is intended for the variables of cloud vendors, and for the semi-sync
variables while semi-sync is disabled. MySQL's GTID variables exist only if the source is MySQL, and MariaDB's only if
the source is MariaDB.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final, Protocol

from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
from kingbus.mysql.protocol import result_charsets
from kingbus.mysql.protocol.errors import (
    MySQLError,
    not_supported_error,
    privilege_required_error,
    read_only_variable_error,
    unknown_character_set_error,
    unknown_system_variable_error,
    wrong_variable_value_error,
)
from kingbus.mysql.protocol.memory import Share, variable_value_memory_bytes
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.server_info import VARIABLES_READ_FROM_SOURCE


class SystemVariableValueProvider(Protocol):
    """The facts about the relay from which system variables such as server_id, version and gtid_executed get their
    values.
    """

    @property
    def server_id(self) -> int: ...
    @property
    def server_uuid(self) -> str: ...
    @property
    def version(self) -> str: ...
    @property
    def gtid_mode(self) -> str: ...
    @property
    def binlog_checksum(self) -> str: ...
    @property
    def hostname(self) -> str: ...
    @property
    def port(self) -> int: ...
    @property
    def reached_at(self) -> tuple[str, int]: ...
    @property
    def flavor(self) -> str: ...
    @property
    def group_name(self) -> str: ...
    def gtid_binlog_pos(self) -> str: ...
    def gtid_binlog_state(self) -> str: ...
    def gtid_executed(self) -> str: ...
    def gtid_purged(self) -> str: ...
    def waived_gtids(self) -> str: ...
    def gtids_by_position(self) -> str: ...
    def copies(self) -> str: ...
    def variable(self, name: str) -> CellValue: ...


class VariableOrigin(Enum):
    """Where the relay gets the value of a system variable: from the source, from its own state, from a constant, or
    from the client's session.
    """

    SOURCE = "the source, at the receiver's last connection; MySQL's default before"
    RELAY = "this relay; never NULL, because that would crash replicas"
    FIXED = "the same for every relay"
    SESSION = "the connection, which may set it without effect; initially MySQL's default"


class VariableAvailability(Enum):
    """The condition under which the relay offers a system variable, such as the source being MariaDB. Otherwise,
    reading the variable raises error 1193.
    """

    NOTHING = ""
    MYSQL = "a source of this flavor"
    MARIADB = "a source of that flavor"
    SEMI_SYNC = "a connection that is offered it"
    SOURCE_LIST = "a replica that requests the cluster's nodes"
    OLD_MYSQL = "a source of that flavor before 8.3"


@dataclass(frozen=True, slots=True, kw_only=True)
class SystemVariableDefinition:
    """Defines one MySQL system variable that the relay offers: where its value comes from, and either a default `value`
    or a function `read` that computes the value.

    Clients do not see the variable unless `existence_condition` is met.
    """

    origin: VariableOrigin
    value: CellValue = None
    read: Callable[[SystemVariableValueProvider], CellValue] | None = None
    existence_condition: VariableAvailability = VariableAvailability.NOTHING
    is_enum: bool = False
    """Whether the variable is an enumeration with more values than ON and OFF, so that SELECT returns it as
    a string.
    """

    @property
    def is_boolean(self) -> bool:
        """Whether the variable is a boolean, which SELECT returns as 1 or 0 and SHOW as ON or OFF."""
        return self.value in {"ON", "OFF"} and not self.is_enum


def _define_relay_computed_variable(
    read: Callable[[SystemVariableValueProvider], CellValue],
) -> SystemVariableDefinition:
    return SystemVariableDefinition(origin=VariableOrigin.RELAY, read=read)


def _restrict_variable_to_mysql(variable: SystemVariableDefinition) -> SystemVariableDefinition:
    return replace(variable, existence_condition=VariableAvailability.MYSQL)


def _restrict_variable_to_mariadb(variable: SystemVariableDefinition) -> SystemVariableDefinition:
    return replace(variable, existence_condition=VariableAvailability.MARIADB)


def _restrict_variable_to_semi_sync(variable: SystemVariableDefinition) -> SystemVariableDefinition:
    return replace(variable, existence_condition=VariableAvailability.SEMI_SYNC)


def _restrict_to_mysql_before_8_3(variable: SystemVariableDefinition) -> SystemVariableDefinition:
    return replace(variable, existence_condition=VariableAvailability.OLD_MYSQL)


def _restrict_to_auto_failover(variable: SystemVariableDefinition) -> SystemVariableDefinition:
    return replace(variable, existence_condition=VariableAvailability.SOURCE_LIST)


def _mark_variable_as_enum(variable: SystemVariableDefinition) -> SystemVariableDefinition:
    return replace(variable, is_enum=True)


def _define_variable_read_from_source(value: CellValue) -> SystemVariableDefinition:
    return SystemVariableDefinition(origin=VariableOrigin.SOURCE, value=value)


def _define_constant_variable(value: CellValue) -> SystemVariableDefinition:
    return SystemVariableDefinition(origin=VariableOrigin.FIXED, value=value)


def _session(value: CellValue) -> SystemVariableDefinition:
    return SystemVariableDefinition(origin=VariableOrigin.SESSION, value=value)


SYSTEM_VARIABLE_DEFINITIONS: Final[Mapping[str, SystemVariableDefinition]] = {
    **{name: _define_variable_read_from_source(value) for name, value in VARIABLES_READ_FROM_SOURCE.items()},
    "auto_increment_increment": _session(1),
    "auto_increment_offset": _session(1),
    "autocommit": _session("ON"),
    "big_tables": _session("OFF"),
    "binlog_checksum": _define_relay_computed_variable(lambda properties: properties.binlog_checksum),
    "binlog_encryption": _define_constant_variable("OFF"),
    "binlog_expire_logs_seconds": _define_constant_variable(0),
    "character_set_client": _session("utf8mb4"),
    "character_set_connection": _session("utf8mb4"),
    "character_set_database": _session("utf8mb4"),
    "character_set_results": _session("utf8mb4"),
    "character_set_system": _define_constant_variable("utf8mb3"),
    "collation_connection": _session("utf8mb4_0900_ai_ci"),
    "collation_database": _session("utf8mb4_0900_ai_ci"),
    "completion_type": _session("NO_CHAIN"),
    "enforce_gtid_consistency": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: "ON" if properties.gtid_mode == "ON" else "OFF")
    ),
    "error_count": _define_constant_variable(0),
    "event_scheduler": _mark_variable_as_enum(_define_constant_variable("OFF")),
    "expire_logs_days": _define_constant_variable(0),
    "foreign_key_checks": _session("ON"),
    "general_log": _define_constant_variable("OFF"),
    "group_concat_max_len": _session(1024),
    "group_replication_group_name": _restrict_to_auto_failover(
        _define_relay_computed_variable(lambda properties: properties.group_name)
    ),
    "gtid_binlog_pos": _restrict_variable_to_mariadb(
        _define_relay_computed_variable(lambda properties: properties.gtid_binlog_pos())
    ),
    "gtid_binlog_state": _restrict_variable_to_mariadb(
        _define_relay_computed_variable(lambda properties: properties.gtid_binlog_state())
    ),
    "gtid_current_pos": _restrict_variable_to_mariadb(
        _define_relay_computed_variable(lambda properties: properties.gtid_binlog_pos())
    ),
    "gtid_domain_id": _restrict_variable_to_mariadb(_define_constant_variable(0)),
    "gtid_executed": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: properties.gtid_executed())
    ),
    "gtid_mode": _restrict_variable_to_mysql(_define_relay_computed_variable(lambda properties: properties.gtid_mode)),
    "gtid_next": _session("AUTOMATIC"),
    "gtid_owned": _define_constant_variable(""),
    "gtid_purged": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: properties.gtid_purged())
    ),
    "gtid_slave_pos": _restrict_variable_to_mariadb(
        _define_relay_computed_variable(lambda properties: properties.gtid_binlog_pos())
    ),
    "gtid_strict_mode": _restrict_variable_to_mariadb(_define_constant_variable("ON")),
    "have_openssl": _define_constant_variable("YES"),
    "have_ssl": _define_constant_variable("YES"),
    "hostname": _define_relay_computed_variable(lambda properties: properties.hostname),
    "identity": _session(0),
    "information_schema_stats_expiry": _session(86400),
    "init_connect": _define_constant_variable(""),
    "innodb_lock_wait_timeout": _session(50),
    "innodb_read_only": _define_constant_variable("ON"),
    "interactive_timeout": _session(28800),
    "kingbus_copies": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: properties.copies())
    ),
    "kingbus_gtids_by_position": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: properties.gtids_by_position())
    ),
    "kingbus_waived_gtids": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: properties.waived_gtids())
    ),
    "lc_messages": _session("en_US"),
    "lc_time_names": _session("en_US"),
    "license": _define_constant_variable("Apache-2.0"),
    "lock_wait_timeout": _session(31536000),
    "log_bin": _define_constant_variable("ON"),
    "log_bin_basename": _define_constant_variable(""),
    "log_replica_updates": _define_constant_variable("ON"),
    "log_slave_updates": _define_constant_variable("ON"),
    "master_info_repository": _restrict_to_mysql_before_8_3(_define_constant_variable("TABLE")),
    "max_allowed_packet": _session(16 << 20),
    "max_connections": _define_constant_variable(0),
    "max_execution_time": _session(0),
    "net_buffer_length": _session(16384),
    "net_read_timeout": _session(30),
    "net_retry_count": _session(10),
    "net_write_timeout": _session(60),
    "offline_mode": _define_constant_variable("OFF"),
    "optimizer_switch": _session(""),
    "performance_schema": _define_constant_variable("OFF"),
    "port": _define_relay_computed_variable(lambda properties: properties.port),
    "protocol_version": _define_constant_variable(10),
    "query_cache_size": _define_constant_variable(0),
    "query_cache_type": _mark_variable_as_enum(_define_constant_variable("OFF")),
    "read_only": _define_constant_variable("ON"),
    "relay_log_info_repository": _restrict_to_mysql_before_8_3(_define_constant_variable("TABLE")),
    "replica_net_timeout": _define_constant_variable(60),
    "report_host": _define_relay_computed_variable(lambda properties: properties.reached_at[0]),
    "report_port": _define_relay_computed_variable(lambda properties: properties.reached_at[1]),
    "rpl_semi_sync_master_enabled": _restrict_variable_to_semi_sync(_define_constant_variable("ON")),
    "rpl_semi_sync_source_enabled": _restrict_variable_to_semi_sync(_define_constant_variable("ON")),
    "server_id": _define_relay_computed_variable(lambda properties: properties.server_id),
    "server_id_bits": _define_constant_variable(32),
    "server_uuid": _restrict_variable_to_mysql(
        _define_relay_computed_variable(lambda properties: properties.server_uuid)
    ),
    "session_track_gtids": _mark_variable_as_enum(_session("OFF")),
    "session_track_schema": _session("ON"),
    "session_track_state_change": _session("OFF"),
    "skip_name_resolve": _define_constant_variable("ON"),
    "slave_net_timeout": _define_constant_variable(60),
    "slow_query_log": _define_constant_variable("OFF"),
    "socket": _define_constant_variable(""),
    "sql_auto_is_null": _session("OFF"),
    "sql_big_selects": _session("ON"),
    "sql_log_bin": _session("ON"),
    "sql_mode": _session(
        "ONLY_FULL_GROUP_BY,STRICT_TRANS_TABLES,NO_ZERO_IN_DATE,NO_ZERO_DATE,"
        "ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION"
    ),
    "sql_notes": _session("ON"),
    "sql_quote_show_create": _session("ON"),
    "sql_safe_updates": _session("OFF"),
    "sql_select_limit": _session((1 << 64) - 1),
    "sql_warnings": _session("OFF"),
    "super_read_only": _define_constant_variable("ON"),
    "sync_binlog": _define_constant_variable(1),
    "system_time_zone": _define_constant_variable("UTC"),
    "time_zone": _session("SYSTEM"),
    "timestamp": _session(0),
    "transaction_isolation": _session("REPEATABLE-READ"),
    "transaction_read_only": _session("OFF"),
    "tx_isolation": _session("REPEATABLE-READ"),
    "tx_read_only": _session("OFF"),
    "unique_checks": _session("ON"),
    "version": _define_relay_computed_variable(lambda properties: properties.version),
    "version_comment": _define_constant_variable("kingbus, a relay of binary logs"),
    "version_compile_machine": _define_constant_variable(""),
    "version_compile_os": _define_constant_variable("Linux"),
    "wait_timeout": _session(28800),
    "warning_count": _define_constant_variable(0),
}

_TLS_SUPPORT_VARIABLES: Final = frozenset({"have_openssl", "have_ssl"})


class SystemVariables:
    """The MySQL system variables of one client session: the relay's global values, overlaid with the values that the
    client has SET.
    """

    __slots__ = (
        "_has_source_list",
        "_offers_semi_sync",
        "_offers_tls",
        "_properties",
        "_session",
        "_share",
        "overridden",
        "switched_off",
    )

    def __init__(
        self,
        properties: SystemVariableValueProvider,
        *,
        offers_semi_sync: bool = False,
        offers_tls: bool = False,
        has_source_list: bool = False,
    ) -> None:
        self._properties = properties
        self._offers_tls = offers_tls
        self._offers_semi_sync = offers_semi_sync
        self._has_source_list = has_source_list
        self._session: dict[str, CellValue] = {}
        self._share = Share()
        self.switched_off: frozenset[str] = frozenset()
        """The names of boolean system variables that are reported as OFF during the current statement only, for the
        sake of third-party failover tools; see `queries`.
        """
        self.overridden: Mapping[str, CellValue] = {}
        """System variable values that replace the relay's own values during the current statement, when the relay
        answers a query on behalf of the source server.
        """

    def _variable_exists(self, variable: SystemVariableDefinition) -> bool:
        match variable.existence_condition:
            case VariableAvailability.OLD_MYSQL:
                is_old = parse_server_version(self._properties.version).is_mysql_before(8, 3)
                return is_old and self._properties.flavor == MYSQL
            case VariableAvailability.MYSQL:
                return self._properties.flavor == MYSQL
            case VariableAvailability.MARIADB:
                return self._properties.flavor == MARIADB
            case VariableAvailability.SEMI_SYNC:
                return self._offers_semi_sync
            case VariableAvailability.SOURCE_LIST:
                return self._has_source_list
            case VariableAvailability.NOTHING:
                return True

    def list_variable_names(self) -> list[str]:
        """Return the sorted names of all variables that exist for this session."""
        return sorted(name for name, variable in SYSTEM_VARIABLE_DEFINITIONS.items() if self._variable_exists(variable))

    def get(self, name: str, scope: str = "") -> CellValue:
        """Return a variable's value as SHOW VARIABLES shows it. Raises error 1193 for an unknown name."""
        variable = SYSTEM_VARIABLE_DEFINITIONS.get(name)
        if variable is None or not self._variable_exists(variable):
            raise unknown_system_variable_error(name)
        if name in self.switched_off:
            return "OFF"
        if name in self.overridden:
            return self.overridden[name]
        if variable.read is not None:
            return variable.read(self._properties)
        if name in _TLS_SUPPORT_VARIABLES and not self._offers_tls:
            return "DISABLED"
        if variable.origin is VariableOrigin.SESSION and scope != "global" and name in self._session:
            return self._session[name]
        if variable.origin is VariableOrigin.SOURCE:
            said = self._properties.variable(name)
            if isinstance(variable.value, int) and isinstance(said, str) and said.isdecimal():
                return int(said)
            return variable.value if said is None else said
        return variable.value

    def get_for_select(self, name: str, scope: str = "") -> CellValue:
        """Return a variable's value as SELECT shows it, with booleans as 1 and 0. Raises error 1193 for an unknown
        name.
        """
        value = self.get(name, scope)
        if SYSTEM_VARIABLE_DEFINITIONS[name].is_boolean and value in {"ON", "OFF"}:
            return int(value == "ON")
        return value

    @property
    def result_charset(self) -> result_charsets.Charset:
        """The character set in which this session gets results."""
        name = str(self._session.get("character_set_results"))
        return result_charsets.CHARSET_BY_NAME.get(name, result_charsets.UTF8)

    @property
    def client_charset(self) -> result_charsets.Charset:
        """The character set in which this session sends statements and names."""
        name = str(self._session.get("character_set_client"))
        return result_charsets.CHARSET_BY_NAME.get(name, result_charsets.UTF8)

    def use_charsets(self, client: result_charsets.Charset, results: result_charsets.Charset) -> None:
        self.set("character_set_client", client.name, scope="session")
        self.set("character_set_results", results.name, scope="session")

    def set(self, name: str, value: CellValue, *, scope: str, is_admin: bool = False) -> None:
        """Set a variable of this session.

        Raises error 1193 for an unknown name, and 1238 for a read-only variable. SET GLOBAL raises error 1227, or 1235
        for an administrator, because a relay has no global settings.
        """
        variable = SYSTEM_VARIABLE_DEFINITIONS.get(name)
        if variable is None:
            raise unknown_system_variable_error(name)
        if variable.origin is not VariableOrigin.SESSION:
            raise read_only_variable_error(name)
        if scope == "global":
            raise (
                not_supported_error(f"SET GLOBAL {name}")
                if is_admin
                else privilege_required_error("SUPER or SYSTEM_VARIABLES_ADMIN")
            )
        if isinstance(value, str) and len(value) > 4096:
            raise wrong_variable_value_error(name, value)
        if variable.is_boolean:
            value = _parse_on_off_value(name, value)
        elif name.startswith("character_set_"):
            value = _validate_character_set(name, value)
        self._share.set_reserved_bytes(
            self._share.held - variable_value_memory_bytes(self._session.get(name)) + variable_value_memory_bytes(value)
        )
        self._session[name] = value

    def reset_variable_to_default(self, name: str) -> None:
        """Reset a session variable, for SET name = DEFAULT. Raises the same errors as `set`."""
        variable = SYSTEM_VARIABLE_DEFINITIONS.get(name)
        if variable is None or variable.origin is not VariableOrigin.SESSION:
            self.set(name, None, scope="session")
        self._share.set_reserved_bytes(self._share.held - variable_value_memory_bytes(self._session.pop(name, None)))

    def clear(self) -> None:
        """Reset all system variables that the client has SET in this session to their defaults."""
        self._session.clear()
        self._share.set_reserved_bytes(0)


def _validate_character_set(name: str, value: CellValue) -> CellValue:
    """Validate the value assigned to a `character_set_*` variable, which is a character set name or a collation id, and
    return the character set's name. Raises MySQL error 1115 (unknown character set) or 1231 (invalid value).
    """
    if value is None:
        if name != "character_set_results":
            raise wrong_variable_value_error(name, "NULL")
        return None
    if isinstance(value, int):
        value = result_charsets.CHARSET_BY_COLLATION.get(value, result_charsets.UTF8).name
    text = str(value).lower()
    if text not in result_charsets.ACCEPTED_CHARSET_NAMES:
        raise unknown_character_set_error(str(value))
    if name == "character_set_client" and result_charsets.CHARSET_BY_NAME.get(text) in result_charsets.WIDE_CHARSETS:
        raise wrong_variable_value_error(name, text)
    return text


def _parse_on_off_value(name: str, value: CellValue) -> CellValue:
    match str(value).upper():
        case "1" | "ON" | "TRUE":
            return "ON"
        case "0" | "OFF" | "FALSE":
            return "OFF"
        case text:
            error: MySQLError = wrong_variable_value_error(name, text)
            raise error
