"""Maps the columns in old binlog row events to the current columns of a table that has been altered since."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.statements.table_history import LoggedDdlStatement


class UnloggedColumnAttribute(StrEnum):
    """A property of a column that the binlog records only in the optional metadata of a TABLE_MAP event
    (`binlog_row_metadata`), and that may therefore be unknown for old rows.
    """

    MEMBERS = "members"
    SIGN = "sign"
    CHARACTER_SET = "character set"
    PADDING = "type, CHAR or BINARY,"
    """Whether the column was CHAR or BINARY. The binlog omits the padding of both, but converting a BINARY column to
    another type keeps its trailing zero bytes.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class UnknownOldColumnDefinition:
    """A column that was altered after its rows were written to the binlog, and whose old definition the binlog does not
    fully show, so that it must be assumed.

    Only values that do not depend on the assumed property may be used.
    """

    unlogged_attribute: UnloggedColumnAttribute
    current_column_index: int
    """The column's index in the current table definition."""
    assumed_old_definition: ColumnDefinition
    first_altering_step: LoggedDdlStatement
    """The first DDL statement after the rows were logged that may have changed this column's stored values."""
    refusal_message: str


@dataclass(slots=True, kw_only=True)
class OldToCurrentColumnMap:
    """Maps the columns in a table's old row events to the table's current columns, after DDL has added, dropped or
    changed columns.

    `logged_definitions` and `places` have one item for each column in the row events.
    """

    logged_definitions: tuple[ColumnDefinition, ...] = ()
    """The definition that each column had when the row events were written to the binlog, but with the column's current
    name. Columns that were dropped since are marked as hidden.
    """
    places: tuple[int | None, ...] = ()
    """For each column in the old row events, its index in the table's current definition, or None if it was dropped or
    is hidden.
    """
    literal_converters: dict[int, Callable[[str], str]] = field(default_factory=dict)
    """For each column whose type has changed, by its index in the old row events, a function that converts an SQL
    literal of the old type to the current type.
    """
    added_column_values: dict[str, str] = field(default_factory=dict)
    """For each non-generated column that a later ALTER TABLE has added, by name, the SQL constant that the existing
    rows received.
    """
    unknown_value_reasons: dict[str, str] = field(default_factory=dict)
    """For each added column whose initial value in existing rows is unknown, the message that explains why."""
    values_changed_by_alter: list[tuple[int, re.Pattern[str], str]] = field(default_factory=list)
    """The values in old row events that a later ALTER TABLE has changed, and that therefore cannot be written back.
    Each item has the column's index, a regular expression for such SQL literals, and the error message.
    """
    unknown_old_definitions: list[UnknownOldColumnDefinition] = field(default_factory=list)
