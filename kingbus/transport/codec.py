"""The wire format between members: frames, and the Raft messages in them. Sans-I/O.

    frame   = length of the body (u32) | type (u8) | CRC32 (u32) | body      all little-endian
    message = length of the header (u32) | protobuf header | entry data, entry after entry

The CRC covers length, type and body; for a message it covers only the header, because every entry has its own CRC32
there, which is checked on arrival and stored with the entry. Payloads are sent by reference and received into one
buffer, from which each entry is copied once. This module must not depend on sockets, or on who may talk to whom.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum

from google.protobuf.message import DecodeError as ProtobufDecodeError
from google.protobuf.message import Message as ProtobufMessage

from kingbus.base.crc import crc32
from kingbus.base.pb import raft_pb2
from kingbus.raft.types import LOCAL_MESSAGES, Entry, EntryType, Message, MessageType
from kingbus.raft_protobuf import snapshot_from_pb, snapshot_to_pb
from kingbus.transport.errors import FrameError

PROTOCOL = 1
"""The version of the wire protocol between kingbus nodes. A peer that announces another version is refused."""

_FRAME_HEADER_STRUCT = struct.Struct("<IBI")
_LENGTH_AND_TYPE_STRUCT = struct.Struct("<IB")
_LENGTH_STRUCT = struct.Struct("<I")
# The fixed prefix of a frame that carries a Raft message: body length, frame type, CRC32, and the length of the
# message's protobuf header.
_MESSAGE_PREFIX_STRUCT = struct.Struct("<IBII")
_CHECKSUMMED_PREFIX_STRUCT = struct.Struct("<IBI")
FRAME_HEADER_BYTES = _FRAME_HEADER_STRUCT.size

ENTRY_BYTES_MAX = (16 << 20) + (2 << 20)
"""The maximum size of a Raft log entry that is sent between nodes: one MySQL packet of the maximum size (16 MiB), plus
2 MiB for the entry's metadata.
"""
APPEND_BYTES_MAX = ENTRY_BYTES_MAX + (1 << 20)
"""The maximum size of a frame with a Raft append message, which carries either one log entry of maximum size with its
header, or about 1 MiB of smaller entries.
"""
URGENT_BYTES_MAX = 1 << 20
"""The maximum size of a frame on the node-to-node connection for Raft votes, heartbeats and responses. Real frames
there are far below a kilobyte, so the limit only guards against a faulty node.
"""
CALL_BYTES_MAX = (1 << 20) + 4096
"""The maximum size of a frame with a request or reply between nodes: a body of 1 MiB, as the admin API allows, plus
room for the method name and status.
"""
HELLO_BYTES_MAX = 16 << 10
PROBE_BYTES_MAX = 256

# The initial size of the buffer that receives data from another node. It holds many small protocol frames, and grows
# when a larger frame arrives.
_INITIAL_BUFFER_BYTES = 256 << 10
# If a connection's receive buffer has grown beyond this size for one huge message, it is shrunk back to its initial
# size afterwards.
_RETAINED_BUFFER_BYTES_MAX = 4 << 20
# When fewer bytes than this are free at the end of a connection's receive buffer, the unprocessed data is moved to the
# buffer's start to make room.
_FREE_BUFFER_BYTES_MIN = 64 << 10
# Outgoing byte buffers smaller than this are concatenated before `sendmsg`, because copying them is cheaper than
# passing each one to the kernel separately.
_CONCATENATED_BUFFER_BYTES_MAX = 4 << 10

Buffer = bytes | bytearray | memoryview


class FrameType(IntEnum):
    """The type byte of a frame in the protocol between kingbus nodes: a handshake (HELLO), a Raft message, a liveness
    probe, an RPC request (CALL), or a reply to one of these.
    """

    HELLO = 1
    HELLO_REPLY = 2
    MESSAGE = 3
    PROBE = 4
    PROBE_REPLY = 5
    CALL = 6
    CALL_REPLY = 7


_FRAME_TYPES_BY_NUMBER = {kind.value: kind for kind in FrameType}
_MESSAGE_TYPES_BY_NUMBER = {kind.value: kind for kind in MessageType}
_MESSAGE_FRAME_NUMBER = FrameType.MESSAGE.value
_MESSAGE_HEAD_BYTES, _CHECKED_BYTES = _MESSAGE_PREFIX_STRUCT.size, _LENGTH_AND_TYPE_STRUCT.size
_FAST_PATH_MESSAGE_TYPES = {
    kind.value: kind
    for kind in (MessageType.APP, MessageType.APP_RESP, MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESP)
}
_ENTRY_TYPES_BY_NUMBER = {kind.value: kind for kind in EntryType}

HELLO_LIMITS = {FrameType.HELLO: HELLO_BYTES_MAX, FrameType.HELLO_REPLY: HELLO_BYTES_MAX}
"""The frame types that another node may send during the connection handshake, each with its maximum size in bytes."""
URGENT_LIMITS = {
    FrameType.MESSAGE: URGENT_BYTES_MAX,
    FrameType.PROBE: PROBE_BYTES_MAX,
    FrameType.PROBE_REPLY: PROBE_BYTES_MAX,
}
APPEND_LIMITS = URGENT_LIMITS | {FrameType.MESSAGE: APPEND_BYTES_MAX}
CALL_LIMITS = {FrameType.CALL: CALL_BYTES_MAX, FrameType.CALL_REPLY: CALL_BYTES_MAX}


@dataclass(frozen=True, slots=True)
class Frame:
    """One protocol frame received from another kingbus node. `body` is a view into the receive buffer, and becomes
    invalid when more data is received.
    """

    type: FrameType
    body: memoryview


class FrameBuffer:
    """Splits the byte stream from another kingbus node into protocol frames. Receive into the memory that `space()`
    returns, then call `received()` to get the complete frames.

    `limits` maps each allowed frame type to its maximum body size. Any other frame raises FrameError as soon as its
    first bytes have arrived.
    """

    def __init__(self, limits: dict[FrameType, int]) -> None:
        self.limits = limits
        self._data = bytearray(_INITIAL_BUFFER_BYTES)
        self._is_huge = False
        self._start = 0
        self._end = 0
        # The number of bytes, counted from `_start`, that the receive buffer must hold before the next frame can be
        # parsed: first the header's size, then the whole frame's size.
        self._needed = FRAME_HEADER_BYTES

    @property
    def pending_bytes(self) -> int:
        """The number of bytes in the receive buffer that belong to a protocol frame which has not completely arrived
        yet.
        """
        return self._end - self._start

    def space(self) -> memoryview:
        """Return the free part of the receive buffer, never empty, to pass to the socket's `recv_into`. This may move
        the buffer's content, which invalidates the bodies of frames returned earlier.
        """
        pending = self._end - self._start
        if not pending and not self._is_huge:
            self._start = self._end = 0
            return memoryview(self._data)
        room = len(self._data) - max(self._end, self._start + self._needed)
        if self._start and (pending == 0 or room < _FREE_BUFFER_BYTES_MIN):
            self._data[:pending] = self._data[self._start : self._end]
            self._start, self._end = 0, pending
        if self._needed > len(self._data) or (self._is_huge and pending == 0):
            fresh = bytearray(max(_INITIAL_BUFFER_BYTES, self._needed))
            fresh[:pending] = self._data[self._start : self._end]
            self._data, self._start, self._end = fresh, 0, pending
            self._is_huge = len(fresh) > _RETAINED_BUFFER_BYTES_MAX
        return memoryview(self._data)[self._end :]

    def received(self, count: int) -> list[Frame]:
        """Tell the buffer that `count` bytes were received into the memory from `space()`, and return all protocol
        frames that are now complete. Raises FrameError for an invalid frame.
        """
        assert 0 < count <= len(self._data) - self._end, (count, self._end, len(self._data))
        self._end += count
        frames: list[Frame] = []
        while self._start < self._end and (frame := self._parse_next_frame()) is not None:
            frames += (frame,)
        return frames

    def _parse_next_frame(self) -> Frame | None:
        pending = self._end - self._start
        if pending < FRAME_HEADER_BYTES:
            self._needed = FRAME_HEADER_BYTES
            if pending:
                self._reject_unknown_frame_type_early(pending)
            return None
        length, number, checksum = _FRAME_HEADER_STRUCT.unpack_from(self._data, self._start)
        if number not in self.limits:
            raise FrameError(
                self._describe_unexpected_peer_data(
                    f"the peer sent a frame of type {number}, which is not expected on this connection"
                )
            )
        kind = _FRAME_TYPES_BY_NUMBER[number]
        limit = self.limits[kind]
        if length > limit:
            text = f"{kind.name} frame of {length} bytes, at most {limit} are allowed"
            raise FrameError(self._describe_unexpected_peer_data(text))
        self._needed = FRAME_HEADER_BYTES + length
        if pending < self._needed:
            return None
        begin = self._start + FRAME_HEADER_BYTES
        body = memoryview(self._data)[begin : begin + length].toreadonly()
        if frame_checksum(kind, body) != checksum:
            raise FrameError(f"the peer's {kind.name} frame of {length} bytes has a checksum mismatch")
        self._start += self._needed
        self._needed = FRAME_HEADER_BYTES
        return Frame(kind, body)

    def _reject_unknown_frame_type_early(self, pending: int) -> None:
        # Check the frame type before the whole header has arrived, because a client that speaks another protocol may
        # send a few bytes and then wait for an answer forever.
        if pending > 4 and self._data[self._start + 4] not in _FRAME_TYPES_BY_NUMBER:
            number = self._data[self._start + 4]
            raise FrameError(
                self._describe_unexpected_peer_data(
                    f"frame type {number} is unknown in the protocol between kingbus nodes"
                )
            )

    def _describe_unexpected_peer_data(self, text: str) -> str:
        first = bytes(self._data[self._start : min(self._end, self._start + 8)])
        if first[:4] in {b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"PRI "}:
            return "an HTTP client connected to the peer port"
        if first[:2] == b"\x16\x03":
            return "a TLS client connected to the plain peer port"
        return text


def frame_checksum(kind: FrameType, body: Buffer) -> int:
    """Compute the CRC32 of a frame sent between nodes, over its length, type and body. For a Raft message, the log
    entries' data is left out, because each entry has its own checksum. Raises FrameError if a Raft message's body is
    too short.
    """
    length = len(body)
    checksum = crc32(_LENGTH_AND_TYPE_STRUCT.pack(length, kind))
    if kind is not FrameType.MESSAGE:
        return crc32(body, checksum)
    if length < _LENGTH_STRUCT.size:
        raise FrameError(f"the peer's MESSAGE frame of {length} bytes has no header for its Raft message")
    end = _LENGTH_STRUCT.size + _LENGTH_STRUCT.unpack_from(body)[0]
    return crc32(memoryview(body)[:end], checksum)


def encode_frame(kind: FrameType, message: ProtobufMessage) -> bytes:
    """Encode a protobuf handshake, probe or RPC message as a frame (length, type, CRC32 and body) for sending to
    another node. Raft messages use `encode_message` instead.
    """
    assert kind is not FrameType.MESSAGE
    body = message.SerializeToString()
    return _FRAME_HEADER_STRUCT.pack(len(body), kind, frame_checksum(kind, body)) + body


def parse_body[P: ProtobufMessage](into: P, body: Buffer) -> P:
    """Parse the body of a frame from another node into the protobuf message `into`, and return that message. Raises
    FrameError if the body is not valid protobuf.
    """
    try:
        into.ParseFromString(bytes(body))
    except ProtobufDecodeError:
        raise FrameError(
            f"the peer's {type(into).__name__} message of {len(body)} bytes does not decode as protobuf"
        ) from None
    return into


def encode_message(message: Message) -> list[Buffer]:
    """Encode a Raft message for sending to another node. Returns a list of buffers, the frame's header followed by each
    log entry's data, so that the entries are not copied.
    """
    header = raft_pb2.Message()
    header.type, header.to, header.sender = message.type, message.to, message.from_
    header.term, header.index = message.term, message.index
    # Set the optional protobuf fields only if they are nonzero, because assigning a protobuf field is much slower than
    # the `if`.
    if message.log_term or message.commit:
        header.log_term, header.commit = message.log_term, message.commit
    if message.vote or message.reject or message.reject_hint:
        header.vote, header.reject = message.vote, message.reject
        header.reject_hint = message.reject_hint
    if message.context:
        header.context = message.context
    payload_bytes = 0
    payloads: list[Buffer] = []
    for entry in message.entries:
        data, size = entry.data, len(entry.data)
        checksum = crc32(data) if entry.checksum is None else entry.checksum
        header.entries.add(index=entry.index, term=entry.term, type=entry.type, length=size, checksum=checksum)
        if size:
            payloads += (data,)
            payload_bytes += size
    if message.snapshot is not None:
        header.snapshot.CopyFrom(snapshot_to_pb(message.snapshot))
    encoded = header.SerializeToString()
    head_bytes = len(encoded)
    length = _LENGTH_STRUCT.size + head_bytes + payload_bytes
    checksum = crc32(_CHECKSUMMED_PREFIX_STRUCT.pack(length, FrameType.MESSAGE, head_bytes) + encoded)
    return [_MESSAGE_PREFIX_STRUCT.pack(length, FrameType.MESSAGE, checksum, head_bytes) + encoded, *payloads]


def decode_message(body: memoryview) -> Message:
    """Decode a Raft message from the body of a frame that another node has sent. The log entries' data is copied out of
    the receive buffer.

    Raises FrameError for a message type that nodes never send, inconsistent lengths, entries out of order, or an entry
    with a wrong checksum.
    """
    head_end = _LENGTH_STRUCT.size + _LENGTH_STRUCT.unpack_from(body)[0]
    if head_end > body.nbytes:
        raise FrameError(
            f"the peer's Raft message announces a header of {head_end} bytes, but its frame has only {len(body)} bytes"
        )
    header = parse_body(raft_pb2.Message(), body[_LENGTH_STRUCT.size : head_end])
    try:
        kind = _MESSAGE_TYPES_BY_NUMBER[header.type]
    except KeyError:
        raise FrameError(f"the peer sent a Raft message whose type {header.type} is unknown") from None
    if kind in LOCAL_MESSAGES or kind is MessageType.FORGET_LEADER:
        raise FrameError(f"{kind} never comes from a peer")
    if header.entries and kind is not MessageType.APP:
        # Only a Raft append message may carry log entries. Forwarded proposals would too, but kingbus followers never
        # forward proposals to the leader.
        raise FrameError(f"{kind} with entries")
    return Message(
        type=kind,
        to=header.to,
        from_=header.sender,
        term=header.term,
        log_term=header.log_term,
        index=header.index,
        entries=_decode_entries(header, body[head_end:]),
        commit=header.commit,
        vote=header.vote,
        snapshot=snapshot_from_pb(header.snapshot) if header.HasField("snapshot") else None,
        reject=header.reject,
        reject_hint=header.reject_hint,
        context=header.context,
    )


def decode_steady(frame: bytes) -> Message | None:
    """Decode a buffer that holds exactly one frame, as a fast path for the most common Raft messages.

    These messages are an append of at most one ordinary entry, a heartbeat, and the response to either. Returns None
    for anything else, including invalid frames; the caller then uses `FrameBuffer` and `decode_message`.
    """
    try:
        length, number, checksum, head_bytes = _MESSAGE_PREFIX_STRUCT.unpack_from(frame)
    except struct.error:
        return None
    head_end, size = _MESSAGE_HEAD_BYTES + head_bytes, len(frame)
    if number != _MESSAGE_FRAME_NUMBER or FRAME_HEADER_BYTES + length != size or head_end > size:
        return None
    if crc32(frame[:_CHECKED_BYTES] + frame[FRAME_HEADER_BYTES:head_end]) != checksum:
        return None
    try:
        header = raft_pb2.Message.FromString(frame[_MESSAGE_HEAD_BYTES:head_end])
    except ProtobufDecodeError:
        return None
    if header.type not in _FAST_PATH_MESSAGE_TYPES or header.reject or header.HasField("snapshot"):
        return None
    kind, index, data = _FAST_PATH_MESSAGE_TYPES[header.type], header.index, frame[head_end:]
    entries: list[Entry] = []
    # `[:]` copies the repeated protobuf field into a list. Iterating over the field itself is slower, because it ends
    # by raising an exception.
    for described in header.entries[:]:
        if (
            entries
            or kind is not MessageType.APP
            or described.type
            or described.index != index + 1
            or described.length != size - head_end
            or described.checksum != crc32(data)
        ):
            return None
        entries = [Entry(described.term, index + 1, EntryType.NORMAL, data, described.checksum)]
    if data and not entries:
        return None
    return Message(
        kind,
        header.to,
        header.sender,
        header.term,
        header.log_term,
        index,
        entries,
        header.commit,
        header.vote,
        reject_hint=header.reject_hint,
        context=header.context,
    )


def _decode_entries(header: raft_pb2.Message, payload: memoryview) -> list[Entry]:
    entries: list[Entry] = []
    position, index, size = 0, header.index, payload.nbytes
    for described in header.entries:
        index += 1
        if described.index != index:
            raise FrameError(f"entry {described.index} instead of {index}")
        end = position + described.length
        if end > size:
            raise FrameError(
                f"Raft log entry {index} of {described.length} bytes goes past the frame in which the peer sent it"
            )
        data = bytes(payload[position:end])
        if crc32(data) != described.checksum:
            raise FrameError(
                f"the peer sent Raft log entry {index} of {described.length} bytes with a checksum mismatch"
            )
        try:
            kind = _ENTRY_TYPES_BY_NUMBER[described.type]
        except KeyError:
            raise FrameError(f"entry {index}: type {described.type} is unknown") from None
        entries.append(Entry(described.term, index, kind, data, described.checksum))
        position = end
    if position != size:
        raise FrameError(f"{size - position} surplus bytes follow the last entry in the peer's Raft message")
    return entries


def gather(buffers: Iterable[Buffer]) -> list[Buffer]:
    """Concatenate runs of small adjacent buffers, so that `sendmsg` gets fewer buffers. Large buffers are passed
    through without being copied.
    """
    gathered: list[Buffer] = []
    small: bytearray | None = None
    for buffer in buffers:
        if len(buffer) >= _CONCATENATED_BUFFER_BYTES_MAX:
            gathered.append(buffer)
            small = None
        elif small is not None:
            small += buffer
        else:
            small = bytearray(buffer)
            gathered.append(small)
    return gathered


def drop_sent(buffers: Sequence[Buffer], count: int) -> list[Buffer]:
    """Return the data that is still to be sent after a socket has accepted the first `count` bytes of `buffers`.
    Nothing is copied.
    """
    for number, buffer in enumerate(buffers):
        if count < len(buffer):
            return [memoryview(buffer)[count:], *buffers[number + 1 :]]
        count -= len(buffer)
    assert count == 0, f"{count} more bytes were sent than passed"
    return []
