"""Builds the binlog events that the relay itself inserts into a replica's stream: ROTATE, FORMAT_DESCRIPTION,
heartbeats and MariaDB's GTID_LIST.

Their content depends on the binlog file being sent: its name, whether its events have checksums, and which event types
its FORMAT_DESCRIPTION lists.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.base.pb.command_pb2 import FileStart
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.artificial import (
    build_event,
    build_fake_rotate_event,
    build_heartbeat_v1_event,
    build_heartbeat_v2_event,
    rewrite_format_description_for_dump,
)
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import MARIADB_EVENT_TYPE_COUNT_MIN, EventType
from kingbus.mysql.binlog.events import RotateEvent
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, BytesLike, EventHeader
from kingbus.mysql.binlog.mariadb import build_artificial_gtid_list
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.relay.replicas.dump.request import DumpRequest

HEARTBEAT_V2_EVENT_TYPES_MIN: Final = 41
"""The number of event types that a FORMAT_DESCRIPTION must list for a replica to accept heartbeats of version 2, which
have type 41.
"""

HEARTBEAT_V1_POSITION_MAX: Final = 0xFFFF_FFFF
"""The highest binlog position that an original (version 1) heartbeat event can carry, because its position field has 32
bits.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratedEvent:
    """A binlog event that the relay builds for a replica instead of sending it from storage, such as a heartbeat or a
    modified copy of a stored event.
    """

    event: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredPacketRange:
    """An instruction to send the replica the MySQL packets `first` to `last` - 1 of the current batch of binlog events
    unchanged.
    """

    first: int
    last: int


DumpOutputPiece = GeneratedEvent | StoredPacketRange


class ArtificialEventBuilder:
    """Builds the binlog events that the relay inserts into one replica's stream, such as heartbeats and ROTATE, in the
    format of the binlog file being sent.
    """

    def __init__(self, request: DumpRequest, *, server_id: int) -> None:
        self._server_id = server_id
        self._accepts_v2 = request.heartbeat_v2_accepted
        self._rising_names = request.rising_names
        self._is_server = request.is_server
        self._is_next_file_announced = False
        self._event_types = 0
        self._description = b""
        self.crc = request.checksum == "CRC32"
        self.is_mariadb = False
        """Whether the binlog file that is being sent to the replica was written by a MariaDB server."""
        self.file_name = ""
        """The file name in the last ROTATE event that was sent to the client."""
        self.has_rotated = False
        """Whether the replica has received the ROTATE event that ends a binlog file, but no event of the
        next file yet.
        """

    def build_rotate_to_file(self, file: FileRow, position: int, *, timestamp: int = 0) -> GeneratedEvent:
        """Build the artificial ROTATE event that tells the replica that the stream continues at `position` in the
        binlog `file`, and remember that file's name for later heartbeats.
        """
        names = self._rising_names
        self.file_name = file.served_name if names is None else names().get_renumbered_name(file)
        self.has_rotated = self._is_next_file_announced = False
        return self.build_rotate_event(position, timestamp)

    @property
    def awaits_description(self) -> bool:
        """Whether a heartbeat has to be preceded by `announce_next_file`.

        Older servers, such as MySQL 5.7, forget the event format at a ROTATE, and stop for good at a heartbeat that
        comes before the next FORMAT_DESCRIPTION.
        """
        return self._is_server and self.has_rotated and not self._is_next_file_announced

    def announce_next_file(self) -> list[GeneratedEvent]:
        """Build the events that let a replica wait at the start of a file that is yet to come."""
        self._is_next_file_announced = True
        return self.build_position_reset_events(FIRST_EVENT_POSITION)

    def next_file_name_for_client(self, file: FileRow, served_name: str) -> str:
        """Return the name of the binlog file after `file` as this client must see it in the ROTATE event. That is
        `served_name`, except for CDC connectors, which see renumbered file names.
        """
        if self._rising_names is None:
            return served_name
        return self._rising_names().get_next_renumbered_name(file, served_name)

    def set_format_description(self, start: FileStart, format_description: BytesLike) -> None:
        """Switch to a new binlog file's FORMAT_DESCRIPTION event, which determines whether later artificial events have
        checksums and which heartbeat version they use.
        """
        self._description = bytes(format_description)
        self.crc = bool(start.checksum_algorithm)
        self._event_types = start.event_types
        self.is_mariadb = self._event_types >= MARIADB_EVENT_TYPE_COUNT_MIN

    def build_position_reset_events(self, position: int) -> list[GeneratedEvent]:
        """Build a ROTATE and a FORMAT_DESCRIPTION event that set the replica's binlog position to `position` in the
        current file.

        A replica that computes its position by adding up event lengths can be moved only by a ROTATE. It then starts a
        new relay log file, which needs a FORMAT_DESCRIPTION.
        """
        described = rewrite_format_description_for_dump(self._description)
        return [self.build_rotate_event(position), GeneratedEvent(event=described)]

    def build_rotate_event(self, position: int, timestamp: int = 0) -> GeneratedEvent:
        """Build an artificial ROTATE event to `position` in the current file."""
        event = build_fake_rotate_event(
            self.file_name, position, server_id=self._server_id, crc=self.crc, timestamp=timestamp
        )
        return GeneratedEvent(event=event)

    def gtid_list(self, gtids: MariadbGtidPosition, position: int, flags: int = 0) -> GeneratedEvent:
        """Build the GTID_LIST event that tells a MariaDB replica which GTIDs it has at this position."""
        event = build_artificial_gtid_list(gtids, position, server_id=self._server_id, crc=self.crc, flags=flags)
        return GeneratedEvent(event=event)

    @property
    def uses_heartbeat_v2(self) -> bool:
        """Whether the replica is sent MySQL's version 2 heartbeat events, which have a 64-bit binlog position. Both the
        replica and the current binlog file's format must support them.
        """
        knows_v2 = self._event_types >= HEARTBEAT_V2_EVENT_TYPES_MIN and not self.is_mariadb
        return self._accepts_v2 and knows_v2

    def can_send_heartbeat(self, position: int) -> bool:
        """Return whether the replica now accepts a heartbeat with the binlog `position`.

        Version 1 has only 32 bits. A truncated position beyond 4 GiB would make the replica stop with an error, whereas
        without heartbeats it merely reconnects.
        """
        return not self.awaits_description and (
            self.uses_heartbeat_v2 or self._position_reported_to_replica(position) <= HEARTBEAT_V1_POSITION_MAX
        )

    def build_heartbeat_event(self, position: int) -> GeneratedEvent:
        """Build a heartbeat event that reports `position` in the current binlog file to the replica. Call this only if
        `can_send_heartbeat` is true for that position.
        """
        make = build_heartbeat_v2_event if self.uses_heartbeat_v2 else build_heartbeat_v1_event
        event = make(
            self.file_name, self._position_reported_to_replica(position), server_id=self._server_id, crc=self.crc
        )
        return GeneratedEvent(event=event)

    def _position_reported_to_replica(self, position: int) -> int:
        return FIRST_EVENT_POSITION if self.has_rotated else position


def rewrite_rotate_file_name(event: BytesLike, file_name: str, *, crc: bool) -> bytes:
    """Return a copy of a ROTATE event that names `file_name` as the next binlog file. The header's end position
    (log_pos) is adjusted for the changed event length.
    """
    header = EventHeader.decode(event)
    rotate = RotateEvent.decode(event, crc_bytes=CRC_BYTES if crc else 0)
    name, old_name = (each.encode("utf-8", "surrogateescape") for each in (file_name, rotate.file_name))
    return build_event(
        EventType.ROTATE,
        rotate.position.to_bytes(8, "little") + name,
        server_id=header.server_id,
        crc=crc,
        timestamp=header.timestamp,
        log_pos=header.log_pos + len(name) - len(old_name),
        flags=header.flags,
    )
