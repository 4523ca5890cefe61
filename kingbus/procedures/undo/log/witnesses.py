"""Tests what is assumed of a redefined column on rows that have lived through its ALTER TABLE.

Without the former definition, a reordered ENUM looks like a longer one, and a column that lost
UNSIGNED like one that never had it. But the server has then given such rows other numbers.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from kingbus.columns.former_types import LISTS
from kingbus.procedures.undo.log.changes import Image
from kingbus.procedures.undo.shapes import Shape, in_sql, quoted
from kingbus.rows.comparisons import ExactColumn
from kingbus.rows.definitions import Ask
from kingbus.rows.sessions import NULL

_ROWS_MAX: Final = 200
_ROWS_PER_VALUE: Final = 10


class Witnesses:
    """Those of one column. `at` and `key` are places in the images."""

    def __init__(self, column: ExactColumn, at: int, key: Sequence[int]) -> None:
        self.column = column
        self._at = at
        self._key = key
        self._former: dict[tuple[str, ...], str] = {}  # by key
        self._counts = Counter[str]()
        self._kept: set[str] = set()
        self._changed: set[str] = set()

    def take(self, before: list[Image], after: list[Image], *, is_former: bool) -> None:
        """The rows of the next event; `is_former` if it precedes the ALTER TABLE."""
        for old, new in zip_longest(before, after):
            if old and (value := self._former.pop(tuple(old[at] for at in self._key), "")):
                self._counts[value] -= 1
                if not self._counts[value]:
                    del self._counts[value]
                if not is_former:
                    self._note(value, old[self._at])
            if new and is_former and self._is_wanted(value := new[self._at]):
                key = tuple(new[at] for at in self._key)
                if all(key):
                    self._former[key] = value
                    self._counts[value] += 1

    def show_conversion(self, shape: Shape, ask: Ask) -> bool:
        """Look up the rows that were not logged again. Single ones may just have been updated."""
        number = f"CAST({quoted(self.column.name)} + 0 AS SIGNED)"
        select = f"SELECT {number} FROM {in_sql(shape.table)}"  # noqa: S608 - the names are quoted
        for key, value in self._former.items():
            if value not in self._kept:
                pairs = zip(map(quoted, shape.key), key, strict=True)
                for (now,) in ask(f"{select} WHERE {' AND '.join(map(' = '.join, pairs))}", ()):
                    self._note(value, NULL if now is None else str(now))
        return not self._changed <= self._kept

    def _is_wanted(self, value: str) -> bool:
        # The server adds to a SET in floating point, which is exact up to 15 digits.
        is_member = value.isdigit() and len(value) <= 15
        tells = is_member if self.column.type in LISTS else value.startswith("-")
        return tells and len(self._former) < _ROWS_MAX and self._counts[value] < _ROWS_PER_VALUE

    def _note(self, former: str, now: str) -> None:
        if now in {"", NULL}:
            return
        if self.column.type not in LISTS:  # only the sign is in question
            former, now = former[0], now[0]
        (self._kept if now == former else self._changed).add(former)
