"""Finds the old source's changes in a new server's log by their time alone. This module does no I/O.

That is all the evidence there is if the relay has no change of its own to compare, as when it is new.
"""

import numpy as np

from kingbus.mysql.statements.summary import summarize_transaction
from kingbus.relay.source.choice.place.window import Window
from kingbus.relay.source.choice.transactions import MICROSECONDS, Spot, Transactions
from kingbus.relay.source.choice.weighing import is_harmless


class UnreadChanges:
    """Is fed a server's log in order, and divides the old source's transactions by the relay's last second."""

    def __init__(self, window: Window) -> None:
        self._origin, self._second = window.source_id, window.last_second
        self.older_end: Spot | None = None
        """The end of the last transaction from before that second."""
        self.doubtful: Spot | None = None
        """The first change of that very second, which may precede the relay's end or follow it."""
        self.first: Spot | None = None
        """The first later change, which the relay certainly lacks."""

    def add(self, found: Transactions, file: int) -> None:
        if self.first is not None:
            return
        seconds = np.where(found.stamps > 0, found.stamps // MICROSECONDS, found.read_seconds())
        is_of_source = found.origins == self._origin
        for number in np.flatnonzero(is_of_source & (seconds >= self._second)).tolist():
            is_later, start = seconds[number] > self._second, Spot(file, int(found.starts[number]))
            is_wanted = is_later or self.doubtful is None
            if is_wanted and not is_harmless(summarize_transaction(found.read_events(number))):
                if is_later:
                    self.first = start
                    break
                self.doubtful = start
        if len(older := np.flatnonzero(is_of_source & (seconds < self._second))):
            self.older_end = Spot(file, int(found.ends[older[-1]]))
