"""Searches the local and archived binlog files for transactions, oldest first, and finds out whether the prepared XA
transactions among them were later committed or rolled back.

Files and batches of events are skipped if their indexed GTIDs, times or content summaries rule out a match. The rest is
read and searched in threads, about a megabyte at a time.

The binlog records the changes of an XA transaction at XA PREPARE. XA COMMIT or XA ROLLBACK is a separate, later
transaction that shares only the XID, and afterwards the XID may be reused.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import numpy as np
import trio

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import ALL_TABLES, QUERY_EVENT_TYPES, parse_query_event
from kingbus.recover.search.commit_times import MICROSECONDS_PER_SECOND, is_file_clearly_after_time
from kingbus.recover.search.criteria import FoundTransaction, SearchCriteria
from kingbus.recover.search.descriptions import TableMapCache
from kingbus.recover.search.file_scan import BinlogFileBatchCursor
from kingbus.recover.search.prefilter import CandidateEventFinder, may_contain_search_match
from kingbus.recover.search.renames import TableRenameTracker
from kingbus.recover.search.scanner import BinlogFileSearcher, iter_event_data
from kingbus.recover.search.stop_position import build_time_before_binlog_error
from kingbus.recover.search.time_search import CommitTimeSearch
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError, ReadableBinlog
from kingbus.relay.log.walk import BinlogFileBatchIterator, FilteredBinlogScanner, ScanProgress
from kingbus.relay.state.contents import copy_protobuf_message

XA_PREPARED_OUTCOME: Final = "prepared"
XA_COMMITTED_OUTCOME: Final = "committed"
XA_ROLLED_BACK_OUTCOME: Final = "rolled back"

_XA_SEARCH_CRITERIA: Final = SearchCriteria(text="XA")
_OUTCOME_BY_XA_VERB: Final = {("XA", "COMMIT"): XA_COMMITTED_OUTCOME, ("XA", "ROLLBACK"): XA_ROLLED_BACK_OUTCOME}

_XaCommitOrRollback = tuple[int, str, str]
"""An XA COMMIT or XA ROLLBACK in the log: its position, its XID in lower case, and the outcome."""


class TransactionSearch:
    """One search of the binlog for at most `limit` transactions that match `criteria`. Transactions that arrive after
    the search began are not searched.
    """

    def __init__(
        self, log: ReadableBinlog, criteria: SearchCriteria, *, limit: int, follows_renames: bool = False
    ) -> None:
        self.left = limit
        self.unnamed = 0
        """The number of transactions that were left out of a search by connection id only because their events do not
        record a connection id.
        """
        self.cut: list[str] = []
        """The transactions that may have been missed, because a statement was too long to be searched whole."""
        self._log = log
        self._criteria = criteria
        self._end = log.state.visible.place
        self._tables = TableMapCache()
        self._follows = follows_renames and any(it.name != ALL_TABLES for it in criteria.tables)
        self._renames: TableRenameTracker | None = None
        self._range: tuple[Sequence[FileRow], int] | None = None
        self._steps: FilteredBinlogScanner | None = None
        self._scanner: tuple[FileRow, BinlogFileSearcher] | None = None

    @property
    def scan_progress(self) -> ScanProgress:
        return ScanProgress(read=0, size=0) if self._steps is None else self._steps.progress

    @property
    def rename_scan_error(self) -> str:
        """The error that interrupted the scan of the binlog for renames of the searched tables, or "" if there was no
        error.
        """
        return self._renames.unread if self._renames else ""

    async def step(self) -> Sequence[FoundTransaction] | None:
        """Search the next part of the binlog, and return the matching transactions. Return None once the whole binlog
        is searched or the result limit is reached.

        Raises PurgedWhileReadingError and SnapshotInstallingError.
        """
        found: Sequence[FoundTransaction] | None = None
        with self._log.guard_long_read():
            self._steps = self._steps or await self._prepare_binlog_iterator()
            found = await self._search_next_binlog_section(self._steps) if self._steps else ()
        return found  # noqa: RET504 - `guard_long_read` may end the block early and raise

    async def _prepare_binlog_iterator(self) -> FilteredBinlogScanner | None:
        """Choose the binlog files to search, and return an iterator over their relevant parts.
        Return None while the preliminary scan for table renames is unfinished; each call advances that scan by one
        step.
        """
        files, first = self._range = self._range or await self._choose_binlog_files_to_search()
        if self._follows and files:
            start = files[0].ordinal
            if self._renames is None:
                rest = [each for each in self._log.state.files if each.ordinal > start]
                walk = partial(FilteredBinlogScanner, self._log, [files[0], *rest], end=self._end, first=first)
                self._renames = TableRenameTracker(self._log, self._criteria, walk)
            if await self._renames.step():
                return None
            self._criteria = self._renames.criteria
            files = [each for each in files if self._renames.file_may_contain_match(each.ordinal)]
            first = first if self._renames.file_may_contain_match(start) else 0
        return FilteredBinlogScanner(self._log, files, self._should_read_binlog_section, end=self._end, first=first)

    async def _choose_binlog_files_to_search(self) -> tuple[Sequence[FileRow], int]:
        """Return the binlog files that may contain the searched GTIDs and time range, and the Raft log index at which
        to start reading the first of these files.
        """
        moments, criteria = CommitTimeSearch(self._log), self._criteria
        files, first = moments.files, 0
        if criteria.gtids is not None:
            files = await self._files_with_gtids(files, criteria.gtids)
        if criteria.until is not None:
            files = [each for each in files if not is_file_clearly_after_time(each, criteria.until)]
        if criteria.since is not None:
            numbers = await moments.files_with_commits_after(criteria.since - 1)
            left = {moments.files[each].ordinal for each in numbers}
            files = [each for each in files if each.ordinal in left]
            if files:
                first = await moments.bisect_file_by_time(files[0], criteria.since - 1)
        # Copy the metadata of the last binlog file, which changes in place. If that file's beginning is purged during
        # the scan for table renames, the later read notices the purge by comparing with this copy.
        return [*files[:-1], *map(copy_protobuf_message, files[-1:])], first

    async def _files_with_gtids(self, files: Sequence[FileRow], gtids: GtidSet) -> list[FileRow]:
        """Return the binlog files that contain at least one of `gtids`.

        The search bisects on each file's Previous-GTIDs set: these sets only grow, so all files between two sets with
        equally many of `gtids` can be skipped.
        """
        state = self._log.state
        counts = {len(files): gtids.intersect(state.executed).count()}

        async def had(number: int) -> int:
            """Return how many of the searched GTIDs precede the binlog file with index `number`."""
            if number not in counts:
                # Let other tasks run, because decoding one GTID set can take ten milliseconds.
                await trio.lowlevel.checkpoint()
                before = GtidSet.decode(state.previous_gtids(files[number]))
                counts[number] = gtids.intersect(before).count()
            return counts[number]

        found, ranges = [], [(0, len(files))]
        while ranges:
            first, last = ranges.pop()
            if first == last or await had(first) == await had(last):
                continue
            if last - first == 1:
                found.append(files[first])
                continue
            middle = (first + last) // 2
            ranges += [(middle, last), (first, middle)]
        return found

    def _should_read_binlog_section(self, gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        wanted = self._criteria.gtids
        return (wanted is None or gtids.overlaps(wanted)) and may_contain_search_match(self._criteria, contents)

    async def _search_next_binlog_section(self, steps: FilteredBinlogScanner) -> Sequence[FoundTransaction] | None:
        step = await steps.next() if self.left > 0 else None
        if step is None or not step.rows_and_batches:
            return None if step is None else ()
        if self._scanner is None or self._scanner[0] is not step.file:
            at = self._renames.get_criteria_at_binlog_position if self._renames else None
            self._scanner = (step.file, BinlogFileSearcher(step.file, self._criteria, self._tables, at))
        scanner = self._scanner[1]
        found = await self._log.in_thread(partial(_find_matches_in_batches, scanner, step.rows_and_batches, self.left))
        self.left -= len(found)
        self.unnamed, scanner.unnamed = self.unnamed + scanner.unnamed, 0
        self.cut += scanner.cut
        scanner.cut.clear()
        if scanner.is_past:
            steps.skip_to_next_file()
        return found


def _find_matches_in_batches(
    scanner: BinlogFileSearcher, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]], limit: int
) -> list[FoundTransaction]:
    found: list[FoundTransaction] = []
    for row, batch in parts:
        found += scanner.scan_batch(row, batch, limit - len(found))
        if len(found) >= limit:
            break
    return found


async def find_transactions_around_time(
    log: ReadableBinlog, moment: int
) -> tuple[FoundTransaction | None, FoundTransaction | None]:
    """Find the last transaction committed up to the Unix time `moment` (microseconds), and the first transaction after
    that time.

    Raises RecoveryStopPointNotFoundError if nothing was committed by then, and also PurgedWhileReadingError and
    SnapshotInstallingError.
    """
    before: FoundTransaction | None = None
    after: FoundTransaction | None = None
    with log.guard_long_read():
        moments = CommitTimeSearch(log)
        later = await moments.find_first_committed_after(moment)
        number, start = len(moments.files), None
        if later is not None:
            number, scan = later.file, later.file_cursor
            start = await scan.previous_transaction_start(later.row, later.index_in_batch)
            after = await _describe_transaction_at(log, moments.files[number], later.row, later.position)
        file = moments.files[min(number, len(moments.files) - 1)] if moments.files else None
        while start is None and number:
            number -= 1
            file = moments.files[number]
            scan = BinlogFileBatchCursor(log, file)
            while await scan.advance_to_next_batch() is not None:
                pass
            start = await scan.last_transaction_start()
        if start is None or file is None:
            raise build_time_before_binlog_error(moment / MICROSECONDS_PER_SECOND, moments.files)
        before = await _describe_transaction_at(log, file, *start)
    return before, after


async def _describe_transaction_at(
    log: ReadableBinlog, file: FileRow, row: IndexedBatchMetadata, position: int
) -> FoundTransaction | None:
    """Read and summarize the transaction that begins at the binlog `position`, within the batch of events that `row`
    describes. Return None if no transaction begins there.
    """
    walk = BinlogFileBatchIterator(log, file, first=row.first)
    scanner = BinlogFileSearcher(walk.file, SearchCriteria(position=position), TableMapCache())
    while (each := await walk.next_batch_metadata()) is not None:
        batch = await walk.read_batch(each)
        found = await log.in_thread(partial(scanner.scan_batch, each, batch, 1))
        if found:
            return found[0]
    return None


async def resolve_xa_outcomes(log: ReadableBinlog, every: Sequence[FoundTransaction]) -> list[FoundTransaction]:
    """Return the search results `every`, with `xa_outcome` set to committed, rolled back or prepared for each XA
    transaction. The results must be in binlog order.

    The binlog is read from the first XA transaction until every XA COMMIT or XA ROLLBACK is found. Errors of reading
    the binlog are passed on.
    """
    result = [replace(found, xa_outcome=XA_PREPARED_OUTCOME) if found.xid else found for found in every]
    ahead = deque(at for at, found in enumerate(every) if found.xid)
    if not ahead:
        return result
    first, files = every[ahead[0]], list(log.state.files)
    numbers = {file.served_name: number for number, file in enumerate(files)}
    if first.file not in numbers:
        raise PurgedWhileReadingError(f"{first.file} was purged while it was read")
    prepared: dict[str, int] = {}
    steps = FilteredBinlogScanner(
        log, files[numbers[first.file] :], _may_have_xa_commit_or_rollback, position=first.position
    )
    with log.guard_long_read():
        while (ahead or prepared) and (step := await steps.next()) is not None:
            number = numbers[step.file.served_name]
            for position, xid, outcome in await log.in_thread(
                partial(_find_xa_commits_and_rollbacks, step.file, step.rows_and_batches)
            ):
                while ahead:
                    found = every[ahead[0]]
                    if (numbers[found.file], found.position) > (number, position):
                        break
                    prepared[found.xid.lower()] = ahead.popleft()
                if (at := prepared.pop(xid, None)) is not None:
                    result[at] = _with_xa_outcome(every[at], outcome)
    return result


def _may_have_xa_commit_or_rollback(_gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
    # When looking for XA COMMIT and XA ROLLBACK, ignore ROWS_QUERY and ANNOTATE_ROWS events, because these statements
    # change no rows and never appear there.
    return may_contain_search_match(_XA_SEARCH_CRITERIA, contents and replace(contents, has_annotation_events=False))


def _with_xa_outcome(found: FoundTransaction, outcome: str) -> FoundTransaction:
    if outcome == XA_ROLLED_BACK_OUTCOME:
        return replace(found, xa_outcome=outcome, kind="", rows=0, changes={})
    return replace(found, xa_outcome=outcome)


def _find_xa_commits_and_rollbacks(
    file: FileRow, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]
) -> list[_XaCommitOrRollback]:
    crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
    relevant = CandidateEventFinder(_XA_SEARCH_CRITERIA, crc_bytes=crc_bytes)
    ends = []
    for row, batch in parts:
        packets = relevant.find_candidate_packets(batch, row.batch_row.packets)
        assert packets is not None, "the criteria have a text"
        for packet in packets[np.isin(batch.event_types[packets], list(QUERY_EVENT_TYPES))].tolist():
            event, _, _ = next(iter_event_data(batch, packet, packet + 1, crc_bytes=crc_bytes))
            try:
                statement = parse_query_event(event)
            except MalformedEventError:
                continue
            if outcome := _OUTCOME_BY_XA_VERB.get((statement.verb, statement.object_kind)):
                ends.append(
                    (batch.get_event_binlog_position(packet), statement.savepoint_name_or_xa_id.lower(), outcome)
                )
    return ends
