"""Weighs the last transactions in the relay's own log, which a new source lacks."""

from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from typing import Final

import trio

from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Provider
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import PurgedWhileReadingError
from kingbus.relay.source.choice.content import strip_checksum_and_truncate
from kingbus.relay.source.choice.own_transactions import OwnTransactionSorter

TRANSACTIONS_MAX: Final = 10_000
"""So many transactions are searched from the end of the log: hours of heartbeats."""
_EVENTS_MAX: Final = 100


async def are_stored_transactions_harmless(
    log: ChannelBinlogReader, gtids: GtidSet, providers: Collection[Provider | None] = tuple(Provider)
) -> bool:
    """Return whether the relay has read each of these transactions to its end, and all are harmless."""
    if gtids.count() > TRANSACTIONS_MAX or gtids.overlaps(log.state.purged):
        return False
    sorter, unread, left = OwnTransactionSorter(has_holes=False, providers=providers), gtids.count(), TRANSACTIONS_MAX
    try:
        async with aclosing(_iter_transactions_backwards(log)) as transactions:
            async for events in transactions:
                sorter.begin_dump()
                unread -= sum(sorter.take(event, gtids) is not None for event in events)
                left -= 1
                if sorter.has_changes or not (unread and left):
                    break
    except MalformedEventError, PurgedWhileReadingError:
        return False
    return sorter.result(gtids).harmless == gtids


async def _iter_transactions_backwards(log: ChannelBinlogReader) -> AsyncGenerator[list[bytes]]:
    """Yield the first events of each stored transaction, without checksums, the newest transaction first."""
    for file in reversed(list(log.state.files)):
        crc_bytes, position = CRC_BYTES if file.start.checksum_algorithm else 0, file.end_position
        rest: list[bytes] = []
        while (row := await log.find_row(file, position)) is not None:
            batch, stop = await log.read_batch(row), row.batch_row.packets
            starts = batch.transaction_packets
            for start in reversed(starts[starts < stop].tolist()):
                yield [*_list_events(batch, start, stop, crc_bytes), *rest][:_EVENTS_MAX]
                stop, rest = start, []
                await trio.lowlevel.checkpoint()
            # These events end a transaction that begins in an earlier batch.
            rest = [*_list_events(batch, 0, stop, crc_bytes), *rest][:_EVENTS_MAX]
            if row.batch_row.start_position <= max(file.start_position, file.cut_position):
                break
            position = row.batch_row.start_position - 1


def _list_events(batch: DecodedEventBatch, first: int, stop: int, crc_bytes: int) -> list[bytes]:
    """List the first events. Raises MalformedEventError at one that spans packets, as no harmless transaction has."""
    packets = range(first, min(stop, first + _EVENTS_MAX))
    if any(not batch.event_start_mask[each] or batch.event_continues_after(each) for each in packets):
        raise MalformedEventError("an event is too large to be weighed")
    return [strip_checksum_and_truncate(batch.event(each), crc_bytes) for each in packets]
