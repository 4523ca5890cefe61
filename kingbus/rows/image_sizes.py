"""The sizes of many row images at once, with numpy.

Between two columns of variable length lie columns of fixed length, any of which can be NULL. Their
sum is looked up by the NULL bits, eight columns at a time.
"""

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from kingbus.binlog.arrays import Numbers

_Bytes = npt.NDArray[np.uint8]


class ImageSizes:
    """The sizes of images that have the columns of the bits `present`.

    For each column of the table, `columns` has its size, or the length of its length prefix.
    """

    def __init__(self, columns: Sequence[tuple[int, int]], present: bytes) -> None:
        there = [
            column
            for number, column in enumerate(columns)
            if present[number // 8] >> number % 8 & 1
        ]
        self._null_bytes = (len(there) + 7) // 8
        self._parts: list[tuple[list[tuple[int, Numbers]], int, int]] = []
        """Sums by NULL-bit byte, then the length of a length prefix, and the column's number."""
        fixed: dict[int, int] = {}
        for number, (size, prefix) in enumerate(there):
            if prefix:
                self._parts.append((_sums(fixed), prefix, number))
                fixed = {}
            else:
                fixed[number] = size
        self._parts.append((_sums(fixed), 0, 0))

    def behind(self, data: _Bytes, places: Numbers) -> Numbers:
        """The places after the images that begin at these places."""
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


def _sums(fixed: dict[int, int]) -> list[tuple[int, Numbers]]:
    """For each relevant byte of the NULL bits, the sum of the sizes by the byte's value."""
    found = []
    for at in sorted({number // 8 for number in fixed}):
        sums = np.zeros(256, dtype=np.int64)
        for number, size in fixed.items():
            if number // 8 == at:
                sums += np.where(np.arange(256) >> (number % 8) & 1, 0, size)
        found.append((at, sums))
    return found
