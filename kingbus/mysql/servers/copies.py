"""Says which given-up transactions a reader still needs, because a left-out copy has their rows at the source. Pure.

A copy tool writes the former source's rows again, under the new server's GTIDs. The relay gives up the former source's
transactions and leaves the copy out. Each reader needs exactly one of the two, and the relay can only send the first.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from kingbus.mysql.binlog.gtid import GtidSet


class Copy(NamedTuple):
    """The waived transactions `own` of a source, which have the rows of the relay's transactions `originals`."""

    own: GtidSet
    originals: GtidSet


def format_copies(copies: Sequence[Copy]) -> str:
    """Return the value of `@@kingbus_copies`, from which a relay of this relay learns them."""
    return ";".join(f"{each.own}={each.originals}" for each in copies)


def parse_copies(text: str) -> tuple[Copy, ...]:
    """Parse what `format_copies` returns. Raises MalformedGtidSetError."""
    pairs = (each.partition("=") for each in text.split(";") if each)
    return tuple(Copy(GtidSet.parse(own), GtidSet.parse(originals)) for own, _, originals in pairs)


class StateWithCopies(Protocol):
    @property
    def accepted_lost_gtids(self) -> GtidSet: ...
    @property
    def copies(self) -> Sequence[Copy]: ...


class Losses(NamedTuple):
    """What `select_needless_gtids` needs of the state at one moment, for use in a thread."""

    accepted_lost_gtids: GtidSet
    copies: Sequence[Copy]


def select_needless_gtids(state: StateWithCopies, had: GtidSet) -> GtidSet:
    """Return the GTIDs that a reader with the set `had` goes on without."""
    needless, copies = state.accepted_lost_gtids, state.copies
    count = _count_covered_copies(copies, had)
    for index, copy in enumerate(copies):
        needless = needless.union(copy.originals) if index < count else needless.subtract(copy.originals)
    return needless


def find_rest_of_copy(state: StateWithCopies, had: GtidSet) -> GtidSet:
    """Return what a reader lacks of a copy that it has in part. Neither way of getting the rows is open to it."""
    copies = state.copies
    for copy in copies[_count_covered_copies(copies, had) :]:
        if had.overlaps(copy.own) and not had.overlaps(copy.originals):
            return copy.own.subtract(had)
    return GtidSet()


def _count_covered_copies(copies: Sequence[Copy], had: GtidSet) -> int:
    """Count the copies up to the last one that the reader was made from. That one has the rows of all before it."""
    made_from = (
        number for number, copy in enumerate(copies, 1) if had.contains(copy.own) and not had.overlaps(copy.originals)
    )
    return max(made_from, default=0)
