"""Reads a MySQL or MariaDB server's current state, such as its GTID sets, read-only and semi-sync settings and replica
status, into a `DatabaseServerFacts` object. The server is not changed.

Some statements hang while a commit waits for a semi-sync acknowledgement; the module `questions` lists them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.protocol.providers import PROVIDER_VARIABLES, identify_provider
from kingbus.mysql.servers import locks, sighting
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import READ_ONLY_VARIABLES, DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.locks import add_applier_wait
from kingbus.mysql.servers.privileges import BINLOG_STATUS_PRIVILEGES, GROUP_MEMBERS_PRIVILEGES, SEE_REPLICATION, Grants
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES, parse_uptime
from kingbus.mysql.servers.semi_sync import (
    DEFAULT_TRACE_LEVEL,
    SEMI_SYNC_VARIABLE_PREFIX,
    TRACE_LEVEL_OPERATOR_DISABLED_BIT,
    SemiSyncState,
    parse_semi_sync_state,
)
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.servers.survey import binlog_filters

_GROUP_MEMBERS_TABLE: Final = "performance_schema.replication_group_members"
_MYSQLDUMP_IMPORT_SESSIONS_QUERY: Final = (
    "SELECT 1 FROM performance_schema.user_variables_by_thread AS own {}"
    " WHERE own.variable_name = 'OLD_UNIQUE_CHECKS' LIMIT 1"
)
"""A query template that finds sessions which are importing a mysqldump file, recognized by the user variable
@OLD_UNIQUE_CHECKS that such files set. `{}` takes an optional JOIN.
"""
_UNIQUE_CHECKS_OFF_JOIN_SQL: Final = (
    "JOIN performance_schema.variables_by_thread AS now ON now.thread_id = own.thread_id"
    " AND now.variable_name = 'unique_checks' AND now.variable_value = 'OFF'"
)
_RECENTLY_ACTIVE_SESSION_JOIN_SQL: Final = (
    "JOIN performance_schema.threads AS now ON now.thread_id = own.thread_id"
    " AND (processlist_command <> 'Sleep' OR processlist_time < 300)"
)
_PERSISTABLE_READ_ONLY_VARIABLES: Final = ("read_only", "super_read_only")
SERVER_STATE_VARIABLES: Final = (
    *LOG_REPLICA_UPDATES_NAMES,
    *READ_ONLY_VARIABLES,
    *("version", "server_id", "server_uuid", "master_info_repository", "relay_log_info_repository"),
    *("group_replication_group_name", "wsrep_on", "event_scheduler"),
    *("replica_net_timeout", "slave_net_timeout", "max_connections"),
    *sighting.ROW_LOSS_RISK_VARIABLES,
    *PROVIDER_VARIABLES,
)
_VARIABLES_FILTER: Final = (
    f"Variable_name IN {SERVER_STATE_VARIABLES} OR Variable_name LIKE '{SEMI_SYNC_VARIABLE_PREFIX}%'"
)
_SEMI_SYNC_PLUGIN_STATUS: Final = frozenset(("rpl_semi_sync_source_status", "rpl_semi_sync_master_status"))
_STATUS_PATTERNS: Final = ("Rpl_semi_sync_%", "Threads_connected", "Uptime")


@dataclass(frozen=True, slots=True)
class ServerVariables:
    """The parts of a look that make the server list all its variables, which costs more than all the rest."""

    values: Mapping[str, str]
    set_by_hand: frozenset[str] | None = None
    """None if the look has to read it."""


def read_variables(server: AdminServerConnection) -> ServerVariables:
    return ServerVariables(server.show_global_values(f"VARIABLES WHERE {_VARIABLES_FILTER}"))


def look(
    server: AdminServerConnection, *, is_brief: bool = False, variables: ServerVariables | None = None
) -> DatabaseServerFacts:
    """Read a database server's GTID sets, read-only and semi-sync settings, and replica status.
    This call blocks, and raises ServerConnectionLostError and ServerRefusedError.

    With `is_brief`, skip SHOW GRANTS and every query that needs a privilege, because on MariaDB SHOW GRANTS hangs while
    a GRANT waits for a semi-sync acknowledgement. `variables` are read unless they are given.
    """
    are_given, variables = variables is not None, variables or read_variables(server)
    values, set_by_hand = dict(variables.values), frozenset[str]() if is_brief else variables.set_by_hand
    version, server_id = values["version"], int(values["server_id"])
    dialect = ReplicationSqlDialect.from_version_string(version)
    if server.cached_grants is None and not is_brief:
        server.cached_grants = server.read_current_user_grants()
    grants = server.cached_grants or Grants()
    # Some server versions have both `tx_read_only` and its alias `transaction_read_only`. Keep only the first on
    # MariaDB, where kingbus uses it to block writes, and only the second on MySQL.
    values.pop("transaction_read_only" if dialect.is_mariadb else "tx_read_only", None)
    # If the user lacks the privilege for SHOW REPLICA STATUS, skip that statement instead of failing, so that the
    # caller can later report all missing privileges in one error.
    sees_links = grants.has_required_privileges(SEE_REPLICATION, dialect)
    status = _read_status(server, dialect)
    started = server.derive_start_time(parse_uptime(status.get("uptime")))
    semi_sync = parse_semi_sync_state(values, status)
    if are_given and semi_sync is None and not _SEMI_SYNC_PLUGIN_STATUS.isdisjoint(status):
        return look(server, is_brief=is_brief)  # The plugin was installed after the variables had been read.
    persisted = _read_persisted_variables(server) if dialect.supports_set_persist else {}
    if values["read_only"] == "OFF":
        # Ignore `super_read_only` while `read_only` is OFF, because it already shows as ON while the SET statement is
        # still waiting for commits.
        values.pop("super_read_only", None)
    # Note whether commits are waiting for semi-sync. They hold the binary log's lock, so reading the log's status would
    # block.
    is_stuck = semi_sync is not None and semi_sync.waiting
    sees_filters = grants.has_required_privileges(BINLOG_STATUS_PRIVILEGES, dialect)
    if server.cached_binlog_filters is None and sees_filters and not is_stuck:
        server.cached_binlog_filters = binlog_filters(server.ask(dialect.binlog_status_statement))
    may_be_member = bool(values.get("group_replication_group_name")) and not is_brief
    executed, purged = read_executed_and_purged_gtids(server, dialect)
    links = tuple(server.replica_status()) if sees_links else ()
    is_standby = bool(links or values["read_only"] != "OFF") and not (is_brief or is_stuck)
    is_loading = not (is_brief or is_stuck) and _is_importing_mysqldump(server)
    facts = DatabaseServerFacts(
        address=server.address,
        dialect=dialect,
        uuid=derive_server_identity(values.get("server_uuid", ""), server_id),
        server_id=server_id,
        executed=executed,
        purged=purged,
        guards=frozenset(n for n in READ_ONLY_VARIABLES if values.get(n, "OFF") != "OFF"),
        persisted=frozenset(name for name in _PERSISTABLE_READ_ONLY_VARIABLES if persisted.get(name) == "ON"),
        persisted_guard=persisted.get("super_read_only", ""),
        runs_events=values.get("event_scheduler") == "ON",
        filters=sighting.list_replication_filters(values),
        binlog_filters=server.cached_binlog_filters,
        semi_sync=semi_sync,
        persisted_semi_sync=_persisted_semi_sync_variables(semi_sync, persisted),
        configures_semi_sync=dialect.supports_set_persist and _config_enables_semi_sync(server, semi_sync, persisted),
        links=links,
        net_timeout=int(values.get(dialect.net_timeout_variable, 0)),
        has_one_channel="FILE" in {values.get("master_info_repository"), values.get("relay_log_info_repository")},
        is_in_group=values.get("wsrep_on") == "ON" or (may_be_member and _is_replication_group_member(server)),
        unlogged=next((name for name in LOG_REPLICA_UPDATES_NAMES if values.get(name) == "OFF"), ""),
        grants=grants,
        version=version,
        is_managed=identify_provider(address=server.address, version=version, variables=values) is not None,
        started=started,
        skips=sighting.list_applier_skip_settings(values),
        lax_flushing=sighting.list_non_durable_settings(values),
        backup_lock=locks.find_active_backup_lock(server, dialect) if is_standby else "",
        loading="a session is loading a dump" if is_loading else "",
        set_by_hand=_variables_set_at_runtime(server, dialect, semi_sync) if set_by_hand is None else set_by_hand,
        is_full=int(status["threads_connected"]) >= int(values["max_connections"]),
    )
    return add_applier_wait(server, facts)


def add_grants_and_channels(server: AdminServerConnection, brief: DatabaseServerFacts) -> DatabaseServerFacts:
    """Add the login's grants and the replication channels to the result of a brief `look`."""
    grants = server.read_current_user_grants()
    sees_links = grants.has_required_privileges(SEE_REPLICATION, brief.dialect)
    return replace(brief, grants=grants, links=tuple(server.replica_status()) if sees_links else ())


def _read_status(server: AdminServerConnection, dialect: ReplicationSqlDialect) -> dict[str, str]:
    """Read the status variables of a look.

    MySQL computes all of them for any SHOW STATUS, so it is asked once. MariaDB skips those that a plain LIKE rules
    out, some of which take locks.
    """
    filters = [f"LIKE '{each}'" for each in _STATUS_PATTERNS]
    if not dialect.is_mariadb:
        filters = ["WHERE " + " OR ".join(f"Variable_name {each}" for each in filters)]
    found: dict[str, str] = {}
    for each in filters:
        found |= server.show_global_values(f"STATUS {each}")
    return found


def _is_importing_mysqldump(server: AdminServerConnection) -> bool:
    """Return whether some session on the server is importing a mysqldump file. MariaDB does not show when the import
    has finished, so a recently active session counts there.
    """
    # First check only whether any session has set mysqldump's variable @OLD_UNIQUE_CHECKS. That query is much cheaper
    # than the joins below, which check whether the import is still running.
    if not server.run_first_accepted_statement(_MYSQLDUMP_IMPORT_SESSIONS_QUERY.format("")):
        return False
    return bool(
        server.run_first_accepted_statement(
            _MYSQLDUMP_IMPORT_SESSIONS_QUERY.format(_UNIQUE_CHECKS_OFF_JOIN_SQL),
            _MYSQLDUMP_IMPORT_SESSIONS_QUERY.format(_RECENTLY_ACTIVE_SESSION_JOIN_SQL),
        )
    )


def read_executed_and_purged_gtids(
    server: AdminServerConnection, dialect: ReplicationSqlDialect
) -> tuple[GtidSet, GtidSet]:
    """Read the server's executed and purged GTID sets."""
    return parse_gtid_columns(server.rows(f"SELECT {format_gtid_columns(dialect)}")[0], dialect)


def format_gtid_columns(dialect: ReplicationSqlDialect) -> str:
    if dialect.is_mariadb:
        return "@@GLOBAL.gtid_slave_pos, @@GLOBAL.gtid_binlog_pos, @@GLOBAL.gtid_binlog_state"
    return "@@GLOBAL.gtid_purged, @@GLOBAL.gtid_executed"


def parse_gtid_columns(row: Sequence[str], dialect: ReplicationSqlDialect) -> tuple[GtidSet, GtidSet]:
    """Return the executed and purged GTID sets, from the values of `format_gtid_columns`."""
    if not dialect.is_mariadb:
        return GtidSet.parse(row[1]), GtidSet.parse(row[0])
    applied, logged, state = row
    executed = GtidSet.parse(str(MariadbGtidPosition.parse(f"{applied},{logged}")))
    return executed, executed.subtract(GtidSet.parse(state))


def _variables_set_at_runtime(
    server: AdminServerConnection, dialect: ReplicationSqlDialect, semi_sync: SemiSyncState | None
) -> frozenset[str]:
    switch = semi_sync.variable_name_for("enabled") if semi_sync else ""
    if dialect.is_mariadb:
        rows = "information_schema.system_variables WHERE global_value_origin = 'SQL'"
    elif dialect.supports_set_persist:
        rows = "performance_schema.variables_info WHERE variable_source = 'DYNAMIC'"
    else:
        marker = server.rows(f"SELECT @@GLOBAL.{semi_sync.trace_level_variable_name}")[0][0] if semi_sync else 0
        return frozenset([switch] if int(marker) & TRACE_LEVEL_OPERATOR_DISABLED_BIT else [])
    query = f"SELECT LOWER(variable_name) FROM {rows}"  # noqa: S608
    return frozenset(name for (name,) in server.rows(query)) & {*READ_ONLY_VARIABLES, switch}


def _read_persisted_variables(server: AdminServerConnection) -> dict[str, str]:
    rows = server.rows("SELECT variable_name, variable_value FROM performance_schema.persisted_variables")
    return {str(name): {"1": "ON", "0": "OFF"}.get(value, str(value)) for name, value in rows}


def _config_enables_semi_sync(
    server: AdminServerConnection, semi_sync: SemiSyncState | None, persisted: Mapping[str, str]
) -> bool:
    if semi_sync is None:
        return False
    enabled = semi_sync.variable_name_for("enabled")
    if enabled in persisted or semi_sync.trace_level_variable_name in _persisted_semi_sync_variables(
        semi_sync, persisted
    ):
        return (
            persisted.get(enabled) == "OFF" or persisted.get(semi_sync.trace_level_variable_name) == DEFAULT_TRACE_LEVEL
        )
    query = (
        "SELECT 1 FROM performance_schema.variables_info WHERE variable_name = %s"
        " AND variable_source NOT IN ('DYNAMIC', 'PERSISTED')"
    )
    return semi_sync.is_enabled and bool(server.rows(query, (enabled,)))


def _is_replication_group_member(server: AdminServerConnection) -> bool:
    """Return whether the server is a member of a replication group.

    Raises KingbusError if the user may not see the group's members.
    """
    try:
        rows = server.ask(f"SELECT member_state AS state FROM {_GROUP_MEMBERS_TABLE}")  # noqa: S608
    except ServerRefusedError as error:
        if error.is_access_denied:
            server.require_privileges(GROUP_MEMBERS_PRIVILEGES)
        raise
    return any(row["state"] in {"ONLINE", "RECOVERING"} for row in rows)


def _persisted_semi_sync_variables(semi_sync: SemiSyncState | None, persisted: Mapping[str, str]) -> frozenset[str]:
    if semi_sync is None:
        return frozenset()
    marker = (
        [semi_sync.trace_level_variable_name]
        if persisted.get(semi_sync.trace_level_variable_name) == DEFAULT_TRACE_LEVEL
        else []
    )
    return frozenset(persisted.keys() & {*map(semi_sync.variable_name_for, semi_sync.settings), *marker})
