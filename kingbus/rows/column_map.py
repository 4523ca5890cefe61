"""Describes how to decode the rows of a table that was altered after the rows were logged."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from kingbus.rows.definitions import ColumnDefinition
from kingbus.statements.course import LoggedDdlStatement


class UnloggedColumnAttribute(StrEnum):
    """A part of a column's definition that only the optional metadata of a table map shows."""

    MEMBERS = "members"
    SIGN = "sign"
    CHARACTER_SET = "character set"
    PADDING = "type, CHAR or BINARY,"
    """Whether the type was CHAR or BINARY. Both are logged without padding, but a conversion keeps
    a BINARY's zeros.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class UnknownDefinition:
    """A redefined column that is decoded with its current definition, because the log lacks the old
    one.

    Only values that are the same under both definitions may be used.
    """

    unlogged_attribute: UnloggedColumnAttribute
    current_column_index: int
    """The column's index in the current table definition."""
    assumed_old_definition: ColumnDefinition
    first_altering_step: LoggedDdlStatement
    """The first DDL statement after the rows were logged that may have changed this column's stored
    values.
    """
    refusal_message: str


@dataclass(slots=True, kw_only=True)
class ColumnMap:
    """Maps the columns in a table's old row events to the table's current columns, after DDL has
    added, dropped or changed columns.

    `logged_definitions` and `places` have one item for each column in the row events.
    """

    logged_definitions: tuple[ColumnDefinition, ...] = ()
    """The definition that each column had when the rows were logged, but with the column's current
    name. Dropped columns are marked as hidden.
    """
    places: tuple[int | None, ...] = ()
    """The index of each logged column in the current table, or None for a dropped or hidden
    column.
    """
    literal_converters: dict[int, Callable[[str], str]] = field(default_factory=dict)
    """By logged column, a function that rewrites a literal for the column's present type."""
    added_column_values: dict[str, str] = field(default_factory=dict)
    """The constant that existing rows got in each added column that is not generated."""
    unknown_value_reasons: dict[str, str] = field(default_factory=dict)
    """For each added column whose initial value in existing rows is unknown, the message that
    explains why.
    """
    lost_values: list[tuple[int, re.Pattern[str], str]] = field(default_factory=list)
    """The values that later DDL changed, each as a logged column's index, a pattern for the
    literals, and a refusal message.
    """
    unknown_definitions: list[UnknownDefinition] = field(default_factory=list)
