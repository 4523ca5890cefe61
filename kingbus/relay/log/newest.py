"""Finds the newest transaction that replicas can read from the relay, by searching the stored binlog backwards from its
end.
"""

from dataclasses import dataclass

from kingbus.mysql.binlog.gtid import format_gtid
from kingbus.relay.log.served_rows import ReadableBinlog


@dataclass(frozen=True, slots=True, kw_only=True)
class NewestTransaction:
    """The location and GTID of the newest transaction in the relay's binlog. The transaction begins at `position` of
    `file`, and no further transaction begins before the position `end`.

    `gtid` is "" for an anonymous transaction.
    """

    file: str
    position: int
    end: int
    gtid: str


async def find_newest_transaction(log: ReadableBinlog) -> NewestTransaction | None:
    """Return the binlog position and GTID of the newest complete transaction that the relay stores, or None if the
    relay has no transaction. Raises PurgedWhileReadingError.
    """
    for file in log.state.files[::-1]:
        row = await log.find_row(file, file.end_position)
        end = 0 if row is None else row.batch_row.end_position
        while row is not None and row.batch_row.first_transaction >= row.batch_row.packets:
            row = await log.find_row(file, row.batch_row.start_position - 1)
        if row is None:
            continue
        batch = await log.read_batch(row)
        starts = batch.transaction_packets
        packet = int(starts[starts < row.batch_row.packets][-1])
        gtid = batch.last_gtid_before_packet(packet + 1)
        return NewestTransaction(
            file=file.served_name,
            position=batch.get_event_binlog_position(packet),
            end=max(end, row.batch_row.end_position),
            gtid=format_gtid(*gtid) if gtid is not None and gtid[0] else "",
        )
    return None
