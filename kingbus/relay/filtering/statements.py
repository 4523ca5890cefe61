"""Decides which SQL statements in the binlog, such as DDL, are sent to a replication user who is restricted to certain
tables (`--tables`).

A statement is sent if it concerns only allowed tables, and dropped if it cannot have changed any allowed table. A
statement about both allowed and other tables is rewritten to the allowed part if possible. Any other statement,
including an unknown kind, stops the stream with an error. The caller handles BEGIN, COMMIT, XA and savepoints.

A replica runs the statements on tables of its own, so it is also stopped where a foreign key or a sequence would make
those differ from the source's. A connector has no tables, and gets such a statement without the hidden names.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from kingbus.base.inputs.table_patterns import TablePatterns, is_schema_change_copy
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.statements.bookkeeping import InternalStatementKind, classify_housekeeping_statement
from kingbus.mysql.statements.parser import SERVER_WIDE_OBJECT_KINDS, VIEW_AND_STORED_PROGRAM_KINDS, StatementEffect
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.mysql.statements.reach import read_referenced_objects
from kingbus.mysql.statements.reader import (
    ParsedTableName,
    StatementTokenCursor,
    UnfilterableStatementError,
    make_unparsable_statement_error,
    possible_dialects_for_event,
)
from kingbus.mysql.statements.side_effects import ViewAndTriggerTracker
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL, parse_statement_from_tokens
from kingbus.mysql.statements.table_definitions import (
    ForeignKeyClause,
    TableDdlBody,
    only_recreates_foreign_keys,
    parse_table_ddl_body,
    rewrite_table_ddl,
)
from kingbus.relay.filtering.refusals import TABLES_OPTION_NAME


class FilterAction(Enum):
    """What the per-user table filter (`--tables`) does with an SQL statement in the binlog: send it unchanged, drop it,
    send a rewritten text, or stop the replica's stream with an error.
    """

    KEEP = auto()
    DROP = auto()
    REPLACE = auto()
    REFUSE = auto()


@dataclass(frozen=True, slots=True)
class FilterDecision:
    """The table filter's decision to keep, drop, rewrite or refuse one SQL statement in the binlog, together with the
    rewritten text or the reason for the refusal.
    """

    action: FilterAction
    text: bytes = b""
    """For the action REPLACE, the rewritten SQL that the table filter sends instead of the original statement, in that
    statement's character set.
    """
    reason: str = ""
    """For the action REFUSE, why the table filter cannot handle the transaction. The text reveals no hidden data, so it
    may be shown to the restricted user.
    """
    is_unsafe_to_skip: bool = False
    """Whether the replica would miss later changes if the operator skipped the transaction that the table filter has
    refused. `reason` then says what to do instead.
    """
    database: str | None = None
    """The default database to send with the statement, if the user may not see the original default database. None
    keeps the original.
    """
    removes_foreign_keys: bool = field(default=False, compare=False)
    """Whether the filter removed foreign keys from the DDL statement, because they reference tables outside the user's
    `--tables` list.
    """
    unlisted_foreign_key_parents: Sequence[ParsedTableName] = field(default=(), compare=False, repr=False)
    """The tables outside `--tables` that the refused statement references with foreign keys. Their names must not be
    shown to the restricted user.
    """
    hidden_rename_names: Sequence[ParsedTableName] = field(default=(), compare=False, repr=False)
    """For a RENAME that crosses the filter, the old or new table names that are outside `--tables`.
    They must not be shown to the restricted user.
    """
    assumes_table_has_no_trigger: bool = field(default=False, compare=False)
    """Whether the statement is dropped only on the assumption that its table has no trigger, since no CREATE TRIGGER
    for the table was seen in the binlog.
    """
    depends_on_history: bool = field(default=False, compare=False)
    """Whether statements from before the first one that the filter has seen could change the decision."""


class _UnskippableStatementError(UnfilterableStatementError):
    """The table filter refuses a statement that must not be skipped. The only remedy is to change the user's `--tables`
    list.
    """


_KEEP_DECISION: Final = FilterDecision(FilterAction.KEEP)
_DROP_DECISION: Final = FilterDecision(FilterAction.DROP)

_DDL_OBJECTS_NOT_SENT: Final = VIEW_AND_STORED_PROGRAM_KINDS | SERVER_WIDE_OBJECT_KINDS
"""The kinds of objects whose DDL the table filter never sends. The definitions of views and stored programs may quote
hidden tables, and the data changes that they make are logged as row events anyway.
"""
_STATEMENT_FORMAT_REASON: Final = (
    "it has a change that is logged as a statement, which can reach any table through triggers, views and functions; "
    "binlog_format=ROW prevents that, except for MariaDB tables that are system-versioned by transaction id"
)


class StatementFilter:
    """Decides for each SQL statement in the binlog whether a user who is restricted with `--tables` receives it.

    Statements must be passed in binlog order, because the filter remembers the views and triggers that they create.
    """

    def __init__(self, patterns: TablePatterns) -> None:
        self._patterns = patterns
        self.side_effects = ViewAndTriggerTracker()

    def decide_on_query_event(
        self, query: QueryEvent, text: bytes, server_version: str, *, is_for_connector: bool = False
    ) -> FilterDecision:
        """Decide whether the table filter keeps, drops, rewrites or refuses the SQL statement `text` of the QUERY event
        `query`.
        """
        return decide_on_statement(
            text,
            database=query.database.decode(errors="surrogateescape"),
            patterns=self._patterns,
            sql_mode=query.sql_mode,
            charset=query.charset,
            was_not_run=query.was_logged_without_executing(server_version),
            opened=query.accessed_databases,
            side_effects=self.side_effects,
            is_for_connector=is_for_connector,
        )


def decide_on_statement(
    text: bytes,
    *,
    database: str,
    patterns: TablePatterns,
    sql_mode: int,
    charset: int,
    was_not_run: bool = False,
    opened: Sequence[str] = (),
    side_effects: ViewAndTriggerTracker | None = None,
    is_for_connector: bool = False,
) -> FilterDecision:
    """Decide whether a user who may see only the tables in `patterns` gets the logged SQL statement `text` unchanged,
    rewritten or not at all, or whether the statement is refused.

    `database`, `sql_mode`, `charset` (the client's; 0 if unknown), `was_not_run` and the `opened` databases come from
    the statement's QUERY event. Views and triggers that the statement creates are recorded in `side_effects`.
    """
    side_effects = side_effects or ViewAndTriggerTracker()
    try:
        judges = [
            _StatementFilterDecider(
                StatementTokenCursor(text, database, dialect), patterns, side_effects, is_for_connector
            )
            for dialect in possible_dialects_for_event(text, sql_mode, charset)
        ]
        side_effects.track_statement(judges[0].statement)
        verdict, *others = (each.decide_filter_action(was_not_run, opened) for each in judges)
    except UnfilterableStatementError as error:
        return _build_refuse_decision(error)
    if any(other != verdict for other in others):
        return FilterDecision(FilterAction.REFUSE, reason=str(make_unparsable_statement_error()))
    if (
        verdict.action in {FilterAction.KEEP, FilterAction.REPLACE}
        and database
        and not patterns.may_match_in_database(database)
    ):
        return replace(verdict, database="")
    return verdict


def _build_refuse_decision(
    error: UnfilterableStatementError, parents: Sequence[ParsedTableName] = ()
) -> FilterDecision:
    is_lasting = isinstance(error, _UnskippableStatementError)
    return FilterDecision(
        FilterAction.REFUSE, reason=str(error), is_unsafe_to_skip=is_lasting, unlisted_foreign_key_parents=parents
    )


def _build_replace_decision(*pieces: bytes) -> FilterDecision:
    return FilterDecision(FilterAction.REPLACE, text=b" ".join(piece for piece in pieces if piece))


def _anonymize_name(name: str) -> bytes:
    """Return a hash-based SQL identifier to send in place of a table name that the restricted user must not see. The
    same name always gives the same identifier, on every node.
    """
    return b"`_kingbus_%s`" % hashlib.sha256(ascii(name).encode()).hexdigest()[:16].encode()


def _unlisted_table_involved_error(own: ParsedTableName, what: str) -> UnfilterableStatementError:
    name = escape_and_truncate(f"{own.schema_name}.{own.table}")
    return UnfilterableStatementError(
        f"the transaction has a statement by which {name} {what} outside {TABLES_OPTION_NAME}"
    )


def _depends_on_unlisted_table_error(
    own: ParsedTableName, what: str, patterns: TablePatterns
) -> UnfilterableStatementError:
    unexcluded = ", with no ! that matches it," if patterns.excluding_patterns else ""
    advice = f"do not skip it, but add that table to {TABLES_OPTION_NAME}{unexcluded} and copy the tables again"
    return _UnskippableStatementError(f"{_unlisted_table_involved_error(own, what)}; {advice}")


class _StatementFilterDecider:
    """Decides what the table filter does with one SQL statement, parsed under one assumption about the server's SQL
    dialect.

    `reader` holds the statement's tokens, from which a rewritten statement is assembled.
    """

    def __init__(
        self,
        reader: StatementTokenCursor,
        patterns: TablePatterns,
        side_effects: ViewAndTriggerTracker,
        is_for_connector: bool,
    ) -> None:
        self._is_for_connector = is_for_connector
        self._side_effects = side_effects
        self._reader = reader
        self._patterns = patterns
        self.statement = parse_statement_from_tokens(reader)

    def decide_filter_action(self, was_not_run: bool, opened: Sequence[str]) -> FilterDecision:
        statement = self.statement
        verb, what = statement.verb, statement.object_kind
        if statement.kind not in {"", CHANGE_KIND_DDL} or statement.effect is StatementEffect.CALLS:
            return self._filter_statement_based_dml(was_not_run, opened)
        if what in _DDL_OBJECTS_NOT_SENT and (verb, what) != ("DROP", "VIEW"):
            # Never send DDL for views, stored programs or server-wide objects to a user who may see only some tables.
            # The rest of the statement need not be parsed for that.
            return _DROP_DECISION
        if statement.is_unparsable or (statement.effect is StatementEffect.NONE and verb):
            raise make_unparsable_statement_error()
        # Drop statements that name no schema object, such as GRANT and FLUSH, and the comments that MariaDB logs in
        # place of an event.
        if not what:
            return _DROP_DECISION
        if what == "DATABASE":
            return self._judge_database_ddl()
        if verb == "RENAME":
            return self._filter_rename_table(
                self._reader.text(0, statement.names[0].start_token_index), statement.table_renames
            )
        return (
            self._filter_create_or_alter()
            if verb in {"CREATE", "ALTER"} and what != "INDEX"
            else self._filter_table_list_statement()
        )

    def _is_allowed_table(self, name: ParsedTableName) -> bool:
        if not name.schema_name:
            raise make_unparsable_statement_error()
        if message := self._patterns.describe_letter_case_mismatch(name.schema_name, name.table):
            raise _UnskippableStatementError(message)
        return self._patterns.matches(name.schema_name, name.table)

    def _filter_statement_based_dml(self, was_not_run: bool, opened: Sequence[str]) -> FilterDecision:
        """Decide what the table filter does with a data change that was logged as an SQL statement instead of row
        events.

        The statement is dropped if it cannot have touched an allowed table. The server's own statement for emptying an
        allowed table is kept. Anything else raises UnfilterableStatementError.
        """
        statement = self.statement
        kind = classify_housekeeping_statement(self._reader, statement, was_not_run=was_not_run)
        if kind is InternalStatementKind.EMPTYING:
            return _KEEP_DECISION if self._is_allowed_table(statement.names[0]) else _DROP_DECISION
        if statement.may_change_unlisted_tables or any(map(self._is_allowed_table, statement.names)):
            raise UnfilterableStatementError(_STATEMENT_FORMAT_REASON)
        shared = {db.casefold() for db in opened if self._has_allowed_tables_in(db)}
        if kind is InternalStatementKind.RDS or (opened and not shared):
            return _DROP_DECISION
        known, table = self._side_effects, statement.names[0]
        if kind is InternalStatementKind.CHECKSUM and not known.is_view_or_has_trigger(table.schema_name, table.table):
            # A write to pt-table-checksum's table can normally be dropped, because that table has no triggers. But if
            # the event lists an allowed database that the statement does not name, a trigger must have touched that
            # database, so refuse the statement.
            reach = read_referenced_objects(self._reader)
            named = {each.schema.casefold() for each in (*statement.tables, *reach.tables_read)}
            reads_view = any(known.is_tracked_view(each.schema, each.name) for each in reach.tables_read)
            if not (reach.possible_stored_functions or reads_view) and shared <= named:
                return replace(_DROP_DECISION, assumes_table_has_no_trigger=True, depends_on_history=True)
        raise UnfilterableStatementError(_STATEMENT_FORMAT_REASON)

    def _has_allowed_tables_in(self, db: str) -> bool:
        return self._patterns.may_match_in_database(db) or self._is_allowed_table(ParsedTableName(db, ""))

    def _judge_database_ddl(self) -> FilterDecision:
        assert self.statement.defined_object_name is not None
        db = self.statement.defined_object_name.schema_name
        reader, statement, end = self._reader, self.statement, self._reader.index
        reader.skip_remaining_tokens()
        if not self._has_allowed_tables_in(db):
            return _DROP_DECISION
        must_exist = statement.verb == "DROP" and "EXISTS" not in statement.modifier_keywords
        if must_exist and not self._patterns.has_exact_database_name(db):
            # Rewrite the statement to DROP DATABASE IF EXISTS. A replica that holds only the tables matching a pattern
            # such as `*.orders` may never have had this database.
            return _build_replace_decision(b"DROP DATABASE IF EXISTS", reader.text(end - 1, end))
        return _KEEP_DECISION

    def _filter_table_list_statement(self) -> FilterDecision:
        """Decide about a statement such as `DROP TABLE a, b` that lists tables. Tables outside the filter are removed
        from the list, and the statement is dropped if none remains.
        """
        reader, statement = self._reader, self.statement
        is_view, names = statement.object_kind == "VIEW", list(statement.names)
        is_drop = statement.verb == "DROP" and statement.object_kind != "INDEX"
        must_exist = is_drop and "EXISTS" not in statement.modifier_keywords
        reader.skip_remaining_tokens()
        own = [name for name in names if self._is_allowed_table(name)]
        if not own:
            return _DROP_DECISION
        # Add IF EXISTS to a DROP of a view, or of a leftover table of an online schema change, because the filtered
        # replica has such objects only if its initial copy included them.
        may_fail = must_exist and (
            is_view or not all(self._patterns.most_specific_pattern(name.schema_name, name.table) for name in own)
        )
        if own == names and not may_fail:
            return _KEEP_DECISION
        return _build_replace_decision(
            reader.text(0, names[0].start_token_index),
            b"IF EXISTS" if may_fail else b"",
            b",".join(name.raw_qualified_name for name in own),
            reader.text(names[-1].end, reader.index),
        )

    def _filter_rename_table(
        self, head: bytes, pairs: Sequence[tuple[ParsedTableName, ParsedTableName]]
    ) -> FilterDecision:
        """Decide what the table filter sends for a RENAME TABLE, by tracing the allowed tables through all of its
        rename steps.

        Tracing is needed because a swap of two allowed tables may pass through a temporary name outside the filter.
        """
        if all(self._is_allowed_table(name) for pair in pairs for name in pair):
            return _KEEP_DECISION
        away: dict[tuple[str, str], ParsedTableName] = {}
        steps: list[tuple[ParsedTableName, ParsedTableName]] = []
        touching = [name for pair in pairs if any(map(self._is_allowed_table, pair)) for name in pair]
        others = [name for name in touching if not self._is_allowed_table(name)]
        for old, new in pairs:
            here = old if self._is_allowed_table(old) else away.pop((old.schema_name, old.table), None)
            if self._is_allowed_table(new):
                if here is None:
                    refusal = _build_refuse_decision(
                        _unlisted_table_involved_error(new, "receives, by RENAME, the rows of a table")
                    )
                    return replace(refusal, hidden_rename_names=others)
                steps.append((here, new))
            elif here is old:
                alias = _anonymize_name(f"{new.schema_name}.{new.table}")
                away[new.schema_name, new.table] = old._replace(raw_name_parts=(*old.raw_name_parts[:-1], alias))
                steps.append((old, away[new.schema_name, new.table]))
            elif here is not None:
                away[new.schema_name, new.table] = here
        if not steps:
            return _DROP_DECISION
        # Every allowed table in this RENAME gets a name outside the filter. For the replica the tables disappear, so
        # send DROP TABLE instead.
        if len(steps) == len(away):
            is_conditional = self.statement.verb == "RENAME" and "EXISTS" in self.statement.modifier_keywords
            drop = b"DROP TABLE IF EXISTS" if is_conditional else b"DROP TABLE"
            gone = _build_replace_decision(drop, b",".join(old.raw_qualified_name for old, _ in steps))
            return replace(gone, hidden_rename_names=others)
        # Refuse a RENAME that moves some allowed table outside the filter while it keeps others. Foreign keys follow
        # the renamed table, and the replica would miss the changes that they cascade.
        if away and not self._is_for_connector:
            refusal = _build_refuse_decision(
                _depends_on_unlisted_table_error(next(iter(away.values())), "becomes a table", self._patterns)
            )
            return replace(refusal, hidden_rename_names=others)
        return _build_replace_decision(
            head, b", ".join(a.raw_qualified_name + b" TO " + b.raw_qualified_name for a, b in steps)
        )

    def _filter_create_or_alter(self) -> FilterDecision:
        reader, statement = self._reader, self.statement
        table, *others = statement.names
        new_names = [new for _, new in statement.table_renames]
        is_own = self._is_allowed_table(table)
        found = parse_table_ddl_body(reader, table, is_new=statement.verb == "CREATE")
        if found.has_select_query:
            raise UnfilterableStatementError(_STATEMENT_FORMAT_REASON)
        for other in (*found.merge_union_tables, *others):
            if other not in new_names and self._is_allowed_table(other) != is_own:
                raise _depends_on_unlisted_table_error(
                    table if is_own else other, "trades rows with a table", self._patterns
                )
        if any(self._is_allowed_table(name) != is_own for name in new_names):
            if len(new_names) > 1:
                raise make_unparsable_statement_error()
            return self._filter_rename_table(b"RENAME TABLE", statement.table_renames)
        if not is_own:
            return _DROP_DECISION
        hidden = [name for name in found.required_objects if not self._is_allowed_table(name)]
        if hidden and (found.is_like_other_table or not self._is_for_connector):
            raise _unlisted_table_involved_error(table, "has a definition that depends on a table")
        outward = [key for key in found.foreign_keys if not self._is_allowed_table(key.referenced_table)]
        if outward and not self._is_for_connector:
            return self._remove_hidden_foreign_keys(table, found, outward)
        return self._rewrite_definition(found, outward, hidden) if outward or hidden else _KEEP_DECISION

    def _rewrite_definition(
        self, found: TableDdlBody, keys: Sequence[ForeignKeyClause], sequences: Sequence[ParsedTableName] = ()
    ) -> FilterDecision:
        """Remove `keys` from a CREATE or ALTER TABLE, and hide the names of `sequences`."""
        names = {each: _anonymize_name(f"{each.schema_name}.{each.table}") for each in sequences}
        text = rewrite_table_ddl(self._reader, found.start_token_index, without=keys, renamed=names)
        return replace(_build_replace_decision(text) if text else _DROP_DECISION, removes_foreign_keys=bool(keys))

    def _remove_hidden_foreign_keys(
        self, table: ParsedTableName, found: TableDdlBody, outward: Sequence[ForeignKeyClause]
    ) -> FilterDecision:
        """Decide what a replica gets of a CREATE or ALTER TABLE whose keys `outward` refer to hidden tables.

        These keys are removed. The statement is refused if one cascades or has an automatically numbered name.
        """
        parents = [key.referenced_table for key in outward]
        # Cascaded changes are not written to the binlog, so the replica would miss them.
        if any(key.has_cascading_action for key in outward):
            error = _depends_on_unlisted_table_error(table, "gets a cascading foreign key to a table", self._patterns)
            return _build_refuse_decision(error, parents)
        is_copy = is_schema_change_copy(table.table)
        # pt-online-schema-change points the keys at the table that it has just swapped in. The replica lacks the keys
        # that this drops. At any other time they may have had a listed parent, and then it must drop them too.
        may_follow_swap = not is_copy and only_recreates_foreign_keys(self._reader, outward, found.start_token_index)
        if may_follow_swap and all(
            self._side_effects.is_being_swapped(each.schema_name, each.table) for each in parents
        ):
            return replace(_DROP_DECISION, removes_foreign_keys=True)
        # The copy of an online schema change merely repeats keys that were already removed for the replica.
        is_copied = is_copy and self.statement.verb == "CREATE" and all(key.name for key in found.foreign_keys)
        if not is_copied and any(key.has_generated_name for key in outward):
            # The replica would generate other `_ibfk_N` names for later keys, and could then drop the wrong one.
            error = _unlisted_table_involved_error(table, "gets an unnamed foreign key to a table")
            return replace(_build_refuse_decision(error, parents), depends_on_history=may_follow_swap)
        return replace(self._rewrite_definition(found, outward), depends_on_history=may_follow_swap)
