"""Decides what a reader needs because of what its library remembers, and changes the events that it would misread as
they are stored. This module does no I/O.

A server's restart ends its dumps. The relay's dump goes on into the files of the restarted or the next server, which
gives the same numbers to other tables. zongji never forgets a table's number, so it gets new numbers after a restart.
python-mysql-replication and zongji ask once whether events have checksums, so they get checksums in every file. See
docs/decisions/0071-what-readers-remember.md.
"""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.artificial import add_checksum, make_room_for_checksum
from kingbus.mysql.binlog.event_types import ALL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import TABLE_ID_BYTES, FormatDescription
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, BytesLike, EventHeader
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.relay.log.served_batch import PACKET_HEADER_BYTES
from kingbus.relay.replicas.dump.request import DumpRequest

_EVENT_OFFSET_IN_PACKET: Final = PACKET_HEADER_BYTES + 1
_HAS_TABLE_NUMBER: Final = np.isin(np.arange(256), [EventType.TABLE_MAP, *ALL_ROW_EVENT_TYPES])
_CRC32_POLYNOMIAL: Final = 0x1_DB71_0641
"""All 33 bits, in the order in which CRC32 reads a little-endian number."""
_MASK_FACTOR_BITS: Final = 8 * TABLE_ID_BYTES - 32


def table_number_mask(ordinal: int) -> int:
    """Return the mask for the table numbers of a server's run that begins with the file `ordinal`.

    The mask is a multiple of CRC32's polynomial, so an XOR with it leaves an event's checksum valid. Two masks differ
    above the lowest 32 bits, where servers' numbers have zeros. They repeat after 65,535 files.
    """
    factor, mask = 1 + ordinal % ((1 << _MASK_FACTOR_BITS) - 1), 0
    for bit in range(_MASK_FACTOR_BITS):
        if factor >> bit & 1:
            mask ^= _CRC32_POLYNOMIAL << bit
    return mask


@dataclass(frozen=True, slots=True, kw_only=True)
class EventConversion:
    """What is changed in the events of one file for one reader. Positions stay as they are."""

    adds_checksums: bool = False
    table_mask: int = 0

    def convert_generated(self, event: bytes) -> bytes:
        """Convert an event that the relay has built. Such an event has no table number."""
        return add_checksum(event) if self.adds_checksums else event

    def convert_head(self, head: bytes) -> bytes:
        """Convert the first bytes of a large event. The sender appends the checksum."""
        changed = np.frombuffer(head, np.uint8).copy()
        self._renumber_tables(changed, np.zeros(1, np.int64))
        return make_room_for_checksum(changed.tobytes()) if self.adds_checksums else changed.tobytes()

    def convert_packets(self, packets: NDArray[np.uint8], bounds: Int64Array) -> memoryview:
        """Convert packets of one whole event each, which lie between `bounds`. `packets` may be overwritten."""
        self._renumber_tables(packets, bounds[:-1] + _EVENT_OFFSET_IN_PACKET)
        data = packets.data
        if not self.adds_checksums:
            return data
        converted = bytearray()
        for start, stop in pairwise(bounds.tolist()):
            event = add_checksum(data[start + _EVENT_OFFSET_IN_PACKET : stop])
            converted += (1 + len(event)).to_bytes(3, "little")
            converted += data[start + 3 : start + _EVENT_OFFSET_IN_PACKET]
            converted += event
        return memoryview(converted)

    def _renumber_tables(self, data: NDArray[np.uint8], starts: Int64Array) -> None:
        if self.table_mask:
            numbers = starts[_HAS_TABLE_NUMBER[data[starts + EVENT_TYPE_OFFSET]]] + EVENT_HEADER_BYTES
            mask = np.frombuffer(self.table_mask.to_bytes(TABLE_ID_BYTES, "little"), np.uint8)
            data[numbers[:, np.newaxis] + np.arange(TABLE_ID_BYTES)] ^= mask


class ReaderMemory:
    """Follows one dump from file to file, and notices where the table numbers of earlier files lose their meaning.

    Call `start_in` for the first file, `note_rotate` for a file's last event if it is a ROTATE, and `enter` for each
    further file. Only python-mysql-replication and zongji need anything.
    """

    def __init__(self, request: DumpRequest) -> None:
        self._request = request
        # Neither library uses semi-sync, so a client that does is another program with the same driver.
        self._is_python = request.program is ClientProgram.PYMYSQL and not request.semi_sync
        self._is_zongji = request.program is ClientProgram.NODE_MYSQL2 and not request.semi_sync
        self._writer = (0, 0)  # The epoch of the current file, and the id of the server that wrote it.
        self._next_name = ""
        self._table_mask = 0
        self.conversion: EventConversion | None = None
        """How the events of the current file are changed for this reader, or None if they are not."""

    def start_in(self, file: FileRow, description: BytesLike, *, is_newest: bool) -> int:
        """Begin in `file`, and return the time for the ROTATE that names it.

        python-mysql-replication keeps its table numbers when it reconnects by itself. By position it needs them, since
        it may be inside a transaction. By GTID it starts over from its first set, with the numbers of a later file.
        """
        if not (self._is_python or self._is_zongji):
            return 0
        self._adopt(file, description)
        # Unlike other programs that use PyMySQL, the library announces MariaDB's capability to every server.
        starts_over = self._request.kind == "gtid" and self._request.mariadb_capability > 0
        return self._time_that_clears_tables(file) if starts_over and not is_newest else 0

    def note_rotate(self, next_name: str) -> None:
        """Record the name of the file that the current file's server went on with."""
        self._next_name = next_name

    def enter(self, file: FileRow, description: BytesLike) -> int:
        """Go on to `file`, and return the time for the ROTATE that names it."""
        if not (self._is_python or self._is_zongji):
            return 0
        is_same_run = self._continues_run(file, description)
        if self._is_zongji and not is_same_run:
            self._table_mask = table_number_mask(file.ordinal)
        self._adopt(file, description)
        return 0 if is_same_run else self._time_that_clears_tables(file)

    def needs_added_checksums(self, file: FileRow) -> bool:
        """Return whether the reader would cut a checksum off the events of `file`, although they have none."""
        expects_checksums = (self._is_python or self._is_zongji) and self._request.checksum == "CRC32"
        return expects_checksums and not file.start.checksum_algorithm

    def _continues_run(self, file: FileRow, description: BytesLike) -> bool:
        """Return whether the server that wrote the previous file rotated to `file`, without a restart.

        The epoch alone does not tell: it stays at a restart, and at any change behind a source that is a relay.
        """
        return (
            file.name == self._next_name
            and self._writer == (file.epoch, EventHeader.decode(description).server_id)
            and not FormatDescription.decode(description).created  # Only the first file after a start has this time.
        )

    def _adopt(self, file: FileRow, description: BytesLike) -> None:
        self._writer, self._next_name = (file.epoch, EventHeader.decode(description).server_id), ""
        conversion = EventConversion(adds_checksums=self.needs_added_checksums(file), table_mask=self._table_mask)
        self.conversion = None if conversion == EventConversion() else conversion

    def _time_that_clears_tables(self, file: FileRow) -> int:
        """Return a time for python-mysql-replication, which forgets its tables at a ROTATE that has one, or else 0."""
        return max(file.start.created, 1) if self._is_python else 0
