"""Answers SHOW statements in the same form as real servers do."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kingbus.accounts.users import MONITOR, OPERATE, REPLICATION
from kingbus.mysql.constants import ColumnFlag, ColumnType
from kingbus.mysql.errors import (
    no_database_selected,
    no_such_channel,
    reads_some_tables,
    show_binlog_events_failed,
    unknown_database,
)
from kingbus.mysql.resultset import Column, ResultSet, Value
from kingbus.sql import server_lists
from kingbus.sql.conditions import truth
from kingbus.sql.evaluation import Scope, check, evaluate, like
from kingbus.sql.replica_status import replica_status
from kingbus.sql.session import DATABASES, Connections, ServerProperties, Session
from kingbus.sql.statements import Show
from kingbus.sql.table_columns import SHOWS, columns_of
from kingbus.sql.tables import process_rows, status_rows, variable_rows
from kingbus.sql.user_table import create_user, grants

BINLOG_EVENTS_MAX: Final = 10_000
"""The maximum number of rows in one SHOW BINLOG EVENTS, which is about a megabyte. Clients get
further rows with LIMIT.
"""

_COUNT: Final = ColumnFlag.NOT_NULL | ColumnFlag.UNSIGNED


async def show(show: Show, scope: Scope) -> ResultSet:
    """Execute a SHOW statement and return its result set. Raises MySQLError."""
    session, connections = scope.session, scope.connections
    match show.what:
        case "variables":
            rows = variable_rows(session, show.scope)
            return await _apply_like_or_where(show, _texts("Variable_name", "Value"), rows, scope)
        case "status":
            rows = status_rows(session, connections)
            return await _apply_like_or_where(show, _texts("Variable_name", "Value"), rows, scope)
        case "databases":
            # Refuse CDC connectors already at SHOW DATABASES, because they silently skip a database
            # whose tables cannot be listed.
            session.check_listing("SHOW DATABASES")
            name = server_lists.filtered_name("Database", show.pattern)
            return await _apply_like_or_where(show, _texts(name), [[DATABASES[0]]], scope)
        case "collation" | "character set" | "engines" | "plugins" | "tables" | "full tables":
            found = _server_list(show, session)
            return await _apply_like_or_where(show, found.columns, found.rows, scope)
        case what if what in SHOWS:
            if show.database is not None or what not in _OF_ALL_DATABASES:
                _database(show, session)
            return await _apply_like_or_where(show, columns_of(SHOWS[what]), [], scope)
        case "grants":
            return grants(session, show.user, show.host)
        case "create user":
            return create_user(session, show.user, show.host)
        case "processlist" | "full processlist":
            return _processlist(session, connections, full=show.what.startswith("full"))
        case "binlog events":
            # Events reveal the content of statements, so the right to monitor is not enough.
            session.require(REPLICATION, OPERATE, privilege="REPLICATION SLAVE")
            if session.is_filtered:
                raise reads_some_tables("SHOW BINLOG EVENTS")
            return await _binlog_events(show, session.properties)
        case _:
            session.require(REPLICATION, MONITOR, privilege="SUPER, REPLICATION CLIENT")
            return await _show_replication(show, session.properties, connections)


_OF_ALL_DATABASES: Final = frozenset({"function status", "procedure status", "privileges"})


def _database(show: Show, session: Session) -> str:
    """Return the database whose tables are to be shown. Raises error 1046 if none is selected, and
    1049 if it is unknown.
    """
    database = session.database if show.database is None else show.database
    if not database:
        raise no_database_selected()
    if database.lower() not in DATABASES:
        session.check_listing(f"tables of {database}")
        raise unknown_database(database)
    return database


async def _show_replication(
    show: Show, properties: ServerProperties, connections: Connections
) -> ResultSet:
    match show.what:
        case "binary log status":
            return _binary_log_status(properties)
        case "binary logs":
            return _binary_logs(properties)
        case "replicas":
            return _replicas(show, properties, connections)
        case "replica status":
            channels = properties.channels
            if show.channel:
                meant = channels.get(show.channel.lower())
                if meant is None:
                    raise no_such_channel(show.channel)
                channels = {show.channel: meant}
            receivers = [await each.receiver() for each in channels.values()]
            return replica_status(receivers, old_words=show.old_words)
        case what:
            raise AssertionError(what)


def _server_list(show: Show, session: Session) -> ResultSet:
    match show.what:
        case "collation":
            return server_lists.collations()
        case "character set":
            return server_lists.character_sets()
        case "engines":
            return server_lists.engines()
        case "plugins":
            license_name = str(session.system_variables.get("license"))
            return server_lists.plugins(
                semi_sync=session.offers_semi_sync, license_name=license_name
            )
        case _:
            return server_lists.tables(
                _database(show, session),
                pattern=show.pattern,
                full=show.what.startswith("full"),
            )


def _texts(*names: str) -> list[Column]:
    return [Column(name=name) for name in names]


def _verbatim(*names: str) -> list[Column]:
    return [Column(name=name, is_verbatim=True) for name in names]


def _number(name: str) -> Column:
    return Column(name=name, type=ColumnType.LONGLONG, flags=_COUNT)


def _small_number(name: str) -> Column:
    return Column(name=name, type=ColumnType.LONG, flags=_COUNT)


async def _apply_like_or_where(
    show: Show, columns: Sequence[Column], rows: Sequence[Sequence[Value]], scope: Scope
) -> ResultSet:
    if show.pattern is not None:
        rows = [row for row in rows if await like(str(row[0]), show.pattern, scope)]
    elif show.where is not None:
        names = {column.name.lower(): place for place, column in enumerate(columns)}
        scope = replace(scope, clause="where clause", columns=columns, names=names)
        check(show.where, scope)
        rows = [row for row in rows if truth(await evaluate(show.where, replace(scope, row=row)))]
    return ResultSet(columns=columns, rows=rows)


def warnings(show: Show, session: Session) -> ResultSet:
    """Answer SHOW WARNINGS or SHOW ERRORS with the notes and the error of the preceding
    statement.
    """
    columns = [*_texts("Level"), _small_number("Code"), *_texts("Message")]
    last = None if show.limit is None else show.offset + show.limit
    rows: list[list[Value]] = []
    if show.what == "warnings":
        rows = [["Note", code, text] for code, text in session.notes]
    if session.error is not None:
        rows.append(["Error", *session.error])
    return ResultSet(columns=columns, rows=rows[show.offset : last])


def _processlist(session: Session, connections: Connections, *, full: bool) -> ResultSet:
    columns = [
        _number("Id"),
        *_texts("User", "Host", "db", "Command"),
        _small_number("Time"),
        *_texts("State"),
        Column(name="Info", type=ColumnType.LONG_BLOB) if full else Column(name="Info"),
    ]
    rows = process_rows(session, connections)
    if not full:
        rows = [[*row[:-1], None if row[-1] is None else str(row[-1])[:100]] for row in rows]
    return ResultSet(columns=columns, rows=rows)


def _binary_log_status(properties: ServerProperties) -> ResultSet:
    columns = [
        *_verbatim("File"),
        _number("Position"),
        *_verbatim("Binlog_Do_DB", "Binlog_Ignore_DB", "Executed_Gtid_Set"),
    ]
    end = properties.visible_position()
    rows: list[list[Value]] = [] if end is None else [[*end, "", "", properties.gtid_executed()]]
    return ResultSet(columns=columns, rows=rows)


def _binary_logs(properties: ServerProperties) -> ResultSet:
    columns = [*_verbatim("Log_name"), _number("File_size"), *_verbatim("Encrypted")]
    return ResultSet(
        columns=columns, rows=[[name, size, "No"] for name, size in properties.binlog_files()]
    )


async def _binlog_events(show: Show, properties: ServerProperties) -> ResultSet:
    limit = BINLOG_EVENTS_MAX if show.limit is None else min(show.limit, BINLOG_EVENTS_MAX)
    events = await properties.binlog_events(show.file, show.position, show.offset, limit)
    if events is None:
        raise show_binlog_events_failed("Could not find target log")
    columns = [
        *_verbatim("Log_name"),
        _number("Pos"),
        *_verbatim("Event_type"),
        _small_number("Server_id"),
        _number("End_log_pos"),
        *_verbatim("Info"),
    ]
    rows: list[list[Value]] = [
        [row.file, row.position, row.event_type, row.server_id, row.end_position, row.info]
        for row in events
    ]
    return ResultSet(columns=columns, rows=rows)


def _replicas(show: Show, properties: ServerProperties, connections: Connections) -> ResultSet:
    source, replica = (
        ("Master_id", "Slave_UUID") if show.old_words else ("Source_Id", "Replica_UUID")
    )
    columns = [
        _small_number("Server_id" if show.old_words else "Server_Id"),
        *_texts("Host"),
        _small_number("Port"),
        _small_number(source),
        *_texts(replica),
    ]
    rows: list[list[Value]] = [
        [found.server_id, found.host, found.port, properties.server_id, found.uuid]
        for found in connections.registered_replicas()
    ]
    return ResultSet(columns=columns, rows=rows)
