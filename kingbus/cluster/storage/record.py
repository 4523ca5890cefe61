"""The format of one record in a segment: a header of 36 bytes and a body.

    crc       u32  CRC32 of the 32 bytes that follow it
    previous  u32  crc of the record before it in this file (of the segment's header for the first)
    body_crc  u32  CRC32 of the body; for an entry without flags the one that it already has
    length    u32  of the body
    kind      u8   RecordKind
    entry     u8   the entry's type
    flags     u16  of an entry: the form in which its data is stored, see `at_rest`; 0: unchanged
    index     u64  of an entry, or of a block's first one; 0 otherwise
    term      u64  of an entry or a block; 0 otherwise

All numbers are little-endian. `crc` covers `body_crc`, so together they cover every byte, and a known checksum of the
body need not be computed again. `previous` chains the records: an older record that remained in the file after a newer
one does not fit, and ends a scan. A header of zeros, as in preallocated room, is not a record.

This module must not depend on files.
"""

import struct
from dataclasses import dataclass, field
from enum import IntEnum

from kingbus.base.crc import crc32
from kingbus.base.pb import raft_pb2
from kingbus.raft.types import ConfState, Entry, EntryType, HardState
from kingbus.raft_protobuf import conf_state_from_pb, conf_state_to_pb

RECORD_HEADER_STRUCT = struct.Struct("<IIIIBBHQQ")
RECORD_HEADER_BYTES = RECORD_HEADER_STRUCT.size
CRC_BYTES = 4
_CRC_STRUCT = struct.Struct("<I")
_CHECKSUMMED_FIELDS_STRUCT = struct.Struct("<IIIBBHQQ")

RECORD_BODY_BYTES_MAX = 64 << 20
"""The maximum length of a record's body in a Raft log segment file; a greater length in a header means corruption. A
real entry holds up to 16 MiB of MySQL packets plus their metadata, so the limit is generous.
"""

ENTRY_TYPES_BY_NUMBER = tuple(EntryType)
"""The types of Raft log entries, indexed by the number (0, 1 or 2) that a record's header stores."""


class RecordKind(IntEnum):
    """The type of a record in a Raft log segment file, as stored in the record's header. The value 0 is unused, so that
    preallocated zeros never look like a record.
    """

    ENTRY = 1
    HARD_STATE = 2
    LOG_START = 3
    SYNCED = 4
    INDEX = 5
    BLOCK = 6


def encode_record_header(
    *, previous: int, body_crc: int, length: int, kind: int, entry_type: int, index: int, term: int, flags: int = 0
) -> tuple[bytes, int]:
    """Encode the header of a record in a Raft log segment file. Returns the header and its CRC, which the next record's
    header must contain as `previous`.
    """
    checked = _CHECKSUMMED_FIELDS_STRUCT.pack(previous, body_crc, length, kind, entry_type, flags, index, term)
    crc = crc32(checked)
    return _CRC_STRUCT.pack(crc) + checked, crc


def encode_control_record(kind: RecordKind, body: bytes, previous: int) -> tuple[bytes, int]:
    """Encode the header and body of a Raft log record that is not a log entry, such as the hard state or a sync mark.
    Returns the bytes and the header's CRC, which the next record needs as `previous`.
    """
    header, crc = encode_record_header(
        previous=previous, body_crc=crc32(body), length=len(body), kind=kind, entry_type=0, index=0, term=0
    )
    return header + body, crc


def decode_control_record(kind: RecordKind, record: bytes) -> bytes | None:
    """Return the body of `record`, or None unless it is exactly one intact record of this `kind`."""
    if len(record) < RECORD_HEADER_BYTES:
        return None
    crc, _, body_crc, length, found_kind, *_ = RECORD_HEADER_STRUCT.unpack_from(record)
    body = record[RECORD_HEADER_BYTES:]
    is_intact = crc32(record[CRC_BYTES:RECORD_HEADER_BYTES]) == crc and crc32(body) == body_crc
    return body if is_intact and found_kind == kind and length == len(body) else None


HARD_STATE_STRUCT = struct.Struct("<QQQ")


def encode_hard_state(state: HardState) -> bytes:
    """Encode Raft's term, vote and commit index as the body of a HARD_STATE record in a log segment file."""
    return HARD_STATE_STRUCT.pack(state.term, state.vote, state.commit)


_LOG_START_STRUCT = struct.Struct("<QQQ")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogStart:
    """The point at which the stored Raft log begins, together with the newest known cluster membership.

    `index` and `term` describe the entry just before the first stored entry. `conf_state` is the membership as of the
    log index `conf_index`, which may be below or above `index`.
    """

    index: int = 0
    term: int = 0
    conf_index: int = 0
    conf_state: ConfState = field(default_factory=ConfState)

    def pack(self) -> bytes:
        """Encode the Raft log's start position and the cluster membership as the body of a LOG_START record in a
        segment file.
        """
        fixed = _LOG_START_STRUCT.pack(self.index, self.term, self.conf_index)
        return fixed + conf_state_to_pb(self.conf_state).SerializeToString(deterministic=True)

    @classmethod
    def unpack(cls, body: bytes) -> LogStart:
        """Decode the Raft log's start position and the cluster membership from the body of a LOG_START record. Raises
        struct.error or protobuf's DecodeError if the body is invalid.
        """
        index, term, conf_index = _LOG_START_STRUCT.unpack_from(body)
        message = raft_pb2.ConfState.FromString(body[_LOG_START_STRUCT.size :])
        return cls(index=index, term=term, conf_index=conf_index, conf_state=conf_state_from_pb(message))


SYNC_MARK_STRUCT = struct.Struct("<16sQQ")


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncMarkRecord:
    """A sync mark: a record in the Raft log which says that its segment file had been synced to disk up to the offset
    `synced`.

    After a crash, these marks show whether invalid bytes are an interrupted write or corruption. A mark contains the
    segment's random id and the mark's own offset, so that it can be found and trusted even after damage that breaks the
    chain of checksums.
    """

    segment_id: bytes
    position: int
    synced: int

    def pack(self) -> bytes:
        """Encode this sync mark (segment id, position and synced offset) as the body of a SYNCED record in the Raft
        log.
        """
        return SYNC_MARK_STRUCT.pack(self.segment_id, self.position, self.synced)

    @classmethod
    def unpack(cls, body: bytes) -> SyncMarkRecord:
        """Decode a sync mark, which says up to which offset a Raft log segment file was synced, from the body of a
        SYNCED record. Raises struct.error if the length is wrong.
        """
        segment_id, position, synced = SYNC_MARK_STRUCT.unpack(body)
        return cls(segment_id=segment_id, position=position, synced=synced)


SYNC_MARK_RECORD_BYTES = RECORD_HEADER_BYTES + SYNC_MARK_STRUCT.size
HARD_STATE_RECORD_BYTES = RECORD_HEADER_BYTES + HARD_STATE_STRUCT.size

_ENTRY_PREFIX_STRUCT = struct.Struct(
    f"<I{_CHECKSUMMED_FIELDS_STRUCT.size}s{SYNC_MARK_STRUCT.size}sI{_CHECKSUMMED_FIELDS_STRUCT.size}s"
)
_ENTRY_SUFFIX_STRUCT = struct.Struct(f"<I{_CHECKSUMMED_FIELDS_STRUCT.size}s{HARD_STATE_STRUCT.size}s")
# These record kinds are kept as plain integers, because looking up a member of an enum is slow.
ENTRY_RECORD_KIND = int(RecordKind.ENTRY)
HARD_STATE_RECORD_KIND = int(RecordKind.HARD_STATE)
SYNC_MARK_RECORD_KIND = int(RecordKind.SYNCED)


def encode_records_around_entry(
    entry: Entry,
    *,
    length: int,
    body_crc: int,
    flags: int,
    segment_id: bytes,
    position: int,
    synced: int,
    previous: int,
    state: HardState | None,
) -> tuple[bytes, bytes, int]:
    """Encode the bytes that go before and after one Raft log entry's data in a segment file, for the fast path that
    appends a single entry.

    Returns the prefix (a record of the offset synced so far, and the entry's header), the suffix (Raft's hard state, if
    `state` is given), and the last record's CRC. The result equals that of `encode_control_record` and
    `encode_record_header`, but takes half as many calls.
    """
    mark = SYNC_MARK_STRUCT.pack(segment_id, position, synced)
    of_mark = _CHECKSUMMED_FIELDS_STRUCT.pack(
        previous, crc32(mark), SYNC_MARK_STRUCT.size, SYNC_MARK_RECORD_KIND, 0, 0, 0, 0
    )
    mark_crc = crc32(of_mark)
    of_entry = _CHECKSUMMED_FIELDS_STRUCT.pack(
        mark_crc, body_crc, length, ENTRY_RECORD_KIND, entry.type, flags, entry.index, entry.term
    )
    entry_crc = crc32(of_entry)
    before = _ENTRY_PREFIX_STRUCT.pack(mark_crc, of_mark, mark, entry_crc, of_entry)
    if state is None:
        return before, b"", entry_crc
    body = HARD_STATE_STRUCT.pack(state.term, state.vote, state.commit)
    of_state = _CHECKSUMMED_FIELDS_STRUCT.pack(
        entry_crc, crc32(body), HARD_STATE_STRUCT.size, HARD_STATE_RECORD_KIND, 0, 0, 0, 0
    )
    state_crc = crc32(of_state)
    return before, _ENTRY_SUFFIX_STRUCT.pack(state_crc, of_state, body), state_crc
