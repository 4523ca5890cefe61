"""Finds the GTID set at which a point-in-time recovery starts, for a backup that records only a binlog file name and
position.
"""

from typing import Final

import numpy as np

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.recover.plan.roll_forward import RecoveryPlanError
from kingbus.recover.search.file_scan import BinlogFileBatchCursor, batch_has_transaction_start
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import ReadableBinlog

_OTHER_SERVER_HINT: Final = (
    "if that is a position of another server, such as a replica, name the backup's GTID set: --backup-gtids SET"
)


async def gtids_before_position(log: ReadableBinlog, name: str, position: int) -> GtidSet:
    """Return the GTID set that the source had executed before `position` in its binlog file `name`, where a backup was
    taken.

    Raises RecoveryPlanError if the relay lacks that position, the file name is ambiguous, or the position is inside a
    transaction. Also raises PurgedWhileReadingError and SnapshotInstallingError.
    """
    place = f"{escape_and_truncate(name)}:{position}"
    files = [file for file in log.state.files if name in {file.name, file.served_name}]
    fitting = [file for file in files if position <= file.end_position]
    if not files:
        raise RecoveryPlanError(
            f"the backup was taken at the binlog position {place}, which is neither in the log "
            "that the relay stores nor in its archive",
            hint=_OTHER_SERVER_HINT,
        )
    if not fitting:
        raise RecoveryPlanError(
            f"the backup was taken at the binlog position {place}, which is past the end of that "
            "file as the relay has it",
            hint=_OTHER_SERVER_HINT,
        )
    if len(fitting) > 1:
        raise RecoveryPlanError(
            f"the backup was taken at {place}, and several sources had a file of that name",
            hint="name the backup's GTID set: --backup-gtids SET",
        )
    found: GtidSet | None = None
    with log.guard_long_read():
        found = await _gtids_executed_before(log, fitting[0], position)
    assert found is not None, "`reading` raises if it ends early"
    return found


async def _gtids_executed_before(log: ReadableBinlog, file: FileRow, position: int) -> GtidSet:
    scan = BinlogFileBatchCursor(log, file)
    before = GtidSet.decode(log.state.previous_gtids(file))
    end = await _find_last_transaction_end(scan, position) if position > FIRST_EVENT_POSITION else None
    if end is None:
        return before
    if end.position > position:
        raise RecoveryPlanError(
            f"the backup was taken at {escape_and_truncate(file.name)}:{position}, which is in "
            "the middle of a transaction in the relay's copy of that binlog file",
            hint=_OTHER_SERVER_HINT,
        )
    return end.executed


async def _find_last_transaction_end(scan: BinlogFileBatchCursor, position: int) -> BinlogStopPosition | None:
    """Scan a binlog file, and return the end position and executed GTID set of the last transaction that begins before
    `position`, or None if there is no such transaction.
    """
    while (row := await scan.advance_to_next_batch()) is not None:
        if row.batch_row.end_position <= position or not batch_has_transaction_start(row):
            continue
        batch = await scan.read_batch(row)
        place = batch.count_transactions_before(position)
        if place < np.count_nonzero(batch.transaction_packets < row.batch_row.packets):
            return await scan.get_position_before_transaction(row, place)
    return await scan.get_position_after_last_commit()
