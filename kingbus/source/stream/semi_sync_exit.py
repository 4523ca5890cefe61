"""Ends a semi-sync connection after leadership has moved, without delaying the source's commits.

One thread of MySQL reads all acknowledgements. It notices a new replica only when its `poll`
on the known ones returns, which takes a second if they are closed or silent. So the former leader
keeps waking it until the source ends the connection, as it does once the next leader has connected.
"""

from contextlib import suppress
from typing import Final

import trio

from kingbus.binlog.semi_sync import build_ack_packet
from kingbus.servers.connection import SourceConnection
from kingbus.servers.errors import SourceUnreachableError

WAKE_UP_INTERVAL_SECONDS: Final = 0.05
"""The pause between the empty acknowledgements with which a former leader keeps MySQL's semi-sync
ack thread awake. Do not shorten it: a wake-up just before the new leader's dump is registered would
be the last one, and the thread would then sleep for a second.
"""
HANDOFF_SECONDS_MAX: Final = 1.5
"""The longest time that a former leader keeps its semi-sync connection open for the next leader's
sake, since there may be no next leader.
"""
EMPTY_ACKNOWLEDGEMENT: Final = build_ack_packet("", 0)
"""An acknowledgement for a position before every binlog file, which therefore releases no
transaction.
"""


class SemiSyncHandoff:
    """Closes a former leader's semi-sync connections without delaying the source's commits. Its
    tasks run in `nursery`.
    """

    def __init__(self) -> None:
        self.nursery: trio.Nursery | None = None
        self._ended = trio.Event()
        self._ended.set()

    def start_connection_handoff(self, connection: SourceConnection) -> None:
        """Take over a connection whose dump used semi-sync, and close it soon."""
        assert self.nursery is not None, "the receiver runs"
        self._ended = trio.Event()
        self.nursery.start_soon(_send_empty_acks_until_closed, connection, self._ended)

    async def wait_until_closed(self) -> None:
        """Wait until the former leader's semi-sync connection to the source has been closed."""
        await self._ended.wait()


async def _send_empty_acks_until_closed(connection: SourceConnection, ended: trio.Event) -> None:
    try:
        with trio.move_on_after(HANDOFF_SECONDS_MAX), suppress(SourceUnreachableError):
            while True:
                await trio.sleep(WAKE_UP_INTERVAL_SECONDS)
                await connection.send(EMPTY_ACKNOWLEDGEMENT)
    finally:
        connection.close()
        ended.set()
