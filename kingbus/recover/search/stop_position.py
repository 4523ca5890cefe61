"""Finds the binlog position at which a point-in-time recovery must stop, given a time or a GTID.

The log's index is used to skip files and batches of events; events are read only near the stopping point.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import islice

import numpy as np

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, is_mariadb_domain_server_key
from kingbus.recover.search.commit_times import MICROSECONDS_PER_SECOND
from kingbus.recover.search.file_scan import BinlogFileBatchCursor, batch_has_transaction_start
from kingbus.recover.search.time_search import CommitTimeSearch, RecoveryCutoffWarningBuilder
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import ReadableBinlog, decode_cached_gtid_set
from kingbus.relay.state.gaps import gtids_purged_before_first_file


class RecoveryStopPointNotFoundError(KingbusError):
    """The time or GTID at which a point-in-time recovery should stop cannot be found in the binlog.
    The message says why.
    """

    http_status = 409


class NoEarlierTransactionError(RecoveryStopPointNotFoundError):
    """A recovery was asked to stop before a transaction, but that transaction is the oldest in the stored and archived
    binlog files, so there is nothing to replay.
    """


def build_time_before_binlog_error(moment: float, files: Sequence[FileRow]) -> RecoveryStopPointNotFoundError:
    """Build the error that says that the requested Unix time `moment` is earlier than every transaction in the binlog
    `files`.
    """
    if not files:
        return RecoveryStopPointNotFoundError("the log has no transactions yet")
    return RecoveryStopPointNotFoundError(
        f"{_format_time(moment)} is before the oldest transaction in log and archive",
        hint=f"The oldest file is {files[0].served_name}.",
    )


def _format_time(moment: float) -> str:
    return datetime.fromtimestamp(moment, UTC).isoformat(sep=" ", timespec="seconds")


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryEndAtTime:
    """The binlog position at which a point-in-time recovery to a requested time must stop, and how reliable that
    position is.

    `is_log_complete` says that the relay has everything that the source committed until the requested time. Otherwise
    the relay has everything up to the Unix time `received_until`, but perhaps not all later transactions.
    `uncertainty_warning` is a warning, without its full stop, if the commit times around the position are ambiguous.
    """

    end: BinlogStopPosition
    is_log_complete: bool = True
    received_until: float | None = None
    uncertainty_warning: str = ""


async def find_recovery_stop_position(
    log: ReadableBinlog, *, before: GtidSet | None = None, after: GtidSet | None = None
) -> BinlogStopPosition:
    """Find the binlog position at which a point-in-time recovery must stop: just before the GTID `before`, or just
    after the GTID `after`.

    Give exactly one of the two; MariaDB's `0-1-9` means that transaction alone. Raises RecoveryStopPointNotFoundError,
    PurgedWhileReadingError and SnapshotInstallingError.
    """
    assert (before is None) != (after is None)
    end: BinlogStopPosition | None = None
    with log.guard_long_read():
        search = _RecoveryStopPositionSearch(log)
        if before is not None:
            end = await search.beside(before, is_after=False)
        elif after is not None:
            end = await search.beside(after, is_after=True)
    assert end is not None, "`guard_long_read` raises if it ends early"
    _check_gtid_is_highest_in_domain(end)
    return end


def _check_gtid_is_highest_in_domain(end: BinlogStopPosition) -> None:
    """Raise RecoveryStopPointNotFoundError if a MariaDB recovery would stop at a GTID whose sequence number is lower
    than that of an earlier transaction in the same domain.

    MariaDB compares only sequence numbers when it waits for a GTID position, so the recovering server would seem to
    reach that GTID too early.
    """
    if end.fallen:
        raise RecoveryStopPointNotFoundError(
            f"the log has sequence numbers up to {MariadbGtidPosition.from_gtid_set(end.executed)} before "
            f"{end.fallen}, so a MariaDB server cannot be recovered to exactly that GTID",
            hint=(
                "Choose a recovery end whose GTID has the highest sequence number of its domain so far, or export the "
                "binlog files and apply them up to the position: kingbus binlog export"
            ),
        )


async def find_end_at_time(
    log: ReadableBinlog, until: float, *, received_until: float | None = None
) -> RecoveryEndAtTime:
    """Find the binlog position at which a point-in-time recovery to the Unix time `until` must stop: before the first
    transaction that may have been committed later.

    `received_until` is the last time at which the relay had received everything from the source, if known. Determine
    that time before this call, because transactions that arrive later may have been committed earlier. Raises
    RecoveryStopPointNotFoundError, PurgedWhileReadingError and SnapshotInstallingError.
    """
    found: RecoveryEndAtTime | None = None
    with log.guard_long_read():
        found = await _RecoveryStopPositionSearch(log).find_end_at_time(until, received_until or 0.0)
    assert found is not None, "`guard_long_read` raises if it ends early"
    _check_gtid_is_highest_in_domain(found.end)
    return found


class _RecoveryStopPositionSearch:
    """Searches the binlog files for the position at which a point-in-time recovery should stop. The files are numbered
    from 0.
    """

    def __init__(self, log: ReadableBinlog) -> None:
        if not log.state.files:
            raise RecoveryStopPointNotFoundError("the log has no transactions yet")
        self._log = log
        self._moments = CommitTimeSearch(log)
        self._files = self._moments.files

    async def _find_last_commit_before_file(
        self, number: int, warning_builder: RecoveryCutoffWarningBuilder | None = None
    ) -> BinlogStopPosition | None:
        """Return the binlog position and GTID set after the last transaction that precedes the binlog file with index
        `number`, or None if there is no such transaction.

        The GTID set also includes the transactions between there and that file which the relay never received and whose
        loss an operator accepted, because a recovery needs them too.
        """
        for file in reversed(self._files[:number]):
            scan = BinlogFileBatchCursor(self._log, file)
            while await scan.advance_to_next_batch() is not None:
                pass
            end = await scan.get_position_after_last_commit()
            if end is not None:
                if warning_builder is not None and (last := await scan.get_last_batch_with_commit_times()) is not None:
                    warning_builder.record_last_included_transaction(*last)
                return self._add_accepted_gap_gtids(end, number)
        return None

    def _add_accepted_gap_gtids(self, end: BinlogStopPosition, number: int) -> BinlogStopPosition:
        state = self._log.state
        gaps = state.purged.subtract(end.executed)
        if gaps and number < len(self._files):
            gaps = gaps.intersect(GtidSet.decode(state.previous_gtids(self._files[number])))
        return replace(end, executed=end.executed.union(gaps)) if gaps else end

    async def beside(self, gtids: GtidSet, *, is_after: bool) -> BinlogStopPosition:
        uuid, tag, number = _extract_single_gtid(gtids)
        gtids = GtidSet()
        gtids.add(uuid, tag, number, number)
        name = format_gtid(uuid, tag, number)
        at = self._find_file_with_gtid(gtids, name)
        scan, is_found = BinlogFileBatchCursor(self._log, self._files[at]), False
        while (row := await scan.advance_to_next_batch()) is not None:
            if is_found and batch_has_transaction_start(row):
                end = await scan.get_position_before_transaction(row, 0)
                assert end is not None, "it comes after the transaction"
                return end
            if is_found or not decode_cached_gtid_set(row.batch_row.gtids).contains(gtids):
                continue
            is_found, batch = True, await scan.read_batch(row)
            place = _find_transaction_index_in_batch(batch, uuid, tag, number) + is_after
            if place < int(np.count_nonzero(batch.transaction_packets < row.batch_row.packets)):
                end = await scan.get_position_before_transaction(
                    row, place
                ) or await self._find_last_commit_before_file(at)
                if end is None:
                    raise NoEarlierTransactionError(
                        f"there is nothing before transaction {name} in the relay's log or its archive"
                    )
                return end
        end = await scan.get_position_after_last_commit() if is_found else None
        if end is None:
            raise RecoveryStopPointNotFoundError(
                f"transaction {name} is in the relay's executed GTID set, but its events were never received"
            )
        return end

    def _find_file_with_gtid(self, gtids: GtidSet, name: str) -> int:
        """Return the index of the binlog file that contains the single GTID in `gtids`. Raises
        RecoveryStopPointNotFoundError if the transaction was purged or never received.
        """
        state = self._log.state
        if gtids_purged_before_first_file(state).contains(gtids):
            raise RecoveryStopPointNotFoundError(
                f"transaction {name} is older than everything in the relay's log and its archive"
            )
        if state.purged.contains(gtids):
            raise RecoveryStopPointNotFoundError(
                f"{name} is in an accepted gap: it was never received, and an operator has accepted its loss"
            )
        if not state.executed.contains(gtids):
            raise RecoveryStopPointNotFoundError(f"{name} is not in the log")
        file = state.find_start_file_for_gtids(state.executed.subtract(gtids))
        ordinals = [each.ordinal for each in self._files]
        if file is None or file.ordinal not in ordinals:
            raise RecoveryStopPointNotFoundError(
                f"transaction {name} is older than everything in the relay's log and its archive"
            )
        return ordinals.index(file.ordinal)

    async def find_end_at_time(self, until: float, received_until: float) -> RecoveryEndAtTime:
        now = time.time()
        if until > now:
            raise RecoveryStopPointNotFoundError(
                "the end is in the future: the requested recovery time is later than the current "
                f"time, {_format_time(now)}"
            )
        warning_builder = RecoveryCutoffWarningBuilder(round(until * MICROSECONDS_PER_SECOND))
        later = await self._moments.find_first_committed_after(warning_builder.limit, warning_builder)
        if later is None:
            end = await self._find_last_commit_before_file(len(self._files), warning_builder)
        else:
            end = await later.file_cursor.get_position_before_transaction(later.row, later.index_in_batch)
            if (
                not later.index_in_batch
                and (last := await later.file_cursor.get_last_batch_with_commit_times()) is not None
            ):
                warning_builder.record_last_included_transaction(*last)
            end = end or await self._find_last_commit_before_file(later.file, warning_builder)
            await self._moments.scan_past_cutoff_for_earlier_times(later, warning_builder)
        if end is None:
            raise build_time_before_binlog_error(until, self._files)
        warning = warning_builder.sentence()
        if later is not None or until <= received_until:
            return RecoveryEndAtTime(end=end, uncertainty_warning=warning)
        # Count the binlog as complete only up to one second before the last transaction's timestamp. That timestamp has
        # whole seconds, so the source may have committed more in the same second.
        received_until = max(received_until, end.time - 1)
        return RecoveryEndAtTime(
            end=end, is_log_complete=False, received_until=received_until, uncertainty_warning=warning
        )


def _extract_single_gtid(gtids: GtidSet) -> tuple[bytes, str, int]:
    """Return the UUID, tag and number of the only GTID in the set, or raise RecoveryStopPointNotFoundError.

    MariaDB's `0-1-9` is parsed as the range 1 to 9, so for such a range the last number is returned.
    """
    runs = list(islice(gtids.runs(), 2))
    if len(runs) == 1:
        uuid, tag, first, last = runs[0]
        if first == last or (first == 1 and is_mariadb_domain_server_key(uuid)):
            return uuid, tag, last
    raise RecoveryStopPointNotFoundError(f"{str(gtids)[:200]!r} is not the GTID of one transaction")


def _find_transaction_index_in_batch(batch: DecodedEventBatch, uuid: bytes, tag: str, number: int) -> int:
    """Return the index, from 0, of the transaction with the given GTID among the transactions that start in this batch
    of binlog events.
    """
    place = 0
    for run in batch.batch_metadata.gtid_runs:
        if (run.uuid, run.tag) == (uuid, tag) and run.first <= number <= run.last:
            return place + number - run.first
        place += run.last - run.first + 1
    raise AssertionError("the transaction's GTID is listed in the index, but is missing from its batch of events")
