"""Answers SHOW statements in the same form as real servers do."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kingbus.mysql.protocol.constants import ColumnFlag, ColumnType
from kingbus.mysql.protocol.errors import (
    no_database_selected_error,
    no_such_channel_error,
    show_binlog_events_error,
    table_filter_denied_error,
    unknown_database_error,
)
from kingbus.mysql.protocol.resultset import CellValue, Column, ResultSet
from kingbus.relay.accounts.users import OPERATE, REPLICATION, RIGHT_MONITOR
from kingbus.relay.sql import server_lists
from kingbus.relay.sql.conditions import is_sql_true
from kingbus.relay.sql.evaluation import EvaluationScope, check_columns_exist, evaluate_expression, evaluate_like
from kingbus.relay.sql.replica_status import show_mariadb_replica_status_result, show_replica_status_result
from kingbus.relay.sql.session import SELECTABLE_DATABASES, ClientConnections, ServerProperties, Session
from kingbus.relay.sql.statements import ShowStatement
from kingbus.relay.sql.table_columns import COLUMNS_OF_EMPTY_SHOW_RESULTS, parse_column_specs
from kingbus.relay.sql.tables import build_processlist_rows, build_status_variable_rows, build_system_variable_rows
from kingbus.relay.sql.user_table import show_create_user_result, show_grants_result
from kingbus.relay.sql.version_columns import fit_to_version

_WARN_INCOMPLETE_LISTING: Final = 1220
_UNSIGNED_NOT_NULL_FLAGS: Final = ColumnFlag.NOT_NULL | ColumnFlag.UNSIGNED


async def show(show: ShowStatement, scope: EvaluationScope) -> ResultSet:
    """Execute a SHOW statement and return its result set. Raises MySQLError."""
    return fit_to_version(show.show_kind, await _build_show_result(show, scope), scope.session.version)


async def _build_show_result(show: ShowStatement, scope: EvaluationScope) -> ResultSet:
    session, connections = scope.session, scope.connections
    match show.show_kind:
        case "variables":
            rows = build_system_variable_rows(session, show.scope)
            return await _apply_like_or_where(show, _make_text_columns("Variable_name", "Value"), rows, scope)
        case "status":
            rows = build_status_variable_rows(session, connections)
            return await _apply_like_or_where(show, _make_text_columns("Variable_name", "Value"), rows, scope)
        case "databases":
            # Refuse SHOW DATABASES to change data capture (CDC) connectors. Refusing only SHOW TABLES is not enough,
            # because connectors silently skip a database whose tables cannot be listed.
            session.refuse_schema_listing_for_cdc("SHOW DATABASES")
            name = server_lists.column_name_with_pattern("Database", show.pattern)
            return await _apply_like_or_where(show, _make_text_columns(name), [[SELECTABLE_DATABASES[0]]], scope)
        case "collation" | "character set" | "engines" | "plugins" | "tables" | "full tables":
            found = _show_server_capability_list(show, session)
            return await _apply_like_or_where(show, found.columns, found.rows, scope)
        case what if what in COLUMNS_OF_EMPTY_SHOW_RESULTS:
            if show.database is not None or what not in _SHOWS_NEEDING_NO_DATABASE:
                _resolve_show_database(show, session)
            return await _apply_like_or_where(show, parse_column_specs(COLUMNS_OF_EMPTY_SHOW_RESULTS[what]), [], scope)
        case "grants":
            return show_grants_result(session, show.user, show.host)
        case "create user":
            return show_create_user_result(session, show.user, show.host)
        case "processlist" | "full processlist":
            return _show_processlist(session, connections, full=show.show_kind.startswith("full"))
        case "binlog events":
            # SHOW BINLOG EVENTS reveals the text of statements, so REPLICATION CLIENT is not enough, as it is for the
            # other replication SHOW statements.
            session.require_any_right(REPLICATION, OPERATE, privilege="REPLICATION SLAVE")
            if session.has_table_filter:
                raise table_filter_denied_error("SHOW BINLOG EVENTS")
            return await _show_binlog_events(show, session)
        case _:
            session.require_any_right(REPLICATION, RIGHT_MONITOR, privilege="SUPER, REPLICATION CLIENT")
            return await _execute_replication_show(show, session, connections)


_SHOWS_NEEDING_NO_DATABASE: Final = frozenset({"function status", "procedure status", "privileges", "open tables"})


def _resolve_show_database(show: ShowStatement, session: Session) -> str:
    """Return the database whose tables are to be shown. Raises error 1046 if none is selected, and 1049 if it is
    unknown.
    """
    database = session.database if show.database is None else show.database
    if not database:
        raise no_database_selected_error()
    if database.lower() not in SELECTABLE_DATABASES:
        session.refuse_schema_listing_for_cdc(f"tables of {database}")
        raise unknown_database_error(database)
    return database


async def _execute_replication_show(show: ShowStatement, session: Session, connections: ClientConnections) -> ResultSet:
    properties = session.properties
    match show.show_kind:
        case "binary log status":
            return _show_binary_log_status(properties)
        case "binary logs":
            return build_binary_logs_result(properties.binlog_files())
        case "replicas":
            return _show_replicas(show, properties, connections)
        case "replica status":
            return await _show_replica_status(show, session)
        case what:
            raise AssertionError(what)


async def _show_replica_status(show: ShowStatement, session: Session) -> ResultSet:
    channels, version = session.properties.channels, session.version
    if show.channel:
        meant = channels.get(show.channel.lower())
        if meant is None:
            raise no_such_channel_error(show.channel)
        channels = {show.channel: meant}
    found = [(values, each) for each in channels.values() if (values := await each.receiver()) is not None]
    if version.is_mariadb:
        result = show_mariadb_replica_status_result((values, each.gtid_binlog_pos()) for values, each in found)
    else:
        result = show_replica_status_result((values for values, _ in found), old_words=show.uses_master_slave_terms)
    if version.is_mariadb or show.uses_master_slave_terms:
        result = fit_to_version("slave status", result, version)
    if len(found) <= 1 or any(column.name == "Channel_Name" for column in result.columns):
        return result
    # A server of this version never shows several rows, and they could not be told apart without the name.
    rows = [[*row, values.channel] for row, (values, _) in zip(result.rows, found, strict=True)]
    return ResultSet(columns=[*result.columns, Column(name="Channel_Name")], rows=rows)


def _show_server_capability_list(show: ShowStatement, session: Session) -> ResultSet:
    match show.show_kind:
        case "collation":
            return server_lists.show_collation_result()
        case "character set":
            return server_lists.character_sets()
        case "engines":
            return server_lists.show_engines_result()
        case "plugins":
            license_name = str(session.system_variables.get("license"))
            return server_lists.show_plugins_result(semi_sync=session.offers_semi_sync, license_name=license_name)
        case _:
            return server_lists.show_tables_result(
                _resolve_show_database(show, session), pattern=show.pattern, full=show.show_kind.startswith("full")
            )


def _make_text_columns(*names: str) -> list[Column]:
    return [Column(name=name) for name in names]


def _make_unconverted_text_columns(*names: str) -> list[Column]:
    return [Column(name=name, skips_charset_conversion=True) for name in names]


def _make_bigint_column(name: str) -> Column:
    return Column(name=name, type=ColumnType.LONGLONG, flags=_UNSIGNED_NOT_NULL_FLAGS)


def _make_int_column(name: str) -> Column:
    return Column(name=name, type=ColumnType.LONG, flags=_UNSIGNED_NOT_NULL_FLAGS)


async def _apply_like_or_where(
    show: ShowStatement, columns: Sequence[Column], rows: Sequence[Sequence[CellValue]], scope: EvaluationScope
) -> ResultSet:
    if show.pattern is not None:
        rows = [row for row in rows if await evaluate_like(str(row[0]), show.pattern, scope)]
    elif show.where_condition is not None:
        names = {column.name.lower(): place for place, column in enumerate(columns)}
        scope = replace(scope, clause="where clause", columns=columns, column_indexes_by_name=names)
        check_columns_exist(show.where_condition, scope)
        rows = [
            row for row in rows if is_sql_true(await evaluate_expression(show.where_condition, replace(scope, row=row)))
        ]
    return ResultSet(columns=columns, rows=rows)


def show_warnings_result(show: ShowStatement, session: Session) -> ResultSet:
    """Answer SHOW WARNINGS or SHOW ERRORS with the notes and the error of the preceding statement."""
    columns = [*_make_text_columns("Level"), _make_int_column("Code"), *_make_text_columns("Message")]
    last = None if show.limit is None else show.offset + show.limit
    rows: list[list[CellValue]] = []
    if show.show_kind == "warnings":
        rows = [["Note", code, text] for code, text in session.warning_notes]
    if session.error is not None:
        rows.append(["Error", *session.error])
    return ResultSet(columns=columns, rows=rows[show.offset : last])


def _show_processlist(session: Session, connections: ClientConnections, *, full: bool) -> ResultSet:
    columns = [
        _make_bigint_column("Id"),
        *_make_text_columns("User", "Host", "db", "Command"),
        _make_int_column("Time"),
        *_make_text_columns("State"),
        Column(name="Info", type=ColumnType.LONG_BLOB) if full else Column(name="Info"),
    ]
    rows = build_processlist_rows(session, connections)
    if not full:
        rows = [[*row[:-1], None if row[-1] is None else str(row[-1])[:100]] for row in rows]
    return ResultSet(columns=columns, rows=rows)


def _show_binary_log_status(properties: ServerProperties) -> ResultSet:
    columns = [
        *_make_unconverted_text_columns("File"),
        _make_bigint_column("Position"),
        *_make_unconverted_text_columns("Binlog_Do_DB", "Binlog_Ignore_DB", "Executed_Gtid_Set"),
    ]
    end = properties.visible_position()
    rows: list[list[CellValue]] = [] if end is None else [[*end, "", "", properties.gtid_executed()]]
    return ResultSet(columns=columns, rows=rows)


def build_binary_logs_result(files: Sequence[Sequence[CellValue]]) -> ResultSet:
    """Build SHOW BINARY LOGS as the newest MySQL has it, from rows that begin with a file's name and size."""
    columns = [
        *_make_unconverted_text_columns("Log_name"),
        _make_bigint_column("File_size"),
        *_make_unconverted_text_columns("Encrypted"),
    ]
    return ResultSet(columns=columns, rows=[[name, size, "No"] for name, size, *_ in files])


async def _show_binlog_events(show: ShowStatement, session: Session) -> ResultSet:
    pages = await session.properties.binlog_events(show.file, show.position, show.offset, show.limit, unpacks=True)
    if pages is None:
        raise show_binlog_events_error("Could not find target log")
    columns = [
        *_make_unconverted_text_columns("Log_name"),
        _make_bigint_column("Pos"),
        *_make_unconverted_text_columns("Event_type"),
        _make_int_column("Server_id"),
        _make_bigint_column("End_log_pos"),
        *_make_unconverted_text_columns("Info"),
    ]
    if pages.warning:
        session.warning_notes = [(_WARN_INCOMPLETE_LISTING, pages.warning)]

    async def next_rows() -> Sequence[Sequence[CellValue]]:
        page = await pages.next_page()
        return [[row.file, row.position, row.event_type, row.server_id, row.end_position, row.info] for row in page]

    return ResultSet(columns=columns, rows=await next_rows(), next_rows=next_rows)


def _show_replicas(show: ShowStatement, properties: ServerProperties, connections: ClientConnections) -> ResultSet:
    source, replica = ("Master_id", "Slave_UUID") if show.uses_master_slave_terms else ("Source_Id", "Replica_UUID")
    columns = [
        _make_int_column("Server_id" if show.uses_master_slave_terms else "Server_Id"),
        *_make_text_columns("Host"),
        _make_int_column("Port"),
        _make_int_column(source),
        *_make_text_columns(replica),
    ]
    rows: list[list[CellValue]] = [
        [found.server_id, found.host, found.port, properties.server_id, found.uuid]
        for found in connections.registered_replicas()
    ]
    return ResultSet(columns=columns, rows=rows)
