"""The conditions of a search, and the description of each transaction found."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

from kingbus.binlog.gtid import GtidSet
from kingbus.inputs.table_patterns import TablePatterns, has_wildcards_or_exclusions
from kingbus.statements.statement import ALL_TABLES, Table


@dataclass(frozen=True, slots=True, kw_only=True)
class Criteria:
    """Conditions that a transaction must all meet; each default allows everything.

    `kind` is one of `statement.KINDS`. With `tables` and `kind`, one of them was changed in that
    way. `text` is as for `phrases`. Times are in microseconds, both inclusive. `position` is
    where the transaction begins in its file. `min_rows` counts the rows of `tables` and `kind`;
    an unknown number meets it. A transaction whose connection the log does not name never meets
    `connection`.

    `patterns` is set for a list with wildcards or exclusions. The list then adds to `tables`, which
    has the tables and schemas that it names in full, and its exclusions apply to both.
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
    def of_tables(cls, patterns: TablePatterns) -> Self:
        """Make the criteria for changes of the tables in a list, whatever their case is."""
        tables = [Table(db, name or ALL_TABLES) for db, name in patterns.names]
        if not has_wildcards_or_exclusions(patterns.texts):
            return cls(tables=tuple(tables))
        folded = TablePatterns.of(patterns.texts, ignore_case=True)
        named = (it for it in tables if it.name == ALL_TABLES or _is_listed(folded, it))
        return cls(tables=tuple(named), patterns=folded)

    @property
    def has_tables(self) -> bool:
        """Whether there is a condition on the changed tables."""
        return bool(self.tables or self.patterns)

    @property
    def candidates(self) -> tuple[Table, ...]:
        """Tables and whole schemas that contain every allowed table; none if it may be anywhere."""
        found = dict.fromkeys(self.tables)
        for pattern in self.patterns.inclusions if self.patterns else ():
            if pattern.db.literal is None:
                return ()
            if pattern.key is None:
                found[Table(pattern.db.literal, ALL_TABLES)] = None
        return tuple(found)

    def allows(self, table: Table, kind: str) -> bool:
        """Whether this change of this table meets `tables`, `patterns` and `kind`."""
        if self.kind not in {"", kind}:
            return False
        if self.patterns is None:
            return not self.tables or any(map(table.meets, self.tables))
        if _is_listed(self.patterns, table):
            return True
        # The other names of a renamed table are only in `tables`.
        is_named = any(table.meets(each) for each in self.tables if each.name != ALL_TABLES)
        return is_named and not self.patterns.excludes(table.schema, table.name)


def _is_listed(patterns: TablePatterns, table: Table) -> bool:
    if table.name == ALL_TABLES:  # as in DROP DATABASE
        return patterns.has_any_of(table.schema)
    return bool(patterns.pattern_of(table.schema, table.name))


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """One transaction. `time` is in microseconds; `gtid` is "" for an anonymous one.

    `position` is its beginning, and `changes` has the changed rows by kind. `rows` is their sum;
    None if that is not in the log, as for statements. `statement` is the first one, in part.
    A prepared XA transaction has an `xid`; `xa_outcomes` sets `xa` to what became of it.
    `thread_id` is the `connection`, but only of a transaction with statements.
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
    xa: str = ""
