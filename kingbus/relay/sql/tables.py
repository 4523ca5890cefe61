"""Generates the tables of information_schema and performance_schema. Each has the same rows as the matching SHOW
statement, or is empty.

The values of SHOW STATUS come from one table that maps each name to a function that reads its value.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base import metrics
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.errors import (
    MySQLError,
    not_supported_error,
    outside_majority_error,
    relay_has_no_tables_error,
)
from kingbus.mysql.protocol.resultset import CellValue, Column, ResultSet
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.relay.accounts.users import RIGHT_PROCESS, has_any_right
from kingbus.relay.sql import server_lists
from kingbus.relay.sql.server_lists import INFORMATION_SCHEMA
from kingbus.relay.sql.session import SELECTABLE_DATABASES, ClientConnections, Session
from kingbus.relay.sql.source_list import GROUP_REPLICATION_PLUGIN_NAME, build_group_member_rows
from kingbus.relay.sql.syntax_tree import SelectStatement
from kingbus.relay.sql.table_columns import INFORMATION_SCHEMA_COLUMN_SPECS as INFORMATION_TABLES
from kingbus.relay.sql.table_columns import PERFORMANCE_SCHEMA_COLUMN_SPECS as PERFORMANCE_TABLES
from kingbus.relay.sql.table_columns import TABLES_KEEPING_QUERY_COLUMN_CASE, parse_column_specs
from kingbus.relay.sql.user_table import USER_TABLE_COLUMN_SPEC, build_mysql_user_table_rows, build_user_privileges_rows
from kingbus.relay.sql.version_columns import add_version_columns, list_absent_columns

PERFORMANCE_SCHEMA: Final = "performance_schema"
MYSQL_SCHEMA: Final = "mysql"

_PLUGIN_VERSION: Final = "1.0"

Rows = Sequence[Sequence[CellValue]]

SEMI_SYNC_ACK_VARIABLE_PREFIX: Final = "kingbus_semi_sync_acknowledged_"


def _count_binlog_dumps(connections: ClientConnections) -> int:
    return sum(each.command.startswith("Binlog Dump") for each in connections.processes())


def _semi_sync_status_variable_getters() -> dict[str, Callable[[ClientConnections], CellValue]]:
    """Build the table of semi-sync status variables, in both of MySQL's spellings. The relay never waits for a replica,
    so the counters of waiting sessions are 0.
    """
    rows: dict[str, Callable[[ClientConnections], CellValue]] = {}
    for source, replica in (("source", "replica"), ("master", "slave")):
        rows |= {
            f"Rpl_semi_sync_{source}_clients": lambda connections: connections.semi_sync_clients(),
            f"Rpl_semi_sync_{source}_net_waits": lambda _: int(metrics.value("kingbus_dump_semi_sync_acks_total")),
            f"Rpl_semi_sync_{source}_no_tx": lambda _: 0,
            f"Rpl_semi_sync_{source}_status": lambda connections: "ON" if connections.semi_sync_clients() else "OFF",
            f"Rpl_semi_sync_{source}_wait_sessions": lambda _: 0,
            f"Rpl_semi_sync_{replica}_status": lambda connections: (
                "ON" if metrics.semi_sync_is_active(connections.channel_name) else "OFF"
            ),
        }
    return rows


STATUS_VARIABLE_GETTERS: Final[Mapping[str, Callable[[ClientConnections], CellValue]]] = {
    # These status variables describe this relay node, not the source.
    "Binlog_dump_threads": _count_binlog_dumps,
    "Threads_connected": lambda connections: len(connections.processes()),
    "Threads_running": lambda connections: _count_binlog_dumps(connections) + 1,
    "Uptime": lambda connections: connections.uptime_seconds(),
    **_semi_sync_status_variable_getters(),
}


def compute_status_variables(
    connections: ClientConnections, *, tls: tuple[str, str] = ("", "")
) -> dict[str, CellValue]:
    """Return the variables of SHOW STATUS, sorted by name. `tls` is the connection's TLS version and cipher.

    One extra variable per semi-sync replica is appended, with the binlog file and position that the replica
    acknowledged last.
    """
    values = {name: read(connections) for name, read in STATUS_VARIABLE_GETTERS.items()}
    values["Ssl_version"], values["Ssl_cipher"] = tls
    values = dict(sorted(values.items()))
    for replica, (file, position) in sorted(connections.acknowledged().items()):
        name = f"{SEMI_SYNC_ACK_VARIABLE_PREFIX}{replica.replace(' ', '_')}"
        values[name] = f"{file}:{position}" if file else ""
    return values


@dataclass(frozen=True, slots=True)
class GeneratedSystemTable:
    """The columns and rows of a system table, generated for one query."""

    columns: Sequence[Column]
    rows: Rows
    keeps_column_name_spelling: bool = False
    """Whether a result column is named as the table defines it (TABLE_NAME), even if the query spelled the name
    differently (table_name).
    """
    invisible_columns: frozenset[str] = frozenset()
    """The columns that the client's version lacks. `*` leaves them out, but a newer replica may name them."""


def format_value_for_show(value: CellValue) -> str:
    """Format a variable's value as SHOW does, with an empty string for NULL."""
    return "" if value is None else str(value)


def build_system_variable_rows(session: Session, scope: str) -> Rows:
    """Return a row with the name and value of each system variable."""
    variables = session.system_variables
    return [[name, format_value_for_show(variables.get(name, scope))] for name in variables.list_variable_names()]


def build_status_variable_rows(session: Session, connections: ClientConnections) -> Rows:
    """Return a row with the name and value of each status variable."""
    values = compute_status_variables(connections, tls=session.tls)
    return [[name, format_value_for_show(value)] for name, value in values.items()]


def build_processlist_rows(session: Session, connections: ClientConnections) -> Rows:
    """Return a process list row for each connection that the session's user may see."""
    everybody = has_any_right(session.rights, RIGHT_PROCESS)
    return [
        [
            process.thread_id,
            process.user,
            process.host,
            process.database or None,
            process.command,
            process.seconds,
            process.state,
            process.info or None,
        ]
        for process in connections.processes()
        if everybody or process.user == session.user
    ]


def _generate_schemata_rows(session: Session, _connections: ClientConnections) -> Rows:
    variables = session.system_variables
    character_set = variables.get("character_set_server")
    collation = variables.get("collation_server")
    return [["def", INFORMATION_SCHEMA, character_set, collation, None, "NO"]]


def _generate_plugin_rows(session: Session, _connections: ClientConnections) -> Rows:
    license_name = str(session.system_variables.get("license"))
    found = server_lists.show_plugins_result(semi_sync=session.offers_semi_sync, license_name=license_name)
    plugins = list(found.rows)
    if session.source_nodes():
        plugins.append([GROUP_REPLICATION_PLUGIN_NAME, "ACTIVE", "GROUP REPLICATION", None, license_name])
    return [
        [name, _PLUGIN_VERSION, status, kind, _PLUGIN_VERSION, library, None, "kingbus", None, license_name, "ON"]
        for name, status, kind, library, _ in plugins
    ]


def _generate_group_member_rows(session: Session, connections: ClientConnections) -> Rows:
    properties, nodes = session.properties, session.source_nodes()
    if not nodes:
        return ()
    session.has_queried_node_list = True
    is_monitor = not session.user_variables.replica_uuid
    if is_monitor and any(node.is_asked and not node.is_up for node in nodes):
        # The replica's receiver thread must hear of the lost majority, and not its monitor; see `source_list`.
        connections.disconnect_movable_replicas()
        raise outside_majority_error()
    chosen = properties.preferred_node_for_replica(session.replica)
    return build_group_member_rows(nodes, properties.server_uuid, properties.version, chosen=chosen)


def _generate_collation_rows(_session: Session, _connections: ClientConnections) -> Rows:
    return server_lists.show_collation_result().rows


def _generate_character_set_rows(_session: Session, _connections: ClientConnections) -> Rows:
    rows = server_lists.character_sets().rows
    return [[name, collation, description, size] for name, description, collation, size in rows]


def _collation_charset_rows(_session: Session, _connections: ClientConnections) -> Rows:
    return [[*row[:2], row[0], *row[2:4]] for row in server_lists.show_collation_result().rows]


_ROW_GENERATORS_BY_TABLE: Final[dict[tuple[str, str], Callable[[Session, ClientConnections], Rows]]] = {
    (INFORMATION_SCHEMA, "schemata"): _generate_schemata_rows,
    (INFORMATION_SCHEMA, "plugins"): _generate_plugin_rows,
    (INFORMATION_SCHEMA, "processlist"): build_processlist_rows,
    (INFORMATION_SCHEMA, "collations"): _generate_collation_rows,
    (INFORMATION_SCHEMA, "character_sets"): _generate_character_set_rows,
    (INFORMATION_SCHEMA, "collation_character_set_applicability"): _collation_charset_rows,
    (INFORMATION_SCHEMA, "user_privileges"): lambda session, _: build_user_privileges_rows(session),
    (PERFORMANCE_SCHEMA, "global_variables"): lambda session, _: build_system_variable_rows(session, "global"),
    (PERFORMANCE_SCHEMA, "replication_group_members"): _generate_group_member_rows,
    (PERFORMANCE_SCHEMA, "session_variables"): lambda session, _: build_system_variable_rows(session, ""),
    (PERFORMANCE_SCHEMA, "global_status"): build_status_variable_rows,
    (PERFORMANCE_SCHEMA, "session_status"): build_status_variable_rows,
    (PERFORMANCE_SCHEMA, "processlist"): lambda session, connections: [
        [*row, "PRIMARY"] for row in build_processlist_rows(session, connections)
    ],
    (MYSQL_SCHEMA, "user"): lambda session, _: build_mysql_user_table_rows(
        session, parse_column_specs(USER_TABLE_COLUMN_SPEC)
    ),
}
"""The function that generates the rows of each system table. Tables that are not listed here are empty."""

_COLUMN_SPECS_BY_SCHEMA: Final = {
    INFORMATION_SCHEMA: INFORMATION_TABLES,
    PERFORMANCE_SCHEMA: PERFORMANCE_TABLES,
    MYSQL_SCHEMA: {"user": USER_TABLE_COLUMN_SPEC},
}

_TABLES_MOVED_TO_PERF_SCHEMA: Final = frozenset(
    {"global_variables", "session_variables", "global_status", "session_status"}
)
"""Tables of performance_schema that MariaDB and MySQL 5 have in information_schema."""


def require_only_system_tables(query: SelectStatement) -> None:
    """Raise MySQL error 1235 (not supported) if a SELECT reads any table other than the system tables that the relay
    emulates. The session's current database is not taken into account.
    """
    for table in query.tables:
        if table.query is not None:
            require_only_system_tables(table.query)
        elif table.database.lower() == INFORMATION_SCHEMA and table.name.lower() in _TABLES_MOVED_TO_PERF_SCHEMA:
            continue
        elif not any(
            table.name.lower() in names and table.database.lower() in {"", schema}
            for schema, names in _COLUMN_SPECS_BY_SCHEMA.items()
        ):
            raise relay_has_no_tables_error(f"SELECT from {table.name}")
    for other, _ in query.union_queries:
        require_only_system_tables(other)


def _uses_pre_8_system_tables(session: Session) -> bool:
    return session.properties.flavor == MARIADB or parse_server_version(session.properties.version).is_mysql_before(8)


def generate_system_table(
    database: str, name: str, session: Session, connections: ClientConnections
) -> GeneratedSystemTable:
    """Generate the system table with this name.

    An unknown table raises error 1235, because server versions and plugins differ in the tables they have. Error 1109
    (unknown table) is raised only for the tables that MySQL 8 moved to performance_schema.
    """
    schema, table = (database or session.database).lower(), name.lower()
    if schema == INFORMATION_SCHEMA and table in _TABLES_MOVED_TO_PERF_SCHEMA and _uses_pre_8_system_tables(session):
        moved = generate_system_table(PERFORMANCE_SCHEMA, table, session, connections)
        named = [[str(variable).upper(), value] for variable, value in moved.rows]
        return GeneratedSystemTable(moved.columns, named)
    description = _COLUMN_SPECS_BY_SCHEMA.get(schema, {}).get(table)
    if description is None:
        # Backup programs such as mysqldump read information_schema.files, so answer with an error which explains that a
        # relay has no tables to back up.
        if (schema, table) == (INFORMATION_SCHEMA, "files"):
            raise relay_has_no_tables_error(f"SELECT from {schema}.{table}")
        if schema == INFORMATION_SCHEMA and table in _TABLES_MOVED_TO_PERF_SCHEMA:
            raise MySQLError(1109, "42S02", f"Unknown table '{name[:64]}' in information_schema")
        if schema in SELECTABLE_DATABASES:
            raise not_supported_error(f"SELECT from {schema}.{table}")
        raise relay_has_no_tables_error(f"SELECT from {name}")
    if schema == INFORMATION_SCHEMA and table in {"schemata", "tables"}:
        session.refuse_schema_listing_for_cdc(f"SELECT from {schema}.{table}")
    rows = _ROW_GENERATORS_BY_TABLE.get((schema, table))
    subject, version = f"{schema}.{table}", session.version
    built = ResultSet(columns=parse_column_specs(description), rows=() if rows is None else rows(session, connections))
    built = add_version_columns(subject, built, version)
    is_view = schema == INFORMATION_SCHEMA and table not in TABLES_KEEPING_QUERY_COLUMN_CASE
    return GeneratedSystemTable(
        built.columns,
        built.rows,
        keeps_column_name_spelling=is_view and not version.is_mariadb_or_mysql_before(8),
        invisible_columns=list_absent_columns(subject, version),
    )
