"""How to decode the rows of a table that was altered since."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field

from kingbus.rows.definitions import Definition
from kingbus.statements.course import Step


@dataclass(frozen=True, slots=True, kw_only=True)
class Assumption:
    """A column is decoded with today's sign, character set or members, for lack of the former."""

    then: Definition
    step: Step
    """The first statement that may have changed them."""
    refusal: str
    is_likely: bool
    """Whether the statement evidently had another purpose, such as to widen the column."""


@dataclass(slots=True, kw_only=True)
class ColumnMap:
    """Maps a table's logged columns to today's columns.

    `then` and `places` have an entry for each logged column.
    """

    then: tuple[Definition, ...] = ()
    """The types as they were logged, with today's names. Dropped columns are hidden."""
    places: tuple[int | None, ...] = ()
    """The numbers in today's definition; None for a dropped or hidden column."""
    wideners: dict[int, Callable[[str], str]] = field(default_factory=dict)
    """By logged column, a function that rewrites a literal for the column's present type."""
    added: dict[str, str] = field(default_factory=dict)
    """The constant that existing rows got in each added column that is not generated."""
    unknown: dict[str, str] = field(default_factory=dict)
    """For the other added columns, why their values cannot be told."""
    lost_values: list[tuple[int, re.Pattern[str], str]] = field(default_factory=list)
    """A logged column, the literals that a statement would have changed, and the refusal."""
    assumptions: list[Assumption] = field(default_factory=list)
    assumed: tuple[str, ...] = ()
    """Warnings that apply whatever the values."""
