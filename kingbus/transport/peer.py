"""Sends Raft messages to one other cluster member, over two outgoing connections (lanes) that each have a bounded
queue.

Sending never waits. A message is dropped and reported if its queue is full or the member is unreachable; Raft resends
whatever is needed. The member's own messages arrive on connections that the member opens (see transport.py), so only
the answers to liveness probes are read here.
"""

import random
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

import trio

from kingbus.base import metrics
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.log import Logger
from kingbus.base.pb import peer_pb2
from kingbus.raft.types import Message, MessageType
from kingbus.transport.call import greet
from kingbus.transport.clones import CloneSighting
from kingbus.transport.codec import (
    APPEND_BYTES_MAX,
    Buffer,
    FrameBuffer,
    FrameType,
    encode_frame,
    encode_message,
    gather,
    parse_body,
)
from kingbus.transport.connection import LINK_ERRORS, Connection, Dial
from kingbus.transport.errors import FrameError, HelloRefusedError, PeerUnreachableError
from kingbus.transport.hello import Lane, Refusal
from kingbus.transport.queues import (
    APPEND_LANE_TYPES,
    APPEND_QUEUE_BYTES_MAX,
    URGENT_QUEUE_BYTES_MAX,
    LaneQueue,
    message_bytes,
)

SEND_BYTES = 4 << 20
"""The maximum total size of the queued Raft messages that are encoded and sent to another node in one batch."""
SEND_NOW_BYTES = 68 << 10
"""A Raft message of up to this many bytes is written to the socket right away if nothing else is being sent, which
saves queueing the message and waking the sending task.
"""
REDIAL_SECONDS = 0.01
"""The longest pause before reconnecting to a peer after a long-lived connection has ended. The pause is short so that a
refused attempt quickly shows that the peer's process has died, but not zero, because the kernel needs a moment to close
the dead process's listening socket.
"""
RECONNECT_SECONDS = 0.5
"""For this many seconds after a connection to another node has ended, that node is reported as reconnecting. That is
enough to open a new TLS connection across a continent.
"""
SILENT_PEER_SECONDS = 2.5
"""A node that has sent nothing for this long has left a liveness probe unanswered for a second."""
CLOCK_DIFFERENCE_WARNED_SECONDS = 1.0
COMPLAINTS_REMEMBERED_MAX = 64
_PROBE_REPLY_FRAME_SIZE_LIMITS = {FrameType.PROBE_REPLY: 256}


@dataclass(frozen=True, slots=True, kw_only=True)
class Timings:
    """The timeouts of connections between nodes, in seconds.

    A connection on which nothing arrives for `read` seconds is closed. A liveness probe is sent every `probe` seconds,
    so that a healthy connection is never silent that long.
    """

    dial: float = 2.0
    hello: float = 5.0
    read: float = 5.0
    write: float = 5.0
    probe: float = 1.5
    back_off_first: float = 0.05
    back_off_max: float = 0.5


class TransportEvents(Protocol):
    """The callbacks through which the network layer passes received Raft messages and delivery failures to the local
    node. Except for `wait_room`, no method may block, and none may raise.
    """

    def receive(self, messages: Sequence[Message]) -> None:
        """Handle Raft messages from another node. Messages that used the same connection arrive in the order in which
        they were sent.
        """
        ...

    async def wait_room(self) -> None:
        """Wait until this node can process more Raft append messages. Meanwhile the transport stops reading, so further
        appends stay queued at the sender.
        """
        ...

    def report_unreachable(self, member_id: int) -> None:
        """Tell Raft that the member `member_id` is unreachable, so that an append message sent to that member may have
        been lost.
        """
        ...

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        """Tell Raft whether a snapshot could be sent to the node `member_id`. Even with `ok`, there is no guarantee
        that the snapshot arrived.
        """
        ...

    def removed_by_peer(self, member_id: int) -> None:
        """Handle the news, from the node `member_id` refusing a connection, that this node has been removed from the
        cluster.
        """
        ...


class SilentEvents:
    """A `TransportEvents` implementation that ignores all Raft messages and reports from the network layer. It is used
    until the Raft node exists, and as a base class for overriding single callbacks.
    """

    def receive(self, messages: Sequence[Message]) -> None:
        """Discard the Raft messages that a peer has sent."""

    async def wait_room(self) -> None:
        """Return at once. This implementation discards incoming Raft messages, so it never needs the network layer to
        pause reading.
        """

    def report_unreachable(self, member_id: int) -> None:
        """Ignore the report that a member is unreachable."""

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        """Ignore the network layer's report of whether a Raft snapshot could be sent to the node `member_id`."""

    def removed_by_peer(self, member_id: int) -> None:
        """Ignore the news from the node `member_id` that this node has been removed from the cluster."""


@dataclass(slots=True, kw_only=True)
class PeerFacts:
    """The state of this node's connections to one other node, for status output: round-trip time, clock difference,
    queued and dropped messages, and the last error. Timestamps use trio's monotonic clock.
    """

    rtt_seconds: float | None = None
    clock_difference_seconds: float | None = None
    queued: int = 0
    dropped: int = 0
    last_contact: float | None = None
    connected: bool = False
    connected_since: float | None = None
    last_error: str = ""
    is_down: bool = False
    """Whether the other node's process seems to have exited: all of its addresses refuse connections, and it has no
    connection open to this node.
    """
    last_accepted: float | None = None
    """The time at which the peer last opened its connection for votes and responses to this node.
    Responses that the peer sent before that time may have been lost with the previous connection.
    """
    has_another_log: bool = False
    """Whether the other node is refused because its log differs from this node's."""
    is_reconnecting: bool = False
    """Whether a connection to the other node ended within the last `RECONNECT_SECONDS`, and this node is trying to
    reopen it.
    """
    process_id: int = 0
    """The process that was last found at the other node's address, or 0."""
    clone: CloneSighting | None = None
    displaces_this_node: bool = False
    """Whether the other node reaches another process at this node's address, which silences this node."""
    last_unreached: float | None = None
    """When the other node last answered that it does not reach this node."""

    def is_silent(self, now: float) -> bool:
        """Return whether the other node has stopped sending, as when its machine hangs or has lost power."""
        return self.last_contact is not None and now - self.last_contact >= SILENT_PEER_SECONDS


@dataclass(slots=True, kw_only=True)
class Link:
    """The settings and callbacks that this node's connections to all other nodes share.

    `renewals` counts how often all connections were told to authenticate again. By comparing this counter, a connection
    that was still being opened at such a moment notices that it must reconnect too.

    `answered` gets a member's id and its refusal's code, or "", after each handshake. `confirmed` gets the id of a
    member at whose address a process has been found.
    """

    hello: Callable[[int, Lane], peer_pb2.Hello]
    events: TransportEvents
    timings: Timings
    random: random.Random
    wall_ns: Callable[[], int]
    ssl_context: ssl.SSLContext | None
    dial: Dial
    log: Logger
    answered: Callable[[int, str], None]
    confirmed: Callable[[int], None]
    renewals: int = 0


@dataclass(slots=True)
class _UnansweredLivenessProbes:
    """The liveness probes that were sent to a peer and are not answered yet. `sent` maps each probe's number to its
    send time.
    """

    number: int = 0
    sent: dict[int, float] = field(default_factory=dict)

    def begin(self, now: float) -> int:
        self.number += 1
        self.sent[self.number] = now
        return self.number

    def oldest(self) -> float | None:
        return min(self.sent.values(), default=None)


_ConnectionTask = Callable[[Connection, _UnansweredLivenessProbes], Awaitable[None]]


class LaneSender:
    """Sends one class of Raft messages to one other node: either log entries and snapshots, or votes, heartbeats and
    responses. Each class has its own queue and its own connection, which `run` keeps open.
    """

    def __init__(self, peer: Peer, lane: Lane, link: Link) -> None:
        self._peer = peer
        self._lane = lane
        self._link = link
        bytes_max = APPEND_QUEUE_BYTES_MAX if lane is Lane.APPEND else URGENT_QUEUE_BYTES_MAX
        self.queue = LaneQueue(bytes_max=bytes_max)
        self.connected = False
        self.process_id = 0
        """The process at the other end of the connection."""
        self._resting = False
        self._rested = trio.Event()
        self._in_flight: Sequence[Message] = ()
        self._unproven: trio.CancelScope | None = None
        self._open = trio.CancelScope()
        # The open connection to the other node while no send is in progress, so that `push` may write to it directly;
        # otherwise None.
        self._idle: Connection | None = None
        # The rest of a Raft message that the socket did not accept when `push` wrote it directly. The sending task must
        # send these bytes first.
        self._unsent = b""

    def push(self, message: Message) -> bool:
        """Send a Raft message to the peer, or queue the message if it cannot be sent at once.
        Returns False if the message was dropped, because there is no connection or the queue is full.
        """
        size = message_bytes(message)
        assert size < APPEND_BYTES_MAX + (1 << 20), "the entry exceeds the limit"
        if self._idle is None or self.queue.bytes or size > SEND_NOW_BYTES:
            return not self._resting and self.queue.push(message)
        frame = b"".join(encode_message(message))
        self._unsent = frame[self._idle.send_now(frame) :]
        if self._unsent:
            self._idle, self._in_flight = None, [message]
            self.queue.wake()
        return True

    def renew(self) -> None:
        """Reopen the connection to the peer, if the peer's identity was not verified by a certificate when the
        connection was opened.
        """
        if self._unproven is not None:
            self._unproven.cancel()

    def reconnect(self) -> None:
        """Close the connection, if there is one, so that `run` repeats the handshake."""
        self._open.cancel()

    def wake(self) -> None:
        """Cut short the pause between attempts to connect to the other node, so that the next attempt
        starts at once.
        """
        self._rested.set()

    async def run(self) -> None:
        """Keep this connection to the other node open until cancelled: connect, send the queued Raft messages until the
        connection fails, pause, and connect again.
        """
        timings = self._link.timings
        backoff = ExponentialBackoff(2 * timings.back_off_first, timings.back_off_max)
        while True:
            renewals, longest = self._link.renewals, timings.back_off_max
            url = self._peer.next_url()
            try:
                connection = await self._connect(url)
            except LINK_ERRORS as error:
                delay = backoff.next_delay()
                self._peer.not_reached(url, is_refused=getattr(error, "is_down", False))
                self._report_lost_connection(error)
            else:
                delay = timings.back_off_first
                backoff.reset()
                self._peer.reached(url)
                if connection.doubt is None and renewals != self._link.renewals:
                    await connection.aclose()
                    continue
                lasts_at = trio.current_time() + timings.back_off_max
                await self._run_until_disconnected(connection)
                if trio.current_time() >= lasts_at:
                    longest = REDIAL_SECONDS
            await self._pause_before_reconnect(min(longest, delay))

    async def _connect(self, url: str) -> Connection:
        timings = self._link.timings
        connection = await self._link.dial(url, timeout_seconds=timings.dial, ssl_context=self._link.ssl_context)
        try:
            hello = self._link.hello(self._peer.id, self._lane)
            self.process_id = (await greet(connection, hello, timings.hello)).process_id
        except BaseException as error:
            if isinstance(error, HelloRefusedError):
                self._link.answered(self._peer.id, error.code)
            await connection.aclose()
            raise
        self._link.answered(self._peer.id, "")
        return connection

    async def _run_until_disconnected(self, connection: Connection) -> None:
        """Send queued Raft messages and liveness probes over a connection to the peer until the connection ends. Then
        record and log why the connection ended.
        """
        reasons: list[BaseException] = []
        self._update_connection_state(connected=True)
        try:
            async with trio.open_nursery() as nursery:
                probes = _UnansweredLivenessProbes()
                self._open = nursery.cancel_scope
                if connection.doubt is None:
                    self._unproven = nursery.cancel_scope

                async def guarded(work: _ConnectionTask) -> None:
                    try:
                        await work(connection, probes)
                    except LINK_ERRORS as error:
                        reasons.append(error)
                        nursery.cancel_scope.cancel()

                nursery.start_soon(guarded, self._read_probe_replies)
                nursery.start_soon(guarded, self._send_messages_and_probes)
        finally:
            self._unproven, self._idle, self._unsent = None, None, b""
            self._update_connection_state(connected=False)
            await connection.aclose()
        self._report_lost_connection(reasons[0] if reasons else None)

    async def _send_messages_and_probes(self, connection: Connection, probes: _UnansweredLivenessProbes) -> None:
        timings = self._link.timings
        probe_at = trio.current_time()
        while True:
            self._idle = connection
            with trio.move_on_at(probe_at):
                await self.queue.wait()
            buffers: list[Buffer] = [self._unsent] if self._unsent else []
            self._idle, self._unsent = None, b""
            now = trio.current_time()
            if now >= probe_at:
                oldest = probes.oldest()
                if oldest is not None and now - oldest > timings.read:
                    raise PeerUnreachableError(f"no answer to a probe in {timings.read:g} s")
                buffers.append(self._encode_liveness_probe(probes.begin(now)))
                probe_at = now + timings.probe
            taken = self.queue.take(SEND_BYTES)
            self._in_flight = [*self._in_flight, *taken]
            for message in taken:
                buffers += encode_message(message)
            if buffers:
                await connection.send(gather(buffers), stall_seconds=timings.write)
            # The Raft messages were handed to the socket, so stop tracking them. They may still be lost, but Raft
            # resends whatever is not acknowledged.
            self._in_flight = ()

    def _encode_liveness_probe(self, number: int) -> bytes:
        probe = peer_pb2.Probe(number=number, sent_ns=self._link.wall_ns())
        return encode_frame(FrameType.PROBE, probe)

    async def _read_probe_replies(self, connection: Connection, probes: _UnansweredLivenessProbes) -> None:
        buffer = FrameBuffer(_PROBE_REPLY_FRAME_SIZE_LIMITS)
        while True:
            count = await connection.receive_into(buffer.space())
            if count == 0:
                raise PeerUnreachableError("the peer closed the connection")
            for frame in buffer.received(count):
                reply = parse_body(peer_pb2.ProbeReply(), frame.body)
                sent = probes.sent.pop(reply.number, None)
                if sent is None:
                    raise FrameError(
                        f"the peer answered the unknown probe {reply.number}, which this node did not send"
                    )
                self._peer.measured(self._lane, reply, trio.current_time() - sent)

    async def _pause_before_reconnect(self, longest: float) -> None:
        """Wait at most `longest` seconds before the next attempt to connect to the other node. The wait ends early if
        `wake` is called, for example because that node has connected to this one.
        """
        self._rested = trio.Event()
        self._resting = True
        # Randomize the pause before reconnecting, so that two nodes that lost their connection do not keep retrying at
        # the same moment.
        with trio.move_on_after(longest * self._link.random.uniform(0.5, 1.0)):
            await self._rested.wait()
        self._resting = False

    def _update_connection_state(self, *, connected: bool) -> None:
        self.connected = connected
        self._peer.connection_changed()

    def _report_lost_connection(self, error: BaseException | None) -> None:
        """Handle a failed or lost connection to the peer: drop the queued messages, tell Raft about the loss, and log
        the error unless it was logged before.

        `error` is None if the connection is being reopened on purpose.
        """
        events, member_id = self._link.events, self._peer.id
        lost = [*self._in_flight, *self.queue.take(1 << 62)]
        self._in_flight = ()
        for message in lost:
            if message.type is MessageType.SNAP:
                events.report_snapshot(member_id, ok=False)
        if lost:
            self._peer.count_dropped(len(lost))
        # Tell Raft that the peer is unreachable if the connection for log entries was lost, because entries may be
        # missing. Also do so, from either connection, once all of the peer's addresses refuse connections.
        if self._lane is Lane.APPEND or not self._peer.listens:
            events.report_unreachable(member_id)
        if error is not None:
            self._peer.complain(str(error) or type(error).__name__)
        if isinstance(error, HelloRefusedError) and error.code == Refusal.REMOVED:
            events.removed_by_peer(member_id)


class Peer:
    """Another cluster member, with its addresses, this node's two outgoing connections to that member, and their state.

    `members_index` is set while the member's URLs come from its own handshake, and is the Raft log index of the
    membership that has them. Once this node has applied that membership, its own list decides again.
    """

    def __init__(self, *, member_id: int, name: str, urls: Sequence[str], link: Link, members_index: int = 0) -> None:
        assert urls, f"member {member_id:x} has no address"
        self.id = member_id
        self.name = name
        self.members_index = members_index
        self.facts = PeerFacts()
        self.urls = tuple(urls)
        """The other node's peer URLs, as listed in the cluster membership or in that node's handshake."""
        self.recorded_urls: tuple[str, ...] = ()
        """The URLs in this node's own membership."""
        self._reached = ""
        self._refusing: set[str] = set()
        self._turn = 0
        self._reconnect_deadline: float | None = None
        self._link = link
        self._lanes = {lane: LaneSender(self, lane, link) for lane in (Lane.URGENT, Lane.APPEND)}
        self._urgent, self._appends = self._lanes[Lane.URGENT], self._lanes[Lane.APPEND]
        self._scope = trio.CancelScope()
        self._clock_warned = False
        self._complaints: set[str] = set()

    @property
    def addresses(self) -> tuple[str, ...]:
        """The URLs at which this node tries to connect to the other node.

        Besides the current peer URLs, they include the last URL that worked, because a node whose URL was changed keeps
        listening at the old one until it is restarted. The recorded URLs stay too, in case a handshake has misled.
        """
        return tuple(dict.fromkeys(filter(None, (*self.urls, *self.recorded_urls, self._reached))))

    @property
    def process_id(self) -> int:
        return self.facts.process_id

    def confirm(self, process_id: int, url: str) -> None:
        """Record that this process answers at `url`, and end the connections to and from any other."""
        if process_id != self.process_id and self.recorded_urls:
            # A claimed address was the word of the previous process.
            self.members_index = 0
            self.move(self.recorded_urls)
        self.facts.process_id = process_id
        self.reached(url)
        for lane in self._lanes.values():
            if lane.connected and lane.process_id != process_id:
                lane.reconnect()
        self._link.confirmed(self.id)

    def next_url(self) -> str:
        """Return the URL for the next attempt to connect to the other node, rotating through all of its addresses."""
        self._turn += 1
        return self.addresses[self._turn % len(self.addresses)]

    def reached(self, url: str) -> None:
        """Record that connecting to the other node at `url` succeeded. The URL is remembered as working, and earlier
        refusals are forgotten.
        """
        self._reached = url
        self._refusing.clear()

    def not_reached(self, url: str, *, is_refused: bool) -> None:
        """Record that connecting to the other node at `url` failed. `is_refused` means "connection refused"; once all
        URLs are refused, the node's process counts as down.
        """
        if is_refused:
            self._refusing.add(url)
        else:
            self._refusing.discard(url)

    @property
    def listens(self) -> bool:
        """Whether the peer's process may still be listening for connections. False once every one of the peer's
        addresses has refused a connection.
        """
        return not self._refusing.issuperset(self.addresses)

    def move(self, urls: Sequence[str]) -> None:
        """Change the URLs at which this node connects to the other node. Open connections are kept, and a pending
        reconnection is tried at once.
        """
        if set(urls) != set(self.urls):
            self.urls = tuple(urls)
            for lane in self._lanes.values():
                lane.wake()

    def renew(self) -> None:
        """Reopen those connections to the other node on which its identity was not verified by a TLS certificate. This
        is used when the cluster begins to require certificates.
        """
        for lane in self._lanes.values():
            lane.renew()

    def reconnect(self) -> None:
        """Reopen both connections."""
        for lane in self._lanes.values():
            lane.reconnect()

    async def run(self) -> None:
        """Keep both outgoing connections to the other node open (one for Raft log entries, one for votes and
        heartbeats), and send the queued messages, until `close` is called.
        """
        with self._scope:
            async with trio.open_nursery() as nursery:
                for lane in self._lanes.values():
                    nursery.start_soon(lane.run)
        for gauge in (metrics.PEER_CONNECTED, metrics.PEER_RTT_SECONDS, metrics.PEER_CLOCK_DIFFERENCE_SECONDS):
            with suppress(KeyError):
                gauge.remove(self.name)

    def close(self) -> None:
        """Close this node's outgoing connections to the other node for good. Raft messages that are still queued are
        dropped.
        """
        self._scope.cancel()

    def send(self, message: Message) -> None:
        """Send or queue a Raft message for the other node, without waiting. If the queue is full or the node is
        unreachable, drop the message, and tell Raft if it was an append or a snapshot.
        """
        if (self._appends if message.type in APPEND_LANE_TYPES else self._urgent).push(message):
            return
        self.count_dropped(1)
        if message.type is MessageType.SNAP:
            self._link.events.report_snapshot(self.id, ok=False)
        elif message.type is MessageType.APP:
            self._link.events.report_unreachable(self.id)

    def count_dropped(self, count: int) -> None:
        """Add `count` to the statistics and the metric of Raft messages for the other node that were dropped instead of
        sent.
        """
        self.facts.dropped += count
        metrics.PEER_MESSAGES_DROPPED_TOTAL.labels(self.name).inc(count)

    def heard(self, now: float, *, connecting: bool = False) -> None:
        """Record that the other node was heard from at the time `now`. If that node has just opened a connection
        (`connecting`), it is evidently up, so retry this node's own connections to it at once.
        """
        self.facts.last_contact = now
        if connecting:
            for lane in self._lanes.values():
                lane.wake()

    def snapshot_facts(self) -> PeerFacts:
        """Refresh and return the statistics about the connections to the other node, such as the number of queued Raft
        messages, for status output.
        """
        self.facts.queued = sum(len(lane.queue) for lane in self._lanes.values())
        until = self._reconnect_deadline
        self.facts.is_reconnecting = until is not None and self.listens and trio.current_time() < until
        return self.facts

    def complain(self, reason: str) -> None:
        """Log a warning that the other node cannot be reached, but only once for each `reason` until the node is
        reached again.

        Several reasons are remembered, because a node with two addresses may fail with two alternating errors.
        """
        self.facts.last_error = reason
        if reason in self._complaints:
            return
        if len(self._complaints) >= COMPLAINTS_REMEMBERED_MAX:
            self._complaints.clear()
        self._complaints.add(reason)
        self._link.log.warning("peer not reached", peer=self.name, reason=reason)

    def connection_changed(self) -> None:
        """Update the "connected" status and metric of the other node after one of the two outgoing connections to it
        was opened or closed. The node counts as connected only while both are open.
        """
        connected = all(lane.connected for lane in self._lanes.values())
        if connected and self.facts.last_error:
            self.facts.last_error = ""
            self._complaints.clear()
            self._link.log.info("peer reached again", peer=self.name)
        if connected != self.facts.connected:
            self.facts.connected = connected
            now = trio.current_time()
            self.facts.connected_since = now if connected else None
            self._reconnect_deadline = None if connected else now + RECONNECT_SECONDS
            metrics.PEER_CONNECTED.labels(self.name).set(connected)

    def measured(self, lane: Lane, reply: peer_pb2.ProbeReply, rtt_seconds: float) -> None:
        """Record the round-trip time to the peer and the difference between the two clocks, from the answer to a
        liveness probe.

        Only probes on the connection for votes and heartbeats are measured. On the connection for log entries, the time
        would mostly reflect queueing.
        """
        self.facts.last_contact = trio.current_time()
        if lane is not Lane.URGENT:
            return
        # To compare the two nodes' clocks, go back half the probe's round-trip time, to about the moment when the other
        # node read its clock for the reply.
        now_ns = self._link.wall_ns() - int(rtt_seconds * 5e8)
        difference = (reply.replied_ns - now_ns) / 1e9
        self.facts.rtt_seconds = rtt_seconds
        self.facts.clock_difference_seconds = difference
        metrics.PEER_RTT_SECONDS.labels(self.name).set(rtt_seconds)
        metrics.PEER_CLOCK_DIFFERENCE_SECONDS.labels(self.name).set(difference)
        apart = abs(difference) > max(CLOCK_DIFFERENCE_WARNED_SECONDS, rtt_seconds)
        if apart and not self._clock_warned:
            self._link.log.warning("clocks differ", peer=self.name, seconds=round(difference, 3))
        self._clock_warned = apart
