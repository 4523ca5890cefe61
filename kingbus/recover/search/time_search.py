"""Finds the first transaction in the binlog that may have been committed after a given time, and checks whether the
commit times around it make the cut-off of a point-in-time recovery uncertain.

Commit times need not increase through the binlog, so a transaction is skipped without being read only if the relay
received it before the given time.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

import numpy as np

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import format_gtid
from kingbus.recover.search.commit_times import (
    MICROSECONDS_PER_SECOND,
    BoolArray,
    TransactionTimes,
    is_file_clearly_after_time,
    is_file_fully_committed_by,
    latest_commit_time,
    read_transaction_times,
)
from kingbus.recover.search.file_scan import BinlogFileBatchCursor, batch_has_transaction_start
from kingbus.relay.log.served_batch import DecodedEventBatch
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

_ARRIVAL_MICROSECONDS_MAX: Final = 250_000
"""How long a commit may take to reach a relay that is caught up."""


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


@dataclass(frozen=True, slots=True)
class _TimedTransaction:
    """One transaction in a batch of binlog events, with its commit times. `index_in_batch` counts the transactions that
    start in that batch, from 0.
    """

    event_batch: DecodedEventBatch
    batch_commit_times: TransactionTimes
    index_in_batch: int

    @property
    def gtid(self) -> str:
        named = self.event_batch.last_gtid_before_packet(
            int(self.event_batch.transaction_packets[self.index_in_batch]) + 1
        )
        return format_gtid(*named) if named is not None and named[0] else ""

    def format_cli_option(self, name: str) -> str:
        return f"`{name} {self.gtid}`" if self.gtid else "another time"

    def __str__(self) -> str:
        times, at = self.batch_commit_times, self.index_in_batch
        time, logged, first = (int(times.commit_time[at]), int(times.logged_commit_time[at]), int(times.first[at]))
        parts = [_format_time(time)]
        if times.latest_commit_time[at] != time:
            parts.append(f"at the latest {_format_time(int(times.latest_commit_time[at]))}")
        if times.was_replicated_to_source[at]:
            parts.append(f"committed on the original server at {_format_time(first)}")
        elif first != logged:
            parts.append(f"begun {_format_time(first)}")
        if logged != time:
            parts.append(f"logged as {_format_time(logged)}")
        return f"{self.gtid or 'a transaction without a GTID'} ({', '.join(parts)})"


class RecoveryCutoffWarningBuilder:
    """Collects evidence that a point-in-time recovery to the time `limit` may include or exclude the wrong
    transactions, so that the user can be warned.

    Pass the transactions before the recovery's stopping point, and then some after that point, in binlog order.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._last: _TimedTransaction | None = None
        # If the last transactions before the recovery's cut-off have logged timestamps later than the requested time
        # (`limit`), this is the first of them. They may be included wrongly.
        self._ahead: _TimedTransaction | None = None
        self._next: _TimedTransaction | None = None
        # If the first transactions after the recovery's cut-off may have been committed by the requested time
        # (`limit`), this is the last of them. They may be excluded wrongly.
        self._behind: _TimedTransaction | None = None
        # This is a transaction further past the recovery's cut-off that may have been committed by the requested time
        # (`limit`), although a transaction before it was not.
        self._stray: _TimedTransaction | None = None
        self._is_past = False
        # This is true if the search did not examine the last transaction before the cut-off (`_last`), because that
        # transaction was known to be committed before the requested time.
        self._is_skipped = False

    def record_included_transactions(self, batch: DecodedEventBatch, times: TransactionTimes, count: int) -> None:
        """Record the first `count` transactions of a batch of binlog events as included in a point-in-time recovery,
        and note whether the last of them have timestamps after the requested time.
        """
        if not count:
            return
        self._last = _TimedTransaction(batch, times, count - 1)
        is_ahead = np.maximum(times.logged_commit_time, times.first)[:count] > self.limit
        ahead = _count_leading_true(is_ahead[::-1])
        if ahead < count or self._ahead is None:
            self._ahead = _TimedTransaction(batch, times, count - ahead) if ahead else None

    def record_last_included_transaction(self, batch: DecodedEventBatch, times: TransactionTimes) -> None:
        """Record the last transaction of a batch of binlog events as the last transaction that a point-in-time recovery
        includes, unless that transaction is already recorded.
        """
        last = _TimedTransaction(batch, times, len(times.commit_time) - 1)
        if self._last is None or self._last.gtid != last.gtid:
            self._last, self._ahead, self._is_skipped = last, None, True

    def record_excluded_transactions(self, batch: DecodedEventBatch, times: TransactionTimes, place: int) -> None:
        """Record the transactions of a batch of binlog events, from index `place` on, as excluded from a point-in-time
        recovery, and note those that may have been committed by the requested time.
        """
        self._next = self._next or _TimedTransaction(batch, times, place)
        is_early = _may_be_committed_by(times, self.limit)[place:]
        if not self._is_past:
            early = _count_leading_true(is_early)
            if early:
                self._behind = _TimedTransaction(batch, times, place + early - 1)
            self._is_past = early < len(is_early)
        # Ignore a transaction that began before the requested recovery time but is known to have committed after that
        # time, because the recovery is right to exclude it.
        is_early &= (times.was_replicated_to_source | (times.commit_time <= self.limit))[place:]
        if self._is_past and self._stray is None and is_early.any():
            self._stray = _TimedTransaction(batch, times, place + int(is_early.argmax()))

    def sentence(self) -> str:
        """Return a warning with advice if the point-in-time recovery may stop at the wrong transaction, and otherwise
        "". The text has no final full stop.
        """
        reasons = [each for each in (self._explain_cutoff_may_be_late(), self._explain_cutoff_may_be_early()) if each]
        if not reasons:
            return ""
        sides = [f"after {self._last}"] if self._last else []
        sides += [f"before {self._next}"] if self._next else []
        if self._next is not None:
            reasons.append(f"{self._next.format_cli_option('--before')} confirms this end")
        elif self._last is not None:
            reasons.append(f"{self._last.format_cli_option('--after')} confirms this end")
        return f"the end is {' and '.join(sides)}, but {'; '.join(reasons)}"

    def _explain_cutoff_may_be_late(self) -> str:
        last, ahead = self._last, self._ahead
        if ahead is not None:
            return (
                f"another clock puts transaction {ahead} after the requested time: "
                f"{ahead.format_cli_option('--before')} leaves it out"
            )
        if last is None or not last.batch_commit_times.may_have_committed_later[last.index_in_batch]:
            return ""
        # The log is in the order of commits, so the next transaction bounds the time of this one.
        after = self._next
        if after and after.batch_commit_times.commit_time[after.index_in_batch] <= self.limit:
            return ""
        if self._is_skipped or 0 < last.batch_commit_times.received_time[last.index_in_batch] <= self.limit:
            return ""
        return (
            "the binlog only tells when the last statement before the end began, and its transaction may have been "
            f"committed after the requested time: {last.format_cli_option('--before')} leaves it out"
        )

    def _explain_cutoff_may_be_early(self) -> str:
        last, early = self._last, self._behind or self._stray
        if early is not None:
            which = "the latter" if early.gtid == (self._next or early).gtid else early
            also = "and all before it" if self._behind else "but also later ones that precede it"
            return (
                f"{which} may have been committed by the requested time, on the source or on an "
                f"upstream server: {early.format_cli_option('--after')} includes it, {also}"
            )
        if (
            self._next is None
            and last is not None
            and last.batch_commit_times.was_replicated_to_source[last.index_in_batch]
        ):
            return (
                "the source is a replica, and may lack transactions that its upstream server had "
                "committed by the requested time"
            )
        return ""


def _may_be_committed_by(times: TransactionTimes, limit: int) -> BoolArray:
    """Tell for each transaction whether there is a reason to think that it was committed by the time `limit`.

    Where only the second is logged, a busy source has transactions around any time. Those that reached the relay in
    the second in which they began are placed by their arrival. A whole second as the limit asks for no more precision.
    """
    earliest, arrival = np.minimum(times.commit_time, times.first), times.arrival_time
    is_rounded = times.latest_commit_time > np.maximum(times.commit_time, limit)
    is_prompt = (arrival > 0) & (arrival <= earliest + MICROSECONDS_PER_SECOND + _ARRIVAL_MICROSECONDS_MAX)
    is_clear = arrival > limit + (_ARRIVAL_MICROSECONDS_MAX if limit % MICROSECONDS_PER_SECOND else 0)
    is_later: BoolArray = (earliest > limit) | (is_rounded & ((earliest == limit) | (is_prompt & is_clear)))
    return ~is_later


def _count_leading_true(flags: BoolArray) -> int:
    """Return how many flags are true before the first false one."""
    return len(flags) if flags.all() else int(flags.argmin())


def _format_time(time: int) -> str:
    # Cap the seconds so that `datetime` can represent them, because a MySQL session can log any value with SET
    # TIMESTAMP.
    seconds = min(time // MICROSECONDS_PER_SECOND, 1 << 37)
    moment = datetime.fromtimestamp(seconds, UTC) + timedelta(microseconds=time % MICROSECONDS_PER_SECOND)
    return moment.isoformat(sep=" ")
