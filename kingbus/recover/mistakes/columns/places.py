"""Works out a table's former column order from an old table map event that has no column names.

Columns that no ALTER TABLE has moved or dropped are still in their former order. Moved or dropped columns may have been
anywhere, so every position that fits the logged column types is tried.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from kingbus.mysql.statements.table_history import ColumnHistory

SEARCHABLE_MOVED_COLUMNS_MAX: Final = 8
"""The maximum number of columns moved by ALTER TABLE for which the table's former column order is searched. Each moved
column doubles the search time.
"""

FormerColumnOrder: TypeAlias = tuple[ColumnHistory | None, ...]
"""A table's former column order, as in an old table map event. None stands for a column that has been dropped since, or
whose values are not needed.
"""
_ColumnSearchState: TypeAlias = tuple[int, frozenset[ColumnHistory], int]
"""A state of the search that assigns a table's columns to their positions in an old table map event. The tuple holds
the number of never-moved columns assigned so far, the columns moved by ALTER TABLE that are still unassigned, and the
number of dropped columns still unassigned.
"""


def find_possible_column_orders(
    columns: Sequence[ColumnHistory],
    fits: Callable[[ColumnHistory, int], bool],
    matters: Callable[[ColumnHistory], bool] = bool,
) -> list[FormerColumnOrder]:
    """Find the orders that a table's `columns` may have had before ALTER TABLE moved or dropped some of them. `fits`
    tells whether a column matches the type that was logged at a position.

    At most two orders are returned, which is enough to show that the order is ambiguous.
    """
    fixed = [each for each in columns if not each.moved_or_dropped_by]
    moved = frozenset(each for each in columns if each.moved_or_dropped_by and each.new_name)
    dropped = [each for each in columns if not each.new_name]
    if len(moved) > SEARCHABLE_MOVED_COLUMNS_MAX:
        return []
    states: dict[_ColumnSearchState, list[FormerColumnOrder]] = {(0, moved, len(dropped)): [()]}
    for place in range(len(columns)):
        following: dict[_ColumnSearchState, list[FormerColumnOrder]] = defaultdict(list)
        for (count, left, gaps), orders in states.items():
            ways: list[tuple[ColumnHistory | None, _ColumnSearchState]] = [
                (each, (count, left - {each}, gaps)) for each in left if fits(each, place)
            ]
            if count < len(fixed) and fits(fixed[count], place):
                ways.append((fixed[count], (count + 1, left, gaps)))
            if gaps and any(fits(each, place) for each in dropped):
                ways.append((None, (count, left, gaps - 1)))
            for column, state in ways:
                longer = [(*it, column if column and matters(column) else None) for it in orders]
                following[state] = list(dict.fromkeys(following[state] + longer))[:2]
        states = following
    return [order for orders in states.values() for order in orders]
