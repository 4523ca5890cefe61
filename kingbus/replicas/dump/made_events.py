"""The artificial events of a dump: ROTATE, FORMAT_DESCRIPTION, heartbeats, MariaDB's GTID_LIST.

They depend on what was last sent to the client: the file's name, whether events end with a
checksum, and which event types the last FORMAT_DESCRIPTION lists.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.binlog.artificial import (
    build_event,
    fake_rotate,
    format_description_for_dump,
    heartbeat_v1,
    heartbeat_v2,
)
from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.event_types import MARIADB_EVENT_TYPES_MIN, EventType
from kingbus.binlog.events import Rotate
from kingbus.binlog.header import FIRST_EVENT_POSITION, BytesLike, EventHeader
from kingbus.binlog.mariadb import build_artificial_gtid_list
from kingbus.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.pb.command_pb2 import FileStart
from kingbus.pb.record_pb2 import FileRow
from kingbus.replicas.dump.request import DumpRequest

HEARTBEAT_V2_EVENT_TYPES_MIN: Final = 41
"""The number of event types that a FORMAT_DESCRIPTION must list for a replica to accept heartbeats
of version 2, which have type 41.
"""

HEARTBEAT_V1_POSITION_MAX: Final = 0xFFFF_FFFF
"""A heartbeat of version 1 has 32 bits for the position."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratedEvent:
    """An event that the dump builds itself: an artificial event, or a changed copy of a stored
    event.
    """

    event: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredPackets:
    """Packets `first` to `last` - 1 of the current batch, as they are stored."""

    first: int
    last: int


DumpOutputPiece = GeneratedEvent | StoredPackets


class ArtificialEvents:
    """Makes the artificial events of one dump."""

    def __init__(self, request: DumpRequest, *, server_id: int) -> None:
        self._server_id = server_id
        self._accepts_v2 = request.heartbeat_v2_accepted
        self._rising_names = request.rising_names
        self._event_types = 0
        self._description = b""
        self.crc = request.checksum == "CRC32"
        self.is_mariadb = False
        """Whether MariaDB wrote the current file."""
        self.file_name = ""
        """The file name in the last ROTATE event that was sent to the client."""
        self.has_rotated = False
        """Whether the stored ROTATE at the end of a file was sent, but nothing of the next file
        yet.
        """

    def build_rotate_to_file(self, file: FileRow, position: int) -> GeneratedEvent:
        """Build the artificial ROTATE event that a dump sends at the start of each file."""
        names = self._rising_names
        self.file_name = file.served_name if names is None else names().get_renumbered_name(file)
        self.has_rotated = False
        return self._build_rotate(position)

    def next_file_name_for_client(self, file: FileRow, served_name: str) -> str:
        """Return the name of the binlog file after `file` as this client must see it in the ROTATE
        event. That is `served_name`, except for CDC connectors, which see renumbered file names.
        """
        if self._rising_names is None:
            return served_name
        return self._rising_names().get_next_renumbered_name(file, served_name)

    def set_format_description(self, start: FileStart, format_description: BytesLike) -> None:
        """Switch to a new binlog file's FORMAT_DESCRIPTION event, which determines whether later
        artificial events have checksums and which heartbeat version they use.
        """
        self._description = bytes(format_description)
        self.crc = bool(start.checksum_algorithm)
        self._event_types = start.event_types
        self.is_mariadb = self._event_types >= MARIADB_EVENT_TYPES_MIN

    def build_position_reset(self, position: int) -> list[GeneratedEvent]:
        """Build a ROTATE and a FORMAT_DESCRIPTION that reset the replica to `position`.

        Only a ROTATE can move a replica that computes its position from event lengths. The replica
        then starts a new relay log, which needs a FORMAT_DESCRIPTION.
        """
        described = format_description_for_dump(self._description, from_start=False)
        return [self._build_rotate(position), GeneratedEvent(event=described)]

    def _build_rotate(self, position: int) -> GeneratedEvent:
        event = fake_rotate(self.file_name, position, server_id=self._server_id, crc=self.crc)
        return GeneratedEvent(event=event)

    def gtid_list(
        self, gtids: MariadbGtidPosition, position: int, flags: int = 0
    ) -> GeneratedEvent:
        """Build the GTID_LIST event that tells a MariaDB replica which GTIDs it has at this
        position.
        """
        event = build_artificial_gtid_list(
            gtids, position, server_id=self._server_id, crc=self.crc, flags=flags
        )
        return GeneratedEvent(event=event)

    @property
    def uses_heartbeat_v2(self) -> bool:
        """Whether the client accepts heartbeats of version 2, with 64 bits for the position."""
        knows_v2 = self._event_types >= HEARTBEAT_V2_EVENT_TYPES_MIN and not self.is_mariadb
        return self._accepts_v2 and knows_v2

    def can_send_heartbeat(self, position: int) -> bool:
        """Return whether a heartbeat event can express this position.

        Version 1 has 32 bits. Past 4 GiB a truncated position looks as if the source had gone back,
        and the replica would stop for good. Without heartbeats the replica only reconnects.
        """
        return self.uses_heartbeat_v2 or self._shown_position(position) <= HEARTBEAT_V1_POSITION_MAX

    def heartbeat(self, position: int) -> GeneratedEvent:
        """Build a heartbeat for this position of the current file. Call only if
        `can_send_heartbeat` is true.
        """
        make = heartbeat_v2 if self.uses_heartbeat_v2 else heartbeat_v1
        event = make(
            self.file_name, self._shown_position(position), server_id=self._server_id, crc=self.crc
        )
        return GeneratedEvent(event=event)

    def _shown_position(self, position: int) -> int:
        return FIRST_EVENT_POSITION if self.has_rotated else position


def renamed_rotate(event: BytesLike, file_name: str, *, crc: bool) -> bytes:
    """Return a copy of a stored ROTATE event with another file name and a matching log_pos."""
    header = EventHeader.decode(event)
    rotate = Rotate.decode(event, crc_bytes=CRC_BYTES if crc else 0)
    name, old_name = (
        each.encode("utf-8", "surrogateescape") for each in (file_name, rotate.file_name)
    )
    return build_event(
        EventType.ROTATE,
        rotate.position.to_bytes(8, "little") + name,
        server_id=header.server_id,
        crc=crc,
        timestamp=header.timestamp,
        log_pos=header.log_pos + len(name) - len(old_name),
        flags=header.flags,
    )
