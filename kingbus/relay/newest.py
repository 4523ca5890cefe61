"""Finds the newest visible transaction, backwards from the end of the log."""

from dataclasses import dataclass

from kingbus.binlog.gtid import format_gtid
from kingbus.relay.served_rows import ReadableBinlog


@dataclass(frozen=True, slots=True, kw_only=True)
class NewestTransaction:
    """The newest transaction: it begins at `position` of `file`, and no other begins before `end`.

    `gtid` is "" for an anonymous transaction.
    """

    file: str
    position: int
    end: int
    gtid: str


async def newest_transaction(log: ReadableBinlog) -> NewestTransaction | None:
    """Find the newest visible transaction, or return None if the log has none. Raises
    PurgedWhileReadingError.
    """
    for file in log.state.files[::-1]:
        row = await log.find_row(file, file.end_position)
        end = 0 if row is None else row.row.end_position
        while row is not None and row.row.first_transaction >= row.row.packets:
            row = await log.find_row(file, row.row.start_position - 1)
        if row is None:
            continue
        batch = await log.read_batch(row)
        starts = batch.transaction_packets
        packet = int(starts[starts < row.row.packets][-1])
        gtid = batch.transaction_before(packet + 1)
        return NewestTransaction(
            file=file.served_name,
            position=batch.position_of(packet),
            end=max(end, row.row.end_position),
            gtid=format_gtid(*gtid) if gtid is not None and gtid[0] else "",
        )
    return None
