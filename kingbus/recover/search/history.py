"""Follows tables through the DDL statements in the binlog: renames, alterations and online schema changes.

A position ("point") in this history is the number of DDL statements before it. A table whose CREATE TABLE is not seen
is assumed to have existed from the start.
"""

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kingbus.mysql.statements.column_specs import ColumnSpec
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName, parse_statement_text
from kingbus.recover.search.table_history import (
    LoggedDdlStatement,
    OnlineSchemaChangeCopy,
    TableDdlHistory,
    final_column_definitions,
    trace_column_changes,
)

_TABLE_NAME_CHARS_MAX: Final = 64
_OSC_TOOL_TRIGGER_PATTERN: Final = re.compile(r"(?i)\bTRIGGER\s+\S*(?:pt_osc|lhmt)_")
_ROW_COPYING_TRIGGER_PATTERN: Final = re.compile(
    r"(?is)\bAFTER\s+INSERT\s+ON\b.*?\b((?:REPLACE|INSERT)\s[^(]+)(?:\(([^)]*)\)\s*VALUES\s*)?"
    r"\(((?:\s*NEW\.(?:`[^`]+`|\w+)\s*,?)+)\)"
)
"""Matches the text of a CREATE TRIGGER that copies each inserted row unchanged into another table, as online schema
change tools do.
"""


@dataclass(eq=False)
class _TableLifetime:
    """One physical table, from its creation until it is dropped, across any renames."""

    names: list[tuple[int, QualifiedTableName | None]] = field(default_factory=list)
    """The names that the table has had, each with the number of DDL statements after which the name applies. A name of
    None means that the table was dropped.
    """
    steps: list[LoggedDdlStatement] = field(default_factory=list)
    create_statement: LoggedDdlStatement | None = None
    conditional_create_statement: LoggedDdlStatement | None = None
    """A CREATE TABLE IF NOT EXISTS that presumably created the table, because the schema was newly created and no
    earlier statement mentioned the table.
    """
    like_table: _TableLifetime | None = None
    trigger_copy_targets: list[_TableLifetime] = field(default_factory=list)
    swap_statement_and_shadow: tuple[LoggedDdlStatement, _TableLifetime] | None = None
    """If an online schema change replaced this table: the RENAME statement that swapped the tables, and the shadow
    table that took this table's name.
    """
    replaced_table: tuple[LoggedDdlStatement, _TableLifetime] | None = None
    tables_reusing_name: list[tuple[LoggedDdlStatement, _TableLifetime]] = field(default_factory=list)
    """The other tables that were created or renamed to a name that this table had before, each with the DDL statement
    that did so.
    """

    def get_name_at_ddl_position(self, point: int) -> QualifiedTableName | None:
        return next((name for start, name in reversed(self.names) if start <= point), None)

    def statements_between(self, since: int, until: int) -> list[LoggedDdlStatement]:
        return [step for step in self.steps if since <= step.history_position < until]


def is_shadow_table_name(shadow: QualifiedTableName, table: QualifiedTableName) -> bool:
    """Return whether `shadow` is named like the working copy that an online schema change tool makes of `table`, such
    as `_orders_gho` or `_orders_new` for `orders`.

    The naming schemes of pt-online-schema-change, gh-ost, Spirit and LHM are recognized.
    """
    forms = [f"_{table.name}_gho", f"lhmn_{table.name}"]
    forms += [f"{'_' * count}{table.name}_new" for count in range(1, 11)]
    return shadow.schema == table.schema and any(shadow.name == form[:_TABLE_NAME_CHARS_MAX] for form in forms)


class TableHistory:
    """Tracks how all tables were created, altered, renamed and dropped in a range of the binlog.
    The caller must pass every DDL statement to `add_ddl_statement`, in binlog order.
    """

    def __init__(self, *, ignores_case: bool = False) -> None:
        self.now = 0
        self._ignores_case = ignores_case
        self._holders: dict[QualifiedTableName, list[tuple[int, _TableLifetime | None]]] = {}
        self._unreadable: list[LoggedDdlStatement] = []
        self._dropped_schemas: dict[str, list[LoggedDdlStatement]] = defaultdict(list)
        self._temporary: set[QualifiedTableName] = set()
        # The positions of the DDL statements whose target is uncertain, because a temporary table with the same name
        # existed at the time.
        self._ambiguous: set[int] = set()
        self._new_schemas: set[str] = set()

    def add_ddl_statement(self, statement: ParsedBinlogStatement, label: str = "") -> None:
        """Update the history of all tables with the next DDL statement from the binlog.

        `label` identifies the statement in error messages, for example by its GTID.
        """
        step = LoggedDdlStatement(self.now, label, statement)
        self.now += 1
        if statement.is_uncommitted_alter:
            return
        is_new = (statement.verb, statement.object_kind) == ("CREATE", "DATABASE")
        if is_new and statement.defined_object_name and "EXISTS" not in statement.modifier_keywords:
            self._new_schemas.add(
                self._normalize_table_name(QualifiedTableName(statement.defined_object_name.schema_name, "")).schema
            )
        if statement.is_unparsable:
            self._unreadable.append(step)
        elif "TEMPORARY" in statement.modifier_keywords:
            note = self._temporary.add if statement.verb == "CREATE" else self._temporary.discard
            for table in statement.tables:
                note(self._normalize_table_name(table))
        elif statement.effect is not StatementEffect.WRITES:
            if not self._temporary.isdisjoint(map(self._normalize_table_name, statement.tables)):
                self._ambiguous.add(step.history_position)
            for table in statement.tables if not statement.table_renames else ():
                self._record_table_ddl(self._normalize_table_name(table), step)
            # Follow every rename of a RENAME TABLE, but only the last RENAME clause of an ALTER TABLE, because only
            # that clause takes effect.
            for old, new in statement.table_renames[-1 if statement.verb == "ALTER" else 0 :]:
                pair = (
                    self._normalize_table_name(QualifiedTableName(old.schema_name, old.table)),
                    self._normalize_table_name(QualifiedTableName(new.schema_name, new.table)),
                )
                self._record_rename_table(*pair, step)

    def _record_table_ddl(self, table: QualifiedTableName, step: LoggedDdlStatement) -> None:
        statement = step.statement
        if statement.object_kind == "DATABASE":
            for each in [each for each in self._holders if each.schema == table.schema]:
                self._record_drop_table(each, step)
            self._dropped_schemas[table.schema].append(step)
        elif statement.verb == "DROP" and statement.object_kind in {"TABLE", "SEQUENCE"}:
            self._record_drop_table(table, step)
        elif (statement.verb, statement.object_kind) == ("CREATE", "TABLE"):
            self._record_create_table(table, step)
        else:
            life = self._get_or_create_table_lifetime(table, step)
            life.steps.append(step)
            if statement.object_kind == "TRIGGER" and (found := _ROW_COPYING_TRIGGER_PATTERN.search(statement.text)):
                columns, values = (re.sub(r"new\.|[`\s]", "", (found[number] or found[3]).lower()) for number in (2, 3))
                copies = parse_statement_text(found[1], table.schema).tables if columns == values else ()
                life.trigger_copy_targets += [
                    self._get_or_create_table_lifetime(self._normalize_table_name(each), step) for each in copies
                ]

    def _record_create_table(self, table: QualifiedTableName, step: LoggedDdlStatement) -> None:
        is_first = table.schema in self._new_schemas and table not in self._holders
        if "EXISTS" in step.statement.modifier_keywords and (held := self._look_up_table_lifetime(table, self.now)):
            held.conditional_create_statement = step if is_first else held.conditional_create_statement
            return
        if table in self._holders or "REPLACE" in step.statement.modifier_keywords:
            self._record_drop_table(table, step)
        life = _TableLifetime(create_statement=step)
        if "LIKE" in step.statement.text.upper() and (model := step.table_effects.like_table):
            life.like_table = self._get_or_create_table_lifetime(self._normalize_table_name(model), step)
        if last := self._last_table_with_name(table):
            last.tables_reusing_name.append((step, life))
        self._assign_table_name(life, table, self.now)

    def _record_drop_table(self, table: QualifiedTableName, step: LoggedDdlStatement) -> None:
        if life := self._look_up_table_lifetime(table, step.history_position):
            life.steps.append(step)
            life.names.append((step.history_position + 1, None))
            self._holders[table].append((step.history_position + 1, None))

    def _record_rename_table(self, old: QualifiedTableName, new: QualifiedTableName, step: LoggedDdlStatement) -> None:
        if "EXISTS" in step.statement.modifier_keywords and not self._look_up_table_lifetime(old, self.now):
            return
        life = self._get_or_create_table_lifetime(old, step)
        if not life.steps or life.steps[-1] is not step:
            life.steps.append(step)
        last = self._last_table_with_name(new) or life
        self._holders[old].append((self.now, None))
        self._assign_table_name(life, new, self.now)
        if last is life:
            return
        is_copy = is_shadow_table_name(old, new) or life in last.trigger_copy_targets
        if is_copy and not (last.swap_statement_and_shadow or life.swap_statement_and_shadow or life.replaced_table):
            last.swap_statement_and_shadow, life.replaced_table = (step, life), (step, last)
        else:
            last.tables_reusing_name.append((step, life))

    def _normalize_table_name(self, table: QualifiedTableName) -> QualifiedTableName:
        return QualifiedTableName(table.schema.lower(), table.name.lower()) if self._ignores_case else table

    def _assign_table_name(self, life: _TableLifetime, table: QualifiedTableName, point: int) -> _TableLifetime:
        life.names.append((point, table))
        self._holders.setdefault(table, []).append((point, life))
        return life

    def _look_up_table_lifetime(self, table: QualifiedTableName, point: int) -> _TableLifetime | None:
        if table not in self._holders:
            self._assign_table_name(_TableLifetime(), table, 0)
            for step in self._dropped_schemas.get(table.schema, ()):
                self._record_drop_table(table, step)
        holders = self._holders[table]
        count = bisect_right(holders, point, key=lambda each: each[0])
        return holders[count - 1][1] if count else None

    def _last_table_with_name(self, table: QualifiedTableName) -> _TableLifetime | None:
        return next((each for _, each in reversed(self._holders.get(table, ())) if each), None)

    def _get_or_create_table_lifetime(self, table: QualifiedTableName, step: LoggedDdlStatement) -> _TableLifetime:
        """Return the history of the table that currently has this name. If the binlog has shown no such table, assume
        that the table exists, and start a history for it.
        """
        life = self._look_up_table_lifetime(table, self.now)
        return life or self._assign_table_name(
            _TableLifetime(), table, min(self._holders[table][-1][0], step.history_position + 1)
        )

    def _find_table_at_ddl_position(self, table: QualifiedTableName, point: int) -> _TableLifetime | None:
        """Return the table that had the name `table` after the first `point` DDL statements in the binlog, or None if
        no table had that name then.

        A name that was never seen is assumed to be an existing table. Unlike `_look_up_table_lifetime`, this method
        does not remember that assumption.
        """
        table = self._normalize_table_name(table)
        is_known = table in self._holders
        life = self._look_up_table_lifetime(table, point)
        if not is_known:
            del self._holders[table]
        return life

    def get_table_name_at(self, table: QualifiedTableName, at: int, point: int) -> QualifiedTableName | None:
        """Follow a table through renames: given that the table was called `table` after `at` DDL statements of the
        binlog, return its name after `point` DDL statements.

        `point` may be earlier or later than `at`. Returns None if the table did not exist at `point`.
        """
        life = self._find_table_at_ddl_position(table, at)
        while (
            life and life.swap_statement_and_shadow and at <= life.swap_statement_and_shadow[0].history_position < point
        ):
            life = life.swap_statement_and_shadow[1]
        while life and life.replaced_table and point <= life.replaced_table[0].history_position < at:
            life = life.replaced_table[1]
        return life.get_name_at_ddl_position(point) if life else None

    def get_all_table_names(self, table: QualifiedTableName) -> set[QualifiedTableName]:
        """Return every name that a table called `table` has had across renames, considering all tables that were ever
        called so. The temporary names that online schema changes use are left out.
        """
        return {name for name, _, _ in self.spans(table)} | {self._normalize_table_name(table)}

    def spans(self, table: QualifiedTableName) -> list[tuple[QualifiedTableName, int, int | None]]:
        """List every name that a table called `table` has had across renames, as (name, start, end).

        `start` and `end` count DDL statements, and say when the name began and ceased to apply. `end` is None if the
        name still applies.
        """
        lives = [life for _, life in self._holders.get(self._normalize_table_name(table), ()) if life]
        found: list[tuple[QualifiedTableName, int, int | None]] = []
        for life in lives:
            links = [each[1] for each in (life.swap_statement_and_shadow, life.replaced_table) if each]
            lives += [each for each in links if each not in lives]
            names = [each for each in life.names if self._is_used_by_application(life, each[0])]
            for start, name in names:
                end = next((point for point, _ in life.names if point > start), None)
                if name and name == life.get_name_at_ddl_position(start):
                    found.append((name, start, end))
        return found

    @staticmethod
    def _is_used_by_application(life: _TableLifetime, point: int) -> bool:
        if life.replaced_table and point <= life.replaced_table[0].history_position:
            return False
        if not life.swap_statement_and_shadow:
            return True
        swap, copy = life.swap_statement_and_shadow
        name = copy.get_name_at_ddl_position(swap.history_position + 1)
        return any(point <= start <= swap.history_position and each == name for start, each in life.names)

    def get_active_shadow_tables(self, table: QualifiedTableName, at: int) -> set[QualifiedTableName]:
        """Return the names of the working copies (such as gh-ost's `_orders_gho`) that online schema changes of `table`
        are filling, as of the moment after the first `at` DDL statements in the binlog.
        """
        life, table = self._find_table_at_ddl_position(table, at), self._normalize_table_name(table)
        copies = [self._look_up_table_lifetime(each, at) for each in self._holders if is_shadow_table_name(each, table)]
        copies += life.trigger_copy_targets if life else ()
        return {name for each in copies if each and (name := each.get_name_at_ddl_position(at))}

    def get_schema_history(self, table: QualifiedTableName, since: int, until: int | None = None) -> TableDdlHistory:
        """Return how DDL changed a table between two positions in the binlog, following the table through renames and
        online schema changes.

        `since` and `until` count DDL statements, and `until` defaults to all statements so far. `table` is the table's
        name at `since`.
        """
        until = self.now if until is None else until
        life = self._find_table_at_ddl_position(table, since) or self._assume_table_without_create(
            self._normalize_table_name(table), since
        )
        specs, is_whole = self._column_specs_at_ddl_position(life, since)
        steps = [each for each in self._unreadable if since <= each.history_position < until]
        names, copies, doubts = ([life.get_name_at_ddl_position(since)], list[OnlineSchemaChangeCopy](), list[str]())
        start, lacks_copy = since, False
        while life.swap_statement_and_shadow and start <= life.swap_statement_and_shadow[0].history_position < until:
            swap, copy = life.swap_statement_and_shadow
            own = life.statements_between(start, swap.history_position)
            steps += [each for each in own if life.get_name_at_ddl_position(each.history_position + 1)]
            names += [life.get_name_at_ddl_position(each.history_position) for each in own]
            if shadow := copy.get_name_at_ddl_position(swap.history_position):
                created = (copy.create_statement or swap).history_position
                is_by_tool = self._is_online_schema_change_copy(life, shadow)
                copies.append(
                    OnlineSchemaChangeCopy(
                        shadow_table=shadow,
                        create_table_position=created,
                        swap_statement=swap,
                        is_made_by_known_tool=is_by_tool,
                    )
                )
            if not is_whole and copy.create_statement and not trace_column_changes(steps):
                # The original table's columns are not fully known, so take them from the CREATE TABLE of its working
                # copy. pt-online-schema-change creates that copy with the original's full definition.
                copied, is_whole = self._column_specs_at_ddl_position(copy, copy.create_statement.history_position + 1)
                specs = copied if is_whole else specs
            if reason := self._explain_why_shadow_may_differ(life, copy, swap):
                doubts.append(swap.describe_table_change(reason))
            lacks_copy |= copy.create_statement is None
            steps += [it for it in copy.statements_between(0, swap.history_position + 1) if _is_not_truncation(it)]
            life, start = copy, swap.history_position + 1
        own = life.statements_between(start, until)
        steps += own
        names += [
            life.get_name_at_ddl_position(point) for point in (start, *(each.history_position + 1 for each in own))
        ]
        doubts += [
            each.describe_table_change(each.table_effects.row_change_reason)
            for each in steps
            if each.table_effects.row_change_reason
        ]
        reason = "a temporary table had the same name"
        doubts += [each.describe_table_change(reason) for each in steps if each.history_position in self._ambiguous]
        if not doubts and not life.get_name_at_ddl_position(until):
            doubts.append(own[-1].describe_table_change("the statement replaces the table with another table"))
        namesakes = []
        for step, rival in life.tables_reusing_name:
            if not start <= step.history_position < until or life.get_name_at_ddl_position(
                until
            ) == life.get_name_at_ddl_position(start):
                continue
            if step is not rival.create_statement and self._may_be_table_copy(rival, life, step.history_position):
                doubts.append(
                    step.describe_table_change("another table, which may be a copy of this table, took over its name")
                )
            name = rival.get_name_at_ddl_position(step.history_position + 1)
            if name and (name := self.get_table_name_at(name, step.history_position + 1, until)):
                namesakes.append((step, name))
            lacks_copy |= rival.create_statement is None
        hides = any(
            it.old_name and (it.definitions_by_statement or it.moved_or_dropped_by)
            for it in trace_column_changes(steps)
        )
        hides |= any(each.table_effects.converts_charset for each in steps)
        return TableDdlHistory(
            table=life.get_name_at_ddl_position(until),
            table_names=tuple(dict.fromkeys(filter(None, names))),
            shadow_copies=tuple(copies),
            tables_reusing_name=tuple(namesakes),
            steps=tuple(steps),
            row_change_reasons=tuple(doubts),
            needs_older_ddl=lacks_copy or (hides and not is_whole),
            initial_columns=tuple(specs) if is_whole else None,
            known_initial_columns={each.name.lower(): each for each in specs},
        )

    def _is_online_schema_change_copy(self, life: _TableLifetime, shadow: QualifiedTableName) -> bool:
        """Return whether the table copy `shadow` was made by a known online schema change tool.

        gh-ost is recognized by the suffix `_gho`, Spirit by its `_chkpnt` table, and pt-online-schema-change and LHM by
        the names of their triggers on the original table `life`.
        """
        checkpoints = QualifiedTableName(shadow.schema, f"{shadow.name.removesuffix('_new')}_chkpnt")
        triggers = (it.statement for it in life.steps if _OSC_TOOL_TRIGGER_PATTERN.search(it.statement.text))
        return (
            shadow.name.endswith("_gho")
            or checkpoints in self._holders
            or any(shadow.name.lower() in each.text.lower() for each in triggers)
        )

    def _assume_table_without_create(self, table: QualifiedTableName, since: int) -> _TableLifetime:
        """Build a history for a table that the caller has seen in the binlog after `since` DDL statements, although
        according to those statements no such table existed.

        The table is assumed to exist until another table takes its name.
        """
        life = _TableLifetime(names=[(since, table)])
        for point, other in self._holders.get(table, ()):
            if point > since and other:
                life.names.append((point, None))
                life.steps += other.statements_between(point - 1, point) or filter(None, [other.create_statement])
                break
        return life if life.steps else _TableLifetime(names=[(since, table)])

    def _column_specs_at_ddl_position(self, life: _TableLifetime, point: int) -> tuple[list[ColumnSpec], bool]:
        """Return a table's column definitions as far as the first `point` DDL statements reveal them, and whether these
        are all of the table's columns in their real order.
        """
        steps, end = life.statements_between(0, point), point
        while life.create_statement and life.like_table:
            end, life = life.create_statement.history_position, life.like_table
            steps = life.statements_between(0, end) + steps
        is_whole = False
        if (created := life.create_statement or life.conditional_create_statement) and created.history_position < end:
            steps, is_whole = [created, *steps], bool(created.table_effects.columns)
        blind = [
            it.history_position for it in (*self._unreadable, *steps) if it.table_effects.may_change_unnamed_columns
        ]
        last = max((each for each in blind if each < point), default=-1)
        seen = [each for each in steps if each.history_position > last]
        is_whole &= len(seen) == len(steps)
        return final_column_definitions(seen, is_whole=is_whole), is_whole

    def _may_be_table_copy(self, rival: _TableLifetime, life: _TableLifetime, point: int) -> bool:
        """Return whether the table `rival`, which took over the name of the table `life`, may be a copy of that table.

        That is assumed if `rival` was created LIKE the table, or was created later and has most of the table's columns.
        """
        if rival.like_table is life or (life.replaced_table and life.replaced_table[1] is rival):
            return True
        if not rival.create_statement or (
            life.create_statement and life.create_statement.history_position > rival.create_statement.history_position
        ):
            return False
        own, other = (
            {it.name.lower() for it in self._column_specs_at_ddl_position(of, point)[0]} for of in (life, rival)
        )
        return not (own and other) or 2 * len(own & other) > len(own)

    def _has_same_initial_columns(
        self, life: _TableLifetime, copy: _TableLifetime, created: LoggedDdlStatement
    ) -> bool:
        """Return whether the shadow table of an online schema change was created with the same columns as the original
        table.

        This is for a shadow table whose CREATE TABLE lists its columns instead of using LIKE. The column types are
        checked later, against the binlog's TABLE_MAP events.
        """
        own, is_whole = self._column_specs_at_ddl_position(life, created.history_position)
        copied = {
            it.name.lower(): it for it in self._column_specs_at_ddl_position(copy, created.history_position + 1)[0]
        }
        if not all(_columns_decode_alike(each, copied.get(each.name.lower())) for each in own):
            return False
        if is_whole:
            return [each.name.lower() for each in own] == list(copied)
        # The original table's full definition is unknown, so trust the shadow table only if it looks like a tool's
        # work: created from SHOW CREATE TABLE output or filled by triggers, and altered afterwards. A person would
        # instead edit the CREATE TABLE directly.
        early = [each for each in copy.steps if not self._is_used_by_application(copy, each.history_position + 1)]
        is_shown = "\n) ENGINE=" in created.statement.text or copy in life.trigger_copy_targets
        return is_shown and any(each.statement.verb == "ALTER" for each in early)

    def _explain_why_shadow_may_differ(
        self, life: _TableLifetime, copy: _TableLifetime, swap: LoggedDdlStatement
    ) -> str:
        """Check whether an online schema change can be trusted to have copied the table's rows faithfully into its
        shadow table, apart from the logged ALTER TABLE. Returns the reason for doubt, or "" if there is none.
        """
        shadow, table = (
            copy.get_name_at_ddl_position(swap.history_position),
            copy.get_name_at_ddl_position(swap.history_position + 1),
        )
        if copy.create_statement is None or not shadow or not table:
            return f"the binlog does not show how the shadow table {shadow} was created"
        born = copy.create_statement.history_position
        if trace_column_changes(life.statements_between(born, swap.history_position)):
            return "the table's columns changed while an online schema change was copying the table"
        if copy.like_table is not life and not self._has_same_initial_columns(life, copy, copy.create_statement):
            return f"the shadow table {shadow} was not created with the same columns as the original table"
        for name in _find_columns_with_uncertain_copy(copy.statements_between(0, swap.history_position)):
            return f"the binlog does not show which values the online schema change copied into column {name}"
        return ""


def _columns_decode_alike(own: ColumnSpec, copied: ColumnSpec | None) -> bool:
    """Tell whether the same bytes of a row image mean the same value in both column definitions."""
    if copied is None:
        return False
    is_text = own.type.endswith(("char", "text"))
    return (
        own.enum_or_set_members == copied.enum_or_set_members[: len(own.enum_or_set_members)]
        and own.is_unsigned == copied.is_unsigned
        and not (is_text and own.charset and copied.charset and own.charset != copied.charset)
    )


def _find_columns_with_uncertain_copy(steps: list[LoggedDdlStatement]) -> Iterator[str]:
    """Yield the names of the columns whose copied values are uncertain, given the DDL statements `steps` that an online
    schema change ran on its copy of a table.

    Such tools copy columns by name, and follow a renamed column only if the ALTER TABLE uses CHANGE, not RENAME COLUMN.
    """
    columns = trace_column_changes(steps)
    left = {each.old_name.lower() for each in columns if each.old_name}
    for step in steps:
        yield from (it.new_name for it in step.table_effects.columns if it.new_name and not it.new_definition)
    for each in columns:
        name = each.new_name.lower()
        if name != each.old_name.lower() and name in left:
            yield each.new_name
        # Report a column that was added to the shadow table and whose default then changed. Each row got the default of
        # the moment when the row was copied, so the column's values are unknown.
        elif name and not each.old_name:
            defaults = {(spec.default, spec.is_nullable) for _, spec in each.definitions_by_statement}
            if len(defaults) > 1 or any(name in step.table_effects.columns_with_changed_default for step in steps):
                yield each.new_name


def _is_not_truncation(step: LoggedDdlStatement) -> bool:
    return step.statement.effect is not StatementEffect.EMPTIES
