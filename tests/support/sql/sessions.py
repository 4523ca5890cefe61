"""Runs statements in a session."""

import pytest

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.binlog_events import collect_event_rows, open_binlog_events
from kingbus.relay.sql.queries import execute_sql_statement
from kingbus.relay.sql.session import ProcessRow, Session
from tests.support.replicas.served_properties import MemoryConnections, MemorySource

NOW = 1795187460.25


def session(source: MemorySource | None = None, rights: str = "replication") -> Session:
    return Session(
        thread_id=18,
        user="repl",
        host="10.0.0.9",
        rights=frozenset(rights.split()),
        properties=source or MemorySource(),
        clock=lambda: NOW,
    )


async def ask(sql: str, on: Session | None = None, connections=None) -> list[list] | None:
    result = await execute_sql_statement(sql, session=on or session(), connections=connections or MemoryConnections())
    if result is None:
        return None
    rows = list(result.rows)
    while result.next_rows is not None and (more := await result.next_rows()):
        rows += more
    return [list(row) for row in rows]


async def read_binlog_events(log, file: str, position: int, offset: int, limit: int | None) -> list | None:
    pages = await open_binlog_events(log, file, position, offset, limit)
    return None if pages is None else await collect_event_rows(pages)


async def error(sql: str, on: Session | None = None, connections=None) -> int:
    with pytest.raises(MySQLError) as caught:
        await ask(sql, on, connections)
    return caught.value.code


def process(thread_id: int, user: str, info: str = "") -> ProcessRow:
    return ProcessRow(
        thread_id=thread_id,
        user=user,
        host="10.0.0.9:5000",
        database="",
        command="Binlog Dump GTID",
        seconds=5,
        state="",
        info=info,
    )
