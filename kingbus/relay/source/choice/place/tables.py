"""Notes the tables for which a server has logged the relay's transactions with other columns. No I/O.

For each table, the last such transaction counts, because the old source may have got the same change later. Earlier
epochs are not compared, since a change of source has settled them.
"""

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.relay.source.choice.columns import ColumnDifference, LoggedTable, compare_columns
from kingbus.relay.source.choice.place.window import Window
from kingbus.relay.source.choice.transactions import Transactions


@dataclass(eq=False, repr=False)
class TableComparison:
    """Is fed a server's log in order. `differences` describes the columns of each table that differs."""

    window: Window
    differences: dict[str, ColumnDifference]

    def add_shared(self, found: Transactions, theirs: Int64Array, ours: Int64Array) -> None:
        """Compare the transactions `theirs` among `found` with the same ones, `ours`, in the window."""
        is_due = ours >= self.window.of_earlier_epochs
        theirs, ours = theirs[is_due], ours[is_due]
        for number in found.select_last_of_tables(theirs):
            part, at = self.window.locate(int(ours[np.searchsorted(theirs, number)]))
            known = part.read_tables(at)
            for name, table in found.read_tables(number).items():
                if name in known:
                    self._compare(name, known[name], table)

    def add_preceding(self, found: Transactions, numbers: Int64Array) -> None:
        """Compare transactions before a named place. Without commit times, origin and second identify them."""
        seconds = found.read_seconds()
        for number in found.select_last_of_tables(numbers[np.isin(seconds[numbers], self._last_seconds)]):
            for name, table in found.read_tables(number).items():
                known = self._last_tables.get(name)
                if known is not None and known[:2] == (found.origins[number], seconds[number]):
                    self._compare(name, known[2], table)

    def _compare(self, name: str, old: LoggedTable, new: LoggedTable) -> None:
        if difference := compare_columns(old, new):
            self.differences[name] = difference
        else:
            self.differences.pop(name, None)

    @cached_property
    def _last_tables(self) -> dict[str, tuple[int, int, LoggedTable]]:
        """The origin, second and map of each table's last transaction in the window."""
        tables, earlier = {}, self.window.of_earlier_epochs
        for part in self.window.parts:
            seconds = part.read_seconds()
            for number in part.select_last_of_tables(np.arange(max(0, earlier), len(part))):
                for name, table in part.read_tables(number).items():
                    tables[name] = int(part.origins[number]), int(seconds[number]), table
            earlier -= len(part)
        return tables

    @cached_property
    def _last_seconds(self) -> Int64Array:
        return np.array(sorted({second for _, second, _ in self._last_tables.values()}), np.int64)
