"""Defines the conditions of a search for binlog transactions, and the description of a transaction that was found."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

from kingbus.base.inputs.table_patterns import TablePatterns, has_wildcards_or_exclusions
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import ALL_TABLES, CHANGE_KIND_DDL, QualifiedTableName


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchCriteria:
    """The conditions of a search for binlog transactions. A transaction must meet all of them, and the defaults match
    everything.

    `kind` is a kind of change from `statement.CHANGE_KINDS`; with `tables`, one of those tables must have been changed
    in that way. `text` is SQL text, matched as described in `phrases`. `since` and `until` are inclusive times in
    microseconds. `position` is the transaction's start in its binlog file. `min_rows` counts the rows that match
    `tables` and `kind`, and is met if the count is unknown. `connection` never matches a transaction without a logged
    connection id.

    `table_patterns` is set if the table list has wildcards or exclusions. It selects tables in addition to `tables`,
    and its exclusions apply to both.
    """

    tables: tuple[QualifiedTableName, ...] = ()
    table_patterns: TablePatterns | None = None
    kind: str = ""
    text: str = ""
    gtids: GtidSet | None = None
    since: int | None = None
    until: int | None = None
    position: int | None = None
    min_rows: int = 0
    connection: int = 0

    @classmethod
    def for_table_patterns(cls, patterns: TablePatterns) -> Self:
        """Create search criteria for the transactions that change any table matching `patterns`, ignoring
        letter case.
        """
        tables = [QualifiedTableName(db, name or ALL_TABLES) for db, name in patterns.exact_names]
        if not has_wildcards_or_exclusions(patterns.texts):
            return cls(tables=tuple(tables))
        folded = TablePatterns.from_patterns(patterns.texts, ignore_case=True)
        named = (it for it in tables if it.name == ALL_TABLES or _table_matches_patterns(folded, it))
        return cls(tables=tuple(named), table_patterns=folded)

    @property
    def has_table_condition(self) -> bool:
        """Whether the search is limited to transactions that change certain tables."""
        return bool(self.tables or self.table_patterns)

    @property
    def candidate_tables(self) -> tuple[QualifiedTableName, ...]:
        """The tables and whole schemas outside of which no change can match this search, for quickly ruling out binlog
        events. Empty if tables of any schema may match.
        """
        found = dict.fromkeys(self.tables)
        for pattern in self.table_patterns.including_patterns if self.table_patterns else ():
            if pattern.db.exact_name is None:
                return ()
            if pattern.exact_lookup_key is None:
                found[QualifiedTableName(pattern.db.exact_name, ALL_TABLES)] = None
        return tuple(found)

    def matches_table_change(self, table: QualifiedTableName, kind: str) -> bool:
        """Return whether a change of this kind to this table meets `tables`, `table_patterns` and `kind`."""
        if self.kind not in {"", kind}:
            return False
        if self.table_patterns is None:
            return not self.tables or any(map(table.may_be_same_table, self.tables))
        if _table_matches_patterns(self.table_patterns, table):
            return True
        # The table matches no pattern, but it may be an earlier or later name of a searched table that was renamed.
        # Such names are listed only in `tables`.
        is_named = any(table.may_be_same_table(each) for each in self.tables if each.name != ALL_TABLES)
        return is_named and not self.table_patterns.is_table_excluded(table.schema, table.name)


def _table_matches_patterns(patterns: TablePatterns, table: QualifiedTableName) -> bool:
    # A change of all tables, such as DROP DATABASE, matches if any table of that schema is listed.
    if table.name == ALL_TABLES:
        return patterns.may_match_in_database(table.schema)
    return bool(patterns.most_specific_pattern(table.schema, table.name))


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundTransaction:
    """The description of a binlog transaction that a search has found.

    `time` is the commit time in microseconds, `gtid` is "" for an anonymous transaction, and `position` is its start in
    `file`. `changes` has the numbers of changed rows by kind, and `rows` is their sum, or None if unknown, as with
    statement-based logging. `statement` is the beginning of the first SQL statement. A prepared XA transaction has an
    `xid` and later an `xa_outcome`. `thread_id` equals the connection id `connection`, but is set only if the
    transaction has SQL statements.
    """

    time: int
    gtid: str
    file: str
    position: int
    size: int
    kind: str
    tables: tuple[str, ...]
    rows: int | None
    changes: Mapping[str, int] = field(default_factory=dict)
    statement: str = ""
    server_id: int = 0
    thread_id: int | None = None
    connection: int | None = None
    xid: str = ""
    xa_outcome: str = ""


def explain_unlogged_changes(criteria: SearchCriteria) -> str:
    """Return hints for a binlog search that found nothing: which changes these criteria cannot find, such as those made
    with sql_log_bin=0. Return "" if no hint applies.
    """
    reasons = []
    if criteria.text and criteria.kind != CHANGE_KIND_DDL:
        reasons.append(
            "row events have no statement text unless the source logs it (binlog_rows_query_log_events, "
            "binlog_annotate_row_events), so try --table and --kind without --statement"
        )
    if (criteria.has_table_condition or criteria.kind) and criteria.kind != CHANGE_KIND_DDL:
        reasons.append("rows changed by a foreign key's cascade may not be logged, so try the parent table")
        reasons.append(
            "a statement that is logged as text does not name the tables that it changes through "
            "a trigger, a function or a view"
        )
    if criteria.kind and criteria.kind != CHANGE_KIND_DDL:
        reasons.append("TRUNCATE and DROP are of the kind ddl, so search for them with --kind ddl")
    if any(table.schema.startswith("!") for table in criteria.tables):
        reasons.append("in a table list, ! excludes only next to another pattern, as in '*.*,!DB.TABLE'")
    if criteria.has_table_condition or criteria.kind or criteria.text:
        reasons.append("nothing is logged with sql_log_bin=0")
    return "; ".join(reasons)
