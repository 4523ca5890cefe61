"""Finds the places of columns in a table map that has no names.

Columns that no statement moved or dropped are still in their former order. The others may have
stood anywhere, so every arrangement that the logged types allow is considered.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from kingbus.statements.course import Lineage

MOVED_MAX: Final = 8
"""The most moved columns that are tried, since each one doubles the work."""

Order: TypeAlias = tuple[Lineage | None, ...]
"""An order of columns. None stands for any that was dropped or does not matter."""
_State: TypeAlias = tuple[int, frozenset[Lineage], int]
"""The number of fixed columns placed, and the moved and dropped ones that are left."""


def arrangements(
    columns: Sequence[Lineage],
    fits: Callable[[Lineage, int], bool],
    matters: Callable[[Lineage], bool] = bool,
) -> list[Order]:
    """At most two former orders of these columns, which are given in today's."""
    fixed = [each for each in columns if not each.displaced_by]
    moved = frozenset(each for each in columns if each.displaced_by and each.new)
    dropped = [each for each in columns if not each.new]
    if len(moved) > MOVED_MAX:
        return []
    states: dict[_State, list[Order]] = {(0, moved, len(dropped)): [()]}
    for place in range(len(columns)):
        following: dict[_State, list[Order]] = defaultdict(list)
        for (count, left, gaps), orders in states.items():
            ways: list[tuple[Lineage | None, _State]] = [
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
