"""The header of every event: 19 bytes (binlog version 4)."""

from dataclasses import dataclass
from struct import Struct
from typing import Final, TypeAlias

from kingbus.mysql.binlog.errors import MalformedEventError

BytesLike: TypeAlias = bytes | bytearray | memoryview

EVENT_HEADER_BYTES: Final = 19
EVENT_TYPE_OFFSET: Final = 4
EVENT_SIZE_OFFSET: Final = 9
EVENT_FLAGS_OFFSET: Final = 17
FLAG_BINLOG_IN_USE: Final = 0x0001
"""The header flag that MySQL sets in a binlog file's FORMAT_DESCRIPTION event while the file is still being written.
The event's CRC32 is computed as if the flag were clear.
"""
FLAG_ARTIFICIAL_EVENT: Final = 0x0020
"""The header flag of an artificial event, which the source sends although it is in no file."""
FLAG_IGNORABLE: Final = 0x0080
"""The header flag that lets a reader pass over an event whose type it does not know, such as Aurora's type 100."""
BINLOG_FILE_MAGIC: Final = b"\xfebin"
FIRST_EVENT_POSITION: Final = 4
"""The position of a file's first event, after the magic number."""

_HEADER_STRUCT: Final = Struct("<IBIIIH")


def is_marked_ignorable(event: BytesLike) -> bool:
    """Return whether the event's header has `FLAG_IGNORABLE`."""
    return len(event) >= EVENT_HEADER_BYTES and bool(event[EVENT_FLAGS_OFFSET] & FLAG_IGNORABLE)


@dataclass(frozen=True, slots=True, kw_only=True)
class EventHeader:
    """The common header of a binlog event.

    `timestamp` is in seconds, and `size` covers the whole event. `log_pos` is the event's end position modulo 2^32, or
    0 for an artificial event.
    """

    timestamp: int
    type: int
    server_id: int
    size: int
    log_pos: int
    flags: int

    @classmethod
    def decode(cls, event: BytesLike) -> EventHeader:
        """Decode the header. Raises MalformedEventError if the event is too short."""
        if len(event) < EVENT_HEADER_BYTES:
            raise MalformedEventError(f"an event of {len(event)} bytes is too short for a header")
        timestamp, type_, server_id, size, log_pos, flags = _HEADER_STRUCT.unpack_from(event)
        return cls(timestamp=timestamp, type=type_, server_id=server_id, size=size, log_pos=log_pos, flags=flags)

    def encode(self) -> bytes:
        return _HEADER_STRUCT.pack(self.timestamp, self.type, self.server_id, self.size, self.log_pos, self.flags)

    @property
    def is_artificial(self) -> bool:
        return bool(self.flags & FLAG_ARTIFICIAL_EVENT)
