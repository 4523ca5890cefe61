"""Defines Raft's data types: log entries, messages, persistent state, snapshots and membership changes.

Enum values and the encoding of membership changes follow etcd's raft.proto, so that entry sizes and byte limits equal
etcd's. This module does not know how messages are sent or entries are stored.

Entries and messages are not frozen dataclasses, for speed, but must not be changed once they are passed on. Their data
is never copied.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import ClassVar, Self

from kingbus.raft.errors import DecodeError

NONE = 0
"""The node id that stands for no node, used when there is no known leader or no vote."""
APPEND_THREAD = 2**64 - 1
"""The pseudo node id of the local task that writes Raft log entries to disk. MsgStorageAppend messages are addressed to
it.
"""
APPLY_THREAD = 2**64 - 2
"""The pseudo node id of the local task that applies committed Raft log entries. MsgStorageApply messages are addressed
to this id.
"""
STORAGE_THREADS = frozenset((APPEND_THREAD, APPLY_THREAD))
NO_LIMIT = 2**64 - 1
"""The value for a Raft limit on bytes or entries that means "unlimited": the largest 64-bit number."""


class _WireEnum(IntEnum):
    """A number that a message or an entry carries."""

    def __init__(self, *args: object, **kwds: object) -> None:
        """Do nothing. Released versions had this method from `Enum`, which has since dropped it."""


class EntryType(_WireEnum):
    """The kind of data in a Raft log entry: an application command, or a membership change in one of two formats."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2

    def __str__(self) -> str:
        return _ENTRY_TYPE_NAMES[self]


_ENTRY_TYPE_NAMES = ("EntryNormal", "EntryConfChange", "EntryConfChangeV2")


class MessageType(_WireEnum):
    """The types of Raft messages, both between nodes and within one node. The names and numbers are those of etcd's
    raft.proto, such as APP for AppendEntries and HUP for "start an election".
    """

    HUP = 0
    BEAT = 1
    PROP = 2
    APP = 3
    APP_RESP = 4
    VOTE = 5
    VOTE_RESP = 6
    SNAP = 7
    HEARTBEAT = 8
    HEARTBEAT_RESP = 9
    UNREACHABLE = 10
    SNAP_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESP = 16
    PRE_VOTE = 17
    PRE_VOTE_RESP = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESP = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESP = 22
    FORGET_LEADER = 23

    def __str__(self) -> str:
        return _MESSAGE_TYPE_NAMES[self]


_MESSAGE_TYPE_NAMES = tuple("Msg" + "".join(word.capitalize() for word in kind.name.split("_")) for kind in MessageType)

LOCAL_MESSAGES = frozenset(
    (
        MessageType.HUP,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAP_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESP,
    )
)
"""The Raft message types that are internal to one node, such as timer events and storage requests.
They are refused if they arrive from another node.
"""

RESPONSE_MESSAGES = frozenset(
    (
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.UNREACHABLE,
        MessageType.READ_INDEX_RESP,
        MessageType.PRE_VOTE_RESP,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY_RESP,
    )
)
"""The Raft message types that are responses. A node refuses such a message if its sender is neither a current member of
the cluster nor a local storage task.
"""


@dataclass(slots=True)
class Entry:
    """One entry of the Raft log: a command or a membership change in `data`, with its term and index.

    `checksum` is the CRC32 of `data`, if it is known. The Raft code does not verify it, and only passes it on.
    """

    term: int
    index: int
    type: EntryType = EntryType.NORMAL
    data: bytes = b""
    checksum: int | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class HardState:
    """A node's persistent Raft state: its term, its vote and its commit index. The state must be on disk before any
    message that depends on it is sent.
    """

    term: int = 0
    vote: int = NONE
    commit: int = 0

    @property
    def is_empty(self) -> bool:
        """Whether the Raft term, vote and commit index are all zero, which means that there is no state to save."""
        return self.term == 0 and self.vote == NONE and self.commit == 0


@dataclass(frozen=True, slots=True)
class ConfState:
    """A Raft cluster's membership as stored on disk and in snapshots, as sorted tuples of node ids.

    During a joint consensus membership change, `voters_outgoing` has the old voters, and `learners_next` has the old
    voters that become learners when the change completes. Otherwise both are empty.
    """

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False

    def __post_init__(self) -> None:
        for name in ("voters", "learners", "voters_outgoing", "learners_next"):
            ids: Iterable[int] = getattr(self, name)
            object.__setattr__(self, name, tuple(sorted(set(ids))))

    @property
    def members(self) -> frozenset[int]:
        """The ids of all members of the Raft cluster: the voters, the learners, and any voters that an unfinished
        membership change is removing.
        """
        return frozenset((*self.voters, *self.learners, *self.voters_outgoing))


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A Raft snapshot, which replaces the log entries up to and including `index` with the state that they produced.

    The membership `conf_state` may be newer than `index`. `conf_index` is the log index of that membership (0 means
    `index`), and membership changes up to that index are not applied again.
    """

    index: int = 0
    term: int = 0
    conf_state: ConfState = field(default_factory=ConfState)
    data: bytes = b""
    conf_index: int = 0

    @property
    def is_empty(self) -> bool:
        """Whether this object stands for "no Raft snapshot", which is marked by log index 0."""
        return self.index == 0


@dataclass(slots=True)
class Message:
    """A Raft message to another node, to this node itself, or to the local task that writes or applies log entries. The
    meaningful fields depend on `type`:
    * PROP: `entries`.
    * APP: `entries`, `commit`, and the `index` and `log_term` of the preceding entry.
    * APP_RESP: `index`, and for a rejection also `reject_hint` and `log_term`.
    * VOTE, PRE_VOTE: `context`, and the `index` and `log_term` of the candidate's last entry.
    * HEARTBEAT: `commit` and `context`.
    * SNAP: `snapshot`.
    * READ_INDEX, READ_INDEX_RESP: `context` and `index`.
    * STORAGE_APPEND: the `entries`, `snapshot`, `term`, `vote` and `commit` to write (the last
      three are 0 if unchanged), and the `responses` to deliver after the write.
    * STORAGE_APPLY: the `entries` to apply, and the `responses` to deliver afterwards.
    """

    type: MessageType
    to: int = NONE
    from_: int = NONE
    term: int = 0
    log_term: int = 0
    index: int = 0
    entries: list[Entry] = field(default_factory=list)
    commit: int = 0
    vote: int = NONE
    snapshot: Snapshot | None = None
    reject: bool = False
    reject_hint: int = 0
    context: bytes = b""
    responses: list[Message] = field(default_factory=list)


class ConfChangeType(_WireEnum):
    """The operation that a Raft membership change performs on one node: add it as a voter or learner, remove it, or
    update its application data.
    """

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3

    def __str__(self) -> str:
        return "ConfChange" + _to_camel_case(self.name)


class ConfChangeTransition(_WireEnum):
    """Whether a Raft membership change uses joint consensus, in which both the old and the new voters must agree.

    AUTO uses joint consensus only for several operations, and the other values always do. The leader ends that phase
    automatically, except with JOINT_EXPLICIT.
    """

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2

    def __str__(self) -> str:
        return "ConfChangeTransition" + _to_camel_case(self.name)


def _to_camel_case(name: str) -> str:
    return "".join(word.capitalize() for word in name.split("_"))


@dataclass(frozen=True, slots=True)
class ConfChangeSingle:
    """One operation of a Raft membership change, such as adding or removing the node `node_id`."""

    type: ConfChangeType
    node_id: int


@dataclass(frozen=True, slots=True)
class ConfChangeV2:
    """A Raft membership change with any number of operations, such as adding and removing voters. A change without
    operations ends a joint consensus phase, in which both the old and the new voters must agree.
    """

    transition: ConfChangeTransition = ConfChangeTransition.AUTO
    changes: tuple[ConfChangeSingle, ...] = ()
    context: bytes = b""

    entry_type: ClassVar[EntryType] = EntryType.CONF_CHANGE_V2

    def as_v2(self) -> ConfChangeV2:
        """Return this membership change itself. The method exists so that callers can convert a `ConfChange` and a
        `ConfChangeV2` in the same way.
        """
        return self

    @property
    def leaves_joint(self) -> bool:
        """Whether this Raft membership change ends a joint consensus phase, in which both the old and the new voters
        must agree. Such a change has no operations.
        """
        return self.transition is ConfChangeTransition.AUTO and not self.changes

    @property
    def enters_joint(self) -> bool:
        """Whether this Raft membership change begins a joint consensus phase, in which both the old and the new voters
        must agree. That is so if it has several operations or asks for such a phase.
        """
        return self.transition is not ConfChangeTransition.AUTO or len(self.changes) > 1

    @property
    def auto_leave(self) -> bool:
        """Whether the Raft leader itself proposes the end of the joint consensus phase that this membership change
        begins. Otherwise the application must propose it.
        """
        return self.transition is not ConfChangeTransition.JOINT_EXPLICIT

    def encode(self) -> bytes:
        """Encode this Raft membership change as protobuf, with etcd's field numbers: transition = 1, changes = 2 (each
        with type = 1 and node_id = 2), context = 3.
        """
        out = bytearray()
        if self.transition:
            _append_varint_field(out, 1, self.transition)
        for change in self.changes:
            inner = bytearray()
            if change.type:
                _append_varint_field(inner, 1, change.type)
            _append_varint_field(inner, 2, change.node_id)
            _append_bytes_field(out, 2, inner)
        if self.context:
            _append_bytes_field(out, 3, self.context)
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode a Raft membership change from its protobuf bytes. Raises DecodeError."""
        transition = ConfChangeTransition.AUTO
        changes: list[ConfChangeSingle] = []
        context = b""
        for number, value in _iterate_protobuf_fields(data, "ConfChangeV2"):
            match number, value:
                case 1, int():
                    transition = _parse_enum_value(ConfChangeTransition, value, "ConfChangeV2.transition")
                case 2, bytes():
                    changes.append(_decode_single_conf_change(value))
                case 3, bytes():
                    context = value
                case _:
                    # Skip a protobuf field that this version does not know, or whose wire type is unexpected.
                    pass
        return cls(transition, tuple(changes), context)


@dataclass(frozen=True, slots=True)
class ConfChange:
    """A Raft membership change that adds, removes or updates a single node, in etcd's original format. `ConfChangeV2`
    is the newer format, which allows several operations.
    """

    type: ConfChangeType
    node_id: int
    context: bytes = b""
    id: int = 0

    entry_type: ClassVar[EntryType] = EntryType.CONF_CHANGE

    def as_v2(self) -> ConfChangeV2:
        """Convert this single-node Raft membership change to `ConfChangeV2`, the newer format that allows several
        operations.
        """
        return ConfChangeV2(changes=(ConfChangeSingle(self.type, self.node_id),), context=self.context)

    def encode(self) -> bytes:
        """Encode this Raft membership change as protobuf, with etcd's field numbers: id = 1, type = 2, node_id = 3,
        context = 4.
        """
        out = bytearray()
        if self.id:
            _append_varint_field(out, 1, self.id)
        if self.type:
            _append_varint_field(out, 2, self.type)
        _append_varint_field(out, 3, self.node_id)
        if self.context:
            _append_bytes_field(out, 4, self.context)
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode a Raft membership change of one operation from its protobuf bytes. Raises DecodeError."""
        kind, node_id, context, change_id = ConfChangeType.ADD_NODE, 0, b"", 0
        for number, value in _iterate_protobuf_fields(data, "ConfChange"):
            match number, value:
                case 1, int():
                    change_id = value
                case 2, int():
                    kind = _parse_enum_value(ConfChangeType, value, "ConfChange.type")
                case 3, int():
                    node_id = value
                case 4, bytes():
                    context = value
                case _:
                    pass  # Skip protobuf fields that this version does not know.
        return cls(kind, node_id, context, change_id)


def decode_conf_change(entry: Entry) -> ConfChange | ConfChangeV2:
    """Decode the membership change in a Raft log entry of type CONF_CHANGE or CONF_CHANGE_V2.
    Raises DecodeError if the entry's data is malformed.
    """
    if entry.type is EntryType.CONF_CHANGE:
        return ConfChange.decode(entry.data)
    assert entry.type is EntryType.CONF_CHANGE_V2, entry.type
    return ConfChangeV2.decode(entry.data)


def entry_size(entry: Entry) -> int:
    """Return the size in bytes that a Raft log entry has in etcd's protobuf encoding. Limits such as `max_size_per_msg`
    are measured in this size.
    """
    return encoded_size(entry.term, entry.index, entry.type, len(entry.data))


def encoded_size(term: int, index: int, entry_type: int, length: int) -> int:
    """Return the size in bytes of a Raft log entry with `length` bytes of data in etcd's protobuf encoding, without
    building the entry.
    """
    size = 2 + varint_size(term) + varint_size(index) + (2 if entry_type else 0)
    return size + (1 + varint_size(length) + length if length else 0)


def entries_size(entries: Sequence[Entry]) -> int:
    """Return the total size in bytes of these Raft log entries in etcd's protobuf encoding."""
    return sum(map(entry_size, entries))


def payloads_size(entries: Sequence[Entry]) -> int:
    """Return the total bytes of data in these Raft log entries, without headers. The leader's limits on uncommitted and
    unacknowledged data are measured in this size.
    """
    return sum(len(entry.data) for entry in entries)


def limit_size(entries: list[Entry], max_size: int) -> list[Entry]:
    """Return as many of the first Raft log `entries` as fit into `max_size` bytes. The first entry is included even if
    it is larger.
    """
    size = 0
    for count, entry in enumerate(entries):
        size += entry_size(entry)
        if size > max_size and count > 0:
            return entries[:count]
    return entries


def varint_size(value: int) -> int:
    """Return the number of bytes that a non-negative number takes as a protobuf varint."""
    return (value.bit_length() + 6) // 7 or 1


def _append_varint(out: bytearray, value: int) -> None:
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def _append_varint_field(out: bytearray, number: int, value: int) -> None:
    _append_varint(out, number << 3)
    _append_varint(out, value)


def _append_bytes_field(out: bytearray, number: int, value: bytes | bytearray) -> None:
    _append_varint(out, number << 3 | 2)
    _append_varint(out, len(value))
    out += value


def _read_varint(data: bytes, at: int, what: str) -> tuple[int, int]:
    value = shift = 0
    while at < len(data) and shift < 64:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & (2**64 - 1), at
        shift += 7
    raise DecodeError(f"{what}: number cut short or too long at byte {at}")


_FIXED_WIRE_TYPE_SIZES = {1: 8, 5: 4}


def _iterate_protobuf_fields(data: bytes, what: str) -> Iterable[tuple[int, int | bytes]]:
    """Yield the (field number, value) pairs of a protobuf message, in their order."""
    at = 0
    while at < len(data):
        key, at = _read_varint(data, at, what)
        number, wire_type = key >> 3, key & 7
        if wire_type == 0:
            value, at = _read_varint(data, at, what)
            yield number, value
            continue
        if wire_type == 2:
            length, at = _read_varint(data, at, what)
        elif wire_type in _FIXED_WIRE_TYPE_SIZES:
            length = _FIXED_WIRE_TYPE_SIZES[wire_type]
        else:
            raise DecodeError(f"{what}: unknown wire type {wire_type} at byte {at}")
        if at + length > len(data):
            raise DecodeError(f"{what}: field {number} goes past the end")
        yield number, bytes(data[at : at + length])
        at += length


def _decode_single_conf_change(data: bytes) -> ConfChangeSingle:
    kind, node_id = ConfChangeType.ADD_NODE, 0
    for number, value in _iterate_protobuf_fields(data, "ConfChangeSingle"):
        match number, value:
            case 1, int():
                kind = _parse_enum_value(ConfChangeType, value, "ConfChangeSingle.type")
            case 2, int():
                node_id = value
            case _:
                pass  # Skip protobuf fields that this version does not know.
    return ConfChangeSingle(kind, node_id)


def _parse_enum_value[E: IntEnum](kind: type[E], value: int, what: str) -> E:
    try:
        return kind(value)
    except ValueError:
        raise DecodeError(f"{what}: unknown value {value}") from None
