"""Finds the first transaction in the binlog that may have been committed after a given time.

Commit times need not increase through the binlog, so a transaction is skipped without being read only if the relay
received it before the given time.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.recover.search.commit_times import (
    is_file_clearly_after_time,
    is_file_fully_committed_by,
    latest_commit_time,
    read_transaction_times,
)
from kingbus.recover.search.cutoff_warnings import RecoveryCutoffWarningBuilder
from kingbus.recover.search.file_scan import BinlogFileBatchCursor, batch_has_transaction_start
from kingbus.relay.log.served_rows import ARCHIVED_BATCH_INDEX_BASE, IndexedBatchMetadata, ReadableBinlog
from kingbus.relay.log.walk import BinlogFileBatchIterator

NEAR_BYTES: Final = 16 << 20
"""A search by time bisects a binlog file until the remaining range is at most this many bytes, and then reads the
events in order.
"""
SCAN_PAST_CUTOFF_BYTES_MAX: Final = 16 << 20
SCAN_PAST_CUTOFF_BATCHES_MAX: Final = 4096
"""After finding where a point-in-time recovery stops, the search reads at most this many further bytes and batches of
events, to warn about transactions with earlier timestamps.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FirstTransactionAfterTime:
    """The first transaction that may have been committed after a requested time. `file` is the index of its binlog file
    in the searched list, `row` is its batch of events, `index_in_batch` is its index in that batch, and `position` is
    its binlog position.
    """

    file: int
    file_cursor: BinlogFileBatchCursor
    row: IndexedBatchMetadata
    index_in_batch: int
    position: int


class CommitTimeSearch:
    """Searches the binlog files for transactions by commit time. Files are identified by their index in `files`, and
    times are in microseconds.
    """

    def __init__(self, log: ReadableBinlog) -> None:
        self._log = log
        self.files = list(log.state.files)

    async def find_first_committed_after(
        self, limit: int, warning_builder: RecoveryCutoffWarningBuilder | None = None
    ) -> FirstTransactionAfterTime | None:
        """Find the first transaction that may have been committed after the time `limit` (microseconds), or None.

        The earlier transactions that are read on the way are passed to `warning_builder`, which builds the warning
        about ambiguous commit times.
        """
        for number in await self.files_with_commits_after(limit):
            file = self.files[number]
            scan = BinlogFileBatchCursor(self._log, file)
            near = await self.bisect_file_by_time(file, limit)
            while (row := await scan.advance_to_next_batch()) is not None:
                if row.index < near or not batch_has_transaction_start(row):
                    continue
                batch = await scan.read_batch(row)
                times = read_transaction_times(batch, row.batch_row.packets, file=file)
                is_later = times.latest_commit_time > limit
                place = int(is_later.argmax()) if is_later.any() else len(is_later)
                if warning_builder is not None:
                    warning_builder.record_included_transactions(batch, times, place)
                if place < len(is_later):
                    position = batch.get_event_binlog_position(int(batch.transaction_packets[place]))
                    return FirstTransactionAfterTime(
                        file=number, file_cursor=scan, row=row, index_in_batch=place, position=position
                    )
        return None

    async def scan_past_cutoff_for_earlier_times(
        self, later: FirstTransactionAfterTime, warning_builder: RecoveryCutoffWarningBuilder
    ) -> None:
        """Scan up to SCAN_PAST_CUTOFF_BYTES_MAX past a recovery's cut-off for transactions with earlier timestamps, and
        record them in `warning_builder`, so that the user can be warned.
        """
        first, size, rows = later.row.first, 0, 0
        for file in self.files[later.file :]:
            if not first and is_file_clearly_after_time(file, warning_builder.limit):
                return
            walk = BinlogFileBatchIterator(self._log, file, first=first)
            while (row := await walk.next_batch_metadata()) is not None:
                if batch_has_transaction_start(row):
                    batch = await walk.read_batch(row)
                    times = read_transaction_times(batch, row.batch_row.packets, file=file)
                    place = batch.count_transactions_before(later.position) if first else 0
                    if place < len(times.commit_time):
                        warning_builder.record_excluded_transactions(batch, times, place)
                size, rows = size + row.batch_row.bytes, rows + 1
                if size >= SCAN_PAST_CUTOFF_BYTES_MAX or rows >= SCAN_PAST_CUTOFF_BATCHES_MAX:
                    return
            first = 0

    async def files_with_commits_after(self, limit: int) -> list[int]:
        """Return the indexes in `self.files` of the binlog files that may contain a transaction committed after the
        time `limit` (microseconds).
        """
        following = [*self.files[1:], None]
        left = [
            number
            for number, file in enumerate(self.files)
            if not is_file_fully_committed_by(file, following[number], limit)
        ]
        # If the relay did not record when it received the preceding binlog file, that file's timestamps are trusted
        # only if the first transaction after it was also committed by `limit`. Otherwise search that file too.
        while (
            left
            and left[0]
            and not self.files[left[0] - 1].last_received
            and await self._first_commit_is_after(self.files[left[0]], limit)
        ):
            left.insert(0, left[0] - 1)
        return left

    async def _first_commit_is_after(self, file: FileRow, limit: int) -> bool:
        """Return whether the first transaction in the binlog file may have been committed after the time `limit`. Also
        return True if the file has no transactions.
        """
        walk = BinlogFileBatchIterator(self._log, file)
        while (row := await walk.next_batch_metadata()) is not None:
            if batch_has_transaction_start(row):
                times = read_transaction_times(await walk.read_batch(row), row.batch_row.packets, file=file)
                return bool(times.latest_commit_time[0] > limit)
        return True

    async def bisect_file_by_time(self, file: FileRow, limit: int) -> int:
        """Bisect a binlog file to find where a search for transactions committed after `limit` can start. Return a Raft
        log index before which there are none, or 0 to start at the file's beginning.

        The bisection uses the times at which the relay received the events, because commit times need not increase
        through the file. An archived file can only be read in order, and is not bisected.
        """
        low, high, index = file.start_position, file.end_position, 0
        while file.first_index < ARCHIVED_BATCH_INDEX_BASE and high - low > NEAR_BYTES:
            middle = (low + high) // 2
            row = await self._log.find_row(file, middle)
            if row is None:
                break
            batch = await self._log.read_batch(row)
            received = batch.batch_metadata.received_time
            # Skip the first half only if the events' own timestamps are early enough too. If the source's clock is
            # fast, those transactions must be read, so that the warning about an uncertain recovery end can name them.
            if received and latest_commit_time(max(received, batch.batch_metadata.last_time)) <= limit:
                low, index = middle, row.index
            else:
                high = middle
        return index
