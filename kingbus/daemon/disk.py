"""Measures how much of the configured disk budget (`reserve-data-size`) a node's Raft log and RocksDB index use.

The index is counted with its recent peak size instead of its current size, because RocksDB compactions temporarily
store tables twice. It is counted with at least a fixed minimum, so that its growth never forces a sudden large purge of
the log. This module must not depend on the decisions that are made from these numbers.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.relay.state.retention import NodeDiskUsage, compute_rocksdb_disk_budget

PEAK_INDEX_SIZE_DECAY_FACTOR: Final = 0.9995
"""The factor by which the remembered peak size of the RocksDB index shrinks at each measurement, about once a second.
An old peak is thus halved in twenty minutes.
"""
INDEX_HEADROOM_DIVISOR: Final = 8
"""The RocksDB index may grow beyond its recent peak size, so extra disk space is set aside for it: the index's minimum
disk budget divided by this number.
"""


@dataclass(eq=False, repr=False, kw_only=True)
class NodeDiskUsageTracker:
    """Tracks how much of `reserve-data-size` the node's Raft log and RocksDB index use, so that old binlog files are
    purged in time. Implements `relay.retention.purger.DiskUsageMeter`.
    """

    store: RaftLogStore
    database: StateStore
    runner: BlockingCallRunner
    exceeds: bool = False

    def __post_init__(self) -> None:
        """Start tracking the disk usage.

        With `exceeds`, the log may grow beyond `reserve-data-size` when only the source's current binlog file is left,
        which cannot be purged.
        """
        self._share = compute_rocksdb_disk_budget(self.store.reserve_bytes)
        self._most = 0.0
        self._is_catching_up = False
        # When this member finishes catching up with the leader, this records the first Raft index and the size in bytes
        # of its newest log file.
        self._caught_up_at: tuple[int, int] | None = None

    def set_catching_up(self, *, is_on: bool) -> None:
        """Record whether this member is catching up with the leader.

        A catch-up ends once the member has applied all missed Raft entries and packed their log files. Until then, new
        log files are not preallocated.
        """
        self._is_catching_up = is_on
        self.store.preallocates = not is_on
        starts, sizes = self.store.segment_sizes()
        self._caught_up_at = starts[-1], sizes[-1]

    def _temporary_catch_up_bytes(self, usage: NodeDiskUsage) -> int:
        """Return how many bytes the Raft log occupies only temporarily, because this member is catching up with the
        leader.

        During the catch-up, the whole log counts as temporary. Afterwards this member's segment files end at other
        entries than its peers' files, so up to one extra segment is not packed yet. That segment counts as temporary
        until one more segment's worth of data has been written.
        """
        if self._is_catching_up:
            return sum(usage.sizes)
        if self._caught_up_at is None or not self.store.has_room(0):
            return 0
        start, size = self._caught_up_at
        left = usage.segment_bytes - max(0, usage.original_bytes_from_index(start) - size)
        if left <= 0 or start < usage.segment_first_indexes[0]:
            self._caught_up_at = None
            return 0
        return left

    def get_disk_usage(self) -> NodeDiskUsage:
        """Return the current disk usage of the log and the index."""
        store = self.store
        starts, sizes = store.segment_sizes()
        usage = NodeDiskUsage(
            segment_first_indexes=starts,
            sizes=sizes,
            segment_bytes=store.segment_bytes,
            reserve_bytes=store.reserve_bytes,
            index_bytes=store.index_bytes,
            database_used_bytes=int(self._most),
            packing_savings_by_segment=store.saved_bytes,
        )
        passing = self._temporary_catch_up_bytes(usage)
        return replace(usage, temporary_bytes=passing) if passing else usage

    def used_and_reserved_bytes(self) -> int:
        """Return the number of bytes that the Raft log's files occupy on disk, plus the bytes set aside for the RocksDB
        index.
        """
        usage = self.get_disk_usage()
        return (usage.allocated_disk_bytes if usage.sizes else 0) + usage.index_bytes

    def is_full(self, pending_bytes: int, *, only_open_left: Callable[[], bool]) -> bool:
        """Return whether the disk budget `reserve-data-size` is used up, counting `pending_bytes` of Raft entries that
        are not written yet.

        The callback `only_open_left` says whether no binlog file is left to purge. In that case, with
        `reserve-overflow: exceed`, the budget may be exceeded and the result is False.
        """
        if self.store.has_room(pending_bytes):
            return False
        # The pending entries may close the open file, so only a few may go beyond the budget.
        is_little = pending_bytes <= self.store.segment_bytes
        return not (self.exceeds and is_little and only_open_left())

    async def measure_index_database_size(self) -> None:
        """Measure the size of the RocksDB index on disk, and update the index's share of `reserve-data-size`. Call this
        about once a second.
        """
        try:
            taken = await self.runner(self.database.disk_bytes)
        except OSError:
            # Skip this measurement of the index's size. A real disk problem will be reported by the next write to the
            # Raft log.
            return
        # While this member catches up with the leader, use the index's current size instead of its peak size. The burst
        # of writes causes a peak that normal operation never reaches.
        self._most = max(float(taken), 0.0 if self._is_catching_up else self._most * PEAK_INDEX_SIZE_DECAY_FACTOR)
        self.store.index_bytes = max(self._share, int(self._most) + self._share // INDEX_HEADROOM_DIVISOR)
