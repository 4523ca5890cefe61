"""Measures how long each Raft voter, including the leader, takes to store new entries, in order to detect a slow disk.

The followers can commit without the leader's copy, but the leader applies only entries that it has written. So a slow
disk at the leader delays the binlog stream to every replica, and every semi-sync commit at the source. The leader times
one entry at a time for each voter, in Raft ticks, so the measurement needs no extra writes or messages.
"""

from collections import deque
from typing import Final

WRITE_DELAY_SAMPLE_COUNT: Final = 10
IGNORED_SLOWEST_WRITE_COUNT: Final = 2
"""This many of the slowest recent writes are left out when a voter's mean disk write delay is computed, so that
isolated outliers do not count.
"""


class VoterWriteDelayTracker:
    """Measures how many Raft ticks one voter takes to write new log entries to its disk, as seen by the
    current leader.
    """

    def __init__(self) -> None:
        self.index = 0
        """The index of the Raft entry whose write to the voter's disk is currently being timed."""
        self.waiting = 0
        """For how many Raft ticks the leader has been waiting for this voter to store the entry at `index`; 0 once the
        voter has stored it.
        """
        self.usual = 0.0
        """The mean number of Raft ticks that this voter took to write recent log entries to disk, ignoring the slowest
        outliers. A mean below one tick counts as 0, because even the fastest write can be under way at a tick.
        """
        self._mean = 0.0
        self._samples = deque([0] * WRITE_DELAY_SAMPLE_COUNT, maxlen=WRITE_DELAY_SAMPLE_COUNT)

    def is_idle(self, appended: int) -> bool:
        """Return whether there is no write to time, given the leader's last log index."""
        return not self.waiting and appended == self.index

    def update_delay_on_tick(self, *, appended: int, written: int, is_slowed: bool = False) -> None:
        """Update the voter's disk write delay on each Raft tick. `appended` is the leader's last log index, and
        `written` is the last index that the voter has on disk.

        A write that ends while the leader `is_slowed` by a lack of CPU time says nothing about the disk.
        """
        if self.is_idle(appended):
            return
        if not self.waiting:
            self.index = appended
        if written < self.index:
            self.waiting += 1
            return
        self._samples.append(0 if is_slowed else self.waiting)
        self.waiting = 0
        kept = sorted(self._samples)[:-IGNORED_SLOWEST_WRITE_COUNT]
        self._mean = sum(kept) / len(kept)
        self.usual = self._mean if self._mean >= 1 else 0.0

    @property
    def worst_case_delay_ticks(self) -> float:
        """The voter's mean disk write delay in Raft ticks, or the delay of its latest write if that is longer.

        Even one slow write counts, because voters that share a disk all stall at once, and moving leadership between
        them would not help.
        """
        return max(self._mean, self._samples[-1], self.waiting)
