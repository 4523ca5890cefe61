"""How to decode the rows of a table that was altered since."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from kingbus.rows.definitions import Definition
from kingbus.statements.course import Step


class Unknown(StrEnum):
    """A part of a column's definition that only the optional metadata of a table map shows."""

    MEMBERS = "members"
    SIGN = "sign"
    CHARACTER_SET = "character set"
    PADDING = "type, CHAR or BINARY,"
    """Both are logged without their padding, but a conversion keeps the zeros of a BINARY."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnknownDefinition:
    """A redefined column that is decoded by today's definition, because the log lacks the former.

    Only values that are the same under both definitions may be used.
    """

    what: Unknown
    place: int
    """The column's number in today's definition."""
    then: Definition
    step: Step
    """The first statement that may have changed the stored values."""
    refusal: str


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
    unknown_definitions: list[UnknownDefinition] = field(default_factory=list)
