"""Decides what a user with `--tables` is sent of a logged statement.

A statement is sent only if all of it is about the user's tables, and left out only if it cannot
have changed them. One that is about both sides is cut down if that is possible. All others are
refused, also those of an unknown kind. BEGIN, COMMIT, XA and savepoints are the caller's business.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from kingbus.filtering.refusals import TABLES_OPTION_NAME
from kingbus.inputs.table_patterns import TablePatterns, is_schema_change_copy
from kingbus.statements.bookkeeping import Bookkeeping, classify_internal_statement
from kingbus.statements.parser import SERVER_OBJECTS, STORED_PROGRAM_KINDS, Effect
from kingbus.statements.query_events import Query
from kingbus.statements.reach import read_referenced_objects
from kingbus.statements.reader import (
    Name,
    RefusedStatementError,
    StatementReader,
    logged_dialects,
    unreadable,
)
from kingbus.statements.side_effects import SideEffects
from kingbus.statements.statement import DDL, parse
from kingbus.statements.table_definitions import (
    ForeignKey,
    only_recreates_keys,
    read_definition,
    remove_foreign_keys_from_text,
)
from kingbus.texts import escape_and_truncate


class Action(Enum):
    """What the table filter does with a logged statement: keep it, drop it, replace its text, or
    refuse the transaction.
    """

    KEEP = auto()
    DROP = auto()
    REPLACE = auto()
    REFUSE = auto()


@dataclass(frozen=True, slots=True)
class FilterDecision:
    """The filter's decision about one statement, with the details that the action needs."""

    action: Action
    text: bytes = b""
    """The statement text to send instead of the original, in the statement's character set."""
    reason: str = ""
    """Why the transaction is refused. It may be shown to the user."""
    is_lasting: bool = False
    """Whether later changes would be missed if the refused transaction were skipped. `reason` then
    says what to do instead.
    """
    database: str | None = None
    """The default database to send with the statement, if the user may not see the original default
    database. None keeps the original.
    """
    loses_keys: bool = field(default=False, compare=False)
    """Whether foreign keys to tables outside the user's list were cut out of the statement."""
    parents: Sequence[Name] = field(default=(), compare=False, repr=False)
    """The parent tables of the foreign keys for which the statement is refused. The user must not
    see them.
    """
    other_names: Sequence[Name] = field(default=(), compare=False, repr=False)
    """The names outside the list that a table is renamed from or to. The user must not see them."""
    assumes_no_trigger: bool = field(default=False, compare=False)
    """Whether the statement is left out only because the log has shown no trigger on its table."""


class _UnskippableError(RefusedStatementError):
    """A refusal that only a change of the table patterns can resolve."""


_KEEP_DECISION: Final = FilterDecision(Action.KEEP)
_DROP_DECISION: Final = FilterDecision(Action.DROP)

_DDL_OBJECTS_NOT_SENT: Final = STORED_PROGRAM_KINDS | SERVER_OBJECTS
"""The object types whose DDL is left out. Views and stored programs can quote any table, and their
changes are logged as rows.
"""
_STATEMENT_FORMAT_REASON: Final = (
    "it has a change that is logged as a statement, which can reach any table through triggers, "
    "views and functions; binlog_format=ROW prevents that, except for MariaDB tables that are "
    "system-versioned by transaction id"
)


class StatementFilter:
    """Judges statements in the order of the log, and remembers the views and triggers in them."""

    def __init__(self, patterns: TablePatterns) -> None:
        self._patterns = patterns
        self.side_effects = SideEffects()

    def judge(self, query: Query, text: bytes, server_version: str) -> FilterDecision:
        """Decide what to send of a query event, whose statement is `text`."""
        return judge(
            text,
            database=query.database.decode(errors="surrogateescape"),
            patterns=self._patterns,
            sql_mode=query.sql_mode,
            charset=query.charset,
            was_not_run=query.was_not_run(server_version),
            opened=query.opened_databases,
            side_effects=self.side_effects,
        )


def judge(
    text: bytes,
    *,
    database: str,
    patterns: TablePatterns,
    sql_mode: int,
    charset: int,
    was_not_run: bool = False,
    opened: Sequence[str] = (),
    side_effects: SideEffects | None = None,
) -> FilterDecision:
    """Decide what to send of a statement.

    `database`, `sql_mode`, `charset` (the client's; 0 if unknown), `was_not_run` and the `opened`
    databases are those of its `Query`. The statement is added to `side_effects`.
    """
    side_effects = side_effects or SideEffects()
    try:
        judges = [
            _StatementJudge(StatementReader(text, database, dialect), patterns, side_effects)
            for dialect in logged_dialects(text, sql_mode, charset)
        ]
        side_effects.take(judges[0].statement)
        verdict, *others = (each.verdict(was_not_run, opened) for each in judges)
    except RefusedStatementError as error:
        return _refuse_decision(error)
    if any(other != verdict for other in others):
        return FilterDecision(Action.REFUSE, reason=str(unreadable()))
    if (
        verdict.action in {Action.KEEP, Action.REPLACE}
        and database
        and not patterns.may_match_in_database(database)
    ):
        return replace(verdict, database="")
    return verdict


def _refuse_decision(error: RefusedStatementError, parents: Sequence[Name] = ()) -> FilterDecision:
    is_lasting = isinstance(error, _UnskippableError)
    return FilterDecision(Action.REFUSE, reason=str(error), is_lasting=is_lasting, parents=parents)


def _replace_decision(*pieces: bytes) -> FilterDecision:
    return FilterDecision(Action.REPLACE, text=b" ".join(piece for piece in pieces if piece))


def _anonymize_name(name: str) -> bytes:
    """Return a substitute for a name that the user must not see. It is the same on every node."""
    return b"`_kingbus_%s`" % hashlib.sha256(ascii(name).encode()).hexdigest()[:16].encode()


def _crosses_filter_error(own: Name, what: str) -> RefusedStatementError:
    name = escape_and_truncate(f"{own.db}.{own.table}")
    return RefusedStatementError(
        f"it has a statement by which {name} {what} outside {TABLES_OPTION_NAME}"
    )


def _depends_on_other_error(own: Name, what: str, patterns: TablePatterns) -> RefusedStatementError:
    unexcluded = ", with no ! that matches it," if patterns.exclusions else ""
    advice = (
        "do not skip it, but add that table to "
        f"{TABLES_OPTION_NAME}{unexcluded} and copy the tables again"
    )
    return _UnskippableError(f"{_crosses_filter_error(own, what)}; {advice}")


class _StatementJudge:
    """Judges one statement as parsed in one SQL dialect. `reader` serves to rewrite the
    statement.
    """

    def __init__(
        self, reader: StatementReader, patterns: TablePatterns, side_effects: SideEffects
    ) -> None:
        self._side_effects = side_effects
        self._reader = reader
        self._patterns = patterns
        self.statement = parse(reader)

    def verdict(self, was_not_run: bool, opened: Sequence[str]) -> FilterDecision:
        statement = self.statement
        verb, what = statement.verb, statement.object
        if statement.kind not in {"", DDL} or statement.effect is Effect.CALLS:
            return self._judge_data_change(was_not_run, opened)
        if what in _DDL_OBJECTS_NOT_SENT and (verb, what) != ("DROP", "VIEW"):
            # Drop DDL for views, stored programs and server objects, however the statement
            # continues.
            return _DROP_DECISION
        if statement.is_unreadable or (statement.effect is Effect.NONE and verb):
            raise unreadable()
        # Drop statements without an object: those about accounts and caches, and comments that
        # MariaDB logs in place of an event.
        if not what:
            return _DROP_DECISION
        if what == "DATABASE":
            return self._database()
        if verb == "RENAME":
            return self._judge_rename(
                self._reader.text(0, statement.names[0].start), statement.renames
            )
        return (
            self._judge_create_or_alter()
            if verb in {"CREATE", "ALTER"} and what != "INDEX"
            else self._judge_table_list()
        )

    def _is_allowed_table(self, name: Name) -> bool:
        if not name.db:
            raise unreadable()
        if message := self._patterns.case_error(name.db, name.table):
            raise _UnskippableError(message)
        return self._patterns.matches(name.db, name.table)

    def _judge_data_change(self, was_not_run: bool, opened: Sequence[str]) -> FilterDecision:
        """Judge a data change in statement format. It is dropped only if it cannot have touched the
        user's tables, and is otherwise refused.
        """
        statement = self.statement
        kind = classify_internal_statement(self._reader, statement, was_not_run=was_not_run)
        if kind is Bookkeeping.EMPTYING:
            return _KEEP_DECISION if self._is_allowed_table(statement.names[0]) else _DROP_DECISION
        if statement.has_unknown_tables or any(map(self._is_allowed_table, statement.names)):
            raise RefusedStatementError(_STATEMENT_FORMAT_REASON)
        shared = {db.casefold() for db in opened if self._has_allowed_tables_in(db)}
        if kind is Bookkeeping.RDS or (opened and not shared):
            return _DROP_DECISION
        known, table = self._side_effects, statement.names[0]
        if kind is Bookkeeping.CHECKSUM and not known.writing_has_side_effects(
            table.db, table.table
        ):
            # pt-table-checksum creates its table without triggers. If the statement opens a
            # database without naming it, somebody has added a trigger.
            reach = read_referenced_objects(self._reader)
            named = {each.schema.casefold() for each in (*statement.tables, *reach.sources)}
            reads_view = any(
                known.reading_has_side_effects(each.schema, each.name) for each in reach.sources
            )
            if not (reach.functions or reads_view) and shared <= named:
                return replace(_DROP_DECISION, assumes_no_trigger=True)
        raise RefusedStatementError(_STATEMENT_FORMAT_REASON)

    def _has_allowed_tables_in(self, db: str) -> bool:
        return self._patterns.may_match_in_database(db) or self._is_allowed_table(Name(db, ""))

    def _database(self) -> FilterDecision:
        assert self.statement.subject is not None
        db = self.statement.subject.db
        reader, statement, end = self._reader, self.statement, self._reader.index
        reader.finish()
        if not self._has_allowed_tables_in(db):
            return _DROP_DECISION
        must_exist = statement.verb == "DROP" and "EXISTS" not in statement.options
        if must_exist and not self._patterns.names_database(db):
            # Add IF EXISTS, because a replica that was copied for `*.orders` may lack the databases
            # that had no such table.
            return _replace_decision(b"DROP DATABASE IF EXISTS", reader.text(end - 1, end))
        return _KEEP_DECISION

    def _judge_table_list(self) -> FilterDecision:
        """Judge a statement that does the same to each table of a list."""
        reader, statement = self._reader, self.statement
        is_view, names = statement.object == "VIEW", list(statement.names)
        is_drop = statement.verb == "DROP" and statement.object != "INDEX"
        must_exist = is_drop and "EXISTS" not in statement.options
        reader.finish()
        own = [name for name in names if self._is_allowed_table(name)]
        if not own:
            return _DROP_DECISION
        # The DROP may fail on the replica, which has views and leftovers of online schema changes
        # only if its initial copy had them.
        may_fail = must_exist and (
            is_view
            or not all(self._patterns.most_specific_pattern(name.db, name.table) for name in own)
        )
        if own == names and not may_fail:
            return _KEEP_DECISION
        return _replace_decision(
            reader.text(0, names[0].start),
            b"IF EXISTS" if may_fail else b"",
            b",".join(name.written for name in own),
            reader.text(names[-1].end, reader.index),
        )

    def _judge_rename(self, head: bytes, pairs: Sequence[tuple[Name, Name]]) -> FilterDecision:
        """Judge a rename by following the user's tables through its steps, as a swap may use any
        name.
        """
        if all(self._is_allowed_table(name) for pair in pairs for name in pair):
            return _KEEP_DECISION
        away: dict[tuple[str, str], Name] = {}
        steps: list[tuple[Name, Name]] = []
        touching = [
            name for pair in pairs if any(map(self._is_allowed_table, pair)) for name in pair
        ]
        others = [name for name in touching if not self._is_allowed_table(name)]
        for old, new in pairs:
            here = old if self._is_allowed_table(old) else away.pop((old.db, old.table), None)
            if self._is_allowed_table(new):
                if here is None:
                    refusal = _refuse_decision(
                        _crosses_filter_error(new, "takes over the rows of a table")
                    )
                    return replace(refusal, other_names=others)
                steps.append((here, new))
            elif here is old:
                alias = _anonymize_name(f"{new.db}.{new.table}")
                away[new.db, new.table] = old._replace(parts=(*old.parts[:-1], alias))
                steps.append((old, away[new.db, new.table]))
            elif here is not None:
                away[new.db, new.table] = here
        if not steps:
            return _DROP_DECISION
        # All the user's tables are renamed to names outside the filter, so send a DROP TABLE for
        # them.
        if len(steps) == len(away):
            is_conditional = self.statement.verb == "RENAME" and "EXISTS" in self.statement.options
            drop = b"DROP TABLE IF EXISTS" if is_conditional else b"DROP TABLE"
            gone = _replace_decision(drop, b",".join(old.written for old, _ in steps))
            return replace(gone, other_names=others)
        # Refuse the rename, because foreign keys follow the renamed table, and the user would not
        # see their cascades.
        if away:
            refusal = _refuse_decision(
                _depends_on_other_error(
                    next(iter(away.values())), "becomes a table", self._patterns
                )
            )
            return replace(refusal, other_names=others)
        return _replace_decision(
            head, b", ".join(a.written + b" TO " + b.written for a, b in steps)
        )

    def _judge_create_or_alter(self) -> FilterDecision:
        reader, statement = self._reader, self.statement
        table, *others = statement.names
        new_names = [new for _, new in statement.renames]
        is_own = self._is_allowed_table(table)
        found = read_definition(reader, table, is_new=statement.verb == "CREATE")
        if found.has_query:
            raise RefusedStatementError(_STATEMENT_FORMAT_REASON)
        for other in (*found.merged, *others):
            if other not in new_names and self._is_allowed_table(other) != is_own:
                raise _depends_on_other_error(
                    table if is_own else other, "trades rows with a table", self._patterns
                )
        if any(self._is_allowed_table(name) != is_own for name in new_names):
            if len(new_names) > 1:
                raise unreadable()
            return self._judge_rename(b"RENAME TABLE", statement.renames)
        if not is_own:
            return _DROP_DECISION
        if not all(map(self._is_allowed_table, found.needs)):
            raise _crosses_filter_error(table, "is defined in terms of a table")
        return self._keys(table, found.foreign_keys, found.start)

    def _keys(self, table: Name, keys: list[ForeignKey], body: int) -> FilterDecision:
        """Cut the foreign keys to other tables out of a statement that has been read to its end."""
        outward = [key for key in keys if not self._is_allowed_table(key.parent)]
        parents = [key.parent for key in outward]
        # Refuse a cascading foreign key, because cascaded changes are not in the binlog.
        if any(key.changes_rows for key in outward):
            error = _depends_on_other_error(
                table, "gets a cascading foreign key to a table", self._patterns
            )
            return _refuse_decision(error, parents)
        if not outward:
            return _KEEP_DECISION
        # Treat the working copy of an online schema change specially, because it only carries over
        # keys that the replica already lacks.
        is_copy = is_schema_change_copy(table.table)
        if not is_copy and only_recreates_keys(self._reader, outward, body):
            return replace(_DROP_DECISION, loses_keys=True)
        is_copied = is_copy and self.statement.verb == "CREATE" and all(key.name for key in keys)
        if not is_copied and any(key.is_numbered for key in outward):
            # The replica would number later keys differently, so a DROP could hit the wrong one.
            return _refuse_decision(
                _crosses_filter_error(table, "gets an unnamed foreign key to a table"), parents
            )
        text = remove_foreign_keys_from_text(self._reader, outward, body)
        return replace(_replace_decision(text) if text else _DROP_DECISION, loses_keys=True)
