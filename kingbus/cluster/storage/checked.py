"""Tracks which Raft log entries can be sent without verifying their checksums, because this process has written or
already verified them.

The entries are kept as a limited number of index ranges. This module must not depend on files: callers report which
entries they wrote, verified or dropped. It is not thread-safe.
"""

from bisect import bisect_left, bisect_right
from typing import Final

VERIFIED_RANGES_MAX: Final = 1024
"""The maximum number of ranges of Raft log entries that are remembered as having verified checksums. A reader moves
forward and so needs only one range. If a range is forgotten, its entries are simply verified again.
"""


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
