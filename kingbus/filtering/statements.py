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
    """For the action REPLACE, the rewritten SQL that the table filter sends instead of the original
    statement, in that statement's character set.
    """
    reason: str = ""
    """For the action REFUSE, why the table filter cannot handle the transaction. The text reveals
    no hidden data, so it may be shown to the restricted user.
    """
    is_lasting: bool = False
    """Whether the replica would miss later changes if the operator skipped the transaction that the
    table filter has refused. `reason` then says what to do instead.
    """
    database: str | None = None
    """The default database to send with the statement, if the user may not see the original default
    database. None keeps the original.
    """
    loses_keys: bool = field(default=False, compare=False)
    """Whether the filter removed foreign keys from the DDL statement, because they reference tables
    outside the user's `--tables` list.
    """
    parents: Sequence[Name] = field(default=(), compare=False, repr=False)
    """The tables outside `--tables` that the refused statement references with foreign keys. Their
    names must not be shown to the restricted user.
    """
    other_names: Sequence[Name] = field(default=(), compare=False, repr=False)
    """For a RENAME that crosses the filter, the old or new table names that are outside `--tables`.
    They must not be shown to the restricted user.
    """
    assumes_no_trigger: bool = field(default=False, compare=False)
    """Whether the statement is dropped only on the assumption that its table has no trigger, since
    no CREATE TRIGGER for the table was seen in the binlog.
    """


class _UnskippableError(RefusedStatementError):
    """The table filter refuses a statement that must not be skipped. The only remedy is to change
    the user's `--tables` list.
    """


_KEEP_DECISION: Final = FilterDecision(Action.KEEP)
_DROP_DECISION: Final = FilterDecision(Action.DROP)

_DDL_OBJECTS_NOT_SENT: Final = STORED_PROGRAM_KINDS | SERVER_OBJECTS
"""The kinds of objects whose DDL the table filter never sends. The definitions of views and stored
programs may quote hidden tables, and the data changes that they make are logged as row events
anyway.
"""
_STATEMENT_FORMAT_REASON: Final = (
    "it has a change that is logged as a statement, which can reach any table through triggers, "
    "views and functions; binlog_format=ROW prevents that, except for MariaDB tables that are "
    "system-versioned by transaction id"
)


class StatementFilter:
    """Decides for each SQL statement in the binlog whether a user who is restricted with `--tables`
    receives it.

    Statements must be passed in binlog order, because the filter remembers the views and triggers
    that they create.
    """

    def __init__(self, patterns: TablePatterns) -> None:
        self._patterns = patterns
        self.side_effects = SideEffects()

    def judge(self, query: Query, text: bytes, server_version: str) -> FilterDecision:
        """Decide whether the table filter keeps, drops, rewrites or refuses the SQL statement
        `text` of the QUERY event `query`.
        """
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
    """Decide whether a user who may see only the tables in `patterns` gets the logged SQL statement
    `text` unchanged, rewritten or not at all, or whether the statement is refused.

    `database`, `sql_mode`, `charset` (the client's; 0 if unknown), `was_not_run` and the `opened`
    databases come from the statement's QUERY event. Views and triggers that the statement creates
    are recorded in `side_effects`.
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
        f"the transaction has a statement by which {name} {what} outside {TABLES_OPTION_NAME}"
    )


def _depends_on_other_error(own: Name, what: str, patterns: TablePatterns) -> RefusedStatementError:
    unexcluded = ", with no ! that matches it," if patterns.exclusions else ""
    advice = (
        "do not skip it, but add that table to "
        f"{TABLES_OPTION_NAME}{unexcluded} and copy the tables again"
    )
    return _UnskippableError(f"{_crosses_filter_error(own, what)}; {advice}")


class _StatementJudge:
    """Decides what the table filter does with one SQL statement, parsed under one assumption about
    the server's SQL dialect.

    `reader` holds the statement's tokens, from which a rewritten statement is assembled.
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
        # Drop statements that name no schema object, such as GRANT and FLUSH, and the comments that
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
            # A write to pt-table-checksum's table can normally be dropped, because that table has
            # no triggers. But if the event lists an allowed database that the statement does not
            # name, a trigger must have touched that database, so refuse the statement.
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
            # Rewrite the statement to DROP DATABASE IF EXISTS. A replica that holds only the tables
            # matching a pattern such as `*.orders` may never have had this database.
            return _replace_decision(b"DROP DATABASE IF EXISTS", reader.text(end - 1, end))
        return _KEEP_DECISION

    def _judge_table_list(self) -> FilterDecision:
        """Decide about a statement such as `DROP TABLE a, b` that lists tables. Tables outside the
        filter are removed from the list, and the statement is dropped if none remains.
        """
        reader, statement = self._reader, self.statement
        is_view, names = statement.object == "VIEW", list(statement.names)
        is_drop = statement.verb == "DROP" and statement.object != "INDEX"
        must_exist = is_drop and "EXISTS" not in statement.options
        reader.finish()
        own = [name for name in names if self._is_allowed_table(name)]
        if not own:
            return _DROP_DECISION
        # Add IF EXISTS to a DROP of a view, or of a leftover table of an online schema change,
        # because the filtered replica has such objects only if its initial copy included them.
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
        """Decide what the table filter sends for a RENAME TABLE, by tracing the allowed tables
        through all of its rename steps.

        Tracing is needed because a swap of two allowed tables may pass through a temporary name
        outside the filter.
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
                        _crosses_filter_error(new, "receives, by RENAME, the rows of a table")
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
        # Every allowed table in this RENAME gets a name outside the filter. For the replica the
        # tables disappear, so send DROP TABLE instead.
        if len(steps) == len(away):
            is_conditional = self.statement.verb == "RENAME" and "EXISTS" in self.statement.options
            drop = b"DROP TABLE IF EXISTS" if is_conditional else b"DROP TABLE"
            gone = _replace_decision(drop, b",".join(old.written for old, _ in steps))
            return replace(gone, other_names=others)
        # Refuse a RENAME that moves some allowed table outside the filter while it keeps others.
        # Foreign keys follow the renamed table, and the replica would miss the changes that they
        # cascade.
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
            raise _crosses_filter_error(table, "has a definition that depends on a table")
        return self._keys(table, found.foreign_keys, found.start)

    def _keys(self, table: Name, keys: list[ForeignKey], body: int) -> FilterDecision:
        """Decide about a fully parsed CREATE or ALTER TABLE that may define foreign keys.

        Foreign keys that reference tables outside the filter are removed from the statement. The
        statement is refused if such a key cascades or has an automatically numbered name.
        """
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
        # The temporary table of gh-ost or pt-online-schema-change needs special treatment. Its
        # foreign keys to hidden tables merely repeat keys that were already removed for the
        # replica.
        is_copy = is_schema_change_copy(table.table)
        if not is_copy and only_recreates_keys(self._reader, outward, body):
            return replace(_DROP_DECISION, loses_keys=True)
        is_copied = is_copy and self.statement.verb == "CREATE" and all(key.name for key in keys)
        if not is_copied and any(key.is_numbered for key in outward):
            # Refuse to remove an unnamed foreign key. The replica would generate different
            # `_ibfk_N` names for later keys, so a later DROP FOREIGN KEY could drop the wrong key.
            return _refuse_decision(
                _crosses_filter_error(table, "gets an unnamed foreign key to a table"), parents
            )
        text = remove_foreign_keys_from_text(self._reader, outward, body)
        return replace(_replace_decision(text) if text else _DROP_DECISION, loses_keys=True)
