"""Closes a former Raft leader's semi-sync connection to the source without delaying the source's commits.

MySQL's acknowledgement thread notices a new replica only when its `poll` on the known replicas returns, which takes a
second if they are closed or silent. So the former leader keeps sending empty acknowledgements until the source ends the
connection, which happens once the new leader has connected.
"""

from contextlib import suppress
from typing import Final

import trio

from kingbus.mysql.binlog.semi_sync import build_ack_packet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError

EMPTY_ACK_INTERVAL_SECONDS: Final = 0.05
"""The pause between the empty acknowledgements with which a former leader keeps MySQL's semi-sync ack thread awake. Do
not shorten it: a wake-up just before the new leader's dump is registered would be the last one, and the thread would
then sleep for a second.
"""
NEW_LEADER_WAIT_SECONDS_MAX: Final = 1.5
"""The longest time for which a former Raft leader keeps its semi-sync connection to the source open while it waits for
the new leader to connect. The limit is needed because no new leader may be elected.
"""
EMPTY_ACKNOWLEDGEMENT: Final = build_ack_packet("", 0)
"""An acknowledgement for a position before every binlog file, which therefore releases no transaction."""


class SemiSyncConnectionCloser:
    """Closes a former leader's semi-sync connections without delaying the source's commits. Its tasks run
    in `nursery`.
    """

    def __init__(self) -> None:
        self.nursery: trio.Nursery | None = None
        self._ended = trio.Event()
        self._ended.set()

    def start_connection_handoff(self, connection: SourceConnection) -> None:
        """After a loss of Raft leadership, start a background task that sends empty semi-sync acknowledgements on
        `connection` and then closes it, so that MySQL notices the new leader's connection without delay.
        """
        assert self.nursery is not None, "the receiver runs"
        self._ended = trio.Event()
        self.nursery.start_soon(_send_empty_acks_until_closed, connection, self._ended)

    async def wait_until_closed(self) -> None:
        """Wait until the former leader's semi-sync connection to the source has been closed."""
        await self._ended.wait()


async def _send_empty_acks_until_closed(connection: SourceConnection, ended: trio.Event) -> None:
    try:
        with trio.move_on_after(NEW_LEADER_WAIT_SECONDS_MAX), suppress(SourceUnreachableError):
            while True:
                await trio.sleep(EMPTY_ACK_INTERVAL_SECONDS)
                await connection.send(EMPTY_ACKNOWLEDGEMENT)
    finally:
        connection.close()
        ended.set()
