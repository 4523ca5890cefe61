"""Decodes the events that a relay has to read.

These are FORMAT_DESCRIPTION, ROTATE, the three GTID events, PREVIOUS_GTIDS, both heartbeats, and the parts of QUERY
that transaction boundaries depend on. Layouts: MySQL's `libs/mysql/binlog/event`, checked against captured events. The
tagged GTID event is in MySQL's serialization format (`libs/mysql/serialization`).
"""

import re
from dataclasses import dataclass
from struct import Struct
from typing import Final

from kingbus.mysql.binlog.checksum import CRC_BYTES, ChecksumAlgorithm
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType, event_type_name
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, is_valid_gtid_tag
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, BytesLike

_UINT32_STRUCT: Final = Struct("<I")
_UINT64_STRUCT: Final = Struct("<Q")
# This limit is MySQL's `FN_REFLEN`, the maximum length of a file path.
_FILE_NAME_BYTES_MAX: Final = 512
_VERSION_NUMBER_PATTERN: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)")

# The body of a FORMAT_DESCRIPTION event has the binlog version (u16), the server version (50 bytes), the creation time
# (u32), the header length (u8), and a table of event types.
_SERVER_VERSION_SLICE: Final = slice(EVENT_HEADER_BYTES + 2, EVENT_HEADER_BYTES + 52)
CREATED_TIMESTAMP_OFFSET: Final = EVENT_HEADER_BYTES + 52
_EVENT_TYPE_TABLE_OFFSET: Final = EVENT_HEADER_BYTES + 57
_FIRST_VERSION_WITH_CHECKSUMS: Final = (5, 6, 1)

# The body of a GTID event has flags (u8), the uuid (16 bytes) and the number (u64). MySQL 5.7 adds the byte 02 and two
# logical clocks (u64). One or two timestamps of 7 bytes follow, and from 8.0.2 on the transaction length.
GTID_UUID_OFFSET: Final = EVENT_HEADER_BYTES + 1
GTID_NUMBER_OFFSET: Final = EVENT_HEADER_BYTES + 17
GTID_BYTES_MIN: Final = EVENT_HEADER_BYTES + 25
GTID_TIMESTAMP_OFFSET: Final = EVENT_HEADER_BYTES + 42
GTID_TIMESTAMP_BYTES: Final = 7

# The body of TABLE_MAP and row events begins with the table id, followed by flags (u16).
TABLE_ID_BYTES: Final = 6

# The body of a QUERY event begins with the thread id (u32), the execution time (u32), the length of the schema (u8),
# the error code (u16), and the length of the status variables (u16).
QUERY_SCHEMA_LENGTH_OFFSET: Final = EVENT_HEADER_BYTES + 8
QUERY_STATUS_LENGTH_OFFSET: Final = EVENT_HEADER_BYTES + 11
QUERY_STATUS_VARS_OFFSET: Final = EVENT_HEADER_BYTES + 13
LOAD_QUERY_EXTRA_BYTES: Final = 13
"""The number of extra bytes that an EXECUTE_LOAD_QUERY event has before its status variables, compared with a QUERY
event. These bytes hold the id of the LOAD DATA file, and the position of the file's name in the statement.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FormatDescription:
    """A decoded FORMAT_DESCRIPTION event, the first event of every binlog file. It gives the server's version and start
    time, and the checksum algorithm of the file's events.
    """

    server_version: str
    created: int
    event_types: int
    checksum: ChecksumAlgorithm

    @property
    def crc_bytes(self) -> int:
        """The size in bytes of the checksum at the end of each later event in this binlog file: 4 with CRC32, and 0
        without checksums.
        """
        return CRC_BYTES if self.checksum is ChecksumAlgorithm.CRC32 else 0

    @classmethod
    def decode(cls, event: BytesLike) -> FormatDescription:
        """Decode a FORMAT_DESCRIPTION event. Raises MalformedEventError.

        From MySQL 5.6.1 on, the event ends with the algorithm byte and a CRC, even if checksums are off.
        """
        if len(event) < _EVENT_TYPE_TABLE_OFFSET:
            raise MalformedEventError(f"a FORMAT_DESCRIPTION of {len(event)} bytes is too short")
        if event[EVENT_HEADER_BYTES] != 4 or event[_EVENT_TYPE_TABLE_OFFSET - 1] != EVENT_HEADER_BYTES:
            raise MalformedEventError("a FORMAT_DESCRIPTION whose binlog version is not 4")
        text = bytes(event[_SERVER_VERSION_SLICE]).split(b"\0", 1)[0].decode("utf-8", "replace")
        number = _VERSION_NUMBER_PATTERN.match(text)
        if number is None:
            raise MalformedEventError(f"invalid server version {text!r} in a FORMAT_DESCRIPTION")
        algorithm, table_end = ChecksumAlgorithm.NONE, len(event)
        if tuple(int(part) for part in number.groups()) >= _FIRST_VERSION_WITH_CHECKSUMS:
            table_end -= 1 + CRC_BYTES
            if table_end < _EVENT_TYPE_TABLE_OFFSET:
                raise MalformedEventError("a FORMAT_DESCRIPTION without its checksum")
            try:
                algorithm = ChecksumAlgorithm(event[table_end])
            except ValueError:
                raise MalformedEventError(
                    f"unknown checksum algorithm {event[table_end]} in a FORMAT_DESCRIPTION"
                ) from None
        return cls(
            server_version=text,
            created=_UINT32_STRUCT.unpack_from(event, CREATED_TIMESTAMP_OFFSET)[0],
            event_types=table_end - _EVENT_TYPE_TABLE_OFFSET,
            checksum=algorithm,
        )


def _decode_file_name(name: bytes) -> str:
    try:
        text = name.decode("utf-8")
    except UnicodeDecodeError:
        text = ""
    if not text or "\0" in text or len(name) > _FILE_NAME_BYTES_MAX:
        raise MalformedEventError(f"an event with the impossible file name {name[:80]!r}")
    return text


@dataclass(frozen=True, slots=True, kw_only=True)
class RotateEvent:
    """A ROTATE event: the next file, and the position at which the stream continues in it."""

    position: int
    file_name: str

    @classmethod
    def decode(cls, event: BytesLike, *, crc_bytes: int) -> RotateEvent:
        """Decode a ROTATE event. Raises MalformedEventError."""
        end = len(event) - crc_bytes
        if end <= EVENT_HEADER_BYTES + 8:
            raise MalformedEventError("a ROTATE event without a file name")
        name = bytes(event[EVENT_HEADER_BYTES + 8 : end])
        return cls(position=_UINT64_STRUCT.unpack_from(event, EVENT_HEADER_BYTES)[0], file_name=_decode_file_name(name))


@dataclass(frozen=True, slots=True, kw_only=True)
class GtidEvent:
    """A plain, tagged or anonymous GTID event. An anonymous event has an empty uuid and number 0."""

    uuid: bytes
    tag: str
    number: int
    transaction_length: int
    """The size of the whole transaction in bytes, including this event; 0 before MySQL 8.0.2."""
    original_commit_microseconds: int = 0
    """MySQL's `original_commit_timestamp`: when the transaction was committed at the server where it originated, in
    microseconds since 1970; 0 if unknown.
    """
    immediate_commit_microseconds: int = 0
    """MySQL's `immediate_commit_timestamp`: the commit time, in microseconds since 1970, at the server that wrote this
    binlog. It is read only from tagged GTID events, and is 0 otherwise.
    """

    @classmethod
    def decode(cls, event: BytesLike, *, crc_bytes: int) -> GtidEvent:
        """Decode a plain, anonymous or tagged GTID event. Raises MalformedEventError."""
        type_, end = event[4], len(event) - crc_bytes
        if type_ == EventType.GTID_TAGGED:
            return _decode_tagged_gtid(event, end)
        if end < GTID_BYTES_MIN:
            raise MalformedEventError(f"a {event_type_name(type_)} event of {len(event)} bytes is too short")
        length = _read_transaction_length(event, end)
        if type_ == EventType.ANONYMOUS_GTID:
            return cls(uuid=b"", tag="", number=0, transaction_length=length)
        return cls(
            uuid=bytes(event[GTID_UUID_OFFSET : GTID_UUID_OFFSET + 16]),
            tag="",
            number=_UINT64_STRUCT.unpack_from(event, GTID_NUMBER_OFFSET)[0],
            transaction_length=length,
            original_commit_microseconds=_read_commit_time(event, end),
        )


def _read_commit_time(event: BytesLike, end: int) -> int:
    at = GTID_TIMESTAMP_OFFSET
    if at + GTID_TIMESTAMP_BYTES > end:
        return 0
    # If the highest bit of the GTID event's first timestamp (`immediate_commit_timestamp`) is set, a separate
    # `original_commit_timestamp` follows.
    if event[at + GTID_TIMESTAMP_BYTES - 1] & 0x80:
        at += GTID_TIMESTAMP_BYTES
    return int.from_bytes(event[at : min(at + GTID_TIMESTAMP_BYTES, end)], "little")


def _read_transaction_length(event: BytesLike, end: int) -> int:
    at = GTID_TIMESTAMP_OFFSET + GTID_TIMESTAMP_BYTES
    if at >= end:
        return 0
    # Skip the GTID event's `original_commit_timestamp`, which is present only if the highest bit of the preceding
    # `immediate_commit_timestamp` is set.
    if event[at - 1] & 0x80:
        at += GTID_TIMESTAMP_BYTES
    if at >= end:
        return 0
    first = event[at]
    width = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(first, 0)
    if first in {0xFB, 0xFF} or at + 1 + width > end:
        raise MalformedEventError("a GTID event has an invalid transaction length")
    return int.from_bytes(event[at + 1 : at + 1 + width], "little") if width else first


class _VariableLengthReader:
    """Reads the variable-length integers and strings of a tagged GTID event (MySQL 8.3 and later).

    The number of trailing 1 bits in an integer's first byte is the number of further bytes.
    """

    __slots__ = ("at", "data", "end")

    def __init__(self, data: BytesLike, at: int, end: int) -> None:
        self.data = data
        self.at = at
        self.end = end

    def read_unsigned(self) -> int:
        at = self.at
        if at >= self.end:
            raise MalformedEventError("a tagged GTID event is truncated")
        first = self.data[at]
        # Count the trailing 1 bits of the first byte, which give the number of further bytes.
        more = (~first & (first + 1)).bit_length() - 1
        if at + 1 + more > self.end:
            raise MalformedEventError("a tagged GTID event is truncated")
        self.at = at + 1 + more
        if more == 8:
            return int.from_bytes(self.data[at + 1 : at + 9], "little")
        return int.from_bytes(self.data[at : at + 1 + more], "little") >> (more + 1)

    def read_signed(self) -> int:
        value = self.read_unsigned()
        return (value >> 1) ^ -(value & 1)

    def read_string(self) -> str:
        length = self.read_unsigned()
        if self.at + length > self.end:
            raise MalformedEventError("a tagged GTID event is truncated")
        self.at += length
        return bytes(self.data[self.at - length : self.at]).decode("ascii", "replace")


def _decode_tagged_gtid(event: BytesLike, end: int) -> GtidEvent:
    """Decode a tagged GTID event (MySQL 8.3 and later), whose body is a sequence of numbered fields in ascending order.
    Parsing stops at the first unknown field, so that fields added by newer servers are ignored.
    """
    reader = _VariableLengthReader(event, EVENT_HEADER_BYTES, end)
    version = reader.read_unsigned()
    if version != 1:
        raise MalformedEventError(f"a tagged GTID event has the unknown format {version}")
    reader.read_unsigned()  # Skip the size of the event body.
    # Skip the tagged GTID event's "last non-ignorable field id", which MySQL uses for forward compatibility.
    reader.read_unsigned()
    uuid, tag, number, length, committed, here = b"", "", 0, 0, 0, 0
    while reader.at < end:
        field = reader.read_unsigned()
        if field == 0:  # Field 0 holds the GTID flags, which are skipped.
            reader.read_unsigned()
        elif field == 1:
            uuid = bytes(reader.read_unsigned() & 0xFF for _ in range(16))
        elif field == 2:
            number = reader.read_signed()
        elif field == 3:
            tag = reader.read_string()
        # Skip fields 4 and 5 of the tagged GTID event: `last_committed` and `sequence_number`, which only parallel
        # replication needs.
        elif field in {4, 5}:
            reader.read_signed()
        # In a tagged GTID event, field 6 is `immediate_commit_timestamp`. Field 7 is `original_commit_timestamp`, and
        # is present only if the two timestamps differ.
        elif field in {6, 7}:
            committed = reader.read_unsigned()
            here = committed if field == 6 else here
        elif field == 8:
            length = reader.read_unsigned()
        else:
            break
    if len(uuid) != 16 or number <= 0:
        raise MalformedEventError("a tagged GTID event without a GTID")
    if tag and not is_valid_gtid_tag(tag):
        raise MalformedEventError(f"a tagged GTID event has the invalid tag {tag!r}")
    return GtidEvent(
        uuid=uuid,
        tag=tag,
        number=number,
        transaction_length=length,
        original_commit_microseconds=committed,
        immediate_commit_microseconds=here,
    )


def previous_gtids_body(event: BytesLike, *, crc_bytes: int) -> bytes:
    """Return the encoded GTID set in a PREVIOUS_GTIDS event."""
    return bytes(event[EVENT_HEADER_BYTES : len(event) - crc_bytes])


def decode_previous_gtids(event: BytesLike, *, crc_bytes: int) -> GtidSet:
    """Decode the GTID set in a PREVIOUS_GTIDS event. Raises MalformedEventError."""
    try:
        return GtidSet.decode(previous_gtids_body(event, crc_bytes=crc_bytes))
    except MalformedGtidSetError as error:
        raise MalformedEventError(f"a PREVIOUS_GTIDS event: {error}") from error


def table_id(event: BytesLike) -> int:
    """Return the table id of a TABLE_MAP event or row event, which is stored in the first six bytes of the event's
    body.
    """
    return int.from_bytes(event[EVENT_HEADER_BYTES : EVENT_HEADER_BYTES + TABLE_ID_BYTES], "little")


def read_query_text(event: BytesLike, *, crc_bytes: int, size: int | None = None) -> bytes:
    """Return the SQL text of a QUERY event. Raises MalformedEventError.

    To read from an event that has only partly arrived, pass its beginning as `event` and its full size as `size`. The
    returned text may then be truncated.
    """
    end = len(event) - crc_bytes if size is None else min(len(event), size - crc_bytes)
    if end < QUERY_STATUS_VARS_OFFSET:
        raise MalformedEventError(f"a QUERY event of {len(event)} bytes is too short")
    start = (
        QUERY_STATUS_VARS_OFFSET
        + int.from_bytes(event[QUERY_STATUS_LENGTH_OFFSET : QUERY_STATUS_LENGTH_OFFSET + 2], "little")
        + event[QUERY_SCHEMA_LENGTH_OFFSET]
        + 1
    )
    if start > end:
        raise MalformedEventError("the parts of a QUERY event are longer than the event")
    return bytes(event[start:end])


_STATUS_VAR_CHARSETS = 4
_STATUS_VAR_DDL_XID = 17
_STATUS_VAR_UPDATED_DB_NAMES = 12
_DB_NAMES_OMITTED_COUNT = 254
_GTID_FLAGS, _COLLATIONS = 130, 131
_TWO_PHASE_ALTER_END_FLAGS = 4 | 8
"""The bits in a QUERY event's GTID-flags status variable with which MariaDB marks the commit or rollback of a two-phase
ALTER. If either bit is set, the sequence number of the ALTER's start follows.
"""
_STATUS_VAR_SIZES = {
    0: 4, 1: 8, 3: 4, 4: 6, 7: 2, 8: 2, 9: 8, 10: 4, 13: 3, 16: 1, 17: 8, 18: 2, 19: 1, 20: 1,
    128: 3, 129: 8,
}  # fmt: skip
"""The size in bytes of each fixed-size status variable in a QUERY event, keyed by the variable's type code."""
_STATUS_VAR_STRING_LAYOUTS = {2: (1, 1), 5: (1, 0), 6: (1, 0), 11: (2, 0)}
"""The layout of the QUERY event status variables that contain strings. Each type code maps to (number of
length-prefixed strings, number of bytes after those strings).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryEventContext:
    """The context that a QUERY event stores before its SQL text: the default schema, the DDL transaction id, and the
    client's collation.
    """

    schema: bytes
    """The current schema of the statement; empty if there was none."""
    ddl_xid: int | None
    """The storage engine's id for a DDL statement, from MySQL 8.0 on."""
    collation: int
    """The client's collation, which gives the statement's character set; 0 if unknown."""

    @classmethod
    def decode(cls, event: BytesLike, *, crc_bytes: int) -> QueryEventContext:
        """Decode the default schema and the status variables of a QUERY event, without its SQL text. Raises
        MalformedEventError.
        """
        statement = len(read_query_text(event, crc_bytes=crc_bytes))
        end = len(event) - crc_bytes - statement - 1
        begin = end - event[QUERY_SCHEMA_LENGTH_OFFSET]
        variables = bytes(event[QUERY_STATUS_VARS_OFFSET:begin])
        places = status_variable_offsets(variables)
        xid, charsets = places.get(_STATUS_VAR_DDL_XID), places.get(_STATUS_VAR_CHARSETS)
        return cls(
            schema=bytes(event[begin:end]),
            ddl_xid=None if xid is None else int.from_bytes(variables[xid : xid + 8], "little"),
            collation=0 if charsets is None else int.from_bytes(variables[charsets : charsets + 2], "little"),
        )


def status_variable_offsets(variables: bytes) -> dict[int, int]:
    """Parse the status variables of a QUERY event, and return the offset of each variable's value, keyed by the
    variable's type code.

    Parsing stops at the first unknown or truncated variable, because the event does not store the variables' lengths.
    """
    places: dict[int, int] = {}
    at = 0
    while at < len(variables):
        number, start = variables[at], at + 1
        at = start
        if number in _STATUS_VAR_SIZES:
            at += _STATUS_VAR_SIZES[number]
        elif number in _STATUS_VAR_STRING_LAYOUTS:
            strings, more = _STATUS_VAR_STRING_LAYOUTS[number]
            for _ in range(strings):
                at += 1 + (variables[at] if at < len(variables) else 0)
            at += more
        elif number == _GTID_FLAGS:
            at += 9 if int.from_bytes(variables[at : at + 1]) & _TWO_PHASE_ALTER_END_FLAGS else 1
        elif number == _COLLATIONS:
            at += 1 + 4 * int.from_bytes(variables[at : at + 1])
        elif number == _STATUS_VAR_UPDATED_DB_NAMES:
            count = variables[at] if at < len(variables) else 0
            at += 1
            for _ in range(0 if count == _DB_NAMES_OMITTED_COUNT else count):
                at = variables.find(b"\0", at) + 1
                if at == 0:
                    return places
        else:
            return places
        if at <= len(variables):
            places[number] = start
    return places


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatEvent:
    """A heartbeat event, which carries the source's current binlog file and position. The source sends one while it has
    no events to send, and after it has skipped transactions.
    """

    file_name: str
    position: int
    has_64_bit_position: bool
    """Whether the heartbeat carries the full 64-bit binlog position, as HEARTBEAT_V2 does. The older heartbeat event
    normally has only the lower 32 bits.
    """

    @classmethod
    def decode(cls, event: BytesLike, *, crc_bytes: int) -> HeartbeatEvent:
        """Decode a heartbeat event of either version. Raises MalformedEventError."""
        end = len(event) - crc_bytes
        if end < EVENT_HEADER_BYTES:
            raise MalformedEventError("a heartbeat without a body")
        if event[4] == EventType.HEARTBEAT:
            name = bytes(event[EVENT_HEADER_BYTES:end])
            position, is_whole = _UINT32_STRUCT.unpack_from(event, 13)[0], False
            if not position and b"\0" in name[:8]:
                # For binlog positions of 4 GiB or more, MariaDB stores the heartbeat's position in eight bytes before
                # the file name. A NUL byte reveals this form, because a file name cannot contain NUL.
                position, is_whole = int.from_bytes(name[:8], "little"), True
                name = name[8:]
            return cls(file_name=_decode_file_name(name), position=position, has_64_bit_position=is_whole)
        return _decode_heartbeat_v2(event, end)


def _decode_heartbeat_v2(event: BytesLike, end: int) -> HeartbeatEvent:
    at, name, position = EVENT_HEADER_BYTES, "", -1
    while at + 2 <= end and event[at] != 0:
        kind, length = event[at], event[at + 1]
        field = bytes(event[at + 2 : at + 2 + length])
        at += 2 + length
        if len(field) != length or at > end:
            break
        if kind == 1:
            name = _decode_file_name(field)
        elif kind == 2 and field:
            width = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(field[0], 0)
            position = int.from_bytes(field[1 : 1 + width], "little") if width else field[0]
    if position < 0 or not name:
        raise MalformedEventError("a heartbeat without file name and position")
    return HeartbeatEvent(file_name=name, position=position, has_64_bit_position=True)
