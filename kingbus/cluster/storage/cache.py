"""Remembers what makes reading the Raft log cheaper: its newest entries, and which entries are verified.

`EntryCache` keeps the newest Raft log entries in memory, so that Raft followers and MySQL replicas that are caught up
can be served without disk reads.

`VerifiedEntryRanges` tracks which Raft log entries can be sent without verifying their checksums, because this process
has written or already verified them. The entries are kept as a limited number of index ranges. This module must not
depend on files: callers report which entries they wrote, verified or dropped. It is not thread-safe.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from kingbus.raft.types import Entry, entry_size

CACHED_ENTRY_OVERHEAD_BYTES = 300
"""The estimated memory in bytes that a cached Raft log entry takes besides its data: the Python object, its integer
fields and a dictionary slot.
"""
CACHED_ENTRIES_MAX = 8192
"""The maximum number of Raft log entries in the memory cache. Python's garbage collector visits every cached entry,
which pauses the process for 2 ms at this limit, and would for 35 ms with 64 MiB of small entries.
"""
CACHED_APPLIED_ENTRY_BYTES_MAX = 36 << 20
"""The memory cache keeps at most this many bytes of Raft log entries that are already applied. This is a little more
than a Raft follower may lag behind and still count as caught up.
"""

VERIFIED_RANGES_MAX: Final = 1024
"""The maximum number of ranges of Raft log entries that are remembered as having verified checksums. A reader moves
forward and so needs only one range. If a range is forgotten, its entries are simply verified again.
"""


class EntryCache:
    """Caches the newest consecutive Raft log entries in memory, limited by `bytes_max` and `CACHED_ENTRIES_MAX`. This
    class is not thread-safe.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._entries: dict[int, Entry] = {}
        self._first = 0
        self._last = -1
        self.bytes = 0

    def add(self, entries: Sequence[Entry]) -> None:
        """Add newly written Raft log entries to the cache, evicting the oldest entries if the cache is full. An entry
        whose index is already cached replaces that entry and all later ones, as in the log itself.
        """
        held = self._entries
        for entry in entries:
            index = entry.index
            if held and index != self._last + 1:
                self._evict_entries_from_index(index)
            if not held:
                self._first = index
            held[index] = entry
            self._last = index
            self.bytes += len(entry.data) + CACHED_ENTRY_OVERHEAD_BYTES
        while held and (self.bytes > self._bytes_max or self._last - self._first >= CACHED_ENTRIES_MAX):
            self._evict_entry(self._first)
            self._first += 1

    def add_next_entry(self, entry: Entry) -> None:
        """Add one Raft log entry that directly follows the newest cached entry. This is a faster version of `add` for
        the common case.
        """
        held, index = self._entries, entry.index
        if not held:
            self._first = index
        held[index] = entry
        self._last = index
        self.bytes += len(entry.data) + CACHED_ENTRY_OVERHEAD_BYTES
        while held and (self.bytes > self._bytes_max or self._last - self._first >= CACHED_ENTRIES_MAX):
            self.bytes -= len(held[self._first].data) + CACHED_ENTRY_OVERHEAD_BYTES
            del held[self._first]
            self._first += 1

    def evict_applied_entries(self, applied: int) -> None:
        """Evict the oldest already applied Raft log entries from the cache, until the applied entries take at most
        `CACHED_APPLIED_ENTRY_BYTES_MAX`.

        The cache's remaining capacity is meant for entries that still wait to be committed and applied.
        """
        excess, held = self.bytes - CACHED_APPLIED_ENTRY_BYTES_MAX, self._entries
        index = self._last
        while excess > 0 and index > applied:
            excess -= len(held[index].data) + CACHED_ENTRY_OVERHEAD_BYTES
            index -= 1
        while excess > 0:
            excess -= len(held[self._first].data) + CACHED_ENTRY_OVERHEAD_BYTES
            self._evict_entry(self._first)
            self._first += 1

    def get(self, lo: int, hi: int, max_size: int) -> list[Entry] | None:
        """Return the Raft log entries with the indexes `lo` to `hi` - 1, or None unless all of them are cached.

        The list is cut off at a total of `max_size` bytes, but always has at least one entry.
        """
        held = self._entries
        if not held or not self._first <= lo < hi <= self._last + 1:
            return None
        found: list[Entry] = []
        for index in range(lo, hi):
            entry = held[index]
            max_size -= entry_size(entry)
            if max_size < 0 and found:
                break
            found.append(entry)
        return found

    def clear(self) -> None:
        self._entries.clear()
        self.bytes = 0

    def _evict_entries_from_index(self, index: int) -> None:
        assert index <= self._last, (index, self._last)
        if index <= self._first:
            self.clear()
            return
        while self._last >= index:
            self._evict_entry(self._last)
            self._last -= 1

    def _evict_entry(self, index: int) -> None:
        self.bytes -= len(self._entries.pop(index).data) + CACHED_ENTRY_OVERHEAD_BYTES


class VerifiedEntryRanges:
    """The set of Raft log entries whose checksums need no further verification, stored as ranges of indexes. If there
    are too many ranges, the shortest range is forgotten.
    """

    def __init__(self, ranges_max: int = VERIFIED_RANGES_MAX) -> None:
        self._ranges_max = ranges_max
        self._firsts: list[int] = []
        self._stops: list[int] = []

    def __contains__(self, index: int) -> bool:
        at = bisect_right(self._firsts, index) - 1
        return at >= 0 and index < self._stops[at]

    def __len__(self) -> int:
        """Return the number of separate ranges of verified Raft log entries, not the number of entries."""
        return len(self._firsts)

    def add(self, first: int, stop: int) -> None:
        """Record that the checksums of Raft log entries `first` to `stop` - 1 need no further verification."""
        assert first < stop, (first, stop)
        # Fast path for newly appended Raft log entries: the new range directly follows the last stored range, so just
        # extend that range.
        if self._stops and self._stops[-1] == first:
            self._stops[-1] = stop
            return
        begin = bisect_left(self._stops, first)
        end = bisect_right(self._firsts, stop)
        if begin < end:
            first = min(first, self._firsts[begin])
            stop = max(stop, self._stops[end - 1])
        self._firsts[begin:end] = [first]
        self._stops[begin:end] = [stop]
        if len(self._firsts) > self._ranges_max:
            lengths = [last - each for each, last in zip(self._firsts, self._stops, strict=True)]
            at = lengths.index(min(lengths))
            del self._firsts[at], self._stops[at]

    def drop_ranges_before_index(self, index: int) -> None:
        """Forget that the Raft log entries below `index` were verified, because those entries have been purged."""
        gone = bisect_right(self._stops, index)
        del self._firsts[:gone], self._stops[:gone]
        if self._firsts and self._firsts[0] < index:
            self._firsts[0] = index

    def clear(self) -> None:
        self._firsts.clear()
        self._stops.clear()
