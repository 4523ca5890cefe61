"""Finds data migrations, such as backfills of a new column, that ran after unwanted transactions
(the "mistake") had deleted or damaged rows of the table.

The binlog has a backfill's results but not its formula, so kingbus cannot give restored rows the
values that the backfill would have computed. `kingbus recover undo` and `kingbus recover run`
therefore follow one rule: if a table's columns changed shortly before or after the mistake, the
transactions that filled or rewrote those columns depend on the mistake. Other bulk updates of the
table cause only a warning.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice, takewhile
from typing import Any, Final, TypeAlias

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.inputs.table_patterns import is_schema_change_copy
from kingbus.procedures.mistakes.history import StoredBinlogApiClient, format_table_search_parameter
from kingbus.procedures.mistakes.log.found import BinlogSearchResult, is_logged_after
from kingbus.procedures.mistakes.log.later_updates import (
    BULK_UPDATE_ROWS_MIN,
    MigrationUpdateDetector,
)
from kingbus.procedures.mistakes.log.timeline import DdlTimeline
from kingbus.statements.alterations import analyze_ddl_effects
from kingbus.statements.course import (
    ColumnHistory,
    LoggedDdlStatement,
    TableDdlHistory,
    trace_column_changes,
)
from kingbus.statements.statement import (
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    INSERT,
    QualifiedTableName,
)
from kingbus.texts import escape_and_truncate, quote_shell_word

ACCEPT_DEPENDENT_CLI_FLAG: Final = "--accept-dependent"
_ALTER_TABLE_LOOKBACK_SECONDS: Final = 24 * 3600
"""How many seconds before the transactions to undo the binlog is searched for ALTER TABLE
statements. A column added or changed in that period may have been filled by a later UPDATE (a
backfill) that missed the damaged rows.
"""
_TRANSACTIONS_PER_READ: Final = 200
_SCANNED_TRANSACTIONS_MAX: Final = 1000

ColumnNameLookup: TypeAlias = Callable[
    [BinlogSearchResult, QualifiedTableName, bytes], Sequence[str]
]
"""A function that returns the current, lower-case name of each column in an old table map event, or
an empty list if the names are unknown.

Its arguments are the transaction from a binlog search, the table's name in the event, and the
event's bytes.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SuspectedDataMigration:
    """A transaction, such as a backfill, that ran after the unwanted transactions. It may have
    skipped rows of `table` that they had deleted, or used values that they had damaged.
    """

    table: QualifiedTableName
    gtid: str
    affected_columns: Sequence[str]
    description: str
    needs_restored_rows: bool
    """Whether this data migration filled columns while the rows to restore were deleted or damaged,
    so that those rows would come back with wrong values. If True, the undo or recovery is refused;
    otherwise the operator only gets a warning.
    """

    @property
    def warning(self) -> str:
        """The warning that tells the operator about this suspected data migration, including the
        `kingbus binlog find` command that shows its transaction.
        """
        return (
            f"{self.description}. See it with: kingbus binlog "
            f"find --gtid {quote_shell_word(self.gtid)}"
        )


class DataMigrationFinder:
    """Searches the binlog for data migrations, such as backfills, that ran after the unwanted
    transactions and may have missed their rows.

    `first` is the first unwanted transaction, and `others` is the GTID set to search. The methods
    raise KingbusError.
    """

    def __init__(
        self,
        history: StoredBinlogApiClient,
        timeline: DdlTimeline,
        first: BinlogSearchResult,
        others: GtidSet,
        columns_of: ColumnNameLookup,
        *,
        is_mariadb: bool,
    ) -> None:
        self._history = history
        self._timeline = timeline
        self._others = others
        self._columns_of = columns_of
        self._is_mariadb = is_mariadb
        self._first = first
        self._names: dict[tuple[int, bytes], Sequence[str]] = {}

    def find_later_migrations_of_table(
        self, course: TableDdlHistory, first: BinlogSearchResult
    ) -> list[SuspectedDataMigration]:
        """Find the later data migrations, such as backfills, of one table in which the unwanted
        transactions deleted or updated rows.

        `first` is the first unwanted transaction that changed the table, and `course` is the
        table's schema history from then on.
        """
        drops = {
            column.old_name: self._find_column_drop_transaction(
                course, column.moved_or_dropped_by.history_position
            )
            for column in sorted(trace_column_changes(course.steps), key=_column_drop_ddl_index)
            if column.old_name and column.moved_or_dropped_by and not column.new_name
        }
        found = list(self._find_backfills(course, first, drops))
        if not any(each.needs_restored_rows for each in found):
            found += islice(self._find_copies_to_other_tables(course, first, drops), 1)
        return found

    def _find_backfills(
        self,
        course: TableDdlHistory,
        first: BinlogSearchResult,
        drops: Mapping[str, BinlogSearchResult],
    ) -> Iterator[SuspectedDataMigration]:
        """Yield the earliest transactions after `first` that look like a backfill of a recently
        altered column, or that update or delete many rows of the table.
        """
        table, names = course.table, format_table_search_parameter(course.table_names)
        assert table is not None
        steps = {
            name.lower(): step
            for old, step in self._find_recently_changed_columns(course.table_names[0]).items()
            if (name := course.final_column_name(old))
        } | _last_ddl_by_changed_column(course)
        page: dict[str, BinlogSearchResult] = {}
        kept: dict[str, BinlogSearchResult] = {}

        def names_of(
            gtid: str, logged: QualifiedTableName, table_map: bytes
        ) -> Sequence[str] | None:
            point = self._timeline.count_ddl_before_transaction(page[gtid])
            if self._timeline.current_table_name(logged, point) != table:
                return None
            if (key := (point, table_map[ROW_EVENT_BODY_OFFSET:])) not in self._names:
                self._names[key] = self._columns_of(page[gtid], logged, table_map)
            return self._names[key]

        updates = MigrationUpdateDetector(steps, names_of, is_mariadb=self._is_mariadb)
        min_rows = None if steps else BULK_UPDATE_ROWS_MIN
        hits = self._history.iter_transactions_after(
            first, self._others, table=names, kind=CHANGE_KIND_UPDATE, min_rows=min_rows
        )
        while not updates.is_done and (
            page := {it["gtid"]: it for it in islice(hits, _TRANSACTIONS_PER_READ)}
        ):
            self._history.stream_transactions(list(page.values()), updates)
            results = filter(None, (updates.backfill, updates.single, updates.bulk))
            kept |= {gtid: page[gtid] for gtid, _ in results if gtid in page}

        telling = [updates.backfill] if updates.backfill else [updates.single, updates.bulk]
        for result in filter(None, telling):
            hit, columns = kept[result[0]], result[1]
            listed = escape_and_truncate(", ".join(columns)) or "rows"
            text = (
                f"{_describe_transaction(hit)} updated {listed} of "
                f"{table} in {BULK_UPDATE_ROWS_MIN} rows or more"
            )
            if result is not updates.bulk:
                verb = "filled or rewrote" if updates.backfill else "may have filled"
                text = (
                    f"{_describe_transaction(hit)} {verb} column {listed} of {table}, which "
                    "was changed by "
                    f"{steps[columns[0]]}"
                )
            sources = [name for name, drop in drops.items() if is_logged_after(drop, hit)]
            if sources:
                text += (
                    f", perhaps from {escape_and_truncate(', '.join(sources))}, "
                    "which was then dropped"
                )
            yield SuspectedDataMigration(
                table=table,
                gtid=hit["gtid"],
                affected_columns=columns,
                description=f"{text}; at that time, the rows that the unwanted transactions had "
                "changed were missing or wrong",
                needs_restored_rows=bool(updates.backfill or sources),
            )
        deletes = self._history.iter_transactions_after(
            first,
            self._others,
            page=1,
            table=names,
            kind=CHANGE_KIND_DELETE,
            min_rows=BULK_UPDATE_ROWS_MIN,
        )
        for hit in islice(deletes, 1):
            # If the transaction also inserted many rows, assume that it filled the recently altered
            # columns: a data migration can rewrite rows with REPLACE, or DELETE and INSERT, instead
            # of UPDATE.
            columns = sorted(steps) if hit["changes"].get(INSERT, 0) >= BULK_UPDATE_ROWS_MIN else []
            text = (
                f"{_describe_transaction(hit)} deleted "
                f"{BULK_UPDATE_ROWS_MIN} rows or more from {table}"
            )
            if columns:
                text += f", and may have inserted them again to fill column {', '.join(columns)}"
            yield SuspectedDataMigration(
                table=table,
                gtid=hit["gtid"],
                affected_columns=columns,
                description=f"{text}; at that time, the rows that the unwanted transactions had "
                "changed were missing or wrong",
                needs_restored_rows=bool(columns),
            )

    @cached_property
    def _recent_ddl_timeline(self) -> DdlTimeline:
        """The DDL statements from the 24 hours before the first transaction to undo. They show
        which columns were new enough that a later UPDATE may have been filling them for a data
        migration.
        """
        hits = self._history.find_ddl_shortly_before(self._first, _ALTER_TABLE_LOOKBACK_SECONDS)
        logged = self._history.read_ddl_statements(hits, ())
        return DdlTimeline(logged, ignores_case=self._timeline.ignores_case)

    def _find_recently_changed_columns(
        self, table: QualifiedTableName
    ) -> dict[str, LoggedDdlStatement]:
        """Find the columns of a table that DDL added, redefined or renamed in the 24 hours before
        the unwanted transactions. Map each column's name to that DDL step.
        """
        for point in range(self._recent_ddl_timeline.tables.now):
            if former := self._recent_ddl_timeline.former_table_name(table, point):
                return _last_ddl_by_changed_column(
                    self._recent_ddl_timeline.schema_history(former, point)
                )
        return {}

    def _find_copies_to_other_tables(
        self,
        course: TableDdlHistory,
        first: BinlogSearchResult,
        drops: Mapping[str, BinlogSearchResult],
    ) -> Iterator[SuspectedDataMigration]:
        """Yield later transactions that may have copied this table's values into other tables, the
        most likely first. Such a copy would lack the rows that are being restored.

        A copy blocks the undo or recovery only if a column of this table was dropped afterwards,
        because the operator can otherwise repeat the copy.
        """
        assert course.table is not None
        table, drop = course.table, [None, *drops.values()][-1]

        def move(hit: BinlogSearchResult, *, is_dependent: bool) -> SuspectedDataMigration:
            text = (
                f"{_describe_transaction(hit)} wrote to "
                f"{escape_and_truncate(', '.join(hit['tables']), 200)}"
            )
            if drop and is_logged_after(drop, hit):
                text += (
                    f" before {table} lost column "
                    f"{escape_and_truncate(', '.join(drops))} by {drop['gtid']}"
                )
            text += f"; if that copied from {table}, the mistake's rows were missing or wrong then"
            return SuspectedDataMigration(
                table=table,
                gtid=hit["gtid"],
                affected_columns=[*drops],
                description=text,
                needs_restored_rows=is_dependent,
            )

        places = list(self._plan_searches_for_copy_targets(course, first))
        for since, conditions in places if drop else ():
            hits = self._find_transactions_between(since, drop, BULK_UPDATE_ROWS_MIN, **conditions)
            if 0 < len(hits) < BULK_UPDATE_ROWS_MIN:
                hits = self._find_transactions_between(since, drop, 1, min_rows=2, **conditions)
            yield from (move(hit, is_dependent=True) for hit in hits)
        for name in drops:
            hits = self._find_transactions_between(
                first, drop, BULK_UPDATE_ROWS_MIN, statement=name, min_rows=2
            )
            yield from (
                move(hit, is_dependent=True)
                for hit in hits
                if _statement_copies_column(hit, course, name)
            )
        for since, conditions in places:
            hits = self._find_transactions_between(
                since, None, 1, min_rows=BULK_UPDATE_ROWS_MIN, **conditions
            )
            yield from (move(hit, is_dependent=False) for hit in hits)
        written = Counter[str]()
        for hit in (
            self._find_transactions_between(first, drop, _SCANNED_TRANSACTIONS_MAX) if drop else ()
        ):
            for name in filter(_is_application_table, hit["tables"]):
                written[name] += hit["changes"].get(INSERT, 0) + hit["changes"].get(
                    CHANGE_KIND_UPDATE, 0
                )
                if (
                    written[name] >= BULK_UPDATE_ROWS_MIN
                    or written.total() >= _SCANNED_TRANSACTIONS_MAX // 2
                ):
                    yield move(hit, is_dependent=False)

    def _plan_searches_for_copy_targets(
        self, course: TableDdlHistory, first: BinlogSearchResult
    ) -> Iterator[tuple[BinlogSearchResult, dict[str, str]]]:
        """Yield a binlog search for each other table into which a data migration may have copied
        values: tables that were newly created, and tables that got new columns.

        Each search consists of the transaction after which to look and the search conditions. A
        table counts as new if it had no rows before the first unwanted transaction.
        """
        # Of the tables created or altered shortly before the unwanted transactions, examine only
        # those that still exist and are in the same schema, because each table costs one binlog
        # search.
        earlier = [
            ddl
            for point, ddl in enumerate(self._recent_ddl_timeline.ddl, 1)
            for table in ddl.parsed_statement.tables[:1]
            if table.schema == course.table_names[0].schema
            and self._recent_ddl_timeline.current_table_name(table, point)
        ]
        for ddl in (*earlier, *self._timeline.ddl[self._timeline.start :]):
            statement, since = (
                ddl.parsed_statement,
                ddl.transaction if is_logged_after(ddl.transaction, first) else first,
            )
            for table in statement.tables[:1] if statement.object_kind == "TABLE" else ():
                if table in course.table_names or not _is_application_table(str(table)):
                    continue
                kind = INSERT if statement.verb == "CREATE" else CHANGE_KIND_UPDATE
                conditions = {"table": format_table_search_parameter([table]), "kind": kind}
                if statement.verb == "CREATE":
                    if not self._find_transactions_between(ddl.transaction, first, 1, **conditions):
                        yield since, conditions
                elif any(not each.old_name for each in analyze_ddl_effects(statement).columns):
                    yield since, conditions

    def _find_transactions_between(
        self,
        since: BinlogSearchResult,
        until: BinlogSearchResult | None,
        limit: int,
        **conditions: Any,
    ) -> list[BinlogSearchResult]:
        """Search the binlog for the first `limit` transactions after `since` and before `until`
        that match the search `conditions`.
        """
        hits = self._history.iter_transactions_after(since, self._others, page=limit, **conditions)
        return list(
            islice(takewhile(lambda hit: not until or is_logged_after(until, hit), hits), limit)
        )

    def _find_column_drop_transaction(
        self, course: TableDdlHistory, point: int
    ) -> BinlogSearchResult:
        """Return the transaction in which a column disappeared from the live table. `point` is the
        index of the DROP COLUMN statement in the list of logged DDL.

        If an online schema change tool dropped the column from its copy of the table, return the
        later RENAME that swapped the copy in.
        """
        swaps = (
            it.swap_statement.history_position
            for it in course.shadow_copies
            if it.create_table_position < point
        )
        return self._timeline.ddl[max([point, *swaps])].transaction


def _column_drop_ddl_index(column: ColumnHistory) -> int:
    return column.moved_or_dropped_by.history_position if column.moved_or_dropped_by else 0


def _last_ddl_by_changed_column(course: TableDdlHistory) -> dict[str, LoggedDdlStatement]:
    """Map the current, lower-case name of each column that the table's DDL history `course` added,
    redefined or renamed to the last statement that changed the column.
    """
    return {
        column.new_name.lower(): next(
            step
            for step in reversed(course.steps)
            if any(each.new_name == column.new_name for each in step.table_effects.columns)
        )
        for column in trace_column_changes(course.steps)
        if column.new_name
    }


def _statement_copies_column(hit: BinlogSearchResult, course: TableDdlHistory, column: str) -> bool:
    """Tell whether the transaction `hit` may have copied `column` into another table: its SQL text
    mentions both the column and the column's table, and it wrote to a different application table.
    """
    words = set(re.findall(r"\w+", (hit["statement"] or "").lower()))
    others = set(filter(_is_application_table, hit["tables"])) - set(map(str, course.table_names))
    return (
        bool(others)
        and column.lower() in words
        and any(name.name.lower() in words for name in course.table_names)
    )


def _is_application_table(name: str) -> bool:
    """Tell whether `name` ("schema.table") is an ordinary table, rather than a helper table of an
    online schema change tool such as gh-ost.
    """
    table = name.partition(".")[2]
    return not (is_schema_change_copy(table) or table.endswith(("_ghc", "_chkpnt")))


def _describe_transaction(hit: BinlogSearchResult) -> str:
    text = hit["statement"]
    return f"{hit['gtid']} ({escape_and_truncate(text, 120)})" if text else str(hit["gtid"])
