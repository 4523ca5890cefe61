"""Compares a sample of a restored server's rows with the binlog, to check that the server's data matches its GTID set.

A row must equal the after-image of its last change within the GTID set, and the before-image of its first change beyond
the set. If a statement may have changed rows without row events, no rows are sampled from the affected tables.

A row that merely differs proves little, because a source may write with binary logging disabled. Only a row that
matches the binlog at another position shows that the GTID set is wrong.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import dropwhile, groupby
from typing import Final

from kingbus.base.api_types import RecoveryPlanData
from kingbus.base.texts import escape_and_truncate, format_count_with_noun
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid_set, iter_gtid_strings
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.history import StoredBinlogApiClient
from kingbus.recover.mistakes.log.changes import row_changes_of_event
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.found import BinlogSearchResult
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.lookups import (
    TYPES_INEXACT_IN_LOGICAL_BACKUP,
    RestoredServerRowLookup,
    RowBeforeAndAfter,
    shorten_literal_for_comparison,
)
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.mistakes.values.exact_rows import UNLOGGED_COLUMN_LITERAL, SqlLiteralRowImage
from kingbus.recover.plan.roll_forward import find_missing_gtids, parse_single_gtid
from kingbus.recover.run.checks import GTID_SET_CHARS_MAX, reset_binlog_and_gtids_statements
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from kingbus.recover.search.question import SEARCH_RESULTS_MAX, transactions

SAMPLED_TRANSACTIONS_MAX: Final = 500
SAMPLED_BINLOG_BYTES_MAX: Final = 1 << 20
"""How many bytes of binlog are read on each side of a restored server's GTID position, to collect sample rows for
checking the server's data.
"""
SAMPLED_KEYLESS_TABLE_SIZE_ROWS_MAX: Final = 50_000
"""A table without a unique key is included in the spot check of a restored server only if it has at most this many
rows, because each lookup scans the table.
"""
_EXAMINED_MISMATCHES_MAX: Final = 50

SAMPLED_TABLES_MAX: Final = 50
SAMPLED_ROWS_PER_TABLE_MAX: Final = 200
"""The maximum number of rows per table that are taken from the binlog to spot-check a restored server. The limit
applies separately before and after the server's GTID position.
"""
SAMPLED_KEYLESS_TABLE_ROWS_MAX: Final = 10
"""The maximum number of rows that are spot-checked on a restored server for a table without a unique key. The limit is
low because each lookup scans the table.
"""
_ROW_VERSIONS_KEPT_MAX: Final = 8
_SAMPLED_UNCOMPRESSED_BYTES_MAX: Final = 8 << 20
"""The maximum number of uncompressed binlog bytes from which sample rows are taken. The limit is needed because a
compressed transaction may expand to many times its stored size.
"""

RowKey = tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RowSampleResult:
    """The result of comparing sample rows of a restored server with the binlog: how many rows and tables were compared,
    and how many of those rows differ.
    """

    compared_row_count: int = 0
    compared_table_count: int = 0
    rows_from_executed_gtids: int = 0
    """How many of the sample rows that were compared with the restored server were taken from transactions in the
    server's executed GTID set.
    """
    differ: int = 0
    example_difference: str = ""
    is_gtid_set_wrong: bool = False
    """Whether the rows show that the server's GTID set is wrong: the server lacks the last change in its set, or has a
    change from a later transaction.
    """
    first_unapplied_transaction: BinlogSearchResult | None = None
    """The first transaction beyond the server's GTID set that the server has provably not applied, judging by a row
    with a unique key.
    """

    def __str__(self) -> str:
        return (
            f"{format_count_with_noun(self.compared_row_count, 'row')} of "
            f"{format_count_with_noun(self.compared_table_count, 'table')}"
        )

    @property
    def difference_summary(self) -> str:
        return (
            f"{self.differ:,} of {self.compared_row_count:,} compared rows "
            f"differ from the log: {self.example_difference}"
        )


def _find_newest_transactions(history: StoredBinlogApiClient, gtids: GtidSet) -> tuple[list[BinlogSearchResult], bool]:
    """Find the newest `SAMPLED_TRANSACTIONS_MAX` transactions of the GTID set `gtids`, in binlog order. Also return
    whether some of them fall into a range for which the relay has no binlog files.
    """
    ends = GtidSet()
    for uuid, tag, first, last in gtids.runs():
        ends.add(uuid, tag, max(first, last - SAMPLED_TRANSACTIONS_MAX + 1), last)
    if ends.count() >= SEARCH_RESULTS_MAX:
        return [], False
    found, has_gap = history.find_oldest_in_gtid_set(ends, limit=SEARCH_RESULTS_MAX)
    return found[-SAMPLED_TRANSACTIONS_MAX:], has_gap


def _make_row_sampler(target: RestoredServer, wanted: Callable[[QualifiedTableName], bool]) -> BinlogRowSampler:
    """Create a binlog reader that samples row images of the `wanted` tables, for comparison with the restored server.
    Large tables without a unique key are omitted.
    """

    def shape_of(table: QualifiedTableName) -> TableStructure | None:
        found = target.read_table_structure(table) if wanted(table) else None
        structure = None if found is None else table_structure_with_lookup_key(found)
        is_cheap = structure and (
            structure.key_index_name or target.has_at_most_rows(table, SAMPLED_KEYLESS_TABLE_SIZE_ROWS_MAX)
        )
        return structure if is_cheap else None

    return BinlogRowSampler(shape_of, is_mariadb=target.dialect.is_mariadb)


def _can_row_indicate_binlog_position(target: RestoredServer, row: ExpectedRowState) -> bool:
    """Tell whether a sampled row can show which binlog position the restored server as a whole is at.

    A row of a non-transactional table cannot: a backup copies MyISAM tables at a different moment than the rest, and
    CLONE does not copy them at all.
    """
    return row.table_structure.table not in target.without_transactions


def find_provably_unapplied_gtids(
    history: StoredBinlogApiClient, target: RestoredServer, holes: GtidSet, upto: GtidSet
) -> GtidSet:
    """Of the transactions `holes`, which are missing from a restored server's GTID set, return those whose changes are
    provably absent from its data too.

    `upto` is the server's GTID set including `holes`. The proof is a row that the transaction changed, and that still
    has its earlier values on the server although the binlog never restores them.
    """
    found, has_gap = _find_newest_transactions(history, upto)
    found = list(dropwhile(lambda hit: not holes.contains(parse_single_gtid(hit["gtid"])), found))
    if has_gap or len(_newest_within_byte_limit(found)) < len(found):
        return GtidSet()
    logged = _make_row_sampler(target, lambda _: True)
    logged.is_later = True
    history.stream_transactions(found, logged)
    shown = GtidSet()
    for row in filter(logged.are_later_changes_known, filter(is_row_presence_provable, logged)):
        changes = transactions(",".join(row.later_change_gtids))
        if (
            row.table_structure.key_index_name
            and _can_row_indicate_binlog_position(target, row)
            and holes.contains(changes)
        ):
            if shown.contains(changes) or _matches_other_row_version(target, row):
                continue
            if all(_match_row_images_on_server(target, [(row, row.expected_row_image)])):
                shown.update(changes)
    return shown


def compare_sample_with_binlog(
    history: StoredBinlogApiClient,
    target: RestoredServer,
    plan: RecoveryPlanData,
    at: GtidSet,
    wanted: Callable[[QualifiedTableName], bool],
) -> RowSampleResult:
    """Check a restored server against its GTID set `at`, by comparing sample rows of the `wanted` tables with the row
    events just before and after that position. Nothing is changed.
    """
    logged = _make_row_sampler(target, wanted)
    for left_out in plan["left_out_at"].values():
        logged.unsure.update(iter_gtid_strings(GtidSet.parse(left_out)))
    end = GtidSet.parse(plan["end"])
    received = history.fetch_received_gtids().subtract(GtidSet.parse(plan["given_up"]))
    ahead = find_missing_gtids(at, received)
    earlier, has_gap = _find_newest_transactions(history, received.subtract(ahead))
    history.stream_transactions([] if has_gap else _newest_within_byte_limit(earlier), logged)
    later, has_gap = history.find_oldest_in_gtid_set(ahead, limit=SAMPLED_TRANSACTIONS_MAX)
    # If the relay lacks some later binlog files, sample only the transactions up to the recovery's target. The recovery
    # plan has already confirmed that those are all available.
    if has_gap:
        later = [hit for hit in later if not find_missing_gtids(end, parse_single_gtid(hit["gtid"]))]
    logged.is_later, logged.unsure = True, set()
    history.stream_transactions(_oldest_within_byte_limit(later), logged)
    return _compare_sample_with_server(target, logged, end, later)


def _newest_within_byte_limit(found: Sequence[BinlogSearchResult]) -> Sequence[BinlogSearchResult]:
    size = 0
    for at in reversed(range(len(found))):
        size += found[at]["size"]
        if size > SAMPLED_BINLOG_BYTES_MAX:
            return found[at + 1 :]
    return found


def _oldest_within_byte_limit(found: Sequence[BinlogSearchResult]) -> list[BinlogSearchResult]:
    """Return the oldest of the transactions `found` that fit into `SAMPLED_BINLOG_BYTES_MAX` bytes, cutting the last
    one short if necessary. That is enough to sample rows from.
    """
    parts: list[BinlogSearchResult] = []
    room = SAMPLED_BINLOG_BYTES_MAX
    for hit in found:
        if room > 0:
            parts.append({**hit, "size": min(hit["size"], room)})
            room -= hit["size"]
    return parts


def _compare_sample_with_server(
    target: RestoredServer, logged: BinlogRowSampler, end: GtidSet, later: Sequence[BinlogSearchResult]
) -> RowSampleResult:
    rows = list(filter(is_row_presence_provable, logged))
    answers = _match_row_images_on_server(target, [(row, row.expected_row_image) for row in rows])
    wrong = [row for row, is_right in zip(rows, answers, strict=True) if not is_right]
    keyed = (
        row for row in logged if row.table_structure.key_index_name and _can_row_indicate_binlog_position(target, row)
    )
    newest = max(
        (row for row in keyed if row.change_sequence_number), key=lambda row: row.change_sequence_number, default=None
    )
    telling = [
        row
        for row in wrong
        if _can_row_indicate_binlog_position(target, row)
        and (
            row is newest
            or (row.is_from_later_transaction and not find_missing_gtids(end, parse_single_gtid(row.gtid)))
        )
    ]
    moved = next((row for row in telling[-_EXAMINED_MISMATCHES_MAX:] if _matches_other_row_version(target, row)), None)
    unapplied = {row.gtid for row in rows if row.is_from_later_transaction and row.table_structure.key_index_name}
    return RowSampleResult(
        first_unapplied_transaction=None if wrong else next((it for it in later if it["gtid"] in unapplied), None),
        compared_row_count=len({(row.table_structure.table, row.key) for row in rows}),
        compared_table_count=len({row.table_structure.table for row in rows}),
        rows_from_executed_gtids=sum(not row.is_from_later_transaction for row in rows),
        differ=len({(row.table_structure.table, row.key) for row in wrong}),
        example_difference=_describe_row_difference(moved or wrong[0], is_moved=moved is not None) if wrong else "",
        is_gtid_set_wrong=moved is not None,
    )


def _match_row_images_on_server(
    target: RestoredServer, images: Sequence[tuple[ExpectedRowState, SqlLiteralRowImage]]
) -> Iterator[bool]:
    """Yield for each pair of a sampled row and a row image whether the restored server has that row with exactly those
    values. An empty image matches if the row does not exist on the server.
    """
    for structure, group in groupby(images, lambda each: each[0].table_structure):
        lookup = RestoredServerRowLookup(
            target.query_with_long_timeout, structure if structure.key_index_name else replace(structure, key=())
        )
        rows = [(RowBeforeAndAfter(row_lookup_column_values(row, image), [], 1), bool(image)) for row, image in group]
        missing = {id(row) for row in lookup.find_unrestored_rows(row for row, _ in rows)}
        yield from (exists != (id(row) in missing) for row, exists in rows)


def _matches_other_row_version(target: RestoredServer, row: ExpectedRowState) -> bool:
    return any(_match_row_images_on_server(target, [(row, image) for image in row.other_versions]))


def _describe_row_difference(row: ExpectedRowState, *, is_moved: bool) -> str:
    if is_moved:
        how = "already has the change of" if row.is_from_later_transaction else "lacks the change of"
        how = f"{how} {row.gtid}"
    else:
        how = f"is not as {row.gtid} {'found' if row.is_from_later_transaction else 'left'} it"
    return (
        f"the row {escape_and_truncate(', '.join(row.key), 100)} of "
        f"{escape_and_truncate(str(row.table_structure.table))} {how}"
    )


def require_sampled_rows_match_gtids(
    sample: RowSampleResult, status: RestoredServerStatus, start: GtidSet, backup: GtidSet
) -> None:
    """Raise RestoredServerError if the rows sampled from the restored server belong to another binlog position than its
    GTID set `start`.

    `backup` is the GTID set of the named backup, or `start` if no backup was named.
    """
    if not sample.is_gtid_set_wrong:
        return
    hint = (
        "name the backup that it holds: --backup PATH or --backup-gtids SET. If that is this one, "
        "it is not of one moment, like a dump that took no snapshot: restore another backup"
    )
    if find_missing_gtids(backup, start):
        statements = "; ".join(reset_binlog_and_gtids_statements(status, backup))
        hint = f"if the backup was loaded again, on the server: {statements}; and repeat the command"
    raise RestoredServerError(
        "the server's rows are not those of its GTID set "
        f"{escape_and_truncate(format_gtid_set(start), GTID_SET_CHARS_MAX)}. {sample.difference_summary}",
        hint=hint,
    )


@dataclass(slots=True, kw_only=True)
class ExpectedRowState:
    """The values that one row must have on the restored server, according to a row event of the transaction `gtid`.

    An empty `expected_row_image` means that the row must not exist.
    """

    table_structure: TableStructure
    key: RowKey
    expected_row_image: SqlLiteralRowImage
    gtid: str
    is_from_later_transaction: bool
    """Whether the restored server's GTID set lacks the transaction `gtid`. If so, the expected values are that
    transaction's before-image, and otherwise its after-image.
    """
    change_sequence_number: int = 0
    """A counter that orders the sampled row changes which the restored server has already executed: a higher number is
    a more recent change. It is 0 for a change that the server has not executed.
    """
    other_versions: list[SqlLiteralRowImage] = field(default_factory=list)
    """Other values that the binlog shows for this row, nearest in time first: older values if the restored server has
    executed the transaction `gtid`, and otherwise newer values. A server that has one of them is not at its claimed
    GTID position.
    """
    later_change_gtids: list[str] = field(default_factory=list)
    """The GTIDs of the transactions that change this row after the restored server's GTID position, one for each row
    image in `other_versions`.
    """


class BinlogRowSampler(TransactionReader):
    """Collects sample rows from the binlog, for checking that a restored server's data matches its GTID set.

    First feed the transactions just before the server's GTID position, then set `is_later` and feed the transactions
    after it. `shape_of` returns a table's definition on the server, or None if the table is not to be compared. The
    methods raise MalformedEventError.
    """

    def __init__(self, shape_of: Callable[[QualifiedTableName], TableStructure | None], *, is_mariadb: bool) -> None:
        super().__init__()
        self.is_later = False
        self.unsure: set[str] = set()
        """The GTIDs that the server counts as executed but whose changes it may legitimately lack, because an earlier
        recovery skipped them.
        """
        self._count = 0
        self._shape_of = shape_of
        self._structures: dict[QualifiedTableName, TableStructure | None] = {}
        self._columns: dict[QualifiedTableName, list[ColumnDefinition]] = {}
        self._decoders = RowDecoderCache(self._columns, is_mariadb=is_mariadb)
        self._earlier: dict[QualifiedTableName, dict[RowKey, ExpectedRowState]] = {}
        self._later: dict[QualifiedTableName, dict[RowKey, ExpectedRowState]] = {}
        self._hidden: set[QualifiedTableName] = set()
        self._is_over = False
        self._bytes = 0

    def feed(self, data: bytes) -> None:
        if not self._is_over:
            super().feed(data)

    def end_transaction(self) -> None:
        """Do nothing at the end of a transaction. Unlike the base class, accept an incomplete last event, because the
        binlog sample is cut off at a byte limit.
        """

    def __iter__(self) -> Iterator[ExpectedRowState]:
        for side in (self._later, self._earlier):
            for rows in side.values():
                yield from rows.values()

    def are_later_changes_known(self, row: ExpectedRowState) -> bool:
        """Tell whether `row.other_versions` lists every change that the sampled transactions after the restored
        server's GTID position made to this row. A statement-format change or a size limit can make the list incomplete.
        """
        is_hidden = self._is_over or any(map(row.table_structure.table.may_be_same_table, self._hidden))
        return not is_hidden and len(row.other_versions) < _ROW_VERSIONS_KEPT_MAX

    def _handle_event(self, event: bytes) -> None:
        type_ = event[EVENT_TYPE_OFFSET]
        self._bytes += len(event)
        if self._bytes > _SAMPLED_UNCOMPRESSED_BYTES_MAX or type_ == EventType.INCIDENT:
            self._exclude_all_tables_from_sample()
        if not self._is_over:
            super()._handle_event(event)

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        # Discard the sampled rows if a statement makes them unreliable. A change that is logged as a statement may
        # affect any table, rows before a ROLLBACK may be void, and the rows of an XA transaction take effect only at a
        # later XA COMMIT.
        is_blind = statement.effect is StatementEffect.WRITES or statement.may_change_unlisted_tables
        if is_blind or statement.verb in {"XA", "ROLLBACK"}:
            self._exclude_all_tables_from_sample()
        elif statement.effect > StatementEffect.ADMINISTERS:
            for table in statement.tables:
                self._exclude_table_from_sample(table)

    def _exclude_all_tables_from_sample(self) -> None:
        self._bytes, self._is_over = 0, self.is_later
        if not self.is_later:
            self._earlier.clear()

    def _exclude_table_from_sample(self, table: QualifiedTableName) -> None:
        if self.is_later:
            self._hidden.add(table)
        else:
            for each in list(filter(table.may_be_same_table, self._earlier)):
                del self._earlier[each]

    def _cached_table_structure(self, table: QualifiedTableName) -> TableStructure | None:
        if table not in self._structures and len(self._columns) < SAMPLED_TABLES_MAX:
            structure = self._structures[table] = self._shape_of(table)
            if structure is not None:
                self._columns[table] = list(structure.columns)
        return self._structures.get(table)

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        if (
            any(map(table.may_be_same_table, self._hidden))
            or (structure := self._cached_table_structure(table)) is None
        ):
            return
        try:
            decoder = self._decoders.decoder_for_table_map(table, table_map)
            (rows,) = decoder.decode_row_events([event])
        except NotReproducibleInSqlError, MalformedEventError:
            self._exclude_table_from_sample(table)
            return
        names = [column.name.lower() for column in decoder.columns]
        places = [names.index(name) for name in structure.key]
        for before, after in row_changes_of_event(rows):
            old, new = (tuple(each[at] for at in places if each) for each in (before, after))
            if "" in (*old, *new) or self.gtid in self.unsure:
                self._exclude_table_from_sample(table)
                return
            if old == new:
                self._record_sampled_row(structure, old, before, after)
                continue
            if old:
                self._record_sampled_row(structure, old, before, [])
            if new:
                self._record_sampled_row(structure, new, [], after)

    def _record_sampled_row(
        self, structure: TableStructure, key: RowKey, before: SqlLiteralRowImage, after: SqlLiteralRowImage
    ) -> None:
        gtid = self.gtid
        room = SAMPLED_ROWS_PER_TABLE_MAX if structure.key_index_name else SAMPLED_KEYLESS_TABLE_ROWS_MAX
        if self.is_later:
            rows = self._later.setdefault(structure.table, {})
            if key not in rows and len(rows) < room:
                rows[key] = ExpectedRowState(
                    table_structure=structure,
                    key=key,
                    expected_row_image=before,
                    gtid=gtid,
                    is_from_later_transaction=True,
                )
            if key in rows and len(rows[key].other_versions) < _ROW_VERSIONS_KEPT_MAX:
                rows[key].other_versions.append(after)
                rows[key].later_change_gtids.append(gtid)
            return
        rows = self._earlier.setdefault(structure.table, {})
        known = rows.pop(key, None)
        others = [before, *(known.other_versions if known else ())][:_ROW_VERSIONS_KEPT_MAX]
        self._count += 1
        rows[key] = ExpectedRowState(
            table_structure=structure,
            key=key,
            expected_row_image=after,
            gtid=gtid,
            is_from_later_transaction=False,
            change_sequence_number=self._count,
            other_versions=others,
        )
        if len(rows) > room:
            del rows[next(iter(rows))]


def table_structure_with_lookup_key(structure: TableStructure) -> TableStructure | None:
    """Return the table's definition with a `key` that can match binlog rows to the rows of a restored server, or None
    if no columns are suitable.

    A suitable column is never changed by an unlogged foreign key cascade, and survives a logical dump exactly, unlike
    FLOAT or JSON. If the table's unique key is unsuitable, all suitable columns serve as the key, and `key_index_name`
    is empty.
    """
    unsure = {each.name.lower() for each in structure.columns if each.type in TYPES_INEXACT_IN_LOGICAL_BACKUP}
    unsure |= _columns_set_by_cascades(structure)
    if structure.key and unsure.isdisjoint(structure.key):
        return structure
    names = (each.name.lower() for each in structure.columns if not (each.is_generated or each.is_hidden))
    key = tuple(name for name in names if name not in unsure)
    return replace(structure, key=key, key_index_name="") if key else None


def is_row_presence_provable(row: ExpectedRowState) -> bool:
    """Tell whether the binlog proves that a sampled row must be present, or must be absent, on the restored server.

    A cascading delete is not logged, and may have removed the row unnoticed. In a table without a unique key only
    presence can be proved, because a deleted row may have a duplicate.
    """
    if not (row.table_structure.key_index_name or row.expected_row_image):
        return False
    may_vanish = any(key.on_delete_rule not in {"", "SET NULL"} for key in row.table_structure.foreign_keys_to_parents)
    return not may_vanish or bool(row.expected_row_image) == row.is_from_later_transaction


def row_lookup_column_values(row: ExpectedRowState, image: SqlLiteralRowImage) -> SqlLiteralRowImage:
    """Return the column values with which to look up the row image `image` on the restored server.

    If the image is empty because the row does not exist, only the key's values are filled in. Columns that a foreign
    key cascade may change are left out.
    """
    key = dict(zip(row.table_structure.key, row.key, strict=True))
    unlogged = _columns_set_by_cascades(row.table_structure)
    names = [each.name.lower() for each in row.table_structure.columns if not each.is_hidden]
    values = image or [key.get(name, UNLOGGED_COLUMN_LITERAL) for name in names]
    return [
        UNLOGGED_COLUMN_LITERAL if name in unlogged else shorten_literal_for_comparison(value)
        for name, value in zip(names, values, strict=True)
    ]


def _columns_set_by_cascades(structure: TableStructure) -> set[str]:
    """Return the columns that foreign key actions, such as SET NULL, may change."""
    setting = (
        key
        for key in structure.foreign_keys_to_parents
        if key.on_update_rule or key.on_delete_rule not in {"", "CASCADE"}
    )
    return {name for key in setting for name in key.columns}
