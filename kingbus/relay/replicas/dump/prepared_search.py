"""For a replica with a table filter (`--tables`), finds out whether the filter removed all changes from an XA
transaction that was prepared before the replica connected.

The filter is deterministic, so it is run again on the earlier binlog, going backwards in steps of about 1 MiB. The XA
PREPARE is usually found in the first step. An archived binlog file is read from its start.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.relay.filtering.packet_buffer import UnfilterableTransactionError
from kingbus.relay.filtering.stream import TableFilteredBinlogStream
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import ARCHIVED_BATCH_INDEX_BASE, ReadableBinlog
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.replicas.dump.filter_steps import FilterSteps

SEARCHED_ARCHIVE_FILES_MAX: Final = 8
BACKWARD_SEARCH_STEP_BYTES: Final = 1 << 20


@dataclass(eq=False, repr=False)
class XaPrepareSearch:
    """Searches the binlog backwards for the XA PREPARE of the transaction `xid`, to learn whether a replica's table
    filter removed all its changes. `pause` is called between steps, for example to send heartbeats.
    """

    relay: ReadableBinlog
    patterns: TablePatterns
    xid: bytes
    pause: Callable[[], Awaitable[None]]

    async def were_all_changes_filtered_out(self, ordinal: int, position: int) -> bool:
        """Return whether the user's table filter removed all changes from the XA transaction that was last prepared
        under this XID before the given binlog file and position.

        Return False if the log no longer has that XA PREPARE.
        """
        file, archived = self.relay.state.file(ordinal), 0
        while file is not None and archived < SEARCHED_ARCHIVE_FILES_MAX:
            is_archived = file.first_index >= ARCHIVED_BATCH_INDEX_BASE
            found = await self._search_file_for_xa_prepare(
                file, position, position if is_archived else BACKWARD_SEARCH_STEP_BYTES
            )
            if found is not None:
                return found
            file, archived = self.relay.state.file(file.ordinal - 1), archived + is_archived
            position = 0 if file is None else file.end_position
        return False

    async def _search_file_for_xa_prepare(self, file: FileRow, position: int, stretch_bytes: int) -> bool | None:
        before = position
        while before > file.cut_position:
            start = max(before - stretch_bytes, file.cut_position)
            walk = await BinlogFileBatchIterator.starting_at_position(self.relay, file, start, end=position)
            found = await self._search_batches_for_xa_prepare(walk, before)
            if found is not None:
                return found
            before = start
        return None

    def _create_filtered_stream(self, file: FileRow) -> TableFilteredBinlogStream:
        stream = TableFilteredBinlogStream(self.patterns)
        stream.out.is_for_mysql = True
        stream.out.crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        return stream

    async def _search_batches_for_xa_prepare(self, walk: BinlogFileBatchIterator, before: int) -> bool | None:
        """Run the table filter over the batches of events from `walk` that begin before the binlog position `before`.

        Return whether the filter removed all changes from the XA transaction that is searched for, or None if that
        transaction is not in these batches.
        """
        stream, is_open = self._create_filtered_stream(walk.file), False
        while (row := await walk.next_batch_metadata()) is not None:
            first, last = 0 if is_open else row.batch_row.first_transaction, row.batch_row.packets
            if row.batch_row.start_position >= before:
                if not (is_open and row.batch_row.begins_in_transaction):
                    break
                last = min(row.batch_row.first_transaction, last)
            if first < last:
                is_open = await self._run_filter_on_packets(
                    stream, walk.file, await walk.read_outline(row), first, last
                )
        return stream.emptied_xa_transactions.get(self.xid)

    async def _run_filter_on_packets(
        self, stream: TableFilteredBinlogStream, file: FileRow, batch: DecodedEventBatch, first: int, last: int
    ) -> bool:
        """Run the table filter over the batch's packets `first` to `last` - 1, and return False if the last transaction
        could not be filtered.

        A transaction that cannot be filtered is ignored here. It stopped the replica earlier, so the replica must have
        skipped it to get to its current position.
        """
        while first < last:
            if batch.event_start_mask[first]:
                # The position identifies a compressed transaction. `move_to` would forget the prepared transactions.
                stream.position = batch.get_event_binlog_position(first)
            steps = FilterSteps(self.relay, file.ordinal, stream, batch, range(first, last))
            try:
                while await steps.next() is not None:
                    await self.pause()
            except UnfilterableTransactionError:
                starts = batch.transaction_packets
                first = int(starts[starts > stream.packet].min(initial=last))
                stream.discard_refused_transaction()
            else:
                return True
        return False
