"""Counts the transactions that cannot be told from the relay's last one, in both logs. This module does no I/O.

Such *twins* have the same origin, second and content. Only their number shows the place, and only if both logs are
counted from the same point.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

import numpy as np

from kingbus.relay.source.choice.place.likeness import (
    COMPARED_MAX,
    SAMPLES_MAX,
    PlaceFit,
    Sample,
    compare_ends,
    is_alike,
    mark_twins,
    take_samples,
)
from kingbus.relay.source.choice.place.window import Window
from kingbus.relay.source.choice.transactions import Spot, Transactions

_OURS_MAX: Final = 5000
_THEIRS_MAX: Final = 20_000
_KEPT_BYTES_MAX: Final = 32 << 20
_CONTRADICTIONS: Final = frozenset({PlaceFit.TOO_EARLY, PlaceFit.TOO_LATE})


class _Second:
    """One log's changes of one origin in one second, in the log's order."""

    def __init__(self) -> None:
        self.samples: list[Sample] = []
        self.has_start: bool | None = None
        """Whether the origin's first transaction in the log is of an earlier second, so that this one is whole."""
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        return self._bytes >= _KEPT_BYTES_MAX

    def add(self, found: Transactions, number: int) -> bool:
        """Keep a transaction, unless it is harmless. Return whether it was kept."""
        samples = take_samples([(found, number)])
        self.samples += samples
        self._bytes += sum(len(change.data) for each in samples for change in each.content.changes)
        return bool(samples)


class LastSecond:
    """Is fed a server's log in order, and keeps both logs' changes of the second of the relay's last change."""

    def __init__(self, window: Window) -> None:
        self._ours, self._theirs = _Second(), _Second()
        self._ends: list[Spot] = []
        self._room = _THEIRS_MAX
        self._key: tuple[int, int] | None = None
        """The origin and the second."""
        for part, number in islice(window.iter_backwards(), SAMPLES_MAX):
            if take_samples([(part, number)]):
                self._key = int(part.origins[number]), int(part.read_seconds()[number])
                self._read_ours(window)
                break

    @property
    def is_blind(self) -> bool:
        """Whether the relay's last transactions have no change to look for."""
        return self._key is None

    def _read_ours(self, window: Window) -> None:
        ours = self._ours
        listed = [(part, number) for part in window.parts for number in self._select(part, ours)]
        for count, (part, number) in enumerate(reversed(listed)):
            if count == _OURS_MAX or ours.is_full:
                ours.has_start = False
                break
            ours.add(part, number)
        ours.samples.reverse()

    def _select(self, found: Transactions, side: _Second) -> list[int]:
        assert self._key is not None
        origin, second = self._key
        is_of_origin, seconds = found.origins == origin, found.read_seconds()
        if side.has_start is None and is_of_origin.any():
            side.has_start = bool(seconds[is_of_origin][0] < second)
        numbers: list[int] = np.flatnonzero(is_of_origin & (seconds == second)).tolist()
        return numbers

    def add(self, found: Transactions, file: int) -> None:
        if self._key is None:
            return
        for number in self._select(found, self._theirs)[: self._room]:
            self._room -= 1
            if not self._theirs.is_full and self._theirs.add(found, number):
                self._ends.append(Spot(file, int(found.ends[number])))

    def count_twins(self) -> Twins:
        has_start = bool(self._ours.has_start and self._theirs.has_start)
        return Twins(self._ours.samples, self._theirs.samples, self._ends, has_start=has_start)


class Twins:
    """The twins in both logs. `ours` and `theirs` are the changes of their second, and `theirs` end at `ends`."""

    def __init__(
        self, ours: Sequence[Sample], theirs: Sequence[Sample], ends: Sequence[Spot], *, has_start: bool
    ) -> None:
        self._ours, self._theirs, self._ends = ours, theirs, ends
        our_marks, their_marks = mark_twins(ours[-1], ours, theirs) if ours else ([], [])
        anchor = (-1, -1) if has_start else _find_anchor(ours, theirs, our_marks)
        our_start, their_start = anchor or (-1, -1)
        self._count = sum(our_marks[our_start + 1 :])
        self._numbers = [number for number, is_twin in enumerate(their_marks) if is_twin and number > their_start]
        self._is_counted_alike = anchor is not None or self._count == len(self._numbers) == 1

    def check(self, spot: Spot, likeness: PlaceFit) -> PlaceFit:
        """Correct what the content around a place shows by the number of twins before it."""
        if likeness in {*_CONTRADICTIONS, PlaceFit.UNKNOWN}:
            return likeness
        if not (self._is_counted_alike and self._numbers):
            return PlaceFit.UNKNOWN
        count = sum(self._ends[number] <= spot for number in self._numbers)
        if count == self._count:
            return likeness
        return PlaceFit.TOO_EARLY if count < self._count else PlaceFit.TOO_LATE

    def find_end(self) -> tuple[Spot, PlaceFit] | None:
        """Return the first place after as many twins as the relay has that this second does not contradict."""
        if not 0 < self._count <= len(self._numbers):
            return None
        ours, theirs, first = self._ours[::-1][:SAMPLES_MAX], self._theirs, self._numbers[self._count - 1]
        # A replica may have committed an earlier transaction later.
        for last in range(first, min(first + COMPARED_MAX, len(theirs))):
            likeness = compare_ends(ours, theirs[last::-1][:SAMPLES_MAX], theirs[last + 1 :][:COMPARED_MAX])
            if (likeness := self.check(self._ends[last], likeness)) not in _CONTRADICTIONS:
                return self._ends[last], likeness
        return None


def _find_anchor(ours: Sequence[Sample], theirs: Sequence[Sample], are_twins: Sequence[bool]) -> tuple[int, int] | None:
    """Return the number on each side of an early change that both have exactly once."""
    for number in islice((number for number, is_twin in enumerate(are_twins) if not is_twin), 3):
        here, there = ([n for n, each in enumerate(side) if is_alike(ours[number], each)] for side in (ours, theirs))
        if len(here) == len(there) == 1:
            return number, there[0]
    return None
