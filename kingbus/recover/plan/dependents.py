"""Searches the relay's binlog, including archived files, for transactions that depend on the transactions which a
point-in-time recovery skips (`--without`).

Only transactions that touch the affected tables are read event by event. The module `dependence` decides whether each
of them is dependent.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import numpy as np
import trio

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.payload import TransactionPayloadDecompressor
from kingbus.mysql.binlog.payload import is_event_untruncated as is_whole_inside
from kingbus.mysql.statements.statement import ALL_TABLES, CHANGE_KIND_DDL, QualifiedTableName
from kingbus.recover.plan.dependence import (
    MANY_GTIDS_PLACEHOLDER,
    DependencyCertainty,
    DependencyTracer,
    TransactionDependency,
    TransitiveDependencyTracer,
)
from kingbus.recover.plan.left_out import has_too_many_gtids_to_list
from kingbus.recover.plan.roll_forward import SKIPPED_GTIDS_LISTED_MAX
from kingbus.recover.search.commit_times import read_transaction_times
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.prefilter import CandidateEventFinder, may_contain_search_match
from kingbus.recover.search.scanner import TRANSACTIONS_PER_GIL_RELEASE, iter_event_data
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, ReadableBinlog
from kingbus.relay.log.walk import BatchFilterPredicate, FilteredBinlogScanner

SEARCHED_TABLES_MAX: Final = 20
"""When a recovery's skipped transactions affect more than this many tables, the search for dependent transactions reads
every transaction. That is then cheaper than filtering the binlog once for each table.
"""
_INDIRECT_SEARCH_SECONDS_MAX: Final = 60.0

_Gtid = tuple[bytes, str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class DependentTransaction:
    """A later transaction that depends, or may depend, on a transaction that the recovery skips.
    `time` is its commit time in microseconds.
    """

    gtid: str
    time: int
    dependency: TransactionDependency


@dataclass(slots=True, kw_only=True)
class DependentTransactions:
    """The GTIDs of the later transactions that depend on the transactions which a recovery skips (`dependent`), or
    whose result may differ without them (`doubtful`).

    `first_transactions` has details of the first few of each kind, in binlog order.
    """

    dependent: GtidSet = field(default_factory=GtidSet)
    doubtful: GtidSet = field(default_factory=GtidSet)
    first_transactions: list[DependentTransaction] = field(default_factory=list)
    skipped_table_changes: Sequence[tuple[str, QualifiedTableName]] = ()


async def find_dependent_transactions(
    log: ReadableBinlog,
    left_out: GtidSet,
    end: BinlogStopPosition,
    *,
    listed_max: int,
    only: TablePatterns | None = None,
) -> DependentTransactions:
    """Find the later transactions that depend on `left_out`, the transactions that a point-in-time recovery skips. The
    binlog is searched up to `end`, where the recovery stops.

    Raises PurgedWhileReadingError, SnapshotInstallingError and ArchiveStorageError.
    """
    reader = _DependencySearchScanner(left_out, end.executed, listed_max, DependencyTracer(only))
    await scan_binlog_from_gtids(log, left_out, end, reader.may_have_relevant_transactions, reader.feed_batches)
    reader.finalize_results()
    return reader.found


async def find_transitive_dependents(
    log: ReadableBinlog,
    left_out: GtidSet,
    end: BinlogStopPosition,
    only: TablePatterns | None = None,
    *,
    may_have_ddl: bool = True,
) -> GtidSet:
    """Return the GTIDs of all transactions up to `end` that depend on the skipped transactions `left_out`, directly or
    through other dependent transactions. An operator can skip these too.

    Return an empty set if there are too many to list, or if the search takes too long.
    """
    chain = GtidSet()

    def needs(gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        return not has_too_many_gtids_to_list(reader.found.dependent) and reader.may_have_relevant_transactions(
            gtids, contents
        )

    with trio.move_on_after(_INDIRECT_SEARCH_SECONDS_MAX):
        # Add the dependent transactions found so far to the skipped transactions and search again, until no new
        # dependent transaction appears. This usually takes two passes.
        while not has_too_many_gtids_to_list(chain):
            reader = _DependencySearchScanner(
                left_out.union(chain), end.executed, SKIPPED_GTIDS_LISTED_MAX, TransitiveDependencyTracer(only)
            )
            await scan_binlog_from_gtids(log, left_out, end, needs, reader.feed_batches)
            reader.finalize_results()
            if not reader.found.dependent:
                return chain
            if not may_have_ddl and any(
                (each.dependency.kind, each.dependency.certainty) == (CHANGE_KIND_DDL, DependencyCertainty.DEPENDENT)
                for each in reader.found.first_transactions
            ):
                break
            chain.update(reader.found.dependent)
    return GtidSet()


async def scan_binlog_from_gtids(
    log: ReadableBinlog,
    gtids: GtidSet,
    end: BinlogStopPosition | None,
    needs: BatchFilterPredicate,
    take: Callable[[FileRow, Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]], None],
) -> None:
    """Read the binlog from the first transaction in `gtids` up to `end` (or to the newest event), and call `take` in a
    worker thread with the batches of events.

    Parts of the binlog are skipped if the predicate `needs` rejects their GTID set and content summary.
    """
    if not gtids:
        return
    state, has_begun = log.state, False

    def needs_from_first(own: GtidSet, contents: BinlogContentSummary | None) -> bool:
        nonlocal has_begun
        has_begun = has_begun or own.overlaps(gtids)
        return has_begun and needs(own, contents)

    first = state.find_start_file_for_gtids(state.executed.subtract(gtids))
    files = [each for each in state.files if first is None or first.ordinal <= each.ordinal]
    steps = FilteredBinlogScanner(log, files, needs_from_first, end=(end.ordinal, end.position) if end else None)
    with log.guard_long_read():
        while (step := await steps.next()) is not None:
            if step.rows_and_batches:
                await log.in_thread(partial(take, step.file, step.rows_and_batches))


class _DependencySearchScanner:
    """Picks from batches of binlog events the transactions that a recovery skips or that touch the same tables, and
    passes their events to a `DependencyTracer`. This class does no I/O, so it can run in a worker thread.
    """

    def __init__(self, left_out: GtidSet, applied: GtidSet, listed_max: int, tracer: DependencyTracer) -> None:
        self.found = DependentTransactions()
        self.left_out = left_out
        self._are_many = has_too_many_gtids_to_list(left_out)
        self._applied = applied
        self._room = dict.fromkeys((DependencyCertainty.DOUBTFUL, DependencyCertainty.DEPENDENT), listed_max)
        self._tracer = tracer
        self._crc_bytes = 0
        self._payload: TransactionPayloadDecompressor | None = None
        # Remember the last transaction of the previous batch of events, with its commit time, because it may continue
        # in the next batch.
        self._last: tuple[_Gtid, int] | None = None
        self._open: tuple[_Gtid, int, TransactionDependency] | None = None

    def may_have_relevant_transactions(self, gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        wanted = self._build_search_criteria()
        if wanted is None or contents is None or gtids.overlaps(self.left_out):
            return True
        return any(may_contain_search_match(each, contents) for each in wanted)

    def _build_search_criteria(self) -> list[SearchCriteria] | None:
        """Return search criteria that match the transactions which write or mention a table affected by the skipped
        transactions. Return None if every transaction must be read, because too many or unknown tables are affected.
        """
        tables = self._tracer.tables
        if len(tables) > SEARCHED_TABLES_MAX or any(each.schema == ALL_TABLES for each in tables):
            return None
        named = (SearchCriteria(text=each.name) for each in tables if each.name != ALL_TABLES)
        return [*(SearchCriteria(tables=(each,)) for each in tables), *named]

    def feed_batches(self, file: FileRow, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]) -> None:
        self._crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        for row, batch in parts:
            self._feed_batch(file, batch, row.batch_row.packets)

    def finalize_results(self) -> None:
        self._finish_transaction()
        self.found.skipped_table_changes = list(self._tracer.left_out_changes)

    def _feed_batch(self, file: FileRow, batch: DecodedEventBatch, count: int) -> None:
        """Pass to the `DependencyTracer` the transactions in the first `count` packets of a batch of binlog events that
        the recovery skips, or that may depend on skipped transactions.

        The transactions that begin in this batch are numbered from 1. Number 0 stands for the rest of the previous
        batch's last transaction.
        """
        starts: list[int] = batch.transaction_packets[batch.transaction_packets < count].tolist()
        bounds, times = [0, *starts, count], read_transaction_times(batch, count, file=file).commit_time.tolist()

        def transaction(part: int) -> tuple[_Gtid, int] | None:
            gtid = batch.last_gtid_before_packet(bounds[part] + 1) if part else None
            return self._last if gtid is None else (gtid, times[part - 1])

        done, known = -1, -1
        while known != len(self._tracer.tables):
            known = len(self._tracer.tables)
            for turn, part in enumerate(self._list_relevant_transactions(batch, count, starts, after=done)):
                if turn % TRANSACTIONS_PER_GIL_RELEASE == 0:
                    # Release the GIL regularly in this worker thread, because the event loop's thread would otherwise
                    # have to wait 5 ms each time it needs the GIL.
                    time.sleep(0)
                if (begun := transaction(part)) is not None and self._begin_transaction_if_relevant(*begun):
                    self._feed_packet_range(batch, bounds[part], bounds[part + 1])
                done = part
                if known != len(self._tracer.tables):
                    break
        self._last = transaction(len(starts))

    def _list_relevant_transactions(
        self, batch: DecodedEventBatch, count: int, starts: list[int], *, after: int
    ) -> list[int]:
        """List the transactions in a batch of binlog events that the recovery skips, or that may touch the same tables
        as skipped transactions. Each is given as its sequence number within the batch, and only numbers above `after`
        are listed.
        """
        wanted = self._build_search_criteria()
        if wanted is None:
            return list(range(after + 1, len(starts) + 1))
        found = set(self._skipped_parts_of_batch(batch, count))
        if self._open is not None and self._last is not None and self._open[0] == self._last[0]:
            found.add(0)
        for criteria in wanted:
            packets = CandidateEventFinder(criteria, crc_bytes=self._crc_bytes).find_candidate_packets(batch, count)
            packets = np.arange(count) if packets is None else packets
            found.update(np.searchsorted(starts, packets, side="right").tolist())
        return sorted(each for each in found if each > after)

    def _skipped_parts_of_batch(self, batch: DecodedEventBatch, count: int) -> Iterator[int]:
        part = 1
        for uuid, tag, first, last in batch.list_gtid_ranges_before(count):
            if uuid and self.left_out.overlaps_range(uuid, tag, first, last):
                for number in range(first, last + 1):
                    if self.left_out.contains_gtid(uuid, tag, number):
                        yield part + number - first
            part += last - first + 1

    def _begin_transaction_if_relevant(self, gtid: _Gtid, committed: int) -> bool:
        """Tell the dependency tracer that the transaction `gtid` begins, unless it is already the current transaction.
        Return False if its events need not be read, because it has no GTID or lies after the point where the recovery
        stops.
        """
        if self._open is not None and self._open[0] == gtid:
            return True
        self._finish_transaction()
        if not (gtid[0] and self._applied.contains_gtid(*gtid)):
            return False
        name = ""
        if self.left_out.contains_gtid(*gtid):
            name = MANY_GTIDS_PLACEHOLDER if self._are_many else format_gtid(*gtid)
        self._open = gtid, committed, self._tracer.begin_transaction(left_out=name)
        return True

    def _finish_transaction(self) -> None:
        was, self._open, self._payload = self._open, None, None
        if was is None or not was[2].certainty:
            return
        gtid, committed, finding = was
        is_dependent = finding.certainty is DependencyCertainty.DEPENDENT
        (self.found.dependent if is_dependent else self.found.doubtful).add(*gtid, gtid[2])
        if self._room[finding.certainty]:
            self._room[finding.certainty] -= 1
            self.found.first_transactions.append(
                DependentTransaction(gtid=format_gtid(*gtid), time=committed, dependency=finding)
            )

    def _feed_packet_range(self, batch: DecodedEventBatch, first: int, stop: int) -> None:
        for data, begins, is_whole in iter_event_data(batch, first, stop, crc_bytes=self._crc_bytes):
            if begins:
                is_payload = data[4] == EventType.TRANSACTION_PAYLOAD
                self._payload = TransactionPayloadDecompressor() if is_payload else None
            if self._payload is not None:
                self._trace_compressed_payload(self._payload, data)
            elif begins:
                self._tracer.trace_event(data, is_whole=is_whole)

    def _trace_compressed_payload(self, payload: TransactionPayloadDecompressor, part: bytes) -> None:
        try:
            for event in payload.take(part):
                self._tracer.trace_event(event, is_whole=is_whole_inside(event))
        except MalformedEventError:
            self._payload = None
            self._tracer.record_unreadable_event()
