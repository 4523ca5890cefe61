"""Compares one table on two database servers for `kingbus instance verify`. Checksums of key ranges are compared first,
and a differing range is narrowed down to single rows and columns.

A MariaDB sequence that a running statement has advanced is told from one that really differs. A sequence moves at once
at the source, but reaches the binary log only when the statement ends. Until then the source is ahead of a replica that
has applied everything.

Repeated reads of the two running servers decide whether their rows really differ, or merely look different because of
replication lag. Before each read, both servers have applied everything that either showed in the previous read. So if
neither server's value changes between two reads, both values existed at the same GTID position, unless a value changed
and changed back.
"""

import random
import time
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from typing import Any, Final, Literal, NamedTuple

from kingbus.base.errors import KingbusError
from kingbus.base.progress import ProgressBarUpdate
from kingbus.failover.verify.definitions import ComparedTableDefinition, read_table_definition
from kingbus.failover.verify.pair import ComparedServerPair, QueryResultRows
from kingbus.failover.verify.queries import (
    ENCODED_COLUMN_BYTES_MAX,
    HASH_BUCKET_COUNT,
    ChecksumQueryBuilder,
    IndexKeyValues,
)
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import QualifiedTableName

EQUAL, DIFFERENT, MISSING, EXTRA, NOT_COMPARED = ("equal", "different", "missing", "extra", "not-compared")
DIFFERING_KEYS_SHOWN_MAX: Final = 5
_CHUNK_ATTEMPTS_MAX: Final = 8
"""`kingbus instance verify` gives up on a table after this many consecutive failures to compare a range of its rows.
Such failures happen while the table is being altered.
"""
_INCONCLUSIVE_RETRY_SECONDS_MAX: Final = 30.0
SAMPLES_TO_PROVE_DIFFERENCE: Final = 24
"""The number of repeated reads of both servers after which a value that never matched counts as different. A value that
merely goes back and forth is unlikely to differ this often at random moments.
"""
_SAMPLES_WITHOUT_PROGRESS_MAX: Final = 3 * SAMPLES_TO_PROVE_DIFFERENCE
"""When rows look different on two servers, they are read repeatedly to rule out replication lag.
The comparison may give up after more than this many consecutive reads that prove no row equal or different, as happens
if the rows are constantly written.
"""
_FIRST_CHUNK_ROWS: Final = 1000
_CHUNK_ROWS_MAX: Final = 200_000
_CHUNK_TARGET_SECONDS: Final = 0.15
_NON_INNODB_CHUNK_TARGET_SECONDS: Final = 0.04
"""The target duration in seconds of one checksum query on a table whose engine is not InnoDB. The duration is short
because a read blocks writes in such engines, for example MyISAM.
"""
_LISTED_ROWS_MAX: Final = 20_000
_COLUMN_HASHES_PER_QUERY: Final = 2000
_LOCKED_ROWS_MAX: Final = 2000
_QUERY_INTERRUPTED_ERROR_CODE: Final = 1317
_REMOTE_ENGINES: Final = frozenset(("FEDERATED", "CONNECT", "SPIDER", "SPHINX"))
_RowValuesByKey = dict[IndexKeyValues, tuple[Any, ...]]
_STATEMENT_SECONDS_MAX: Final = 60.0
"""A statement that has run for longer is not waited for."""
_POLL_SECONDS: Final = 0.1
_STATEMENT_AGES_SQL: Final = (
    "SELECT time_ms / 1e3 FROM information_schema.processlist WHERE id <> CONNECTION_ID()"
    " AND (info IS NOT NULL OR command IN ('Query', 'Execute', 'Bulk_execute', 'Killed'))"
)
_IDLE_SOURCE_SAMPLE_WEIGHT: Final = 8
_REMEMBERED_VALUES_MAX: Final = 500
type ValuesByRowKey[K] = Mapping[K, Sequence[Hashable]]
"""The column values or checksums that one of the two compared servers returned, keyed by the row's key."""


@dataclass(slots=True)
class TableComparisonResult:
    """The result of comparing one table on two database servers. `verdict` is a word such as `equal` or `different`,
    and `keys` describes the first rows that were found to differ.
    """

    table: str
    verdict: str
    reason: str = ""
    rows: int = 0
    keys: list[str] = field(default_factory=list)


class _InconclusiveComparisonError(KingbusError):
    """The error for a table whose comparison can prove neither that it is equal on both servers nor that it differs."""


class TableComparison:
    """Compares the definition and the rows of one table on two database servers. `names` has the table's name on each
    server, because the letter case may differ.
    """

    def __init__(self, pair: ComparedServerPair, names: Sequence[QualifiedTableName], bar: ProgressBarUpdate) -> None:
        self._pair = pair
        self._names = names
        self._bar = bar
        self._verdict = TableComparisonResult(str(names[1]), EQUAL)
        self._after: IndexKeyValues | None = None
        self._order: object = None
        self._chunk_rows = _FIRST_CHUNK_ROWS
        self._failures = 0
        self._engines: set[str] = set()

    def run(self) -> TableComparisonResult | None:
        """Compare the table on both servers, retrying refused queries, and return the result.
        Return None if the table no longer exists on either server.

        Raises ServerConnectionLostError if a connection breaks, and ReplicaLagError if replication does not catch up.
        """
        while True:
            try:
                return self._attempt_comparison()
            except ServerRefusedError as error:
                reason = self._describe_query_error(error)
            except _InconclusiveComparisonError as error:
                return TableComparisonResult(self._verdict.table, NOT_COMPARED, str(error))
            self._failures += 1
            if self._failures >= _CHUNK_ATTEMPTS_MAX:
                return TableComparisonResult(self._verdict.table, NOT_COMPARED, reason)
            self._chunk_rows = max(1, self._chunk_rows // 4)
            time.sleep(0.1 * self._failures)

    def _describe_query_error(self, error: ServerRefusedError) -> str:
        if error.code != _QUERY_INTERRUPTED_ERROR_CODE:
            return str(error)
        if self._pair.sees_sessions:
            return (
                "reading the table takes long and held up other sessions, so the query was "
                "cancelled; a primary key would help"
            )
        return (
            "reading the table takes long, and without the privilege PROCESS this user cannot "
            "see whether that blocks other sessions"
        )

    def _attempt_comparison(self) -> TableComparisonResult | None:
        verdict, (own, other) = self._verdict, self._read_definitions_ruling_out_lag()
        if own is None or other is None:
            return TableComparisonResult(verdict.table, EXTRA if own else MISSING) if own or other else None
        if difference := own.describe_column_differences(other):
            return TableComparisonResult(verdict.table, DIFFERENT, difference)
        self._engines = {own.engine, other.engine}
        if remote := self._engines & _REMOTE_ENGINES:
            raise _InconclusiveComparisonError(
                f"the storage engine {min(remote)} keeps the table's rows on another server or in external files"
            )
        if own.is_versioned_by_transaction:
            raise _InconclusiveComparisonError(
                "the table is system-versioned by transaction ids, which differ between servers"
            )
        if len(own.columns) * ENCODED_COLUMN_BYTES_MAX > self._pair.packet_bytes:
            raise _InconclusiveComparisonError(
                "max_allowed_packet is too small to compute a checksum over all columns of this table"
            )
        if own.kind == "SEQUENCE" and self._does_sequence_follow_source():
            return TableComparisonResult(verdict.table, EQUAL, rows=1)
        queries = ChecksumQueryBuilder(own, other, [server.get_sql_dialect() for server in self._pair.servers])
        # Restart the comparison at the table's first row only if DDL has changed the index by which the rows are read.
        # After other DDL, the key ranges that were already compared remain valid.
        if queries.order != self._order:
            self._order, self._after, verdict.rows = queries.order, None, 0
        verdict.keys = []
        if self._are_all_chunks_equal(queries):
            return verdict
        if self._read_both_table_definitions() != [own, other]:
            raise ServerRefusedError("the table's definition keeps changing during the comparison")
        reason = "rows differ" if verdict.keys else "rows differ, and the table has no unique key to identify them"
        return TableComparisonResult(verdict.table, DIFFERENT, reason, verdict.rows, verdict.keys)

    def _does_sequence_follow_source(self) -> bool:
        query = f"SELECT * FROM {ChecksumQueryBuilder.TABLE}"  # noqa: S608
        outcome = follow_sequence(self._pair, self._substitute_table_names(query))
        if outcome == "unknown":
            raise _InconclusiveComparisonError(
                "the sequence is ahead at the source, where a running statement may have advanced "
                "it; repeat the command " + ("later" if self._pair.sees_sessions else "with the privilege PROCESS")
            )
        return outcome == "reached"

    def _read_both_table_definitions(self) -> list[ComparedTableDefinition | None]:
        return list(map(read_table_definition, self._pair.servers, self._names, strict=False))

    def _read_definitions_ruling_out_lag(self) -> list[ComparedTableDefinition | None]:
        """Read the table's definition from both servers and return both definitions. If they differ, read again until
        they agree, or until the difference has lasted too long to be replication lag.
        """
        last, total, deadline = None, 0, time.monotonic() + _INCONCLUSIVE_RETRY_SECONDS_MAX
        while True:
            sample = self._pair.read_after_catch_up if last else self._pair.read_with_occasional_catch_up
            found, is_quiet = sample(self._read_both_table_definitions)
            own, other = found
            total = (total if found == last else 0) + sample_weight(is_quiet=is_quiet)
            agree = not own.describe_column_differences(other) if own and other else own is other
            if agree or total >= SAMPLES_TO_PROVE_DIFFERENCE:
                return found
            if found != last and time.monotonic() > deadline:
                raise _InconclusiveComparisonError("the table's definition keeps changing during the comparison")
            last = found
            _sleep_random_interval()

    def _are_all_chunks_equal(self, queries: ChecksumQueryBuilder) -> bool:
        """Compare the table's rows on both servers by checksum, one key range at a time, resuming after the last
        compared range. Return False at the first range that really differs, and True if all ranges are equal.
        """
        goal = _CHUNK_TARGET_SECONDS if self._engines == {"INNODB"} else _NON_INNODB_CHUNK_TARGET_SECONDS
        while True:
            last = None
            if queries.order:
                ends = self._substitute_table_names(queries.chunk_end_key_query(self._after, self._chunk_rows))
                found = self._pair.run(["", ends[1]])[1]
                last = found[0] if found and found[0] != self._after else None
            chunk = queries.key_range_where_sql(self._after, last)
            read = partial(self._pair.run, self._substitute_table_names(queries.chunk_checksum_query(chunk)))
            totals, is_quiet = self._pair.read_with_occasional_catch_up(read)
            if any(is_unreadable for ((_, _, is_unreadable),) in totals):
                raise _InconclusiveComparisonError(
                    "a JSON document in the table exceeds the server's max_allowed_packet; raise that limit"
                )
            seconds = max(self._pair.run_seconds, goal / 4)
            # If the source is being written to and uses statement-based logging, require the checksums to match twice.
            # A wrong value on the replica may then match once by chance; see `RowDifferenceEvidence`.
            needs_second = not (is_quiet or self._pair.logs_rows)
            is_equal = totals[0] == totals[1] and (
                not needs_second or self._pair.read_after_catch_up(read)[0] == totals
            )
            if not (is_equal or self._are_hash_buckets_equal(queries, chunk)):
                return False
            self._verdict.rows += totals[1][0][0]
            self._bar(advance=totals[1][0][0], description=self._verdict.table)
            if last is None:
                return True
            self._after, self._failures = last, 0
            self._chunk_rows = max(1, min(int(self._chunk_rows * goal / seconds), _CHUNK_ROWS_MAX))

    def _are_hash_buckets_equal(self, queries: ChecksumQueryBuilder, chunk: str) -> bool:
        """Examine the key range `chunk`, whose checksums differ between the two servers: find the differing rows by
        checksums of hash buckets, and read those rows again to rule out replication lag. Return True if all rows turn
        out to be equal.
        """
        if not queries.key:
            return self._are_keyless_rows_equal(queries, chunk)
        buckets = _find_differing_rows(self._query_both_until_conclusive(queries.bucket_checksums_query(chunk)), 1)
        largest = max((totals[0] for totals in buckets.values()), default=1)
        for batch in batched(buckets, max(1, _LISTED_ROWS_MAX // largest // 4), strict=False):
            rows = queries.restrict_to_buckets_sql(chunk, batch)
            listed = self._query_both_until_conclusive(queries.row_hashes_query(rows, _LISTED_ROWS_MAX))
            keys = sorted(_find_differing_rows(listed, len(queries.key)), key=_natural_sort_key)
            size = max(1, min(200, _COLUMN_HASHES_PER_QUERY // len(queries.columns)))
            for some in batched(keys, size, strict=False):
                if not self._are_rows_equal_on_reread(queries, some):
                    return False
            if max(map(len, listed)) >= _LISTED_ROWS_MAX:
                raise ServerRefusedError("too many of the table's rows change at once for the comparison to list them")
        return True

    def _query_both_until_conclusive(self, query: str) -> list[QueryResultRows]:
        """Run a checksum query on both compared servers after they have caught up, and return all results.

        If the source is being written to and does not log rows, the query runs a second time, because a wrong value
        could match once by chance.
        """
        read = partial(self._pair.run, self._substitute_table_names(query))
        first, is_quiet = self._pair.read_after_catch_up(read)
        return first if is_quiet or self._pair.logs_rows else first + self._pair.read_after_catch_up(read)[0]

    def _are_rows_equal_on_reread(self, queries: ChecksumQueryBuilder, keys: Sequence[IndexKeyValues]) -> bool:
        """Read the rows with these `keys` repeatedly on both servers, to tell real differences from replication lag.
        Return True if all rows are equal. Otherwise add the first differing rows to the table's result.
        """
        evidence = RowDifferenceEvidence(keys, len(queries.columns), logs_rows=self._pair.logs_rows)

        def keyed(results: list[QueryResultRows]) -> list[_RowValuesByKey]:
            return [_index_rows_by_key(result, len(queries.key)) for result in results]

        def read() -> list[_RowValuesByKey]:
            return keyed(self._pair.run(self._substitute_table_names(queries.column_hashes_query(evidence.undecided))))

        def prove() -> None:
            for key in random.sample(list(evidence.undecided), min(5, len(evidence.undecided))):
                query = queries.column_hashes_query([key])
                if results := self._query_with_source_rows_locked(query, waits=queries.is_key_primary):
                    evidence.add_locked_read(keyed(results), key)

        self._reread_rows_until_conclusive(evidence, read, prove, glimpses=self._pair.logs_rows)
        for key in sorted(evidence.different, key=_natural_sort_key)[:DIFFERING_KEYS_SHOWN_MAX]:
            names = ", ".join(queries.columns[at].name for at in evidence.different[key])
            how = {0: "is missing", 1: "is extra"}.get(evidence.absent_at.get(key, -1))
            self._verdict.keys.append(f"{queries.format_key_as_condition(key)} {how or f'differs in {names}'}")
        return not evidence.different

    def _are_keyless_rows_equal(self, queries: ChecksumQueryBuilder, chunk: str) -> bool:
        """Return whether the rows matching `chunk` are equal on both servers, in a table without a key. The rows are
        compared as checksums of hash buckets.

        An update moves a row to another bucket. With row-based logging, an update of a wrong row stops the replica, so
        the row cannot go unnoticed. With statement-based logging it could, so equal buckets count only if rows were
        merely added during the comparison.
        """
        latest: _RowValuesByKey = {}
        has_lost_rows = False

        def read() -> list[_RowValuesByKey]:
            nonlocal has_lost_rows
            query = queries.bucket_checksums_query(queries.restrict_to_buckets_sql(chunk, evidence.undecided))
            rows = [_index_rows_by_key(result, 1) for result in self._pair.run(self._substitute_table_names(query))]
            for bucket in evidence.undecided:
                new = rows[1].get(bucket, (0, 0))
                old, latest[bucket] = latest.get(bucket, new), new
                has_lost_rows |= new != old and new[0] <= old[0]
            return [{key: (totals,) for key, totals in each.items()} for each in rows]

        deadline = time.monotonic() + _INCONCLUSIVE_RETRY_SECONDS_MAX
        while time.monotonic() < deadline:
            latest, has_lost_rows = {}, False
            buckets: list[Any] = [(number,) for number in range(HASH_BUCKET_COUNT)]
            evidence = RowDifferenceEvidence(buckets, 1, logs_rows=self._pair.logs_rows)
            self._reread_rows_until_conclusive(evidence, read, lambda: None, glimpses=False)
            if evidence.different or self._pair.logs_rows or not has_lost_rows:
                return not evidence.different
            is_small = sum(count for count, _ in latest.values()) <= _LOCKED_ROWS_MAX
            query = queries.bucket_checksums_query(chunk)
            if is_small and (results := self._query_with_source_rows_locked(query, waits=False)):
                return not _find_differing_rows(results, 1)
        raise _InconclusiveComparisonError(
            "the table has no unique key, and writes that are logged as statements keep changing its rows"
        )

    def _reread_rows_until_conclusive(
        self,
        evidence: RowDifferenceEvidence[IndexKeyValues],
        read: Callable[[], list[_RowValuesByKey]],
        prove: Callable[[], None],
        *,
        glimpses: bool,
    ) -> None:
        """Call `read` repeatedly and add the rows to `evidence`, until all rows are proven equal on both servers or one
        is proven different. From the fourth read on, also call `prove`, which locks rows at the source.

        Raises _UndecidedError if no row is decided for a long time.
        """

        def glimpse() -> None:
            evidence.add_unsynchronized_read(read())

        samples, fruitless, left, advanced_at = 0, 0, len(evidence.undecided), time.monotonic()
        while evidence.undecided and not evidence.different:
            rows, is_quiet = self._pair.read_after_catch_up(read, glimpse if glimpses and samples else None)
            if not (is_quiet and self._pair.has_commit_awaiting_semi_sync()):
                evidence.add_sample(rows, is_quiet=is_quiet)
            samples, fruitless = samples + 1, fruitless + 1
            if samples > 3 and not evidence.different:
                prove()
            if len(evidence.undecided) < left:
                fruitless, left, advanced_at = 0, len(evidence.undecided), time.monotonic()
            elif (
                fruitless > _SAMPLES_WITHOUT_PROGRESS_MAX
                and time.monotonic() > advanced_at + _INCONCLUSIVE_RETRY_SECONDS_MAX
            ):
                raise _InconclusiveComparisonError(
                    "some rows change faster than the replica catches up, so they cannot be "
                    "compared at a common GTID position"
                )
            else:
                _sleep_random_interval()

    def _query_with_source_rows_locked(self, query: str, *, waits: bool) -> list[QueryResultRows] | None:
        """Run `query` on both compared servers while its rows are locked against writes at the source, and return both
        results. Return None if the rows cannot be locked.

        `waits` allows waiting for a lock. It may be true only for the lookup of one row by its primary key, because
        waiting for one lock while holding another can cause a deadlock.
        """
        if self._pair.source is None:
            return None
        dialect, queries = self._pair.source.get_sql_dialect(), self._substitute_table_names(query)
        has_nowait = dialect.version >= ((10, 3) if dialect.is_mariadb else (8,))
        if self._engines <= {"MYISAM", "ARIA", "MEMORY"}:
            locking = [self._substitute_table_names(f"LOCK TABLES {ChecksumQueryBuilder.TABLE} READ")[1], queries[1]]
        elif self._engines == {"INNODB"} and (waits or has_nowait):
            clause = "LOCK IN SHARE MODE" if waits or dialect.is_mariadb else "FOR SHARE"
            locking = ["BEGIN", f"{queries[1]} {clause}{'' if waits else ' NOWAIT'}"]
        else:
            return None
        return self._pair.query_with_source_rows_locked(locking, queries)

    def _substitute_table_names(self, query: str) -> list[str]:
        return [query.replace(ChecksumQueryBuilder.TABLE, table.sql) for table in self._names]


def _index_rows_by_key(result: QueryResultRows, key_width: int) -> _RowValuesByKey:
    return {row[:key_width]: row[key_width:] for row in result}


def _find_differing_rows(results: Sequence[QueryResultRows], key_width: int) -> _RowValuesByKey:
    """Compare several results of the same query, and return the rows that differ or are missing in some result. The
    first `key_width` columns identify a row, and each key maps to the largest of its value tuples.
    """
    keyed = [_index_rows_by_key(result, key_width) for result in results]
    return {
        key: max(each[key] for each in keyed if key in each)
        for key in set().union(*keyed)
        if len({each.get(key) for each in keyed}) > 1
    }


def _natural_sort_key(key: IndexKeyValues) -> list[tuple[int, str]]:
    return [(len(value or ""), value or "") for value in key]


def _sleep_random_interval() -> None:
    """Sleep for a random 5 to 50 ms between repeated reads of a row, so that the reads do not always coincide with an
    application's periodic writes.
    """
    time.sleep(random.uniform(0.005, 0.05))  # noqa: S311


class _State(NamedTuple):
    position: tuple[int, int]
    """Rises whenever values are drawn, also in a sequence that descends or cycles."""
    options: dict[str, Any]


def follow_sequence(pair: ComparedServerPair, queries: Sequence[str]) -> Literal["reached", "unknown", "unexplained"]:
    """Wait until the replica's sequence has reached the position that the source's has now.

    `queries` select the sequence's row at each server. `unexplained` means that no running statement can account for a
    difference, so the row can be compared like any other.
    """
    if pair.source is None or pair.source not in pair.servers:
        return "unexplained"
    at = pair.servers.index(pair.source)

    def read_replica() -> _State:
        pair.catch_up()
        return _read_state(pair.servers[1 - at], queries[1 - at])

    first, goal = read_replica(), _read_state(pair.source, queries[at])
    if first.options != goal.options or first.position > goal.position:
        return "unexplained"
    seen_at = time.monotonic()
    while True:
        waited = time.monotonic() - seen_at
        ages = [age for (age,) in pair.source.rows(_STATEMENT_AGES_SQL) if age >= waited]
        latest = read_replica()
        if latest.position >= goal.position:
            return "reached"
        if not ages:
            return "unexplained" if pair.sees_sessions and latest == first else "unknown"
        if min(ages) > _STATEMENT_SECONDS_MAX:
            return "unknown"
        time.sleep(_POLL_SECONDS)


def _read_state(server: AdminServerConnection, query: str) -> _State:
    (row,) = server.ask(query)
    direction = -1 if row["increment"] < 0 else 1
    return _State((row.pop("cycle_count"), direction * row.pop("next_not_cached_value")), row)


def sample_weight(*, is_quiet: bool) -> int:
    """Return how many ordinary reads one read of both servers is worth when proving that their rows differ. A read
    during which the source committed nothing (`is_quiet`) is worth more, because replication lag cannot have affected
    it.
    """
    return _IDLE_SOURCE_SAMPLE_WEIGHT if is_quiet else 1


@dataclass(slots=True)
class _ColumnValueHistory:
    """The values seen in repeated reads of one column of one row on the two compared servers, used to tell a real
    difference from replication lag.
    """

    values_seen_per_server: tuple[set[Hashable], set[Hashable]] = field(default_factory=lambda: (set(), set()))
    last_sampled_values: tuple[Hashable, Hashable] | None = None
    mismatches: int = 0
    """How often the two servers had different values in this column at the same GTID position. A read during which the
    source committed nothing counts several times.
    """

    def record_value_pair(self, values: tuple[Hashable, Hashable]) -> None:
        for seen, value in zip(self.values_seen_per_server, values, strict=True):
            if len(seen) >= _REMEMBERED_VALUES_MAX:
                seen.pop()
            seen.add(value)

    @property
    def has_shown_equal_values(self) -> bool:
        return not self.values_seen_per_server[0].isdisjoint(self.values_seen_per_server[1])

    @property
    def differs_despite_lag(self) -> bool:
        """Whether the two compared servers have never shown the same value in this column of this row, and replication
        lag cannot explain that.

        Lag is ruled out if one server's value never changes, or if the values often differ at the same GTID position.
        The latter detects one wrong row in a checksum over rows that are frequently written.
        """
        is_constant = min(map(len, self.values_seen_per_server)) == 1
        return not self.has_shown_equal_values and (is_constant or self.mismatches >= SAMPLES_TO_PROVE_DIFFERENCE)


class RowDifferenceEvidence[K: Hashable]:
    """Collects repeated reads of rows that looked different, and decides whether they really differ.

    Each column is judged separately, so a busy counter cannot hide a wrong value in the same row.

    If the source logs rows, a value is equal once both servers have shown it, even at different times, because each
    change overwrites the replica's value with the source's. If the source logs statements, a counter that is off by one
    passes through the same values as a correct counter, so only a match at a common position counts.
    """

    def __init__(self, keys: Iterable[K], width: int, *, logs_rows: bool) -> None:
        self._logs_rows = logs_rows
        self._weight = 0
        self.undecided = {key: {at: _ColumnValueHistory() for at in range(width)} for key in keys}
        self.different: dict[K, list[int]] = {}
        """The indexes of the differing columns of each row that is known to differ."""
        self.absent_at: dict[K, int] = {}
        """For a row that only one server has, the index (0 or 1) of the server that lacks the row."""

    def add_sample(self, rows: Sequence[ValuesByRowKey[K]], *, is_quiet: bool) -> None:
        """Add one read of the undecided rows from both compared servers, taken after both had caught up with the
        source, and decide any row that is now proven equal or different. `is_quiet` means that the source committed
        nothing during the read.
        """
        self._weight += sample_weight(is_quiet=is_quiet)
        self.add_unsynchronized_read(rows)
        for key, cells in list(self.undecided.items()):
            for at, cell in list(cells.items()):
                values = _values_at_both_servers(rows, key, at)
                if is_quiet or values == cell.last_sampled_values:
                    if values[0] == values[1]:
                        del cells[at]
                    else:
                        cell.mismatches += sample_weight(is_quiet=is_quiet)
                cell.last_sampled_values = values
            wrong = [at for at, cell in cells.items() if cell.differs_despite_lag]
            if not cells or (wrong and self._weight >= SAMPLES_TO_PROVE_DIFFERENCE):
                self._record_row_verdict(rows, key, wrong)

    def add_unsynchronized_read(self, rows: Sequence[ValuesByRowKey[K]]) -> None:
        """Add one read of the undecided rows from both compared servers, taken without waiting for replication. With
        row-based logging, such a read can prove a column equal, but it never proves a difference.
        """
        for key, cells in self.undecided.items():
            for at, cell in list(cells.items()):
                cell.record_value_pair(_values_at_both_servers(rows, key, at))
                if self._logs_rows and cell.has_shown_equal_values:
                    del cells[at]

    def add_locked_read(self, rows: Sequence[ValuesByRowKey[K]], key: K) -> None:
        """Decide whether the row `key` differs between the two servers from a single read, which is conclusive because
        the row was locked on the source meanwhile.
        """
        pairs = {at: _values_at_both_servers(rows, key, at) for at in self.undecided[key]}
        self._record_row_verdict(rows, key, [at for at, (own, other) in pairs.items() if own != other])

    def _record_row_verdict(self, rows: Sequence[ValuesByRowKey[K]], key: K, wrong: list[int]) -> None:
        del self.undecided[key]
        if wrong:
            self.different[key] = wrong
            if (key in rows[0]) != (key in rows[1]):
                self.absent_at[key] = int(key in rows[0])


def _values_at_both_servers[K: Hashable](
    rows: Sequence[ValuesByRowKey[K]], key: K, at: int
) -> tuple[Hashable, Hashable]:
    own, other = (each[key][at] if key in each else None for each in rows)
    return own, other
