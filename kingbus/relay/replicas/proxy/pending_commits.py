"""Makes a client's query for the source's position wait for transactions that the relay's readers can already have.

A source sends a transaction before it commits it, and with semi-sync it then waits for acknowledgements. Debezium's
read-only incremental snapshot assumes that a query after SHOW BINARY LOG STATUS sees every change that it has streamed.
If the query does not, Debezium delivers the old row after the new one.
"""

from typing import Final

import trio

from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.protocol.errors import source_unavailable_error
from kingbus.mysql.servers.server_info import parse_gtid_owned
from kingbus.mysql.servers.statement_link import PassThroughConnection

COMMIT_WAIT_SECONDS_MAX: Final = 15.0
"""Longer than a source waits for a semi-sync replica by default."""
_FIRST_PAUSE_SECONDS: Final = 0.001
_PAUSE_SECONDS_MAX: Final = 0.1


async def wait_for_commits(link: PassThroughConnection, relayed: GtidSet) -> None:
    """Wait until the source on the idle `link` has committed those of `relayed` that it is committing now.

    Raises MySQLError if that takes too long.
    """
    deadline, pause = trio.current_time() + COMMIT_WAIT_SECONDS_MAX, _FIRST_PAUSE_SECONDS
    pending = relayed
    while pending := (await _fetch_owned_gtids(link)).intersect(pending):
        if trio.current_time() >= deadline:
            raise source_unavailable_error(
                f"{link.address} has not committed {format_gtid(*next(pending.runs())[:3])} within "
                f"{COMMIT_WAIT_SECONDS_MAX:.0f} s, although readers may have that transaction. Check whether it waits "
                "for a semi-sync replica, and try again"
            )
        await trio.sleep(pause)
        pause = min(2 * pause, _PAUSE_SECONDS_MAX)


async def _fetch_owned_gtids(link: PassThroughConnection) -> GtidSet:
    result = await link.ask("SELECT @@global.gtid_owned")
    return parse_gtid_owned(str(result.rows[0][0] or "") if result and result.rows else "")
