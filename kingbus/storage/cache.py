"""The newest entries in memory, for followers that keep up and replicas at the end of the log."""

from collections.abc import Sequence

from kingbus.raft.types import Entry, entry_size

__all__ = ["EntryCache"]

ENTRY_BYTES = 300
"""What an entry costs besides its data: object, numbers and dictionary slot."""
ENTRIES_MAX = 8192
"""The garbage collector visits each entry: 2 ms for these, 35 ms for 64 MiB of small ones."""
APPLIED_BYTES_MAX = 36 << 20
"""A little more than a follower may lack while it counts as caught up."""


class EntryCache:
    """The last consecutive entries that fit into `bytes_max` and ENTRIES_MAX. One thread only."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._entries: dict[int, Entry] = {}
        self._first = 0
        self._last = -1
        self.bytes = 0

    def add(self, entries: Sequence[Entry]) -> None:
        """Add newer entries. One whose index is held replaces that entry and all after it."""
        held = self._entries
        for entry in entries:
            index = entry.index
            if held and index != self._last + 1:
                self._forget_from(index)
            if not held:
                self._first = index
            held[index] = entry
            self._last = index
            self.bytes += len(entry.data) + ENTRY_BYTES
        while held and (self.bytes > self._bytes_max or self._last - self._first >= ENTRIES_MAX):
            self._forget(self._first)
            self._first += 1

    def add_steady(self, entry: Entry) -> None:
        """Like `add`, for the entry after the log's last one."""
        held, index = self._entries, entry.index
        if not held:
            self._first = index
        held[index] = entry
        self._last = index
        self.bytes += len(entry.data) + ENTRY_BYTES
        while held and (self.bytes > self._bytes_max or self._last - self._first >= ENTRIES_MAX):
            self.bytes -= len(held[self._first].data) + ENTRY_BYTES
            del held[self._first]
            self._first += 1

    def trim(self, applied: int) -> None:
        """Drop old applied entries. The full size is needed only while commits lag."""
        excess, held = self.bytes - APPLIED_BYTES_MAX, self._entries
        index = self._last
        while excess > 0 and index > applied:
            excess -= len(held[index].data) + ENTRY_BYTES
            index -= 1
        while excess > 0:
            excess -= len(held[self._first].data) + ENTRY_BYTES
            self._forget(self._first)
            self._first += 1

    def get(self, lo: int, hi: int, max_size: int) -> list[Entry] | None:
        """Entries lo to hi-1, cut as in `raft.storage.Storage.entries`; None if any is missing."""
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
        """Remove everything."""
        self._entries.clear()
        self.bytes = 0

    def _forget_from(self, index: int) -> None:
        assert index <= self._last, (index, self._last)
        if index <= self._first:
            self.clear()
            return
        while self._last >= index:
            self._forget(self._last)
            self._last -= 1

    def _forget(self, index: int) -> None:
        self.bytes -= len(self._entries.pop(index).data) + ENTRY_BYTES
