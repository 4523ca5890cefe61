"""Finds the binlog positions at which a transaction starts and ends, and builds the error for a transaction that a
table filter (`--tables`) cannot handle.
"""

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import format_gtid
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key
from kingbus.mysql.protocol import errors
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.packet_buffer import (
    FilterRequiresGtidsError,
    TableListMustChangeError,
    UnfilterableTransactionError,
)
from kingbus.relay.filtering.refusals import format_filter_refusal
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    ARCHIVED_BATCH_INDEX_BASE,
    IndexedBatchMetadata,
    PurgedWhileReadingError,
    ReadableBinlog,
)
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.replicas.dump.request import DumpRefusedError, refused

_INDEX_ROWS_PER_READ = 256


async def find_transaction_start(
    relay: ReadableBinlog, file: FileRow, row: IndexedBatchMetadata, batch: DecodedEventBatch, position: int
) -> tuple[int, int, int] | None:
    """Find the start of the transaction that contains the binlog `position`, and return its Raft log index, packet
    number and binlog position.

    `position` must be in `batch`, which `row` describes. Return None if `position` lies between transactions.
    """
    packet = batch.find_packet_at_position(position)
    if packet is not None:
        is_of_file = kinds.KIND_OF_EVENT_TYPE[batch.event_type(packet)] == kinds.FILE
        if is_of_file or packet in batch.transaction_packets:
            return None
    elif position >= row.batch_row.end_position and not _batch_ends_mid_transaction(row, batch):
        return None
    while True:
        if row.batch_row.first_transaction < row.batch_row.packets:
            batch = await relay.read_outline(row)
            for start in reversed(batch.transaction_packets.tolist()):
                if start < row.batch_row.packets and batch.get_event_binlog_position(start) <= position:
                    return row.index, start, batch.get_event_binlog_position(start)
        if not row.batch_row.begins_in_transaction:
            return None
        row = await _find_previous_batch(relay, file, row)


def _batch_ends_mid_transaction(row: IndexedBatchMetadata, batch: DecodedEventBatch) -> bool:
    return row.batch_row.packets == batch.count and batch.batch_metadata.ends_in_transaction


async def _find_previous_batch(relay: ReadableBinlog, file: FileRow, row: IndexedBatchMetadata) -> IndexedBatchMetadata:
    """Return a batch before `row`, such that no transaction starts between the two."""
    end = row.batch_row.start_position
    if row.index >= ARCHIVED_BATCH_INDEX_BASE:
        # Each step back reads an archived file from its start again, so find the right batch in one pass.
        walk = BinlogFileBatchIterator(relay, file)
        while (earlier := await walk.next_batch_metadata()) is not None and earlier.index < row.index:
            if earlier.batch_row.first_transaction < earlier.batch_row.packets:
                end = earlier.batch_row.end_position
    found = await relay.find_row(file, end - 1)
    if found is None or found.index >= row.index:
        raise PurgedWhileReadingError("the start of a transaction is purged")
    return found


async def find_transaction_end(relay: ReadableBinlog, row: IndexedBatchMetadata, packet: int) -> int:
    """Return the binlog position at which the transaction ends that contains packet number `packet` of the batch of
    events `row`. Later batches are read if the transaction continues in them.
    """
    rows: list[IndexedBatchMetadata] = []
    while True:
        batch = await relay.read_outline(row)
        for start in batch.transaction_packets.tolist():
            if packet < start < row.batch_row.packets:
                return batch.get_event_binlog_position(start)
        if _batch_ends_mid_transaction(row, batch):
            rows = rows or await relay.read_rows(row.index, _INDEX_ROWS_PER_READ)
        if not rows or not _batch_ends_mid_transaction(row, batch):
            return row.batch_row.end_position
        row, rows, packet = rows[0], rows[1:], -1


def build_shared_position_error(file: str, start: int) -> DumpRefusedError:
    """Build the error for a position that several events of the compressed transaction at `start` share."""
    text = (
        "The requested position is inside a compressed transaction, and does not say which of its rows the client "
        f"has. Start at position {start} of {file} to get all of them again"
    )
    return refused(errors.fatal_dump_error(text))


def build_unfilterable_error(
    reason: UnfilterableTransactionError,
    transaction: tuple[bytes, str, int] | None,
    file: str,
    end: int,
    *,
    by_gtid: bool,
) -> DumpRefusedError:
    """Build the error that stops a replica at a transaction which its table filter (`--tables`) cannot handle. The text
    tells the operator how to get the replica past that transaction.
    """
    name, way = f"before {file}:{end}", f"start at position {end} of {file}"
    if transaction is not None and transaction[0]:
        name = format_gtid(*transaction)
        if by_gtid and is_mariadb_domain_server_key(transaction[0]):
            way = "put its GTID into the client's position (gtid_slave_pos)"
        elif by_gtid:
            way = "add its GTID to yours (on a replica: commit an empty transaction)"
    way = f"make its changes to your tables by hand, and {way}"
    if isinstance(reason, FilterRequiresGtidsError) and transaction is not None and transaction[0]:
        option = (
            "MASTER_USE_GTID=slave_pos" if is_mariadb_domain_server_key(transaction[0]) else "SOURCE_AUTO_POSITION=1"
        )
        way = f"and connect by GTID ({option})"
    text = format_filter_refusal(name, str(reason), "" if isinstance(reason, TableListMustChangeError) else way)
    return refused(errors.fatal_dump_error(text))
