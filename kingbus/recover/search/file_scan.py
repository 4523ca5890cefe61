"""Scans one binlog file, and tracks the executed GTID set, so that callers can get the position and GTID set between
any two transactions.

This module must not depend on the search criteria.
"""

from collections.abc import Iterable

import numpy as np

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.event_types import FILE_EVENT_TYPES
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import GtidRangeTuple, MariadbGtidPosition, split_domain_server_key
from kingbus.mysql.binlog.mariadb_order import (
    format_out_of_order_domains,
    last_sequence_by_server,
    mariadb_position_at_end,
)
from kingbus.recover.search.commit_times import (
    MICROSECONDS_PER_SECOND,
    TransactionTimes,
    read_transaction_times,
)
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    ARCHIVED_BATCH_INDEX_BASE,
    IndexedBatchMetadata,
    PurgedWhileReadingError,
    ReadableBinlog,
    decode_cached_gtid_set,
)
from kingbus.relay.log.walk import BinlogFileBatchIterator


class BinlogFileBatchCursor:
    """Steps through the batches of events in one binlog file while tracking the executed GTID set, so that the exact
    position and GTID set between any two transactions can be determined.
    """

    def __init__(self, log: ReadableBinlog, file: FileRow) -> None:
        self._walk = BinlogFileBatchIterator(log, file)
        encoded = log.state.previous_gtids(file)
        if not encoded:
            raise PurgedWhileReadingError(f"{file.served_name} has been purged")
        # This GTID set holds the transactions that precede the most recently scanned batch of binlog events.
        self._executed = GtidSet.decode(encoded)
        # These are the MariaDB GTID positions before (`_position`) and after (`_passed`) the most recently scanned
        # batch of binlog events.
        self._position = self._passed = mariadb_position_at_end(self._executed, file.fallen)
        self._current: IndexedBatchMetadata | None = None
        self._last: IndexedBatchMetadata | None = None
        self._last_batch: DecodedEventBatch | None = None
        self._last_begun: IndexedBatchMetadata | None = None
        self._last_begun_batch: DecodedEventBatch | None = None

    async def advance_to_next_batch(self) -> IndexedBatchMetadata | None:
        """Advance to the next batch of events in the binlog file, and return the batch's metadata, or None at the end
        of the file. Raises PurgedWhileReadingError.
        """
        if self._current is not None:
            await self._advance_past_batch(self._current)
        self._current = await self._walk.next_batch_metadata()
        return self._current

    async def _advance_past_batch(self, row: IndexedBatchMetadata) -> None:
        if not (batch_has_transaction_start(row) or row.batch_row.begins_in_transaction):
            return
        self._executed = self._add_passed_batch_to_gtid_set()
        self._last = row
        # Read the events of an archived batch now, in case they are needed later, because an archived file can only be
        # read forwards.
        self._last_batch = await self.read_batch(row) if row.index >= ARCHIVED_BATCH_INDEX_BASE else None
        if batch_has_transaction_start(row):
            self._last_begun, self._last_begun_batch = row, self._last_batch
        self._position, self._passed = (self._passed, self._passed.after(await self._mariadb_gtids_in_order(row)))

    async def _mariadb_gtids_in_order(self, row: IndexedBatchMetadata) -> Iterable[GtidRangeTuple]:
        """Return the MariaDB GTIDs of a batch of events in the order in which they were logged. The events are read
        only if several servers wrote to one domain, because otherwise the batch's GTID set shows the last GTID of each
        domain.
        """
        ends = last_sequence_by_server(decode_cached_gtid_set(row.batch_row.gtids))
        if len({split_domain_server_key(key)[0] for key in ends}) == len(ends):
            return [(key, "", last, last) for key, last in ends.items()]
        return (self._last_batch or await self.read_batch(row)).list_gtid_ranges_before(row.batch_row.packets)

    async def read_batch(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        return await self._walk.read_batch(row)

    def _add_passed_batch_to_gtid_set(self) -> GtidSet:
        """Add the GTIDs of the batch of events that the scan passed last to the executed GTID set, and return that set.

        All of that batch's transactions are complete, since other transactions follow them.
        """
        if self._last is not None:
            for run in decode_cached_gtid_set(self._last.batch_row.gtids).runs():
                self._executed.add(*run)
        return self._executed

    async def get_position_before_transaction(self, row: IndexedBatchMetadata, place: int) -> BinlogStopPosition | None:
        """Return the binlog position and executed GTID set just before transaction number `place` (from 0) of the
        current batch of events, `row`.

        Return None if that transaction is the first of the binlog file.
        """
        if not place and not row.batch_row.begins_in_transaction:
            return await self.get_position_after_last_commit()
        batch = await self.read_batch(row)
        executed = self._add_passed_batch_to_gtid_set().copy()
        stop = int(batch.transaction_packets[place])
        return await self._build_log_end(batch, executed, self._passed, stop=stop)

    async def get_position_after_last_commit(self) -> BinlogStopPosition | None:
        """Return the binlog position and executed GTID set after the last transaction scanned so far in this file, or
        None if no transaction has been scanned.
        """
        if self._last is None:
            return None
        batch = self._last_batch or await self.read_batch(self._last)
        return await self._build_log_end(
            batch, self._executed.copy(), self._position, stop=self._last.batch_row.packets
        )

    async def previous_transaction_start(
        self, row: IndexedBatchMetadata, place: int
    ) -> tuple[IndexedBatchMetadata, int] | None:
        """Find the transaction that precedes transaction number `place` (from 0) of the current batch of events, `row`.
        Return the batch and the binlog position at which it starts.

        Return None if the transaction at `place` is the first of the binlog file.
        """
        if not place:
            return await self.last_transaction_start()
        batch = await self.read_batch(row)
        return row, batch.get_event_binlog_position(int(batch.transaction_packets[place - 1]))

    async def last_transaction_start(self) -> tuple[IndexedBatchMetadata, int] | None:
        """Return where the last transaction scanned so far begins: the metadata of its batch of events, and its binlog
        position. Return None if no transaction has been scanned.
        """
        if self._last_begun is None:
            return None
        batch, packets = (await self._read_batch_of_last_transaction(), self._last_begun.batch_row.packets)
        last = int(np.count_nonzero(batch.transaction_packets < packets)) - 1
        return self._last_begun, batch.get_event_binlog_position(int(batch.transaction_packets[last]))

    async def get_last_batch_with_commit_times(self) -> tuple[DecodedEventBatch, TransactionTimes] | None:
        """Return the most recent batch of events that the scan has passed and in which a transaction begins, together
        with the commit times of its transactions. Return None if there is no such batch.
        """
        if self._last_begun is None:
            return None
        batch = await self._read_batch_of_last_transaction()
        return batch, read_transaction_times(batch, self._last_begun.batch_row.packets, file=self._walk.file)

    async def _read_batch_of_last_transaction(self) -> DecodedEventBatch:
        assert self._last_begun is not None
        return self._last_begun_batch or await self.read_batch(self._last_begun)

    async def _build_log_end(
        self, batch: DecodedEventBatch, executed: GtidSet, position: MariadbGtidPosition, *, stop: int
    ) -> BinlogStopPosition:
        """Build the point at which a recovery would stop (binlog position, executed GTIDs and commit time) after the
        last transaction before the batch's packet number `stop`.
        """
        runs = batch.list_gtid_ranges_before(stop)
        for run in runs:
            executed.add(*run)
        stop = trim_to_transaction_end(batch, stop)
        file = self._walk.file
        committed = _last_commit_time(batch, stop, file)
        if not committed and self._last_begun is not None:
            committed = _last_commit_time(
                await self._read_batch_of_last_transaction(), self._last_begun.batch_row.packets, file
            )
        return BinlogStopPosition(
            ordinal=file.ordinal,
            file=file.served_name,
            position=binlog_position_of_packet(batch, stop),
            executed=executed,
            time=committed // MICROSECONDS_PER_SECOND,
            fallen=format_out_of_order_domains(executed, position.after(runs)),
        )


def _last_commit_time(batch: DecodedEventBatch, packets: int, file: FileRow) -> int:
    """Return the commit time, in microseconds, of the last transaction that starts in the first `packets` packets of a
    batch of binlog events, or 0 if none starts there.
    """
    times = read_transaction_times(batch, packets, file=file).commit_time
    return int(times[-1]) if len(times) else 0


def trim_to_transaction_end(batch: DecodedEventBatch, stop: int) -> int:
    """Decrease the packet index `stop` until the packet before it belongs to a transaction, skipping trailing binlog
    events such as ROTATE, and return the new index.
    """
    while stop and batch.event_type(stop - 1) in FILE_EVENT_TYPES:
        stop -= 1
    return stop


def binlog_position_of_packet(batch: DecodedEventBatch, packet: int) -> int:
    """Return the binlog position of the event that begins at packet index `packet`. For an index past the last packet,
    return the position at which the batch of events ends.
    """
    return batch.get_event_binlog_position(packet) if packet < batch.count else batch.batch_metadata.end_position


def batch_has_transaction_start(row: IndexedBatchMetadata) -> bool:
    """Return whether a committed transaction starts in the batch of binlog events that `row` describes."""
    return row.batch_row.first_transaction < row.batch_row.packets
