"""Reads parts of the binlog for an undo, from the node's local storage or from the archive: given byte ranges of one
file, or the transactions from a given position on that may change given tables.

No such transaction is missed. Compressed transactions, and transactions that span several batches of events, are kept
without being examined. So is every transaction logged as an SQL statement, which may change any table through a view, a
trigger or a function.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.prefilter import CandidateEventFinder, may_contain_search_match
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.served_batch import DecodedEventBatch, extract_leading_event_bytes
from kingbus.relay.log.served_rows import IndexedBatchMetadata, ReadableBinlog, clip_batch_to_visible_end
from kingbus.relay.log.walk import BinlogFileBatchIterator, FilteredBinlogScanner, ScanProgress


class RangeNotStoredError(KingbusError):
    """The requested byte range of a binlog file is neither in the node's local storage nor in the archive."""


async def read_file_ranges(
    log: ReadableBinlog, file: FileRow, ranges: Sequence[tuple[int, int]], take: Callable[[bytes], Awaitable[None]]
) -> None:
    """Read each (start, stop) byte range of a binlog file, and pass the bytes to the callback `take`.

    The ranges must be in ascending order, and each must start at an event boundary. Nearby ranges may be joined in one
    call. Raises RangeNotStoredError, and any error of reading the binlog.
    """
    data, data_at = b"", 0
    parts: list[bytes] = []
    with log.guard_long_read():
        walk = await BinlogFileBatchIterator.starting_at_position(log, file, ranges[0][0] if ranges else 0)
        for start, stop in ranges:
            at = start
            while at < stop:
                if data_at <= at < data_at + len(data):
                    parts.append(data[at - data_at : stop - data_at])
                    at += len(parts[-1])
                    continue
                if parts:
                    await take(b"".join(parts))
                    parts.clear()
                row = await walk.next_batch_metadata()
                if row is None or data_at > at:
                    raise RangeNotStoredError(f"position {at} of {file.served_name} is not in the log or the archive")
                if at == start and row.batch_row.end_position < start:
                    continue
                batch = await walk.read_batch(row)
                data_at = batch.first_byte_position if batch.event_start_mask.any() else data_at + len(data)
                packets = clip_batch_to_visible_end(row, log.state.visible).batch_row.packets
                data = await log.in_thread(partial(extract_leading_event_bytes, batch, packets))
        if parts:
            await take(b"".join(parts))


class AcceptedGapError(KingbusError):
    """The transactions after a position are incomplete, because a gap was accepted without GTIDs."""


class BinlogChunk(NamedTuple):
    """A run of raw event bytes from one binlog file, with the progress of the scan. The bytes may end in the middle of
    an event.
    """

    data: bytes
    has_checksums: bool
    scan_progress: ScanProgress


async def read_table_transactions(
    log: ReadableBinlog,
    first: FileRow,
    position: int,
    tables: Sequence[QualifiedTableName],
    take: Callable[[BinlogChunk], Awaitable[None]],
) -> None:
    """Read the binlog from `position` in the file `first` to the end, and pass the events of all transactions that may
    change `tables` to the callback `take`.

    If `tables` is empty, all transactions are passed. Errors of reading the binlog are passed on. Raises
    AcceptedGapError at a gap without GTIDs, which nothing else would show to the caller.
    """
    wanted = [SearchCriteria(tables=(each,)) for each in tables]

    def needs(_gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        if not wanted or contents is None or contents.may_contain_word(b""):
            return True
        return any(may_contain_search_match(each, contents) for each in wanted)

    files = [each for each in log.state.files if each.ordinal >= first.ordinal]
    after_gap = next((each for each in files[1:] if each.follows_gap), None)
    if after_gap is not None:
        files = [each for each in files if each.ordinal < after_gap.ordinal]
    steps = FilteredBinlogScanner(log, files, needs, position=position)
    pickers: dict[int, _TableTransactionExtractor] = {}
    with log.guard_long_read():
        while (step := await steps.next()) is not None:
            ordinal, has_checksums = step.file.ordinal, bool(step.file.start.checksum_algorithm)
            if ordinal not in pickers:
                start = position if ordinal == first.ordinal else 0
                pickers = {ordinal: _TableTransactionExtractor(wanted, start, crc_bytes=CRC_BYTES * has_checksums)}
            pick = partial(pickers[ordinal].extract_matching_event_bytes, step.rows_and_batches)
            data = await log.in_thread(pick) if step.rows_and_batches else b""
            await take(BinlogChunk(data, has_checksums, steps.progress))
    if after_gap is not None:
        raise AcceptedGapError(
            f"the transactions of an accepted gap are missing before binlog file {after_gap.served_name}",
            hint=f"the later transactions begin at {after_gap.served_name}:{after_gap.start_position}",
        )


class _TableTransactionExtractor:
    """Extracts from one binlog file the raw events of the transactions that may change given tables. Pass the file's
    batches of events in order. The code may run in a thread.
    """

    def __init__(self, wanted: Sequence[SearchCriteria], position: int, *, crc_bytes: int) -> None:
        self._filters = [CandidateEventFinder(each, crc_bytes=crc_bytes) for each in wanted]
        self._of_any_table = CandidateEventFinder(SearchCriteria(), crc_bytes=crc_bytes)
        self._position = position
        self._keeps_last = False

    def extract_matching_event_bytes(self, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]) -> bytes:
        return b"".join(self._extract_events_from_batch(batch, row.batch_row.packets) for row, batch in parts)

    def _extract_events_from_batch(self, batch: DecodedEventBatch, count: int) -> bytes:
        starts = batch.transaction_packets[batch.transaction_packets < count]
        # Compute for each packet which transaction it belongs to, counting from 1. The number 0 stands for a
        # transaction that began in an earlier batch of events.
        owners = np.searchsorted(starts, np.arange(count), side="right")
        keeps = np.full(len(starts) + 1, not self._filters)
        for each in self._filters:
            keeps[owners[each.find_candidate_packets(batch, count)]] = True
        keeps[owners[self._of_any_table.find_candidate_statements(batch, count)]] = True
        keeps[-1] |= count == batch.count and batch.batch_metadata.ends_in_transaction
        keeps[0] = self._keeps_last and (batch.batch_metadata.begins_in_transaction or not self._filters)
        keeps[1 : 1 + batch.count_transactions_before(self._position)] = False
        self._keeps_last = bool(keeps[-1])
        return extract_leading_event_bytes(batch, count, only=keeps[owners]) if keeps[owners].any() else b""
