"""Reads the Raft messages that arrive on one connection from another node, and passes them to this node's Raft layer.
Also answers the peer's liveness probes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass

import trio

from kingbus.base.net import idle_reads
from kingbus.base.pb import peer_pb2
from kingbus.raft.types import Message, MessageType
from kingbus.transport.codec import (
    APPEND_LIMITS,
    URGENT_LIMITS,
    Frame,
    FrameBuffer,
    FrameType,
    decode_message,
    decode_steady,
    encode_frame,
    parse_body,
)
from kingbus.transport.connection import Connection
from kingbus.transport.errors import FrameError
from kingbus.transport.hello import Lane
from kingbus.transport.peer import Link, Peer

# The timer that closes a silent peer connection is set slightly too late, by this factor. Most arriving messages then
# need not reset the timer.
_READ_TIMEOUT_SLACK_FACTOR = 1.02
_FORWARDED_MESSAGE_TYPES = frozenset({MessageType.READ_INDEX, MessageType.TRANSFER_LEADER})
"""The Raft message types that a former leader may forward with another member's id as the sender.

Such forwarded messages are silently dropped. For any other type, a wrong sender closes the connection; here that would
cut the new leader off from a voter just after the election.
"""


@dataclass(eq=False, repr=False)
class LaneReceiver:
    """Reads the Raft messages on one incoming connection from the cluster member `sender` to this member, `receiver`.
    Call `run` only once.
    """

    connection: Connection
    lane: Lane
    _: KW_ONLY
    sender: int
    receiver: int
    link: Link
    peers: Mapping[int, Peer]

    def __post_init__(self) -> None:
        self._buffer = FrameBuffer(APPEND_LIMITS if self.lane is Lane.APPEND else URGENT_LIMITS)
        # The number of bytes that the fast path `_read_and_dispatch_tls_record` could not decode as a single Raft
        # message, and has left in the receive buffer for the general decoder.
        self._undecoded = 0
        self._clock = trio.lowlevel.current_clock().current_time
        self._silence = self.link.timings.read
        self._deadline = self._clock() + self._silence
        self._scope = trio.CancelScope(deadline=self._deadline)

    async def run(self) -> None:
        """Read Raft messages from the other node and pass them to this node's Raft layer, until the connection is
        closed.

        Raises FrameError if the data is invalid, and trio.TooSlowError if nothing arrives within the read timeout.
        """
        tls, buffer = self.connection.tls, self._buffer
        with self._scope:
            while True:
                if tls is not None and tls.is_empty and not buffer.pending_bytes:
                    # This read may deliver a message without checking that Raft's queue of incoming messages has room.
                    # That is safe because the read runs only when the event loop is idle, and so has emptied that
                    # queue.
                    if await idle_reads.wait_readable(tls.socket.fileno(), self._read_and_dispatch_tls_record):
                        self._read_and_dispatch_tls_record()
                    count, self._undecoded = self._undecoded, 0
                elif not (count := await self.connection.receive_into(buffer.space())):
                    if buffer.pending_bytes:
                        raise FrameError("the connection ended while a frame from the peer was only partly received")
                    return
                if count and not await self._dispatch_received_frames(count):
                    continue
                if self.lane is Lane.APPEND:
                    await self.link.events.wait_room()
                    if (now := self._clock()) + self._silence > self._deadline:
                        self._extend_read_deadline(now)
        raise trio.TooSlowError

    def _read_and_dispatch_tls_record(self) -> bool:
        """Read one TLS record from the peer, and pass it to Raft at once if it holds a single common message: a small
        append, a heartbeat, or the response to either.

        Any other record is left in the receive buffer for the general decoder. Returns True if no received data remains
        to be handled.
        """
        tls = self.connection.tls
        assert tls is not None
        record = tls.receive_record()
        message = decode_steady(record)
        if message is None:
            self._undecoded = len(record)
            self._buffer.space()[: self._undecoded] = record
            return False
        self._deliver_messages([message])
        return tls.is_empty

    async def _dispatch_received_frames(self, count: int) -> bool:
        """Process `count` newly received bytes from the peer: pass complete Raft messages on, and answer liveness
        probes. Returns whether any Raft message was passed on.
        """
        messages: list[Message] = []
        probes: list[Frame] = []
        for frame in self._buffer.received(count):
            if frame.type is FrameType.MESSAGE:
                message = decode_message(frame.body)
                if message.from_ == self.sender or message.type not in _FORWARDED_MESSAGE_TYPES:
                    messages.append(message)
            elif frame.type is FrameType.PROBE:
                probes.append(frame)
        self._deliver_messages(messages)
        for frame in probes:
            await self._answer_liveness_probe(frame)
        return bool(messages)

    def _deliver_messages(self, messages: Sequence[Message]) -> None:
        sender = self.sender
        for message in messages:
            if message.from_ != sender:
                raise FrameError(f"member {sender:x} sent a message of {message.from_:x}")
            if message.to != self.receiver:
                raise FrameError(f"member {sender:x} sent a message for {message.to:x}")
        if messages:
            self.link.events.receive(messages)
        now = self._clock()
        if now + self._silence > self._deadline:
            self._extend_read_deadline(now)
        if sender in self.peers:
            self.peers[sender].facts.last_contact = now

    def _extend_read_deadline(self, now: float) -> None:
        self._deadline = self._scope.deadline = now + self._silence * _READ_TIMEOUT_SLACK_FACTOR

    async def _answer_liveness_probe(self, frame: Frame) -> None:
        probe = parse_body(peer_pb2.Probe(), frame.body)
        reply = peer_pb2.ProbeReply(number=probe.number, sent_ns=probe.sent_ns, replied_ns=self.link.wall_ns())
        await self.connection.send([encode_frame(FrameType.PROBE_REPLY, reply)], stall_seconds=self.link.timings.write)
