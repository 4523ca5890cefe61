"""Reads one binlog file for `kingbus archive import`, and checks its events in the same way as events that arrive from
a live source.

This module collects the facts that a single file shows, such as its GTIDs and its end position. It must not depend on
the files before or after that file.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.chunks import CHUNK_BYTES
from kingbus.archive.files.file_stream import BinlogFileToPacketConverter, create_binlog_file_parser
from kingbus.archive.imports.files import REPLACE_FILE_HINT, BinlogFileHeaderInfo, FoundBinlogFile, ImportRefusedError
from kingbus.base.crc import crc32
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.errors import MalformedEventError, SourceStreamError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import RotateEvent
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.mysql.binlog.mariadb_order import format_out_of_order_domains
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.relay.log.contents import BinlogContentSummary, summarize_batch_contents
from kingbus.relay.log.served_batch import DecodedEventBatch


@dataclass(slots=True, kw_only=True)
class ScannedBinlogFile:
    """The result of reading one binlog file. `file_metadata` describes the file up to its last complete transaction."""

    file: FoundBinlogFile
    first_events: BinlogFileHeaderInfo
    file_metadata: FileRow
    bytes_read: int = 0
    chunk_crcs: list[int] = field(default_factory=list)
    gtids: GtidSet = field(default_factory=GtidSet)
    first_gtid: GtidSet = field(default_factory=GtidSet)
    tables_and_statements: BinlogContentSummary = field(default_factory=BinlogContentSummary)
    has_anonymous_transactions: bool = False
    ends_with_rotate_or_stop: bool = False
    """Whether the file's last event is a ROTATE or STOP event."""
    next_file_name: str = ""
    """The name of the next file according to this file's ROTATE event; empty if there is no such event."""
    transaction_counts_by_uuid: Counter[bytes] = field(default_factory=Counter)
    """A sample of the transactions that the file's own server originated, counted by the UUID in their GTIDs. The
    import takes the most common UUID as that server's `server_uuid`.
    """

    @property
    def size(self) -> int:
        return self.file_metadata.end_position

    @property
    def incomplete_tail_bytes(self) -> int:
        """The number of bytes after the last complete transaction."""
        return self.bytes_read - self.size

    def chunks(self) -> Iterator[bytes]:
        """Read the file again and yield only the bytes that were checked, even if the file has grown.

        Blocks. Raises ImportRefusedError if those bytes have changed.
        """
        chunks = self.file.read_chunks()
        for at, crc in zip(range(0, self.size, CHUNK_BYTES), self.chunk_crcs, strict=False):
            chunk = next(chunks, b"")[: self.bytes_read - at]
            if crc32(chunk) != crc:
                raise ImportRefusedError(
                    f"{self.file.display_path} has changed during the import", hint="repeat the command"
                )
            yield chunk[: self.size - at]


def read_and_verify_binlog_file(file: FoundBinlogFile) -> ScannedBinlogFile:
    """Read and check a whole binlog file. Blocks, and raises ImportRefusedError."""
    if file.read_error is not None:
        raise file.read_error
    try:
        try:
            return _scan_binlog_file(file, gtid_mode=True)
        except SourceStreamError:
            # Parse the file again, this time allowing transactions without GTIDs. The first attempt assumes that all
            # have GTIDs, because that is much faster.
            return _scan_binlog_file(file, gtid_mode=False)
    except (SourceStreamError, DamagedObjectError, MalformedEventError) as error:
        raise ImportRefusedError(f"{file.display_path} is damaged: {error}", hint=REPLACE_FILE_HINT) from error


def _scan_binlog_file(file: FoundBinlogFile, *, gtid_mode: bool) -> ScannedBinlogFile:
    head = file.first_events
    assert head is not None
    # Use a placeholder name, because the real name is derived later from ROTATE events.
    row = FileRow(name="the file")
    row.start.checksum_algorithm = head.description.checksum
    if head.mariadb_position is not None:
        row.fallen = format_out_of_order_domains(head.previous_gtids, head.mariadb_position)
    scan, executed = (ScannedBinlogFile(file=file, first_events=head, file_metadata=row), head.previous_gtids.copy())
    packets = BinlogFileToPacketConverter(row, "it")
    stream = create_binlog_file_parser(row, executed, gtid_mode=gtid_mode)

    def take(*, idle: bool) -> None:
        # Read until nothing is left, because the stream raises a parse error only after it has returned all valid
        # events.
        while batches := stream.take(idle=idle):
            for batch in batches:
                _add_batch_to_scan(scan, batch)

    for chunk in file.read_chunks():
        scan.bytes_read += len(chunk)
        scan.chunk_crcs.append(crc32(chunk))
        for part in packets.feed(chunk):
            stream.receive(part)
        take(idle=False)
    # Only MySQL 5.6 can write a binlog file with a single event, which needs a final ROTATE packet to be parsed.
    if parse_server_version(head.description.server_version).series == (5, 6):
        stream.receive(packets.final_rotate_packet())
    take(idle=True)
    if not scan.size:
        raise ImportRefusedError(f"{file.display_path} ends within its first events", hint=REPLACE_FILE_HINT)
    scan.gtids = executed.subtract(head.previous_gtids)
    return scan


def _add_batch_to_scan(scan: ScannedBinlogFile, batch: IngestedBatch) -> None:
    meta, row = batch.meta, scan.file_metadata
    if meta.gap_before:
        start = meta.start_position - meta.gap_before
        raise DamagedObjectError(f"the file lacks the events from position {start} to {meta.start_position}")
    if meta.HasField("file_start"):
        row.start.CopyFrom(meta.file_start)
    served = DecodedEventBatch.from_decoded_entry(b"", meta, memoryview(batch.packets))
    contents = summarize_batch_contents(served, served.count, has_checksums=bool(row.start.checksum_algorithm))
    scan.tables_and_statements = scan.tables_and_statements.union(contents)
    if meta.gtid_runs:
        first, last = meta.gtid_runs[0], meta.gtid_runs[-1]
        scan.has_anonymous_transactions |= not all(run.uuid for run in meta.gtid_runs)
        if first.uuid and not scan.first_gtid:
            scan.first_gtid.add(first.uuid, first.tag, first.first, first.first)
        begin = _events_from_packet(batch, int.from_bytes(meta.transaction_packets[-4:], "little"))
        if last.uuid and EventHeader.decode(begin).server_id == scan.first_events.first_event_header.server_id:
            scan.transaction_counts_by_uuid[last.uuid] += last.last - last.first + 1
    if not meta.visible_packets:
        return
    row.end_position = meta.visible_position
    row.first_time = row.first_time or meta.first_time
    row.last_time = meta.last_time or row.last_time
    scan.ends_with_rotate_or_stop, scan.next_file_name = False, ""
    event = _events_from_packet(batch, meta.visible_packets - 1)
    if meta.last_transaction.end_position != meta.visible_position and len(event) >= EVENT_HEADER_BYTES:
        header = EventHeader.decode(event)
        scan.ends_with_rotate_or_stop = header.type in {EventType.ROTATE, EventType.STOP}
        if header.type == EventType.ROTATE:
            crc_bytes = scan.first_events.description.crc_bytes
            scan.next_file_name = RotateEvent.decode(event[: header.size], crc_bytes=crc_bytes).file_name


def _events_from_packet(batch: IngestedBatch, packet: int) -> memoryview:
    offset = int.from_bytes(batch.meta.packet_offsets[4 * packet : 4 * packet + 4], "little")
    return memoryview(batch.packets)[offset + PACKET_EVENT_OFFSET :]
