"""Reads transactions from the relay's own log. It takes the beginning of one, so that the module `content` can compare
it with a database server's copy, which the module `probe` fetches. And it weighs the last ones, which a new source
lacks.
"""

from bisect import bisect_left
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import aclosing
from typing import Final, TypeAlias

import trio

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Provider
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError, decode_cached_gtid_set
from kingbus.relay.source.choice.content import (
    ComparableTransactionPrefix,
    TransactionSampleBuilder,
    strip_checksum_and_truncate,
)
from kingbus.relay.source.choice.own_transactions import OwnTransactionSorter

BATCH_METADATA_ROWS_PER_READ: Final = 512
BACKWARD_SEARCH_TRANSACTIONS_MAX: Final = 1000
"""The maximum number of transactions that are examined, from the end of the relay's binlog backwards, to find one that
can be compared with a server's copy.
"""

StoredTransaction: TypeAlias = tuple[ComparableTransactionPrefix, FileRow]
"""A transaction from the relay's log, with the binlog file that contains it."""

TRANSACTIONS_MAX: Final = 10_000
"""So many transactions are searched from the end of the log: hours of heartbeats."""
_EVENTS_MAX: Final = 100


async def find_last_stored_transaction(
    log: ChannelBinlogReader, counts: Callable[[ComparableTransactionPrefix], bool] = lambda _sample: True
) -> StoredTransaction | None:
    """Return the newest complete transaction in the relay's log that has a GTID and for which the predicate `counts` is
    true, together with its binlog file.

    Return None if there is no such transaction among the last `BACKWARD_SEARCH_TRANSACTIONS_MAX`.
    """
    left = BACKWARD_SEARCH_TRANSACTIONS_MAX
    for file in reversed(log.state.files):
        position = file.end_position
        while (row := await log.find_row(file, position)) is not None:
            if row.batch_row.first_transaction < row.batch_row.packets and row.batch_row.gtids:
                batch = await _read_batch_unless_purged(log, row)
                if batch is None:
                    return None
                starts = batch.transaction_packets
                for packet in reversed(starts[starts < row.batch_row.packets][-left:].tolist()):
                    sample, left = _read_transaction_at_packet(batch, packet, row, file), left - 1
                    if counts(sample):
                        return sample, file
                if not left:
                    return None
            if row.batch_row.start_position <= max(file.start_position, file.cut_position):
                break
            position = row.batch_row.start_position - 1
    return None


async def find_stored_transaction(
    log: ChannelBinlogReader, uuid: bytes, tag: str, number: int
) -> StoredTransaction | None:
    """Find a transaction in the relay's log by its GTID, and return it with its file. Return None if it is
    not stored.
    """
    state = log.state

    def is_before(file: FileRow) -> bool:
        return GtidSet.decode(state.previous_gtids(file)).contains_gtid(uuid, tag, number)

    place = bisect_left(state.files, True, key=is_before) - 1
    if place < 0:
        return None
    file = state.files[place]
    after = file.first_index - 1
    while rows := await log.read_rows(after, BATCH_METADATA_ROWS_PER_READ, join_after=after):
        for row in rows:
            if row.batch_row.file != file.ordinal:
                return None
            if decode_cached_gtid_set(row.batch_row.gtids).contains_gtid(uuid, tag, number):
                sample = await _read_transaction_in_batch(log, row, file, (uuid, tag, number))
                return None if sample is None else (sample, file)
        after = rows[-1].index
    return None


async def _read_transaction_in_batch(
    log: ChannelBinlogReader, row: IndexedBatchMetadata, file: FileRow, gtid: tuple[bytes, str, int]
) -> ComparableTransactionPrefix | None:
    batch = await _read_batch_unless_purged(log, row)
    if batch is None:
        return None
    before = 0
    for run in batch.batch_metadata.gtid_runs:
        if (run.uuid, run.tag) == gtid[:2] and run.first <= gtid[2] <= run.last:
            packet = int(batch.transaction_packets[before + gtid[2] - run.first])
            return _read_transaction_at_packet(batch, packet, row, file)
        before += run.last - run.first + 1
    return None


async def _read_batch_unless_purged(log: ChannelBinlogReader, row: IndexedBatchMetadata) -> DecodedEventBatch | None:
    try:
        return await log.read_batch(row)
    except PurgedWhileReadingError:
        return None


def _read_transaction_at_packet(
    batch: DecodedEventBatch, first: int, row: IndexedBatchMetadata, file: FileRow
) -> ComparableTransactionPrefix:
    """Read the transaction that begins at packet index `first` of a batch of binlog events into a sample for
    comparison. Events that lie in a later batch are not included.
    """
    crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
    reader = TransactionSampleBuilder(
        strip_checksum_and_truncate(batch.event(first), crc_bytes), server_version=file.start.server_version
    )
    for packet in range(first + 1, row.batch_row.packets):
        if batch.event_continues_after(packet) or not reader.add_event(
            strip_checksum_and_truncate(batch.event(packet), crc_bytes)
        ):
            break
    return reader.build_transaction_sample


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
