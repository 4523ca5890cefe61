"""Compares the transactions around a named place with the relay's last ones by content. This module does no I/O.

MySQL 5.7 and MariaDB log no commit time. What a replica logs again there is the origin, each statement's second, the
tables, mostly the rows, and at MariaDB the GTID. That can contradict a place.

The transactions that cannot be told from the relay's last one are counted, in both logs. Such *twins* have the same
origin, second and content. Only their number shows the place, and only if both logs are counted from the same point.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple

import numpy as np

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.statements.summary import summarize_transaction, unpack_compressed_events
from kingbus.relay.source.choice.content import (
    ComparableTransactionPrefix,
    TransactionChange,
    TransactionSampleBuilder,
    do_changes_differ,
)
from kingbus.relay.source.choice.place.window import Window
from kingbus.relay.source.choice.transactions import Spot, Transactions
from kingbus.relay.source.choice.weighing import is_harmless

SAMPLES_MAX: Final = 200
COMPARED_MAX: Final = 32
"""How many transactions are looked for on the other side, which offers more, because a replica may reorder them."""
_DDL_KEYWORDS: Final = (b"create ", b"alter ", b"drop ", b"rename ", b"grant ")
_UNUSED_BIT_MASKS: Final = frozenset(0x100 - (1 << used) for used in range(1, 8))

_OURS_MAX: Final = 5000
_THEIRS_MAX: Final = 20_000
_KEPT_BYTES_MAX: Final = 32 << 20


class PlaceFit(Enum):
    """How a place in the server's log fits the relay's end."""

    AGREES = auto()
    UNKNOWN = auto()
    HAS_HOLES = auto()
    """Both logs end alike, but the server lacks one of the relay's earlier transactions."""
    TOO_EARLY = auto()
    """The relay's last transaction does not lie before the place."""
    TOO_LATE = auto()
    """A transaction that the relay lacks lies before the place."""


_CONTRADICTIONS: Final = frozenset({PlaceFit.TOO_EARLY, PlaceFit.TOO_LATE})


class Sample(NamedTuple):
    origin: int
    content: ComparableTransactionPrefix

    @property
    def second(self) -> int:
        return self.content.changes[0].time


def take_samples(found: Iterable[tuple[Transactions, int]]) -> list[Sample]:
    """Read transactions for a comparison, without bookkeeping and maintenance, which replicas often leave out."""
    samples = []
    for part, number in islice(found, SAMPLES_MAX):
        if not is_harmless(summarize_transaction(part.read_events(number))):
            builder = TransactionSampleBuilder(next(part.read_events(number)), server_version=part.server_version)
            try:
                all(map(builder.add_event, unpack_compressed_events(part.read_events(number))))
            except MalformedEventError:
                continue
            if builder.build_transaction_sample.changes:
                samples.append(Sample(int(part.origins[number]), builder.build_transaction_sample))
    return samples


def compare_ends(ours: Sequence[Sample], theirs: Sequence[Sample], following: Sequence[Sample]) -> PlaceFit:
    """Compare the relay's last transactions with the server's last ones before a place, both the newest first."""
    if not ours:
        return PlaceFit.UNKNOWN
    if not theirs:
        is_repeated = any(each.second < ours[0].second or not _list_unmatched([each], ours) for each in following[:1])
        return PlaceFit.TOO_EARLY if is_repeated else PlaceFit.UNKNOWN
    # Each side may begin later than the other, so only look for as many as the other side has.
    count = min(COMPARED_MAX, (len(ours) + 1) // 2, (len(theirs) + 1) // 2)
    lacked, extra = _list_unmatched(ours[:count], theirs), _list_unmatched(theirs[:count], ours)
    if lacked[:1] == [0]:
        return PlaceFit.TOO_EARLY
    if extra:
        return PlaceFit.TOO_LATE
    absent = [each for each in ours[count:COMPARED_MAX] if _list_unmatched([each], theirs)]
    if any(is_alike(one, each) for one in (*(ours[number] for number in lacked), *absent) for each in following):
        return PlaceFit.TOO_EARLY
    return PlaceFit.HAS_HOLES if lacked else PlaceFit.AGREES


def mark_twins(last: Sample, *sides: Sequence[Sample]) -> list[list[bool]]:
    """Mark on each side the transactions that cannot be told from `last`.

    If a table was changed, some rows cannot be compared. Then none are, so that both sides are counted alike.
    """
    outline = _without_rows(last)
    marked = [[(each, is_alike(outline, _without_rows(each))) for each in side] for side in sides]
    formats = {tuple(map(_get_columns, each.content.changes)) for side in marked for each, is_like in side if is_like}
    return [[is_like and (len(formats) > 1 or is_alike(last, each)) for each, is_like in side] for side in marked]


def _without_rows(sample: Sample) -> Sample:
    changes = (replace(each, row_format=b"", data=b"") if each.table else each for each in sample.content.changes)
    return Sample(sample.origin, replace(sample.content, changes=tuple(changes)))


def _is_ddl(sample: Sample) -> bool:
    first, *more = sample.content.changes
    return not (more or first.table) and first.data.startswith(_DDL_KEYWORDS)


def _get_columns(change: TransactionChange) -> bytes:
    """Return the format of the change's rows without the server's series."""
    return change.row_format.partition(b" ")[2]


def _list_unmatched(wanted: Sequence[Sample], offered: Sequence[Sample]) -> list[int]:
    left, unmatched = list(offered), []
    for number, sample in enumerate(wanted):
        match = next((at for at, each in enumerate(left) if is_alike(sample, each)), None)
        if match is None:
            unmatched.append(number)
        else:
            del left[match]
    return unmatched


def is_alike(ours: Sample, theirs: Sample) -> bool:
    if ours.origin != theirs.origin or ours.second != theirs.second:
        return False
    # A MariaDB replica keeps a transaction's GTID, even if it replicates by position.
    have_gtids = all(each.content.event[EVENT_TYPE_OFFSET] == EventType.GTID_MARIADB for each in (ours, theirs))
    if have_gtids and ours.content.gtid != theirs.content.gtid:
        return False
    # A replica may log a statement as rows, but no DDL.
    if any(_is_ddl(one) and other.content.changes[0].table for one, other in ((ours, theirs), (theirs, ours))):
        return False
    if do_changes_differ(ours.content, theirs.content):
        return False
    # Between two series, equal tables' rows differ at most in the unused bits of their NULL bitmaps.
    one, other = (
        replace(each, row_format=_get_columns(each)) for each in (ours.content.changes[0], theirs.content.changes[0])
    )
    if not one.row_format or one.row_format != other.row_format:
        return True
    return {a ^ b for a, b in zip(one.data[:1024], other.data, strict=False)} <= {0, *_UNUSED_BIT_MASKS}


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
