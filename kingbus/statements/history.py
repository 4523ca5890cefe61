"""Follows tables through the logged DDL: renames, alterations and online schema changes.

A point is a position in the history, given as the number of statements before it. A table that no
statement creates is assumed to have existed from the start.
"""

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kingbus.statements.column_specs import ColumnSpec
from kingbus.statements.course import (
    SchemaHistory,
    ShadowCopy,
    Step,
    final_column_specs,
    trace_column_changes,
)
from kingbus.statements.parser import Effect
from kingbus.statements.statement import Statement, Table, read_statement

_NAME_CHARS_MAX: Final = 64
_OSC_TOOL_TRIGGER_PATTERN: Final = re.compile(r"(?i)\bTRIGGER\s+\S*(?:pt_osc|lhmt)_")
_COPYING_TRIGGER_PATTERN: Final = re.compile(
    r"(?is)\bAFTER\s+INSERT\s+ON\b.*?\b((?:REPLACE|INSERT)\s[^(]+)(?:\(([^)]*)\)\s*VALUES\s*)?"
    r"\(((?:\s*NEW\.(?:`[^`]+`|\w+)\s*,?)+)\)"
)
"""Matches a trigger that copies each new row unchanged into another table."""


@dataclass(eq=False)
class _TableLifetime:
    """One physical table, from its creation until it is dropped, across any renames."""

    names: list[tuple[int, Table | None]] = field(default_factory=list)
    """The names that the table has had, each with the number of DDL statements after which the name
    applies. A name of None means that the table was dropped.
    """
    steps: list[Step] = field(default_factory=list)
    created: Step | None = None
    presumed: Step | None = None
    """A CREATE TABLE IF NOT EXISTS that presumably created the table, because the schema was newly
    created and no earlier statement mentioned the table.
    """
    model: "_TableLifetime | None" = None
    mirrors: "list[_TableLifetime]" = field(default_factory=list)
    successor: "tuple[Step, _TableLifetime] | None" = None
    """If an online schema change replaced this table: the RENAME statement that swapped the tables,
    and the shadow table that took this table's name.
    """
    predecessor: "tuple[Step, _TableLifetime] | None" = None
    rivals: "list[tuple[Step, _TableLifetime]]" = field(default_factory=list)
    """The other tables that took one of this table's former names."""

    def name_at(self, point: int) -> Table | None:
        return next((name for start, name in reversed(self.names) if start <= point), None)

    def between(self, since: int, until: int) -> list[Step]:
        return [step for step in self.steps if since <= step.point < until]


def is_shadow_name(shadow: Table, table: Table) -> bool:
    """Tell whether `shadow` has a name that an online schema change gives its copy of `table`.

    The names of pt-online-schema-change, gh-ost, Spirit and LHM are recognized.
    """
    forms = [f"_{table.name}_gho", f"lhmn_{table.name}"]
    forms += [f"{'_' * count}{table.name}_new" for count in range(1, 11)]
    return shadow.schema == table.schema and any(
        shadow.name == form[:_NAME_CHARS_MAX] for form in forms
    )


class TableHistory:
    """Tracks how all tables were created, altered, renamed and dropped in a range of the binlog.
    The caller must pass every DDL statement to `add`, in binlog order.
    """

    def __init__(self, *, ignores_case: bool = False) -> None:
        self.now = 0
        self._ignores_case = ignores_case
        self._holders: dict[Table, list[tuple[int, _TableLifetime | None]]] = {}
        self._unreadable: list[Step] = []
        self._dropped_schemas: dict[str, list[Step]] = defaultdict(list)
        self._temporary: set[Table] = set()
        # This set holds the indexes of the DDL statements that may refer to a temporary table.
        self._ambiguous: set[int] = set()
        self._new_schemas: set[str] = set()

    def add(self, statement: Statement, label: str = "") -> None:
        """Record the next statement.

        `label` names the statement in messages, such as by its GTID.
        """
        step = Step(self.now, label, statement)
        self.now += 1
        if statement.is_unfinished:
            return
        is_new = (statement.verb, statement.object) == ("CREATE", "DATABASE")
        if is_new and statement.subject and "EXISTS" not in statement.options:
            self._new_schemas.add(self._key(Table(statement.subject.db, "")).schema)
        if statement.is_unreadable:
            self._unreadable.append(step)
        elif "TEMPORARY" in statement.options:
            note = self._temporary.add if statement.verb == "CREATE" else self._temporary.discard
            for table in statement.tables:
                note(self._key(table))
        elif statement.effect is not Effect.WRITES:
            if not self._temporary.isdisjoint(map(self._key, statement.tables)):
                self._ambiguous.add(step.point)
            for table in statement.tables if not statement.renames else ():
                self._record_table_ddl(self._key(table), step)
            # Follow every rename of a RENAME TABLE, but only the last RENAME clause of an ALTER
            # TABLE, because only that clause takes effect.
            for old, new in statement.renames[-1 if statement.verb == "ALTER" else 0 :]:
                pair = self._key(Table(old.db, old.table)), self._key(Table(new.db, new.table))
                self._record_rename_table(*pair, step)

    def _record_table_ddl(self, table: Table, step: Step) -> None:
        statement = step.statement
        if statement.object == "DATABASE":
            for each in [each for each in self._holders if each.schema == table.schema]:
                self._record_drop_table(each, step)
            self._dropped_schemas[table.schema].append(step)
        elif statement.verb == "DROP" and statement.object in {"TABLE", "SEQUENCE"}:
            self._record_drop_table(table, step)
        elif (statement.verb, statement.object) == ("CREATE", "TABLE"):
            self._record_create_table(table, step)
        else:
            life = self._get_or_assume_table(table, step)
            life.steps.append(step)
            if statement.object == "TRIGGER" and (
                found := _COPYING_TRIGGER_PATTERN.search(statement.text)
            ):
                columns, values = (
                    re.sub(r"new\.|[`\s]", "", (found[number] or found[3]).lower())
                    for number in (2, 3)
                )
                copies = read_statement(found[1], table.schema).tables if columns == values else ()
                life.mirrors += [
                    self._get_or_assume_table(self._key(each), step) for each in copies
                ]

    def _record_create_table(self, table: Table, step: Step) -> None:
        is_first = table.schema in self._new_schemas and table not in self._holders
        if "EXISTS" in step.statement.options and (held := self._table_named(table, self.now)):
            held.presumed = step if is_first else held.presumed
            return
        if table in self._holders or "REPLACE" in step.statement.options:
            self._record_drop_table(table, step)
        life = _TableLifetime(created=step)
        if "LIKE" in step.statement.text.upper() and (model := step.alteration.model):
            life.model = self._get_or_assume_table(self._key(model), step)
        if last := self._last_table_with_name(table):
            last.rivals.append((step, life))
        self._name(life, table, self.now)

    def _record_drop_table(self, table: Table, step: Step) -> None:
        if life := self._table_named(table, step.point):
            life.steps.append(step)
            life.names.append((step.point + 1, None))
            self._holders[table].append((step.point + 1, None))

    def _record_rename_table(self, old: Table, new: Table, step: Step) -> None:
        if "EXISTS" in step.statement.options and not self._table_named(old, self.now):
            return
        life = self._get_or_assume_table(old, step)
        if not life.steps or life.steps[-1] is not step:
            life.steps.append(step)
        last = self._last_table_with_name(new) or life
        self._holders[old].append((self.now, None))
        self._name(life, new, self.now)
        if last is life:
            return
        is_copy = is_shadow_name(old, new) or life in last.mirrors
        if is_copy and not (last.successor or life.successor or life.predecessor):
            last.successor, life.predecessor = (step, life), (step, last)
        else:
            last.rivals.append((step, life))

    def _key(self, table: Table) -> Table:
        return Table(table.schema.lower(), table.name.lower()) if self._ignores_case else table

    def _name(self, life: _TableLifetime, table: Table, point: int) -> _TableLifetime:
        life.names.append((point, table))
        self._holders.setdefault(table, []).append((point, life))
        return life

    def _table_named(self, table: Table, point: int) -> _TableLifetime | None:
        if table not in self._holders:
            self._name(_TableLifetime(), table, 0)
            for step in self._dropped_schemas.get(table.schema, ()):
                self._record_drop_table(table, step)
        holders = self._holders[table]
        count = bisect_right(holders, point, key=lambda each: each[0])
        return holders[count - 1][1] if count else None

    def _last_table_with_name(self, table: Table) -> _TableLifetime | None:
        return next((each for _, each in reversed(self._holders.get(table, ())) if each), None)

    def _get_or_assume_table(self, table: Table, step: Step) -> _TableLifetime:
        """Return the history of the table that currently has this name. If the binlog has shown no
        such table, assume that the table exists, and start a history for it.
        """
        life = self._table_named(table, self.now)
        return life or self._name(
            _TableLifetime(), table, min(self._holders[table][-1][0], step.point + 1)
        )

    def _find_table_at_position(self, table: Table, point: int) -> _TableLifetime | None:
        """Look up the table that had this name after the first `point` DDL statements.

        Unlike `_table_named`, this method does not make an unknown table exist for later
        statements.
        """
        table = self._key(table)
        is_known = table in self._holders
        life = self._table_named(table, point)
        if not is_known:
            del self._holders[table]
        return life

    def name_at(self, table: Table, at: int, point: int) -> Table | None:
        """Follow a table through renames: return the name at position `point` of the table that was
        named `table` at position `at`.

        A position is a number of DDL statements, and `point` may be earlier or later than `at`.
        Return None if the table did not exist then.
        """
        life = self._find_table_at_position(table, at)
        while life and life.successor and at <= life.successor[0].point < point:
            life = life.successor[1]
        while life and life.predecessor and point <= life.predecessor[0].point < at:
            life = life.predecessor[1]
        return life.name_at(point) if life else None

    def names(self, table: Table) -> set[Table]:
        """Return every name that a table called `table` has had across renames, considering all
        tables that were ever called so. The temporary names that online schema changes use are left
        out.
        """
        return {name for name, _, _ in self.spans(table)} | {self._key(table)}

    def spans(self, table: Table) -> list[tuple[Table, int, int | None]]:
        """List every name that a table called `table` has had across renames, as (name, start,
        end).

        `start` and `end` count DDL statements, and say when the name began and ceased to apply.
        `end` is None if the name still applies.
        """
        lives = [life for _, life in self._holders.get(self._key(table), ()) if life]
        found: list[tuple[Table, int, int | None]] = []
        for life in lives:
            links = [each[1] for each in (life.successor, life.predecessor) if each]
            lives += [each for each in links if each not in lives]
            names = [each for each in life.names if self._is_used_by_application(life, each[0])]
            for start, name in names:
                end = next((point for point, _ in life.names if point > start), None)
                if name and name == life.name_at(start):
                    found.append((name, start, end))
        return found

    @staticmethod
    def _is_used_by_application(life: _TableLifetime, point: int) -> bool:
        if life.predecessor and point <= life.predecessor[0].point:
            return False
        if not life.successor:
            return True
        swap, copy = life.successor
        name = copy.name_at(swap.point + 1)
        return any(point <= start <= swap.point and each == name for start, each in life.names)

    def shadows(self, table: Table, at: int) -> set[Table]:
        """Return the shadow tables that online schema changes of a table are filling after the
        first `at` DDL statements.
        """
        life, table = self._find_table_at_position(table, at), self._key(table)
        copies = [
            self._table_named(each, at) for each in self._holders if is_shadow_name(each, table)
        ]
        copies += life.mirrors if life else ()
        return {name for each in copies if each and (name := each.name_at(at))}

    def follow(self, table: Table, since: int, until: int | None = None) -> SchemaHistory:
        """Return the DDL history of the table that had this name at position `since`, up to
        position `until`.

        A position is a number of DDL statements. The history follows the table through renames and
        online schema changes.
        """
        until = self.now if until is None else until
        life = self._find_table_at_position(table, since) or self._make_unlogged_table_history(
            self._key(table), since
        )
        specs, is_whole = self._column_specs_at_position(life, since)
        steps = [each for each in self._unreadable if since <= each.point < until]
        names, copies, doubts = [life.name_at(since)], list[ShadowCopy](), list[str]()
        start, lacks_copy = since, False
        while life.successor and start <= life.successor[0].point < until:
            swap, copy = life.successor
            own = life.between(start, swap.point)
            steps += [each for each in own if life.name_at(each.point + 1)]
            names += [life.name_at(each.point) for each in own]
            if shadow := copy.name_at(swap.point):
                created = (copy.created or swap).point
                is_by_tool = self._is_copy_by_known_tool(life, shadow)
                copies.append(
                    ShadowCopy(shadow=shadow, created=created, swap=swap, is_by_tool=is_by_tool)
                )
            if not is_whole and copy.created and not trace_column_changes(steps):
                # Take the columns from the shadow table's CREATE TABLE, because
                # pt-online-schema-change logs the table's whole definition for its copy.
                copied, is_whole = self._column_specs_at_position(copy, copy.created.point + 1)
                specs = copied if is_whole else specs
            if reason := self._why_copy_may_differ(life, copy, swap):
                doubts.append(swap.doubt(reason))
            lacks_copy |= copy.created is None
            steps += [it for it in copy.between(0, swap.point + 1) if _is_not_truncation(it)]
            life, start = copy, swap.point + 1
        own = life.between(start, until)
        steps += own
        names += [life.name_at(point) for point in (start, *(each.point + 1 for each in own))]
        doubts += [each.doubt(each.alteration.doubt) for each in steps if each.alteration.doubt]
        reason = "a temporary table had the same name"
        doubts += [each.doubt(reason) for each in steps if each.point in self._ambiguous]
        if not doubts and not life.name_at(until):
            doubts.append(own[-1].doubt("the statement replaces the table with another table"))
        namesakes = []
        for step, rival in life.rivals:
            if not start <= step.point < until or life.name_at(until) == life.name_at(start):
                continue
            if step is not rival.created and self._may_be_table_copy(rival, life, step.point):
                doubts.append(
                    step.doubt(
                        "another table, which may be a copy of this table, took over its name"
                    )
                )
            name = rival.name_at(step.point + 1)
            if name and (name := self.name_at(name, step.point + 1, until)):
                namesakes.append((step, name))
            lacks_copy |= rival.created is None
        hides = any(it.old and (it.specs or it.displaced_by) for it in trace_column_changes(steps))
        hides |= any(each.alteration.converts for each in steps)
        return SchemaHistory(
            table=life.name_at(until),
            names=tuple(dict.fromkeys(filter(None, names))),
            copies=tuple(copies),
            namesakes=tuple(namesakes),
            steps=tuple(steps),
            doubts=tuple(doubts),
            needs_earlier=lacks_copy or (hides and not is_whole),
            former=tuple(specs) if is_whole else None,
            known={each.name.lower(): each for each in specs},
        )

    def _is_copy_by_known_tool(self, life: _TableLifetime, shadow: Table) -> bool:
        """Tell whether a shadow table has gh-ost's name, Spirit's checkpoint table, or a tool's
        triggers.

        The triggers of pt-online-schema-change and LHM are recognized by the prefixes of their
        names.
        """
        checkpoints = Table(shadow.schema, f"{shadow.name.removesuffix('_new')}_chkpnt")
        triggers = (
            it.statement for it in life.steps if _OSC_TOOL_TRIGGER_PATTERN.search(it.statement.text)
        )
        return (
            shadow.name.endswith("_gho")
            or checkpoints in self._holders
            or any(shadow.name.lower() in each.text.lower() for each in triggers)
        )

    def _make_unlogged_table_history(self, table: Table, since: int) -> _TableLifetime:
        """Build a history for a table that the caller has seen in the binlog after `since` DDL
        statements, although according to those statements no such table existed.

        The table is assumed to exist until another table takes its name.
        """
        life = _TableLifetime(names=[(since, table)])
        for point, other in self._holders.get(table, ()):
            if point > since and other:
                life.names.append((point, None))
                life.steps += other.between(point - 1, point) or filter(None, [other.created])
                break
        return life if life.steps else _TableLifetime(names=[(since, table)])

    def _column_specs_at_position(
        self, life: _TableLifetime, point: int
    ) -> tuple[list[ColumnSpec], bool]:
        """Return a table's column definitions as far as the first `point` DDL statements reveal
        them, and whether these are all of the table's columns in their real order.
        """
        steps, end = life.between(0, point), point
        while life.created and life.model:
            end, life = life.created.point, life.model
            steps = life.between(0, end) + steps
        is_whole = False
        if (created := life.created or life.presumed) and created.point < end:
            steps, is_whole = [created, *steps], bool(created.alteration.columns)
        blind = [
            it.point
            for it in (*self._unreadable, *steps)
            if it.alteration.may_change_unnamed_columns
        ]
        last = max((each for each in blind if each < point), default=-1)
        seen = [each for each in steps if each.point > last]
        is_whole &= len(seen) == len(steps)
        return final_column_specs(seen, is_whole=is_whole), is_whole

    def _may_be_table_copy(self, rival: _TableLifetime, life: _TableLifetime, point: int) -> bool:
        """Return whether the table `rival`, which took over the name of the table `life`, may be a
        copy of that table.

        That is assumed if `rival` was created LIKE the table, or was created later and has most of
        the table's columns.
        """
        if rival.model is life or (life.predecessor and life.predecessor[1] is rival):
            return True
        if not rival.created or (life.created and life.created.point > rival.created.point):
            return False
        own, other = (
            {it.name.lower() for it in self._column_specs_at_position(of, point)[0]}
            for of in (life, rival)
        )
        return not (own and other) or 2 * len(own & other) > len(own)

    def _has_same_initial_columns(
        self, life: _TableLifetime, copy: _TableLifetime, created: Step
    ) -> bool:
        """Return whether the shadow table of an online schema change was created with the same
        columns as the original table.

        This is for a shadow table whose CREATE TABLE lists its columns instead of using LIKE. The
        column types are checked later, against the binlog's TABLE_MAP events.
        """
        own, is_whole = self._column_specs_at_position(life, created.point)
        copied = {
            it.name.lower(): it for it in self._column_specs_at_position(copy, created.point + 1)[0]
        }
        if not all(_columns_decode_alike(each, copied.get(each.name.lower())) for each in own):
            return False
        if is_whole:
            return [each.name.lower() for each in own] == list(copied)
        # The original table's full definition is unknown, so trust the shadow table only if it
        # looks like a tool's work: created from SHOW CREATE TABLE output or filled by triggers, and
        # altered afterwards. A person would instead edit the CREATE TABLE directly.
        early = [
            each for each in copy.steps if not self._is_used_by_application(copy, each.point + 1)
        ]
        is_shown = "\n) ENGINE=" in created.statement.text or copy in life.mirrors
        return is_shown and any(each.statement.verb == "ALTER" for each in early)

    def _why_copy_may_differ(self, life: _TableLifetime, copy: _TableLifetime, swap: Step) -> str:
        """Check whether an online schema change can be trusted to have copied the table's rows
        faithfully into its shadow table, apart from the logged ALTER TABLE. Returns the reason for
        doubt, or "" if there is none.
        """
        shadow, table = copy.name_at(swap.point), copy.name_at(swap.point + 1)
        if copy.created is None or not shadow or not table:
            return f"the binlog does not show how the shadow table {shadow} was created"
        born = copy.created.point
        if trace_column_changes(life.between(born, swap.point)):
            return "the table's columns changed while an online schema change was copying the table"
        if copy.model is not life and not self._has_same_initial_columns(life, copy, copy.created):
            return (
                f"the shadow table {shadow} was not created with the same columns as the original "
                "table"
            )
        for name in _find_unclearly_copied_columns(copy.between(0, swap.point)):
            return (
                "the binlog does not show which values the online schema change copied into "
                f"column {name}"
            )
        return ""


def _columns_decode_alike(own: ColumnSpec, copied: ColumnSpec | None) -> bool:
    """Tell whether the same bytes of a row image mean the same value in both column definitions."""
    if copied is None:
        return False
    is_text = own.type.endswith(("char", "text"))
    return (
        own.members == copied.members[: len(own.members)]
        and own.is_unsigned == copied.is_unsigned
        and not (is_text and own.charset and copied.charset and own.charset != copied.charset)
    )


def _find_unclearly_copied_columns(steps: list[Step]) -> Iterator[str]:
    """Yield the columns of a shadow table for which the DDL does not show what was copied into
    them.

    Tools copy columns by name, and follow a rename only if it is written as CHANGE.
    """
    columns = trace_column_changes(steps)
    left = {each.old.lower() for each in columns if each.old}
    for step in steps:
        yield from (it.new for it in step.alteration.columns if it.new and not it.spec)
    for each in columns:
        name = each.new.lower()
        if name != each.old.lower() and name in left:
            yield each.new
        # Report a column that was added to the shadow table and whose default then changed. Each
        # row got the default of the moment when the row was copied, so the column's values are
        # unknown.
        elif name and not each.old:
            defaults = {(spec.default, spec.is_nullable) for _, spec in each.specs}
            if len(defaults) > 1 or any(name in step.alteration.defaults for step in steps):
                yield each.new


def _is_not_truncation(step: Step) -> bool:
    return step.statement.effect is not Effect.EMPTIES
