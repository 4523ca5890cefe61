"""Records that a server reads with a table filter, so that it never becomes the source."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from kingbus.mysql.errors import MySQLError
from kingbus.replicas.connections import Connection
from kingbus.replicas.dump.request import DumpRequest
from kingbus.state.identity import derive_server_identity

FILTER_RECORD_RENEW_SECONDS: Final = 1.0


async def record_filtered_replica(
    connection: Connection, request: DumpRequest, nursery: trio.Nursery
) -> None:
    """Record a filtered replica before its dump begins, and keep renewing the record.

    `nursery` runs the renewal, and must end with the dump. Raises MySQLError.
    """
    login, session = connection.login, connection.session
    if login is None or session is None or not (login.tables and request.is_server):
        return
    key = derive_server_identity(request.replica_uuid, request.server_id)
    note = partial(session.properties.administration.note_filtered, key, login.name)
    await note()
    nursery.start_soon(_renew_filter_record, note)


async def _renew_filter_record(note: Callable[[], Awaitable[None]]) -> None:
    """Record again and again that the replica is filtered.

    An operator may declare the server reseeded although it still reads with the filter.
    """
    while True:
        await trio.sleep(FILTER_RECORD_RENEW_SECONDS)
        with suppress(MySQLError):
            await note()
