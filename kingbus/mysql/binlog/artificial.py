"""Encodes artificial events, which a source sends although they are in no file.

These are the artificial ROTATE, the FORMAT_DESCRIPTION for a dump that starts later in a file, and both heartbeats,
without packet headers. Their form was captured from real servers; see also `Binlog_sender` in MySQL's source.
"""

from struct import Struct
from typing import Final

from kingbus.mysql.binlog.checksum import CRC_BYTES, ChecksumAlgorithm, append_crc
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import CREATED_TIMESTAMP_OFFSET, FormatDescription
from kingbus.mysql.binlog.header import (
    EVENT_HEADER_BYTES,
    EVENT_SIZE_OFFSET,
    EVENT_TYPE_OFFSET,
    FLAG_ARTIFICIAL_EVENT,
    FLAG_BINLOG_IN_USE,
    BytesLike,
    EventHeader,
)
from kingbus.mysql.protocol.wire import encode_lenenc_int

_UINT32_STRUCT: Final = Struct("<I")
_UINT64_STRUCT: Final = Struct("<Q")
_LOG_POS_OFFSET: Final = 13
_HEADER_FLAGS_OFFSET: Final = 17
_U32_MASK: Final = 0xFFFF_FFFF


def build_event(
    type_: int, body: bytes, *, server_id: int, crc: bool, timestamp: int = 0, log_pos: int = 0, flags: int = 0
) -> bytes:
    """Build an event with this type and body, the correct size, and optionally a CRC32."""
    size = EVENT_HEADER_BYTES + len(body) + (CRC_BYTES if crc else 0)
    header = EventHeader(
        timestamp=timestamp, type=type_, server_id=server_id, size=size, log_pos=log_pos & _U32_MASK, flags=flags
    )
    event = header.encode() + body
    return append_crc(event) if crc else event


def build_fake_rotate_event(file_name: str, position: int, *, server_id: int, crc: bool, timestamp: int = 0) -> bytes:
    """Build the artificial ROTATE event that tells a replica from which binlog file and position the following events
    come.

    Before a connection's first FORMAT_DESCRIPTION, `crc` must be true if the replica asked for checksums. Afterwards,
    `crc` must be true if the file's events have checksums.
    """
    return build_event(
        EventType.ROTATE,
        _UINT64_STRUCT.pack(position) + file_name.encode("utf-8"),
        server_id=server_id,
        crc=crc,
        timestamp=timestamp,
        flags=FLAG_ARTIFICIAL_EVENT,
    )


def add_checksum(event: BytesLike) -> bytes:
    """Return an event of a file without checksums as it would be with them, but with the same log_pos."""
    if event[EVENT_TYPE_OFFSET] == EventType.FORMAT_DESCRIPTION and _format_description_has_crc(event):
        return append_crc(bytes(event[: -CRC_BYTES - 1]) + bytes((ChecksumAlgorithm.CRC32,)))
    return append_crc(make_room_for_checksum(event))


def make_room_for_checksum(head: BytesLike) -> bytes:
    """Return an event, or its first bytes, with a size in the header that counts a checksum."""
    changed = bytearray(head)
    (size,) = _UINT32_STRUCT.unpack_from(changed, EVENT_SIZE_OFFSET)
    _UINT32_STRUCT.pack_into(changed, EVENT_SIZE_OFFSET, size + CRC_BYTES)
    return bytes(changed)


def rewrite_format_description_for_dump(event: BytesLike, *, log_pos: int = 0) -> bytes:
    """Return a stored FORMAT_DESCRIPTION in the form in which a source sends it if the dump begins within the file.

    The flag for a file in use is cleared. `created` is set to 0, so that the replica does not detect a restart of the
    source, and log_pos is set to `log_pos`. The CRC is updated; from MySQL 5.6.1 on this event always has one.
    """
    changed = bytearray(event)
    flags = int.from_bytes(changed[_HEADER_FLAGS_OFFSET : _HEADER_FLAGS_OFFSET + 2], "little") & ~FLAG_BINLOG_IN_USE
    changed[_HEADER_FLAGS_OFFSET : _HEADER_FLAGS_OFFSET + 2] = flags.to_bytes(2, "little")
    _UINT32_STRUCT.pack_into(changed, CREATED_TIMESTAMP_OFFSET, 0)
    _UINT32_STRUCT.pack_into(changed, _LOG_POS_OFFSET, log_pos)
    if _format_description_has_crc(event):
        return append_crc(memoryview(changed)[:-CRC_BYTES])
    return bytes(changed)


def _format_description_has_crc(event: BytesLike) -> bool:
    described = FormatDescription.decode(event)
    return len(event) > EVENT_HEADER_BYTES + 57 + described.event_types


def build_heartbeat_v1_event(file_name: str, position: int, *, server_id: int, crc: bool) -> bytes:
    """Build a heartbeat of type 27, whose header holds only the lower 32 bits of the position."""
    return build_event(EventType.HEARTBEAT, file_name.encode("utf-8"), server_id=server_id, crc=crc, log_pos=position)


def build_heartbeat_v2_event(file_name: str, position: int, *, server_id: int, crc: bool) -> bytes:
    """Build a heartbeat of type 41, whose body holds the file name and the full position."""
    name = file_name.encode("utf-8")
    number = encode_lenenc_int(position)
    body = bytes((1, len(name))) + name + bytes((2, len(number))) + number + b"\0"
    return build_event(EventType.HEARTBEAT_V2, body, server_id=server_id, crc=crc, log_pos=position)
