"""Measures how long each voter, including the leader, takes to store the leader's entries.

The followers can commit without the leader's copy, but the leader applies only entries that it has
written. So its disk delays the receiver, and with it every replica and every semi-sync commit. The
leader times one entry at a time for each voter, in ticks, so the measurement needs no extra writes
or messages.
"""

from collections import deque
from typing import Final

WRITE_DELAY_SAMPLES: Final = 10
IGNORED_SLOWEST_SAMPLES: Final = 2
"""This many of the slowest writes among the samples are ignored when the mean is computed."""


class WriteDelay:
    """Measures one voter's write delay in ticks, during one term of a leader."""

    def __init__(self) -> None:
        self.index = 0
        """The index of the entry that is being timed."""
        self.waiting = 0
        """For how many ticks the voter has lacked the timed entry; 0 once it has stored the
        entry.
        """
        self.usual = 0.0
        """The mean write delay of the recent entries, in ticks and without outliers."""
        self._samples = deque([0] * WRITE_DELAY_SAMPLES, maxlen=WRITE_DELAY_SAMPLES)

    def tick(self, *, appended: int, written: int) -> None:
        """Advance the measurement, given the leader's last index and the voter's last written
        index.
        """
        if not self.waiting:
            if appended == self.index:
                return
            self.index = appended
        if written < self.index:
            self.waiting += 1
            return
        self._samples.append(self.waiting)
        self.waiting = 0
        self.usual = sum(sorted(self._samples)[:-IGNORED_SLOWEST_SAMPLES]) / (
            WRITE_DELAY_SAMPLES - IGNORED_SLOWEST_SAMPLES
        )

    @property
    def worst_case_delay(self) -> float:
        """The usual delay, or the delay of the latest write if that is longer.

        A single late write counts here, because a shared disk makes all voters late at once.
        """
        return max(self.usual, self._samples[-1], self.waiting)
