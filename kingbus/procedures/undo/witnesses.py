"""Tests what is assumed of a redefined column on rows that have lived through its ALTER TABLE.

Without the former definition, a reordered ENUM looks like a longer one, and a column that lost
UNSIGNED like one that never had it. But the server has then given such rows other values.
"""
# ruff: noqa: S608 - the names are quoted

from collections import Counter
from itertools import zip_longest
from typing import Final

from kingbus.procedures.mistakes.columns.assumptions import claim_of, is_plausible, whole_number
from kingbus.procedures.mistakes.columns.former_types import INTEGER_BITS, LISTS, STRINGS
from kingbus.procedures.mistakes.shapes import Shape, in_sql, quoted
from kingbus.rows.column_map import Assumption
from kingbus.rows.definitions import Ask
from kingbus.rows.exact_rows import Rows

_ROWS_MAX: Final = 500
_ROWS_PER_CLAIM: Final = 10
_LITERAL_CHARS_MAX: Final = 1 << 16
_SAMPLE_ROWS: Final = 5000


class Witnesses:
    """The evidence for one assumption, in terms of `claim_of`."""

    def __init__(self, assumption: Assumption, shape: Shape) -> None:
        self.assumption = assumption
        self.needed: set[str] = set()
        """The claims of the values that the undo writes, or finds rows by."""
        self.doubted: set[str] = set()
        """The needed claims that the values themselves do not bear out."""
        self.confirmed: set[str] = set()
        self.contradicted: set[str] = set()
        self._shape = shape
        self._type, self._column = assumption.then.type, quoted(assumption.then.name)
        names = [each.name.lower() for each in shape.columns if not each.is_hidden]
        self._at = names.index(assumption.then.name.lower())
        self._key = list(map(names.index, shape.key))
        self._finds_rows = self._at in self._key or not self._key
        self._is_used = False
        self._former: dict[tuple[str, ...], str] = {}  # by key
        self._counts = Counter[str]()
        self._newer: set[int] = set()  # large and negative numbers written after the ALTER TABLE

    def need(self, rows: Rows) -> None:
        """Take rows of the mistake from before the ALTER TABLE."""
        for old, new in zip_longest(rows.before, rows.after):
            former, left = old[self._at] if old else "", new[self._at] if new else ""
            if self._finds_rows or former != left:
                self._is_used = True
                for value in former, left if self._finds_rows else "":
                    if claim := claim_of(self.assumption, value):
                        self.needed.add(claim)
                        if not is_plausible(self.assumption, value):
                            self.doubted.add(claim)

    def take(self, rows: Rows, *, is_former: bool) -> None:
        """Take the table's next event; `is_former` if it precedes the ALTER TABLE."""
        for old, new in zip_longest(rows.before, rows.after):
            if old and (value := self._former.pop(tuple(old[at] for at in self._key), "")):
                self._counts[claim_of(self.assumption, value)] -= 1
                if not is_former and old[self._at]:
                    self._note(value, is_kept=old[self._at] == value)
            if not new or not (claim := claim_of(self.assumption, value := new[self._at])):
                continue
            if is_former:
                self._watch(tuple(new[at] for at in self._key), value, claim)
            elif self._can_sample and not (old and old[self._at] == value):
                self._newer.add(whole_number(value))

    def look_up(self, ask: Ask) -> None:
        """Read the rows that were not logged again."""
        column = f"CAST({self._column} AS BINARY)" if self._type in STRINGS else self._column
        for key, value in self._former.items():
            if claim_of(self.assumption, value) not in self.confirmed:
                pairs = zip(map(quoted, self._shape.key), key, strict=True)
                row = f"{in_sql(self._shape.table)} WHERE {' AND '.join(map(' = '.join, pairs))}"
                for (is_kept,) in ask(f"SELECT {column} <=> {value} FROM {row}", ()):
                    self._note(value, is_kept=is_kept)
        if self._can_sample and self.needed and not (self.confirmed or self.contradicted):
            self._sample_signs(ask)

    def shows_padding(self, ask: Ask) -> bool:
        """Whether a supposed CHAR was a BINARY. Both are logged alike, without their padding."""
        if self._type != "char" or not self._is_used:
            return False
        raw, octets = f"CAST({self._column} AS BINARY)", self.assumption.then.octets
        return 1 in self._sample(ask, f"LENGTH({raw}) = {octets} AND RIGHT({raw}, 1) = X'00'")

    def _sample(self, ask: Ask, number: str) -> set[int]:
        """The values of an expression at both ends of the table."""
        table, key = in_sql(self._shape.table), self._shape.key[:1]
        orders = [f"ORDER BY {quoted(it)} {way}" for it in key for way in ("", "DESC")]
        return {
            int(value or 0)
            for order in orders or [""]
            for (value,) in ask(f"SELECT {number} FROM {table} {order} LIMIT {_SAMPLE_ROWS}", ())
        }

    @property
    def _can_sample(self) -> bool:
        return self._type in INTEGER_BITS and len(self._newer) < _SAMPLE_ROWS

    def _sample_signs(self, ask: Ask) -> None:
        """Look at both ends of the table for old numbers that only one sign could hold."""
        half = 1 << INTEGER_BITS[self._type] - 1
        numbers = self._sample(ask, self._column)
        signs = {each > 0 for each in numbers - self._newer if not 0 <= each < half}
        if signs:
            is_kept = signs == {self.assumption.then.is_unsigned}
            (self.confirmed if is_kept else self.contradicted).update(self.needed)
        elif half - 1 in numbers:  # a lax sql_mode clips what the signed type cannot hold
            self.doubted |= self.needed

    def _watch(self, key: tuple[str, ...], value: str, claim: str) -> None:
        if self._type in LISTS and self._finds_rows:
            return  # a row that is found by a member's number always has that number
        has_room = len(self._former) < _ROWS_MAX and self._counts[claim] < _ROWS_PER_CLAIM
        if has_room and key and all(key) and len(value) < _LITERAL_CHARS_MAX:
            self._former[key] = value
            self._counts[claim] += 1

    def _note(self, former: str, *, is_kept: bool) -> None:
        (self.confirmed if is_kept else self.contradicted).add(claim_of(self.assumption, former))
