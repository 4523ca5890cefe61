"""How long each voter takes to store the leader's entries, the leader included. Pure.

The others commit without the leader's copy, but it applies only what it has written. So its disk
delays the receiver, and with it every replica and every semi-sync commit. The leader times one
entry at a time for each voter, in ticks, so writes and messages cost nothing more.
"""

from collections import deque
from typing import Final

SAMPLES: Final = 10
OUTLIERS: Final = 2
"""So many late writes among the samples do not make a disk slow."""


class WriteDelay:
    """Measures one voter's write delay in ticks, during one term of a leader."""

    def __init__(self) -> None:
        self.index = 0
        """The entry that is being timed."""
        self.waiting = 0
        """For how long the voter has lacked that entry; 0 once it has it."""
        self.usual = 0.0
        """The mean of the recent entries."""
        self._samples = deque([0] * SAMPLES, maxlen=SAMPLES)

    def tick(self, *, appended: int, written: int) -> None:
        """Note the last index of the leader, and the last one on the voter's disk."""
        if not self.waiting:
            if appended == self.index:
                return
            self.index = appended
        if written < self.index:
            self.waiting += 1
            return
        self._samples.append(self.waiting)
        self.waiting = 0
        self.usual = sum(sorted(self._samples)[:-OUTLIERS]) / (SAMPLES - OUTLIERS)

    @property
    def at_worst(self) -> float:
        """The usual delay, or that of the latest write if it is longer.

        Also counts a single late write, since a shared disk makes all voters late at once.
        """
        return max(self.usual, self._samples[-1], self.waiting)
