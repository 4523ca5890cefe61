"""Sends semi-sync acknowledgements to the source for transactions that a Raft majority has stored and this node has
applied.

The acknowledged position is the relay's visible end, extended over any following transactions that the source skipped
because the relay already has them. One acknowledgement covers everything before it, and the first is sent without a
request.

The task that applies the events sends the acknowledgement directly. A background task only sends bytes that the socket
did not accept at once. This module must not depend on how events are read or stored.

A former Raft leader's connection is closed without delaying the source's commits. MySQL's acknowledgement thread
notices a new replica only when its `poll` on the known replicas returns, which takes a second if they are closed or
silent. So the former leader keeps sending empty acknowledgements until the source ends the connection, which happens
once the new leader has connected.
"""

from contextlib import suppress
from typing import Final

import trio

from kingbus.base import metrics
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.mysql.binlog.semi_sync import SemiSyncHeaderStripper, build_ack_packet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.relay.log.channel_log import ChannelBinlogReader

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


class SemiSyncAckSender:
    """Sends semi-sync acknowledgements to the source during one binlog dump. `run` must be running for the whole dump.

    `stream` removes the semi-sync headers from the source's packets, notes which ones request an acknowledgement, and
    passes the binlog events on to `plain`.
    """

    def __init__(
        self,
        connection: SourceConnection,
        relay: ChannelBinlogReader,
        stream: SemiSyncHeaderStripper,
        plain: BinlogStreamParser,
        *,
        session: int,
        counts: metrics.ReceiverMetrics,
    ) -> None:
        self.file_name = ""
        self.position = 0
        """The binlog position that was last acknowledged to the source."""
        self.is_on = True
        """Whether semi-sync is on at the source. The source sends semi-sync headers even while it is off."""
        self.counts_later = False
        """Whether updates of the semi-sync metrics are deferred. The loop that reads the binlog dump sets this flag and
        then calls `update_semi_sync_metrics` periodically, which is cheaper than an update for each acknowledgement.
        """
        self._scope = trio.CancelScope()
        self._is_stopped = False
        self._connection = connection
        self._relay = relay
        self._stream = stream
        self._plain = plain
        # The file, start and end position of the transactions that the source omitted from the dump because the relay
        # already has them, as of the last `record_transactions_proposed`.
        self._skipped: tuple[str, int, int] | None = None
        self._session = session
        self._metrics = counts
        # If a semi-sync acknowledgement was only partly sent, this holds its remaining bytes, and the binlog file and
        # position that it acknowledges.
        self._unsent: tuple[bytes, str, int] | None = None
        self._has_unsent = trio.Event()
        # Whether more transactions were stored while an acknowledgement packet was only partly sent, so that another
        # acknowledgement must follow.
        self._is_due = False
        self._uncounted = 0
        self._asked_counted = 0
        self._has_begun = False

    @property
    def has_semi_sync_headers(self) -> bool:
        """Whether the source sends semi-sync headers."""
        return self._stream.is_active is True

    @property
    def source_waits_for_acks(self) -> bool:
        """Whether semi-sync is active on this connection, so that the source's commits wait for the relay's
        acknowledgements.
        """
        return self.has_semi_sync_headers and self.is_on

    @property
    def ack_request_count(self) -> int:
        """How often the source has asked for an acknowledgement."""
        return self._stream.asked

    @property
    def may_source_await_ack(self) -> bool:
        """Whether the source may be waiting for a semi-sync acknowledgement that the relay has not scheduled yet.

        This includes transactions that the source skipped because the relay already has their GTIDs: the source
        requests no acknowledgement for them, but still waits for one.
        """
        has_skipped = self.has_semi_sync_headers and self._plain.trailing_skipped_range not in {None, self._skipped}
        return self._stream.is_asked or has_skipped

    def record_transactions_proposed(self, *, is_applied: bool) -> None:
        """Record that every complete transaction read from the source has been proposed to the Raft log, and so will be
        acknowledged once it is applied.

        `is_applied` means that no proposal is pending, so any requested acknowledgement is sent at once. That happens
        when the source waits for transactions that the relay already has.
        """
        stream = self._stream
        self.update_semi_sync_metrics()
        is_requested, self._skipped = (self.may_source_await_ack, self._plain.trailing_skipped_range)
        if is_applied and self.has_semi_sync_headers and not self._has_begun:
            # Send the first acknowledgement unrequested. The source does not resend transactions that the relay already
            # has, but may have been waiting for their acknowledgement since the previous leader died.
            self._has_begun = is_requested = True
        stream.is_asked = False
        if is_requested and is_applied:
            self.acknowledge_applied_position()

    def update_semi_sync_metrics(self) -> None:
        """Bring the semi-sync metrics up to date."""
        if self._stream.asked != self._asked_counted:
            self._metrics.semi_sync_asked.inc(self._stream.asked - self._asked_counted)
            self._asked_counted = self._stream.asked
        if self._uncounted:
            self._metrics.semi_sync_acks.inc(self._uncounted)
            self._uncounted = 0
        self._metrics.semi_sync_active.set(self.source_waits_for_acks)

    def acknowledge_applied_position(self) -> None:
        """Send the source a semi-sync acknowledgement for everything up to the relay's visible end. This method neither
        blocks nor raises.
        """
        if self._is_stopped:
            return
        if self._unsent is not None:
            self._is_due = True
            return
        state = self._relay.state
        if state.session != self._session or not state.is_newest_file_of_current_source:
            # Send no acknowledgement if this session is over or has stored no binlog file yet. The relay's position
            # might then belong to another source, whose files may have the same names.
            return
        file_name, position = state.visible.file_name, state.visible.position
        if self._skipped is not None and self._skipped[:2] == (file_name, position):
            position = self._skipped[2]
        packet = build_ack_packet(file_name, position)
        if rest := packet[self._connection.send_without_waiting(packet) :]:
            self._unsent = rest, file_name, position
            self._has_unsent.set()
        else:
            self._record_sent_ack(file_name, position)

    def _record_sent_ack(self, file_name: str, position: int) -> None:
        self.file_name, self.position = file_name, position
        self._uncounted += 1
        if not self.counts_later:
            self.update_semi_sync_metrics()

    def stop(self) -> None:
        """Stop sending acknowledgements, and make `run` return."""
        self._is_stopped = True
        self._scope.cancel()

    async def run(self) -> None:
        """Finish sending any acknowledgement packet that the socket accepted only in part, until `stop` is called.
        Raises an error if the connection to the source is lost.
        """
        with self._scope:
            while True:
                await self._has_unsent.wait()
                self._has_unsent = trio.Event()
                assert self._unsent is not None
                rest, file_name, position = self._unsent
                await self._connection.send(rest)
                self._unsent = None
                self._record_sent_ack(file_name, position)
                if self._is_due:
                    self._is_due = False
                    self.acknowledge_applied_position()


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
