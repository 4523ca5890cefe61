"""Describes how DDL statements changed one table and its columns between two positions in the binlog."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.statements.alterations import ColumnChange, DdlTableEffects, analyze_ddl_effects
from kingbus.mysql.statements.column_specs import ColumnSpec
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName


@dataclass(frozen=True)
class LoggedDdlStatement:
    """One DDL statement from the binlog. `history_position` is the number of DDL statements that came before this
    statement, and `display_label` identifies the statement in messages, for example by its GTID.
    """

    history_position: int
    display_label: str
    statement: ParsedBinlogStatement

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.display_label, escape_and_truncate(self.statement.text, 120))))

    @cached_property
    def table_effects(self) -> DdlTableEffects:
        return analyze_ddl_effects(self.statement)

    def describe_table_change(self, reason: str) -> str:
        """Format the phrase "was altered since, by STATEMENT (reason)" for this DDL statement. An error message puts
        the phrase after the table's name.
        """
        how = "may have been" if self.statement.is_unparsable else "was"
        return f"{how} altered since, by {self} ({reason})"


@dataclass(slots=True, eq=False)
class ColumnHistory:
    """What a series of DDL statements did to one column, which was called `old_name` before them and `new_name` after
    them.

    `old_name` is empty if the column was added, and `new_name` is empty if the column was dropped.
    """

    old_name: str
    new_name: str
    definitions_by_statement: list[tuple[LoggedDdlStatement, ColumnSpec]] = field(default_factory=list)
    moved_or_dropped_by: LoggedDdlStatement | None = None
    """The DDL statement that moved or dropped the column, or None if the column has stayed in its position."""


def trace_column_changes(
    steps: Iterable[LoggedDdlStatement], names: Sequence[str] | None = None, guesses: Iterable[bool] = ()
) -> list[ColumnHistory]:
    """Track a table's columns through the DDL statements `steps`, and return each column's history, in table order with
    dropped columns last.

    `names` are the table's columns before the first statement. Without `names`, the result has only the columns that
    the statements change, in no particular order. It can then be unknown whether an IF [NOT] EXISTS clause took effect:
    `guesses` answers that for each such clause, and by default all took effect.
    """
    columns, dropped = [ColumnHistory(name, name) for name in names or ()], list[ColumnHistory]()
    seen, guess = set[str](), iter(guesses)
    for step in steps:
        # Look columns up by their names from before this ALTER TABLE, because all of its clauses refer to those names,
        # even if an earlier clause renames the column.
        before = {each.new_name.lower(): each for each in columns}
        placed: list[tuple[ColumnHistory, str | None]] = []
        for change in _filter_applied_column_changes(step, before, seen if names is None else None, guess):
            column = before.get(change.old_name.lower())
            # MariaDB lets a statement MODIFY a column that the same statement adds.
            if column is None and change.old_name == change.new_name:
                column = next((it for it, _ in placed if it.new_name.lower() == change.old_name.lower()), None)
            if column is None:
                columns.append(column := ColumnHistory(change.old_name, change.new_name))
            column.new_name = change.new_name
            if change.new_definition:
                column.definitions_by_statement.append((step, change.new_definition))
            after = change.new_definition.after_column if change.new_definition else None
            if after is not None or not change.new_name:
                column.moved_or_dropped_by = step
            if after is not None or not change.old_name:
                placed.append((column, after))
            seen |= {change.old_name.lower(), change.new_name.lower()}
        for column, after in placed:
            columns.remove(column)
            places = {"": 0} | {it.new_name.lower(): at for at, it in enumerate(columns, 1) if it.new_name}
            end = len(columns)
            columns.insert(end if after is None else places.get(after.lower(), end), column)
        dropped += [each for each in columns if not each.new_name]
        columns = [each for each in columns if each.new_name]
    return columns + dropped


def _filter_applied_column_changes(
    step: LoggedDdlStatement, before: Mapping[str, ColumnHistory], seen: set[str] | None, guess: Iterator[bool]
) -> Iterator[ColumnChange]:
    for change in step.table_effects.columns:
        name = (change.old_name or change.new_name).lower()
        if not change.has_if_exists_clause:
            yield change
        elif seen is None or name in seen:
            if (name in before) == bool(change.old_name):
                yield change
        elif next(guess, True):
            yield change


def final_column_definitions(steps: Sequence[LoggedDdlStatement], *, is_whole: bool) -> list[ColumnSpec]:
    """Return the name and definition that each column has after all the DDL statements `steps`.
    Columns that none of the statements defines are left out.

    `is_whole` says that the statements begin with a CREATE TABLE that lists all columns.
    """
    charsets, charset = {}, ""
    for step in steps:
        charset = charsets[step.history_position] = step.table_effects.default_charset or charset
    converted = max((step.history_position for step in steps if step.table_effects.converts_charset), default=-1)
    return [
        replace(
            spec,
            name=column.new_name,
            charset=charsets[converted]
            if step.history_position <= converted and spec.charset != "binary"
            else spec.charset or charsets[step.history_position],
        )
        for column in trace_column_changes(steps, () if is_whole else None)
        for step, spec in column.definitions_by_statement[-1:]
        if column.new_name
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class OnlineSchemaChangeCopy:
    """A copy of a table (shadow table) that an online schema change tool such as gh-ost built, and then renamed to
    replace the original table.
    """

    shadow_table: QualifiedTableName
    create_table_position: int
    """The zero-based position, among the DDL statements read from the binlog, of the CREATE TABLE that created the
    online schema change's copy of the table.
    """
    swap_statement: LoggedDdlStatement
    is_made_by_known_tool: bool
    """Whether the binlog shows that this table copy was made by a known online schema change tool, such as gh-ost. Such
    tools copy column values unchanged.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class TableDdlHistory:
    """The DDL changes of one table over a range of the binlog. `table` is the table's name at the end of the range, or
    None if the table was dropped.
    """

    table: QualifiedTableName | None
    table_names: tuple[QualifiedTableName, ...] = ()
    shadow_copies: tuple[OnlineSchemaChangeCopy, ...] = ()
    """The copies that replaced this table in online schema changes, such as gh-ost's `_orders_gho`.
    DDL on these copies counts as DDL on the table itself.
    """
    tables_reusing_name: tuple[tuple[LoggedDdlStatement, QualifiedTableName], ...] = ()
    """The other tables that took over a name that this table had before. Each item has the DDL statement that reused
    the name, and the other table's name at the end of the history.
    """
    steps: tuple[LoggedDdlStatement, ...] = ()
    row_change_reasons: tuple[str, ...] = ()
    """The reasons why DDL may have changed or removed the table's rows. Each is a phrase such as "was altered since, by
    ...", which an error message puts after the table's name.
    """
    needs_older_ddl: bool = False
    """Whether DDL from earlier in the binlog is needed to complete this table's history: either a changed column's
    previous definition is unknown, or the CREATE TABLE of a table that replaced this one was not seen.
    """
    initial_columns: tuple[ColumnSpec, ...] | None = None
    """The definitions of all of the table's columns at the start of the examined binlog range, or None if the table's
    CREATE TABLE was not seen.
    """
    known_initial_columns: Mapping[str, ColumnSpec] = field(default_factory=dict)
    """The table's column definitions at the start of the examined binlog range, by lower-case column name, as far as
    earlier DDL in the binlog reveals them.
    """

    @property
    def shadow_table_names(self) -> tuple[QualifiedTableName, ...]:
        """The names that the table's copies had during online schema changes, such as gh-ost's `_orders_gho`, before
        they replaced the table.
        """
        return tuple(dict.fromkeys(copy.shadow_table for copy in self.shadow_copies))

    @property
    def changes_columns(self) -> bool:
        return any(step.table_effects.columns or step.table_effects.converts_charset for step in self.steps)

    def final_column_name(self, name: str) -> str | None:
        """Return the name that the column `name` has after all DDL statements in this table's history, or None if the
        column was dropped.
        """
        found = (each.new_name for each in trace_column_changes(self.steps) if each.old_name.lower() == name.lower())
        return next(found, name) or None
