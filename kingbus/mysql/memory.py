"""Limits the memory that all clients of this process use together.

Incomplete packets, unsent answers, variables and prepared statements each have a `Share` of it. The
limits for a single connection are where these are stored.
"""

import sys
from typing import Final

from kingbus.mysql.errors import MemoryExceededError

ALL_BYTES_MAX: Final = 256 << 20
"""Enough for a hundred replicas that reconnect at once, each with 100,000 GTID intervals (1.6
MB)."""


def text_size(text: str) -> int:
    """The size of a text in memory. A single 4-byte character makes all characters that long."""
    return len(text) if text.isascii() else sys.getsizeof(text)


def value_size(value: object) -> int:
    """The size of a variable's value; only texts can be large."""
    return text_size(value) if isinstance(value, str) else 0


class ClientMemory:
    """The total and its limit."""

    __slots__ = ("_all_max", "held")

    def __init__(self, all_max: int = ALL_BYTES_MAX) -> None:
        self._all_max = all_max
        self.held = 0

    def change(self, before: int, after: int) -> None:
        """A share's size changes. Raises error 4081 if the total would exceed the limit."""
        held = self.held + after - before
        if after > before and held > self._all_max:
            raise MemoryExceededError(self._all_max, held)
        self.held = held


SHARED: Final = ClientMemory()
"""For all binlog servers of this process."""


class Share:
    """What one client uses for one purpose. It is released when the share is deleted."""

    __slots__ = ("_memory", "held")

    def __init__(self, memory: ClientMemory = SHARED) -> None:
        self._memory = memory
        self.held = 0

    def hold(self, size: int) -> None:
        """Set the size. Raises MemoryExceededError, after which nothing has changed."""
        if size != self.held:
            self._memory.change(self.held, size)
            self.held = size

    def __del__(self) -> None:
        self._memory.change(self.held, 0)
