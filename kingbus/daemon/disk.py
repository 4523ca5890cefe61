"""How much of the reserve a node's log and index use.

Owns the share that is counted for the index: a fixed minimum, so that the log never has to shrink
all at once, or the most that the index used lately. RocksDB regularly rewrites its tables and then
has them twice, so its present size says little about the next moment. Must not know what is decided
from these numbers.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kingbus.state.retention import Usage, index_share
from kingbus.storage.log import LogStore
from kingbus.storage.state_store import StateStore
from kingbus.threads import Threads

DECAY: Final = 0.9995
"""Multiplied with the recorded maximum at each measurement; halves it in twenty minutes."""
HEADROOM: Final = 8
"""This part of the share is kept free above the recorded maximum."""


class NodeDisk:
    """The disk usage of the node. Implements `retention.purger.Disk`."""

    def __init__(
        self, *, store: LogStore, database: StateStore, runner: Threads, exceeds: bool = False
    ) -> None:
        """`exceeds`: the open file may be larger than the reserve."""
        self._store = store
        self._database = database
        self._runner = runner
        self._exceeds = exceeds
        self._share = index_share(store.reserve_bytes)
        self._most = 0.0
        self._is_catching_up = False
        self._caught_up_at: tuple[int, int] | None = None  # the last segment's start and size

    def set_catching_up(self, *, is_on: bool) -> None:
        """The member begins to catch up, or has applied and packed what it lacked."""
        self._is_catching_up = is_on
        self._store.preallocates = not is_on
        starts, sizes = self._store.segment_sizes()
        self._caught_up_at = starts[-1], sizes[-1]

    def _passing_bytes(self, usage: Usage) -> int:
        """The bytes that the log takes only temporarily, because the member catches up.

        Until it has, that is all of them. Afterwards its segments end elsewhere than those of the
        others, so up to one more is not packed yet. That one uses the next segment's space, until
        as much has been written.
        """
        if self._is_catching_up:
            return sum(usage.sizes)
        if self._caught_up_at is None or not self._store.has_room(0):
            return 0
        start, size = self._caught_up_at
        left = usage.segment_bytes - max(0, usage.written_from(start) - size)
        if left <= 0 or start < usage.starts[0]:
            self._caught_up_at = None
            return 0
        return left

    def usage(self) -> Usage:
        """The present usage."""
        store = self._store
        starts, sizes = store.segment_sizes()
        usage = Usage(
            starts=starts,
            sizes=sizes,
            segment_bytes=store.segment_bytes,
            reserve_bytes=store.reserve_bytes,
            index_bytes=store.index_bytes,
            index_used=int(self._most),
            saved=store.saved_bytes,
        )
        passing = self._passing_bytes(usage)
        return replace(usage, passing_bytes=passing) if passing else usage

    def held_bytes(self) -> int:
        """The disk space that log and index use or have reserved."""
        usage = self.usage()
        return (usage.footprint if usage.sizes else 0) + usage.index_bytes

    def is_full(self, pending_bytes: int, *, only_open_left: Callable[[], bool]) -> bool:
        """Whether the reserve has no room left after what is proposed and not written yet.

        `only_open_left` returns whether no purge can free space; it is called only if the reserve
        is full. Then the reserve may be exceeded, if so configured.
        """
        if self._store.has_room(pending_bytes):
            return False
        return not (self._exceeds and only_open_left())

    async def measure(self) -> None:
        """Measure the index's files; call this about once a second."""
        try:
            taken = await self._runner(self._database.disk_bytes)
        except OSError:
            return  # a write will report the problem with the disk
        # A replay writes much faster than a source, so its peaks say nothing about later.
        self._most = max(float(taken), 0.0 if self._is_catching_up else self._most * DECAY)
        self._store.index_bytes = max(self._share, int(self._most) + self._share // HEADROOM)
