"""Enforces one limit on the total memory that all MySQL client connections of this process use.

A connection reserves memory through a `Share` object for its incomplete packets, unsent responses, variables and
prepared statements. Per-connection limits are enforced separately, by the code that stores that data.
"""

import sys
from typing import Final

from kingbus.mysql.protocol.errors import ClientMemoryExceededError

TOTAL_CLIENT_MEMORY_BYTES_MAX: Final = 256 << 20
"""The memory limit for all clients together: enough for a hundred replicas that reconnect at once, each with 100,000
GTID intervals (1.6 MB).
"""


def text_memory_size(text: str) -> int:
    """Return how many bytes a string occupies in memory. This can be four times its length, because Python stores every
    character at the width of the string's widest character.
    """
    return len(text) if text.isascii() else sys.getsizeof(text)


def variable_value_memory_bytes(value: object) -> int:
    """Return how many bytes the value of an SQL variable counts towards the client memory limit.
    Only strings count, because other values are small.
    """
    return text_memory_size(value) if isinstance(value, str) else 0


class ClientMemoryLimiter:
    """Counts the memory that all clients use, and enforces the limit."""

    __slots__ = ("_all_max", "held")

    def __init__(self, all_max: int = TOTAL_CLIENT_MEMORY_BYTES_MAX) -> None:
        self._all_max = all_max
        self.held = 0

    def update_usage(self, before: int, after: int) -> None:
        """Update the total when one client's memory use changes from `before` to `after` bytes.
        Raises error 4081 if the limit would be exceeded.
        """
        held = self.held + after - before
        if after > before and held > self._all_max:
            raise ClientMemoryExceededError(self._all_max, held)
        self.held = held


GLOBAL_CLIENT_MEMORY_LIMITER: Final = ClientMemoryLimiter()
"""The process-wide counter that limits the total memory of all MySQL client connections, across all listening ports."""


class Share:
    """One client's reservation in the memory limit that all clients share, for example for its unsent response. The
    reserved bytes are released when this object is garbage collected.
    """

    __slots__ = ("_memory", "held")

    def __init__(self, memory: ClientMemoryLimiter = GLOBAL_CLIENT_MEMORY_LIMITER) -> None:
        self._memory = memory
        self.held = 0

    def set_reserved_bytes(self, size: int) -> None:
        """Change this client's memory reservation to `size` bytes. Raises ClientMemoryExceededError, and keeps the old
        reservation, if all clients together would exceed the memory limit.
        """
        if size != self.held:
            self._memory.update_usage(self.held, size)
            self.held = size

    def __del__(self) -> None:
        self._memory.update_usage(self.held, 0)
