"""Finds out from a server's dump whether an event begins at a position of one of its files."""

from bisect import bisect_right
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus.mysql.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.events import FormatDescription, decode_previous_gtids
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition

_MARK_DISTANCE_BYTES: Final = 1 << 20
_PACKET_HEADER_BYTES: Final = 4
_PAYLOAD_BYTES_MAX: Final = 0xFFFFFF
_END_OF_LOG: Final = 0xFE
_ERROR: Final = 0xFF
_HEAD_TYPES: Final = frozenset({EventType.FORMAT_DESCRIPTION, EventType.PREVIOUS_GTIDS})
_ER_FATAL_BINLOG: Final = 1236


class Finding(Enum):
    """What a server has at an offset."""

    EVENT = auto()
    """An event begins there, or the file ends there."""
    NO_EVENT = auto()
    """The position is inside an event, or the server has not got that far."""
    NOT_SHOWN = auto()
    """The server lacks the file, or no longer sends it, as MySQL does with events from before it had GTIDs."""
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class SourceSight:
    """A server's answer about an offset."""

    finding: Finding
    origin: tuple[int, int] | None = None
    """The time and the server id in the file's first event."""
    gtids_before: GtidSet | None = None
    """All that the server had executed when the file began, if that is known."""
    mariadb_position: MariadbGtidPosition | None = None
    """What MariaDB's BINLOG_GTID_POS says of the offset, unless that is empty."""


@dataclass(slots=True)
class ScannedFile:
    """What earlier scans have learned of a file, so that the next one need not begin at its start."""

    origin: tuple[int, int] | None = None
    previous_gtids: GtidSet | None = None
    marks: list[int] = field(default_factory=lambda: [FIRST_EVENT_POSITION])
    """Positions at which events begin, about one for each megabyte."""


class EventStartScan:
    """Reads a non-blocking dump that begins at `start`, until it has an answer for `position`.

    A dump from `position` itself would be quicker. But inside an event, the server would take any four bytes for a
    length, and read up to a gigabyte into its memory.
    """

    def __init__(self, file: ScannedFile, position: int) -> None:
        self.start = file.marks[max(bisect_right(file.marks, position) - 1, 0)]
        self.finding: Finding | None = None
        self._file = file
        self._position = position
        self._end = self.start
        self._is_start = self.start == position
        self._has_begun = False
        self._crc_bytes: int | None = None
        self._rest = b""
        self._bytes_to_drop = 0
        self._is_continued = False

    def feed(self, received: bytes) -> None:
        """Take the next bytes of the dump. Of a large event only the header is kept. Raises MalformedEventError."""
        data, at = self._rest + received, self._bytes_to_drop
        while self.finding is None and len(data) - at >= _PACKET_HEADER_BYTES:
            body = at + _PACKET_HEADER_BYTES
            size = int.from_bytes(data[at : at + 3], "little")
            if not self._is_continued:
                wanted = min(size, 1 + EVENT_HEADER_BYTES)
                if len(data) > body + 5 and not data[body] and data[body + 5] in _HEAD_TYPES:
                    wanted = size
                if len(data) < body + wanted:
                    break
                self._take_packet(data[body : body + wanted])
            at, self._is_continued = body + size, size == _PAYLOAD_BYTES_MAX
        self._rest, self._bytes_to_drop = data[at:], max(at - len(data), 0)

    def _take_packet(self, payload: bytes) -> None:
        if payload[0] == _ERROR:
            is_final = int.from_bytes(payload[1:3], "little") == _ER_FATAL_BINLOG
            self.finding = Finding.NOT_SHOWN if is_final else Finding.UNKNOWN
        elif payload[0] == _END_OF_LOG:
            self._finish()
        else:
            self._take_event(payload[1:])

    def _take_event(self, event: bytes) -> None:
        header = EventHeader.decode(event)
        if header.type in HEARTBEAT_TYPES:
            return
        if header.type == EventType.ROTATE and not header.log_pos:
            # The server makes up one such event before each file.
            if self._has_begun:
                self._finish()
            self._has_begun = True
            return
        if self._crc_bytes is None:
            self._crc_bytes = FormatDescription.decode(event).crc_bytes
            self._file.origin = header.timestamp, header.server_id
            if self.start == FIRST_EVENT_POSITION:
                self._pass_to(header.log_pos)
            return
        if header.type == EventType.PREVIOUS_GTIDS:
            self._file.previous_gtids = decode_previous_gtids(event, crc_bytes=self._crc_bytes)
        # MariaDB 11.4 gives no position to the events inside a transaction.
        self._pass_to(header.log_pos or self._end + header.size)
        if self._end >= self._position:
            self._finish()

    def _pass_to(self, end: int) -> None:
        self._end = end
        self._is_start |= end == self._position
        if end >= self._file.marks[-1] + _MARK_DISTANCE_BYTES:
            self._file.marks.append(end)

    def _finish(self) -> None:
        self.finding = Finding.EVENT if self._is_start else Finding.NO_EVENT
