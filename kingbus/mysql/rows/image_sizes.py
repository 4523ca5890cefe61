"""Computes the byte sizes of many row images in binlog row events at once with numpy, in order to count rows quickly.

The total size of consecutive fixed-length columns depends only on which are NULL, so it is looked up by the row's NULL
bitmap, eight columns at a time.
"""

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from kingbus.mysql.binlog.arrays import Int64Array

_ByteArray = npt.NDArray[np.uint8]


class RowImageSizeCalculator:
    """Computes with numpy the byte sizes of binlog row images that contain the columns in the bitmap `present`.

    `columns` has each table column's fixed size and the size of its length prefix, one of which is 0.
    """

    def __init__(self, columns: Sequence[tuple[int, int]], present: bytes) -> None:
        there = [column for number, column in enumerate(columns) if present[number // 8] >> number % 8 & 1]
        self._null_bytes = (len(there) + 7) // 8
        self._parts: list[tuple[list[tuple[int, Int64Array]], int, int]] = []
        """A row image is split at its variable-length columns, and this list has one item for each part. An item holds
        lookup tables from the NULL bits to the size of the part's fixed-length columns, then the length-prefix size and
        the index of the variable-length column that ends the part.
        """
        fixed: dict[int, int] = {}
        for number, (size, prefix) in enumerate(there):
            if prefix:
                self._parts.append((_build_size_lookup_tables(fixed), prefix, number))
                fixed = {}
            else:
                fixed[number] = size
        self._parts.append((_build_size_lookup_tables(fixed), 0, 0))

    def find_image_end_offsets(self, data: _ByteArray, places: Int64Array) -> Int64Array:
        """Return the end offsets of the row images that begin at the offsets `places`."""
        nulls = [data[places + at] for at in range(self._null_bytes)]
        places = places + self._null_bytes
        for sums, prefix, number in self._parts:
            for at, sizes in sums:
                places = places + sizes[nulls[at]]
            if prefix:
                places = np.minimum(places, len(data) - prefix)
                length = data[places].astype(np.int64)
                for byte in range(1, prefix):
                    length |= data[places + byte].astype(np.int64) << (8 * byte)
                is_null = nulls[number // 8] >> (number % 8) & 1
                places = places + np.where(is_null, 0, length + prefix)
        return np.minimum(places, len(data))


def _build_size_lookup_tables(fixed: dict[int, int]) -> list[tuple[int, Int64Array]]:
    """Build lookup tables for the total size of a row's fixed-length columns, given their sizes by column index.

    There is one table for each byte of the row's NULL bitmap that covers such a column. The table maps the byte's value
    to the total size of those columns that are not NULL.
    """
    found = []
    for at in sorted({number // 8 for number in fixed}):
        sums = np.zeros(256, dtype=np.int64)
        for number, size in fixed.items():
            if number // 8 == at:
                sums += np.where(np.arange(256) >> (number % 8) & 1, 0, size)
        found.append((at, sums))
    return found
