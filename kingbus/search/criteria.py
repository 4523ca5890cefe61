"""The conditions of a search, and the description of each transaction found."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

from kingbus.binlog.gtid import GtidSet
from kingbus.inputs.table_patterns import TablePatterns, has_wildcards_or_exclusions
from kingbus.statements.statement import ALL_TABLES, Table


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchCriteria:
    """The conditions of a search. A transaction must meet all of them; defaults allow everything.

    `kind` is one of `statement.CHANGE_KINDS`. If both `tables` and `kind` are given, one of the
    tables must have been changed in that way. `text` is matched as described in `phrases`. `since`
    and `until` are inclusive times in microseconds. `position` is where the transaction begins in
    its file. `min_rows` counts the rows of `tables` and `kind`, and is met if the number of rows is
    unknown. A transaction whose connection the log does not name never meets `connection`.

    `patterns` is set for a list with wildcards or exclusions. The list then adds to `tables`, which
    has the tables and schemas that the list names in full, and its exclusions apply to both.
    """

    tables: tuple[Table, ...] = ()
    patterns: TablePatterns | None = None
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
        """Make the criteria for changes of the tables in a list, whatever their case is."""
        tables = [Table(db, name or ALL_TABLES) for db, name in patterns.exact_names]
        if not has_wildcards_or_exclusions(patterns.texts):
            return cls(tables=tuple(tables))
        folded = TablePatterns.from_patterns(patterns.texts, ignore_case=True)
        named = (it for it in tables if it.name == ALL_TABLES or _matches_patterns(folded, it))
        return cls(tables=tuple(named), patterns=folded)

    @property
    def has_table_condition(self) -> bool:
        """Whether there is a condition on the changed tables."""
        return bool(self.tables or self.patterns)

    @property
    def candidate_tables(self) -> tuple[Table, ...]:
        """The tables and whole schemas that cover every allowed table; empty if any schema may
        match.
        """
        found = dict.fromkeys(self.tables)
        for pattern in self.patterns.inclusions if self.patterns else ():
            if pattern.db.literal is None:
                return ()
            if pattern.exact_lookup_key is None:
                found[Table(pattern.db.literal, ALL_TABLES)] = None
        return tuple(found)

    def matches_table_change(self, table: Table, kind: str) -> bool:
        """Return whether a change of this kind to this table meets `tables`, `patterns` and
        `kind`.
        """
        if self.kind not in {"", kind}:
            return False
        if self.patterns is None:
            return not self.tables or any(map(table.may_be_same_table, self.tables))
        if _matches_patterns(self.patterns, table):
            return True
        # Check `tables` too, because the other names of a renamed table are only listed there.
        is_named = any(
            table.may_be_same_table(each) for each in self.tables if each.name != ALL_TABLES
        )
        return is_named and not self.patterns.excludes(table.schema, table.name)


def _matches_patterns(patterns: TablePatterns, table: Table) -> bool:
    # A change of all tables, such as DROP DATABASE, matches if any table of that schema is listed.
    if table.name == ALL_TABLES:
        return patterns.may_match_in_database(table.schema)
    return bool(patterns.most_specific_pattern(table.schema, table.name))


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundTransaction:
    """A transaction that a search has found.

    `time` is in microseconds, `gtid` is "" for an anonymous transaction, and `position` is where
    the transaction begins. `changes` has the numbers of changed rows by kind. `rows` is their sum,
    or None if the log does not show it, as for statements. `statement` is the beginning of the
    first statement. A prepared XA transaction has an `xid`, and `xa_outcomes` sets `xa_outcome` to
    its outcome. `thread_id` equals `connection`, but is set only for a transaction with statements.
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
