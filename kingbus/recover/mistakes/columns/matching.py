"""Matches the columns of an old row image in the binlog with the table's current columns, and checks that later ALTER
TABLE statements did not change the stored values.

The matching uses the table map event, the current table definition, and the DDL statements in between. The event may
have no column names. Columns that no ALTER TABLE has moved or dropped are still in their former order. Moved or dropped
columns may have been anywhere, so every position that fits the logged column types is tried.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, product
from typing import Final, TypeAlias

from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import TableAlteredError
from kingbus.mysql.rows.table_maps import DecodedTableMap, TableMapColumn
from kingbus.mysql.statements.column_specs import ColumnSpec
from kingbus.recover.mistakes.columns.former_types import (
    ENUM_AND_SET_TYPES,
    INTEGER_COLUMN_TYPES,
    STRING_COLUMN_TYPES,
    correct_charset_by_byte_length,
    definition_from_ddl,
    definition_from_table_map,
    describe_lossy_type_change,
    is_wider_integer,
    keeps_enum_member_numbers,
    make_old_to_new_literal_converter,
)
from kingbus.recover.mistakes.values.agreement import (
    BINLOG_TYPES_BY_SQL_TYPE,
    OldToCurrentColumnMap,
    UnknownOldColumnDefinition,
    UnloggedColumnAttribute,
    check_table_map_matches,
    describe_column_difference,
    has_compatible_enum_members,
)
from kingbus.recover.search.table_history import (
    ColumnHistory,
    LoggedDdlStatement,
    TableDdlHistory,
    trace_column_changes,
)

_IF_EXISTS_CLAUSES_MAX: Final = 8
_PAD_CHAR_SQL_MODE_BIT: Final = 1 << 31
"""The bit of PAD_CHAR_TO_FULL_LENGTH in the `sql_mode` that a Query event records."""
_DROPPED_COLUMN_PLACEHOLDER: Final = ColumnDefinition(name="", type="", is_hidden=True, is_generated=True)
_ZERO_DATETIME_LITERAL: Final = "'0000-00-00 00:00:00'"
_IMPLICIT_DEFAULTS_BY_TYPE: Final = {
    **dict.fromkeys((*INTEGER_COLUMN_TYPES, "decimal", "float", "double", "bit", "year"), "0"),
    **dict.fromkeys((*STRING_COLUMN_TYPES, "set"), "''"),
    "enum": "1",
    "time": "'00:00:00'",
    "date": "'0000-00-00'",
    "datetime": _ZERO_DATETIME_LITERAL,
}
"""For each column type, the SQL literal that MySQL stores in existing rows when ALTER TABLE adds a NOT NULL column
without a DEFAULT.
"""
_DROP_INDEX_PATTERN: Final = re.compile(r"(?i)\bDROP\s+(?:INDEX|KEY|CONSTRAINT)\b")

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


def map_logged_to_current_columns(
    history: TableDdlHistory, mapped: DecodedTableMap, defined: Sequence[ColumnDefinition], only: Collection[str] = ()
) -> OldToCurrentColumnMap:
    """Work out which current column of a table corresponds to each column of the old table map event `mapped`, so that
    row events from before an ALTER TABLE can be decoded.

    `history` holds the table's DDL since the event, and `defined` is the current definition. If `only` names columns,
    all other columns are treated as dropped and need not be matched with certainty. Raises TableAlteredError, or
    NotReproducibleInSqlError for an unsupported type.
    """
    if history.row_change_reasons:
        raise TableAlteredError(f"{mapped.schema}.{mapped.name} {history.row_change_reasons[0]}")
    return _LoggedToCurrentColumnMatcher(history, mapped, defined, only).build_column_map()


@dataclass(eq=False, repr=False)
class _LoggedToCurrentColumnMatcher:
    history: TableDdlHistory
    mapped: DecodedTableMap
    defined: Sequence[ColumnDefinition]
    only: Collection[str]

    def __post_init__(self) -> None:
        self._name = f"{self.mapped.schema}.{self.mapped.name}"
        self._places = {it.name.lower(): at for at, it in enumerate(self.defined) if not it.is_hidden}
        self._changes_key = any(step.table_effects.changes_primary_key for step in self.history.steps)
        self._conversions = [step for step in self.history.steps if step.table_effects.converts_charset]
        self._found = OldToCurrentColumnMap()

    def build_column_map(self) -> OldToCurrentColumnMap:
        found, logged = self._found, self.mapped.columns
        columns, order = self._find_former_column_order()
        order += (None,) * (len(logged) - len(order))
        found.places = tuple(self._places[each.new_name.lower()] if each else None for each in order)
        found.logged_definitions = tuple(self._former_column_definition(each, at) for at, each in enumerate(order))
        kept = [at for at, each in enumerate(order) if each]
        unnamed = [replace(logged[at], has_logged_name=False) for at in kept]
        check_table_map_matches(replace(self.mapped, columns=unnamed), [found.logged_definitions[at] for at in kept])
        for at, place in enumerate(found.places):
            if place is not None and (
                widen := make_old_to_new_literal_converter(found.logged_definitions[at], self.defined[place])
            ):
                found.literal_converters[at] = widen
        for each in columns:
            if not each.old_name and each.new_name and not self._current_definition(each).is_generated:
                self._record_added_column_default(each)
            elif each.old_name and each.new_name and not self._is_column_needed(each):
                name = self._current_definition(each).name
                found.unknown_value_reasons[name] = (
                    f"{self._name} was altered since: the values of column {name} are uncertain"
                )
        return found

    def _is_column_needed(self, column: ColumnHistory) -> bool:
        return column.new_name.lower() in (self.only or self._places)

    def _current_definition(self, column: ColumnHistory) -> ColumnDefinition:
        return self.defined[self._places[column.new_name.lower()]]

    def _make_table_altered_error(self, step: LoggedDdlStatement, reason: str) -> TableAlteredError:
        return TableAlteredError(f"{self._name} {step.describe_table_change(reason)}")

    def _find_former_column_order(self) -> tuple[list[ColumnHistory], FormerColumnOrder]:
        readings = {
            tuple(each and each.new_name.lower() for each in order): (columns, order)
            for columns, order in reversed(
                list(self._former_orders_from_column_names()) or list(self._former_orders_from_column_types())
            )
        }
        if len(readings) == 1:
            return readings.popitem()[1]
        steps = [step for step in self.history.steps if step.table_effects.columns]
        if not steps or not self._places:
            check_table_map_matches(self.mapped, self.defined)
            raise TableAlteredError(
                f"the table {self._name} was altered by a DDL statement that is not in the log, "
                "so its older row events cannot be decoded"
            )
        for each in trace_column_changes(steps):
            if each.old_name and each.moved_or_dropped_by:
                reason = f"the log does not show where column {each.old_name} stood"
                if not any(it.has_logged_name for it in self.mapped.columns):
                    reason += "; binlog_row_metadata=FULL prevents this for future changes"
                raise self._make_table_altered_error(each.moved_or_dropped_by, reason)
        raise self._make_table_altered_error(
            steps[-1], "the log does not show which columns it had before this statement changed the table"
        )

    def _former_orders_from_column_names(self) -> Iterator[tuple[list[ColumnHistory], FormerColumnOrder]]:
        """Yield the table's former column order, taken from the column names in the table map event or else in the
        logged CREATE TABLE.

        The names are used only if applying the later DDL to them produces exactly the current columns.
        """
        logged = [each.name for each in self.mapped.columns if each.has_logged_name]
        for names in (logged, [each.name for each in self.history.initial_columns or ()]):
            columns = trace_column_changes(self.history.steps, names)
            by_name = {each.old_name: each for each in columns if each.old_name}
            if (
                [each.new_name.lower() for each in columns if each.new_name] == list(self._places)
                and len(by_name) == len(names) > 0
                and self._is_former_column_count_possible(len(names))
                and all(self._matches_logged_column_at(by_name[name], at) for at, name in enumerate(names))
            ):
                yield (columns, tuple(by_name[it] if self._is_column_needed(by_name[it]) else None for it in names))
                return

    def _former_orders_from_column_types(self) -> Iterator[tuple[list[ColumnHistory], FormerColumnOrder]]:
        steps = self.history.steps
        count = sum(each.has_if_exists_clause for step in steps for each in step.table_effects.columns)
        for guesses in product((True, False), repeat=count) if count <= _IF_EXISTS_CLAUSES_MAX else ():
            changed = trace_column_changes(steps, guesses=guesses)
            by_name = {each.new_name.lower(): each for each in changed if each.new_name}
            columns = [by_name.pop(name, ColumnHistory(name, name)) for name in self._places]
            columns += [each for each in changed if not each.new_name]
            old = [each for each in columns if each.old_name]
            is_distinct = len({each.old_name.lower() for each in old}) == len(old)
            if (
                not by_name
                and is_distinct
                and self._is_former_column_count_possible(len(old))
                and _added_columns_are_last(columns)
            ):
                orders = find_possible_column_orders(old, self._matches_logged_column_at, self._is_column_needed)
                yield from ((columns, order) for order in orders)

    def _is_former_column_count_possible(self, count: int) -> bool:
        """Tell whether the table may have had `count` user-defined columns when the table map event was logged.

        If the event lists more columns, the extra columns must be hidden columns that the server created for indexes.
        """
        extra, steps = len(self.mapped.columns) - count, self.history.steps
        hidden = len(self.defined) - len(self._places)
        if extra > hidden:
            return any(_DROP_INDEX_PATTERN.search(step.statement.text) for step in steps)
        return extra in {0, hidden} or (extra > 0 and bool(steps))

    def _matches_logged_column_at(self, column: ColumnHistory, at: int) -> bool:
        logged = self.mapped.columns[at]
        if logged.has_logged_name:
            return logged.name.lower() == column.old_name.lower()
        if column.definitions_by_statement or not column.new_name:
            # Accept any logged type for a column that was redefined or dropped since, because its former type is
            # unknown.
            return True
        now = self._unmodified_column_definition(column, logged)
        if self._is_charset_converted(now):
            return logged.type in BINLOG_TYPES_BY_SQL_TYPE[now.type]
        return now.type not in BINLOG_TYPES_BY_SQL_TYPE or not describe_column_difference(logged, now)

    def _is_charset_converted(self, now: ColumnDefinition) -> bool:
        return bool(self._conversions) and now.charset != "binary"

    def _unmodified_column_definition(self, column: ColumnHistory, logged: TableMapColumn) -> ColumnDefinition:
        # Take the nullability from the table map if DDL has changed the primary key, because a new primary key makes
        # its columns NOT NULL.
        now = self._current_definition(column)
        return replace(now, is_nullable=logged.is_nullable) if self._changes_key else now

    def _former_column_definition(self, column: ColumnHistory | None, at: int) -> ColumnDefinition:
        logged = self.mapped.columns[at]
        if column is None:
            return replace(
                definition_from_table_map(logged, _DROPPED_COLUMN_PLACEHOLDER), name=logged.name, charset="binary"
            )
        like = now = self._current_definition(column)
        is_redefined = bool(column.definitions_by_statement)
        if self._is_charset_converted(now):
            if now.type in STRING_COLUMN_TYPES:
                spec = ColumnSpec(name=now.name, type=now.type, charset="utf8mb4")
                if all(
                    step.history_position < self._conversions[-1].history_position
                    for step, _ in column.definitions_by_statement
                ):
                    column.definitions_by_statement.append((self._conversions[-1], spec))
            elif not is_redefined:
                # Decode this ENUM or SET column as usual, because ALTER TABLE ... CONVERT TO CHARACTER SET does not
                # change the stored member numbers.
                return definition_from_table_map(logged, now)
        if not column.definitions_by_statement:
            return self._unmodified_column_definition(column, logged)
        if known := self.history.known_initial_columns.get(column.old_name.lower()):
            like = definition_from_ddl(known, now)
            if logged.collation is not None:
                like = replace(like, charset=now.charset)
            elif like.type in {"char", "varchar"} and not known.charset:
                like = correct_charset_by_byte_length(like, logged)
            if like.type == now.type and now.type not in {*INTEGER_COLUMN_TYPES, "decimal", "float", "double"}:
                like = replace(like, declared_type=now.declared_type)
        elif logged.collation is None and now.type in {"char", "varchar"}:
            resized = correct_charset_by_byte_length(now, logged)
            if not is_redefined or (resized.charset == "utf8mb3" and self._ddl_specifies_charset(column)):
                like = resized
        then = definition_from_table_map(logged, like)
        if not now.is_generated:
            for step, reason in self._find_lossy_type_changes(column, then):
                raise self._make_table_altered_error(step, f"column {column.old_name} {reason}")
            self._record_unknown_type_attributes(column, then, logged, is_redefined=is_redefined)
            for step, pattern, reason in self._find_partly_lossy_alterations(column, then, logged, known):
                refusal = str(self._make_table_altered_error(step, f"column {column.old_name} {reason}"))
                self._found.values_changed_by_alter.append((at, re.compile(pattern), refusal))
        return then

    def _find_lossy_type_changes(
        self, column: ColumnHistory, then: ColumnDefinition
    ) -> Iterator[tuple[LoggedDdlStatement, str]]:
        now = self._current_definition(column)
        for step, spec in column.definitions_by_statement:
            new = now if spec is column.definitions_by_statement[-1][1] else definition_from_ddl(spec, now)
            if spec.is_generated:
                yield step, "was temporarily a generated column"
            elif spec.is_auto_increment and (then.is_nullable or not column.old_name):
                yield step, "was numbered by AUTO_INCREMENT, with values that are not in the binlog"
            elif then.type == "char" != new.type and step.statement.sql_mode & _PAD_CHAR_SQL_MODE_BIT:
                yield step, "was padded with spaces because of PAD_CHAR_TO_FULL_LENGTH"
            elif (reason := describe_lossy_type_change(then, new)) and not (
                column.old_name and is_wider_integer(then, new)
            ):
                yield step, reason
        known = self.history.known_initial_columns.get(column.old_name.lower())
        specs = (
            [(column.definitions_by_statement[0][0], known), *column.definitions_by_statement]
            if known
            else column.definitions_by_statement
        )
        for (_, old), (step, spec) in pairwise(specs):
            if not keeps_enum_member_numbers(old.enum_or_set_members, spec.enum_or_set_members):
                yield step, "had its members (the ENUM or SET values) removed, renamed or reordered"

    def _find_partly_lossy_alterations(
        self, column: ColumnHistory, then: ColumnDefinition, logged: TableMapColumn, known: ColumnSpec | None
    ) -> Iterator[tuple[LoggedDdlStatement, str, str]]:
        """Yield each ALTER TABLE that may have changed only some values of a column, such as the negative values of a
        column that became unsigned.

        Each result holds the statement, a regular expression for the SQL literals of the affected values, and the
        reason for an error message.
        """
        for step, spec in column.definitions_by_statement:
            if then.type == "binary" != spec.type and logged.collation is None and not known:
                yield (
                    step,
                    "X'.*00'",
                    "may have been a CHAR rather than a BINARY, so its trailing zero bytes are uncertain",
                )
            if spec.is_unsigned and not then.is_unsigned:
                yield step, "-.*", "was made unsigned"
            if spec.is_auto_increment and not (known and known.is_auto_increment):
                yield step, "0", "held 0, which AUTO_INCREMENT replaces"
            if spec.is_nullable is False and self._current_definition(column).is_nullable:
                yield (step, "NULL", "held NULL, which it did not allow for a time, so the NULL was replaced")

    def _record_unknown_type_attributes(
        self, column: ColumnHistory, then: ColumnDefinition, logged: TableMapColumn, *, is_redefined: bool
    ) -> None:
        """Record which parts of a column's former definition, such as its signedness or character set, neither the
        table map event nor the logged DDL reveals.
        """
        now = self._current_definition(column)
        known = self.history.known_initial_columns.get(column.old_name.lower())
        # Only the first ALTER TABLE that redefined the column can have started from an unknown signedness or unknown
        # ENUM members. Later redefinitions start from a definition that the binlog shows.
        steps = [column.definitions_by_statement[0][0]]
        lacking: list[UnloggedColumnAttribute] = []
        if now.type in ENUM_AND_SET_TYPES:
            if not has_compatible_enum_members(logged, now) or (
                len(column.definitions_by_statement[0][1].enum_or_set_members) < len(logged.members)
            ):
                reason = f"column {column.old_name} had its members removed, renamed or reordered"
                raise self._make_table_altered_error(steps[0], reason)
            lacking += [] if logged.members or known else [UnloggedColumnAttribute.MEMBERS]
        elif then.type in INTEGER_COLUMN_TYPES:
            lacking += [] if logged.is_unsigned is not None or known else [UnloggedColumnAttribute.SIGN]
        elif now.type in STRING_COLUMN_TYPES and now.charset != "binary" and logged.collation is None:
            if not known or (self._ddl_specifies_charset(column) and not known.charset):
                lacking.append(UnloggedColumnAttribute.CHARACTER_SET)
            if not known and then.type == "char" and is_redefined:
                lacking.append(UnloggedColumnAttribute.PADDING)
            steps = [step for step, _ in column.definitions_by_statement] + self._conversions
        copying = [step for step in steps if not step.table_effects.uses_in_place_algorithm]
        for what in lacking if copying else ():
            step = min(copying, key=lambda step: step.history_position)
            reason = f"the log does not show the former {what} of column {column.old_name}"
            self._found.unknown_old_definitions.append(
                UnknownOldColumnDefinition(
                    unlogged_attribute=what,
                    current_column_index=self._places[column.new_name.lower()],
                    assumed_old_definition=then,
                    first_altering_step=step,
                    refusal_message=str(self._make_table_altered_error(step, reason)),
                )
            )

    def _ddl_specifies_charset(self, column: ColumnHistory) -> bool:
        of_table = any(step.table_effects.default_charset for step in self.history.steps)
        return of_table or any(spec.charset for _, spec in column.definitions_by_statement)

    def _record_added_column_default(self, column: ColumnHistory) -> None:
        """Work out the value that ALTER TABLE ... ADD COLUMN stored in the existing rows, which is the column's default
        at that time. Save the value in the resulting column map, or else the reason why the value is unknown.
        """
        now, (step, spec) = self._current_definition(column), column.definitions_by_statement[0]
        value, is_modified = spec.default, len(column.definitions_by_statement) > 1
        if value == "":
            is_required = spec.is_nullable is False or not (is_modified or now.is_nullable)
            value = _IMPLICIT_DEFAULTS_BY_TYPE.get(spec.type) if is_required else "NULL"
            if spec.type == "timestamp" and is_modified and not spec.is_nullable:
                # Treat the value of the added TIMESTAMP column as unknown, because it depends on
                # explicit_defaults_for_timestamp.
                value = None
        reason = ""
        if value is None:
            reason = "was filled with values that are not in the log"
        elif spec.type == "timestamp" and value not in {"NULL", "0", _ZERO_DATETIME_LITERAL}:
            reason = "has a default that depends on the session's time zone"
        elif value == "NULL" and not now.is_nullable:
            reason, step = ("held NULL, which it no longer allows", column.definitions_by_statement[-1][0])
        elif value == "NULL" and any(it.is_nullable is False for _, it in column.definitions_by_statement):
            reason = "held NULL, which it did not allow for a time"
        elif is_modified and _default_may_be_rounded(value, definition_from_ddl(spec, now), now):
            reason = "has a default that its former type may have rounded"
        then = definition_from_ddl(spec, now) if is_modified else now
        if value != "NULL" or any(it.is_generated or it.is_auto_increment for _, it in column.definitions_by_statement):
            step, reason = next(self._find_lossy_type_changes(column, then), (step, reason))
        if reason or value is None:
            self._found.unknown_value_reasons[now.name] = str(
                self._make_table_altered_error(step, f"column {now.name} {reason}")
            )
        else:
            self._found.added_column_values[now.name] = value


def _added_columns_are_last(columns: Sequence[ColumnHistory]) -> bool:
    """Tell whether a guessed column order is consistent with the table's DDL: among the columns that were never moved,
    those added by ADD COLUMN must come after all original columns.
    """
    are_added = [not each.old_name for each in columns if not each.moved_or_dropped_by]
    return are_added == sorted(are_added)


def _default_may_be_rounded(value: str, then: ColumnDefinition, now: ColumnDefinition) -> bool:
    """Tell whether a column's former type `then` may have rounded, padded or trimmed the DEFAULT constant `value`, so
    that existing rows hold a different value than the current type `now` would store.
    """
    if then.type in STRING_COLUMN_TYPES | ENUM_AND_SET_TYPES:
        return then.type != now.type and (then.type == "binary" or value.endswith((" '", "20'")))
    digits = len(value.partition(".")[2].rstrip("0'"))
    if then.type == "float":
        return now.type != "float" and value.strip("'") not in {"NULL", "0", "1"}
    return then.type != "double" and digits > (then.precision if then.scale is None else then.scale)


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
