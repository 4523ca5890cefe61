"""Decides from repeated reads of two running servers whether their rows really differ, or merely look different because
of replication lag. This module does no I/O.

Before each read, both servers have applied everything that either showed in the previous read. So if neither server's
value changes between two reads, both values existed at the same GTID position, unless a value changed and changed back.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

SAMPLES_TO_PROVE_DIFFERENCE: Final = 24
"""The number of repeated reads of both servers after which a value that never matched counts as different. A value that
merely goes back and forth is unlikely to differ this often at random moments.
"""
_IDLE_SOURCE_SAMPLE_WEIGHT: Final = 8
_REMEMBERED_VALUES_MAX: Final = 500

type ValuesByRowKey[K] = Mapping[K, Sequence[Hashable]]
"""The column values or checksums that one of the two compared servers returned, keyed by the row's key."""


def sample_weight(*, is_quiet: bool) -> int:
    """Return how many ordinary reads one read of both servers is worth when proving that their rows differ. A read
    during which the source committed nothing (`is_quiet`) is worth more, because replication lag cannot have affected
    it.
    """
    return _IDLE_SOURCE_SAMPLE_WEIGHT if is_quiet else 1


@dataclass(slots=True)
class _ColumnValueHistory:
    """The values seen in repeated reads of one column of one row on the two compared servers, used to tell a real
    difference from replication lag.
    """

    values_seen_per_server: tuple[set[Hashable], set[Hashable]] = field(default_factory=lambda: (set(), set()))
    last_sampled_values: tuple[Hashable, Hashable] | None = None
    mismatches: int = 0
    """How often the two servers had different values in this column at the same GTID position. A read during which the
    source committed nothing counts several times.
    """

    def record_value_pair(self, values: tuple[Hashable, Hashable]) -> None:
        for seen, value in zip(self.values_seen_per_server, values, strict=True):
            if len(seen) >= _REMEMBERED_VALUES_MAX:
                seen.pop()
            seen.add(value)

    @property
    def has_shown_equal_values(self) -> bool:
        return not self.values_seen_per_server[0].isdisjoint(self.values_seen_per_server[1])

    @property
    def differs_despite_lag(self) -> bool:
        """Whether the two compared servers have never shown the same value in this column of this row, and replication
        lag cannot explain that.

        Lag is ruled out if one server's value never changes, or if the values often differ at the same GTID position.
        The latter detects one wrong row in a checksum over rows that are frequently written.
        """
        is_constant = min(map(len, self.values_seen_per_server)) == 1
        return not self.has_shown_equal_values and (is_constant or self.mismatches >= SAMPLES_TO_PROVE_DIFFERENCE)


class RowDifferenceEvidence[K: Hashable]:
    """Collects repeated reads of rows that looked different, and decides whether they really differ.

    Each column is judged separately, so a busy counter cannot hide a wrong value in the same row.

    If the source logs rows, a value is equal once both servers have shown it, even at different times, because each
    change overwrites the replica's value with the source's. If the source logs statements, a counter that is off by one
    passes through the same values as a correct counter, so only a match at a common position counts.
    """

    def __init__(self, keys: Iterable[K], width: int, *, logs_rows: bool) -> None:
        self._logs_rows = logs_rows
        self._weight = 0
        self.undecided = {key: {at: _ColumnValueHistory() for at in range(width)} for key in keys}
        self.different: dict[K, list[int]] = {}
        """The indexes of the differing columns of each row that is known to differ."""
        self.absent_at: dict[K, int] = {}
        """For a row that only one server has, the index (0 or 1) of the server that lacks the row."""

    def add_sample(self, rows: Sequence[ValuesByRowKey[K]], *, is_quiet: bool) -> None:
        """Add one read of the undecided rows from both compared servers, taken after both had caught up with the
        source, and decide any row that is now proven equal or different. `is_quiet` means that the source committed
        nothing during the read.
        """
        self._weight += sample_weight(is_quiet=is_quiet)
        self.add_unsynchronized_read(rows)
        for key, cells in list(self.undecided.items()):
            for at, cell in list(cells.items()):
                values = _values_at_both_servers(rows, key, at)
                if is_quiet or values == cell.last_sampled_values:
                    if values[0] == values[1]:
                        del cells[at]
                    else:
                        cell.mismatches += sample_weight(is_quiet=is_quiet)
                cell.last_sampled_values = values
            wrong = [at for at, cell in cells.items() if cell.differs_despite_lag]
            if not cells or (wrong and self._weight >= SAMPLES_TO_PROVE_DIFFERENCE):
                self._record_row_verdict(rows, key, wrong)

    def add_unsynchronized_read(self, rows: Sequence[ValuesByRowKey[K]]) -> None:
        """Add one read of the undecided rows from both compared servers, taken without waiting for replication. With
        row-based logging, such a read can prove a column equal, but it never proves a difference.
        """
        for key, cells in self.undecided.items():
            for at, cell in list(cells.items()):
                cell.record_value_pair(_values_at_both_servers(rows, key, at))
                if self._logs_rows and cell.has_shown_equal_values:
                    del cells[at]

    def add_locked_read(self, rows: Sequence[ValuesByRowKey[K]], key: K) -> None:
        """Decide whether the row `key` differs between the two servers from a single read, which is conclusive because
        the row was locked on the source meanwhile.
        """
        pairs = {at: _values_at_both_servers(rows, key, at) for at in self.undecided[key]}
        self._record_row_verdict(rows, key, [at for at, (own, other) in pairs.items() if own != other])

    def _record_row_verdict(self, rows: Sequence[ValuesByRowKey[K]], key: K, wrong: list[int]) -> None:
        del self.undecided[key]
        if wrong:
            self.different[key] = wrong
            if (key in rows[0]) != (key in rows[1]):
                self.absent_at[key] = int(key in rows[0])


def _values_at_both_servers[K: Hashable](
    rows: Sequence[ValuesByRowKey[K]], key: K, at: int
) -> tuple[Hashable, Hashable]:
    own, other = (each[key][at] if key in each else None for each in rows)
    return own, other
