"""Measures how long commits hung at the source while the relay was not connected. No I/O."""

from dataclasses import dataclass
from typing import Final

from kingbus.mysql.servers.semi_sync import SemiSyncState

HANG_SECONDS_MIN: Final = 3.0
"""A shorter wait is part of an ordinary change of leader."""


@dataclass(frozen=True, slots=True)
class HungCommits:
    """A wait of commits that has ended."""

    address: str
    seconds: float

    def __str__(self) -> str:
        return f"commits hung at {self.address} for about {self.seconds:.0f} s, until the relay acknowledged them"


class HangTracker:
    """Compares the source's counters before a dump with those after its first acknowledgement.

    The source adds a commit's wait to its total when the wait ends.
    """

    def __init__(self) -> None:
        self.last: HungCommits | None = None
        self._before: tuple[str, SemiSyncState] | None = None

    def begin(self, address: str, state: SemiSyncState | None) -> None:
        """Record the poll that precedes a dump."""
        self._before = (address, state) if state is not None and state.waiting else None

    def record(self, address: str, state: SemiSyncState) -> None:
        """Record a poll during the dump."""
        if self._before is None or state.acknowledged == self._before[1].acknowledged:
            return
        (began_at, before), self._before = self._before, None
        seconds = (state.waited_microseconds - before.waited_microseconds) / before.waiting / 1e6
        if address == began_at and seconds >= HANG_SECONDS_MIN:
            self.last = HungCommits(address, seconds)
