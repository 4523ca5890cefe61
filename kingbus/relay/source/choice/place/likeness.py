"""Compares the transactions around a named place with the relay's last ones by content. This module does no I/O.

MySQL 5.7 and MariaDB log no commit time. What a replica logs again there is the origin, each statement's second, the
tables, mostly the rows, and at MariaDB the GTID. That can contradict a place. `twins` counts what is alike.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple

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
from kingbus.relay.source.choice.transactions import Transactions
from kingbus.relay.source.choice.weighing import is_harmless

SAMPLES_MAX: Final = 200
COMPARED_MAX: Final = 32
"""How many transactions are looked for on the other side, which offers more, because a replica may reorder them."""
_DDL_KEYWORDS: Final = (b"create ", b"alter ", b"drop ", b"rename ", b"grant ")
_UNUSED_BIT_MASKS: Final = frozenset(0x100 - (1 << used) for used in range(1, 8))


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
