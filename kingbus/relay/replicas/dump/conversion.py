"""Changes events for the libraries that would misread them as they are stored. This module does no I/O.

python-mysql-replication and zongji ask once whether events have checksums, so they get checksums in every file. zongji
never forgets a table's number, so it gets new numbers after a restart.
See docs/decisions/0071-what-readers-remember.md.
"""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.artificial import add_checksum, make_room_for_checksum
from kingbus.mysql.binlog.event_types import ALL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import TABLE_ID_BYTES
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET
from kingbus.relay.log.served_batch import PACKET_HEADER_BYTES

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
