"""Measures the source's binlog file while a transaction is being written to it.

Every statement that shows the size waits for that write. A dump does not, and is refused if it would begin beyond the
file's end.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from kingbus.relay.source.disk.rule import SMALL_GROWTH_BYTES, Growth, Unmeasured

_POSITION_MAX: Final = (1 << 32) - 1
_BEYOND_MEASURE_BYTES: Final = 1 << 40
_WIDENING: Final = 8
_PRECISION: Final = 64


async def measure_growth(has_position: Callable[[int], Awaitable[bool]], known_size: int) -> Growth:
    """Find by how much the file exceeds `known_size`. An unchanged file gives the same result."""
    room = _POSITION_MAX - known_size
    if room <= 0 or not await has_position(known_size):
        return Unmeasured.UNKNOWN
    if not await has_position(known_size + 1):
        return 0
    low, high = 1, min(room, SMALL_GROWTH_BYTES)
    while await has_position(known_size + high):
        if high == room:
            return _BEYOND_MEASURE_BYTES
        low, high = high, min(room, high * _WIDENING)
    while high - low > max(SMALL_GROWTH_BYTES, low // _PRECISION):
        middle = (low + high) // 2
        low, high = (middle, high) if await has_position(known_size + middle) else (low, middle)
    return high
