"""Records in the cluster that a replica receives only some tables (`--tables`), so that this incomplete server is never
promoted to source.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.replicas.connections import Connection
from kingbus.relay.replicas.dump.request import DumpRequest

FILTER_RECORD_RENEW_SECONDS: Final = 1.0


async def record_replica_has_table_filter(connection: Connection, request: DumpRequest, nursery: trio.Nursery) -> None:
    """Record in the cluster that a replica server receives only some tables (`--tables`), so that it is never promoted
    to source. The record is written before the dump begins, and renewed while the dump runs.

    `nursery` runs the renewal, and must end with the dump. Raises MySQLError, also if the list is refused.
    """
    login, session = connection.account_at_login, connection.session
    if login is None or session is None or not (login.tables and request.is_server):
        return
    key = derive_server_identity(request.replica_uuid, request.server_id)
    if login.end is None:  # A recovery has checked its own list.
        await session.properties.administration.check_table_filter(key, login)
    note = partial(session.properties.administration.record_table_filtered_replica, key, login.name)
    await note()
    nursery.start_soon(_keep_renewing_table_filter_record, note)


async def _keep_renewing_table_filter_record(note: Callable[[], Awaitable[None]]) -> None:
    """Keep rewriting the cluster's record that a replica receives only some tables. An operator clears that record by
    declaring the server's data complete again, which must not last while the server still replicates through the
    filter.
    """
    while True:
        await trio.sleep(FILTER_RECORD_RENEW_SECONDS)
        with suppress(MySQLError):
            await note()
