"""Reads one binlog file for `kingbus archive import`, and checks its events in the same way as
events that arrive from a live source.

This module collects the facts that a single file shows, such as its GTIDs and its end position. It
must not depend on the files before or after that file.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from kingbus.archive.chunks import CHUNK_BYTES
from kingbus.archive.errors import DamagedError
from kingbus.archive.file_stream import FilePackets, create_ingest_stream
from kingbus.archive.imports.files import REPLACE_FILE_HINT, FileHead, FoundFile, ImportRefusedError
from kingbus.binlog.errors import MalformedEventError, SourceError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import Rotate
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import HEADER_BYTES, EventHeader
from kingbus.binlog.ingest import IngestedBatch
from kingbus.binlog.mariadb_order import format_out_of_order_domains
from kingbus.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.crc import crc32
from kingbus.mysql.versions import parse_server_version
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.contents import Contents, summarize_batch_contents
from kingbus.relay.served_batch import ServedBatch


@dataclass(slots=True, kw_only=True)
class Scan:
    """The result of reading one binlog file. `row` describes the file up to its last complete
    transaction.
    """

    file: FoundFile
    head: FileHead
    row: FileRow
    bytes_read: int = 0
    crcs: list[int] = field(default_factory=list)
    gtids: GtidSet = field(default_factory=GtidSet)
    first_gtid: GtidSet = field(default_factory=GtidSet)
    contents: Contents = field(default_factory=Contents)
    has_anonymous: bool = False
    has_end: bool = False
    """Whether the file's last event is a ROTATE or STOP event."""
    following: str = ""
    """The name of the next file according to this file's ROTATE event; empty if there is no such
    event.
    """
    own_uuids: Counter[bytes] = field(default_factory=Counter)
    """A sample of the transactions that the file's own server originated, counted by the UUID in
    their GTIDs. The import takes the most common UUID as that server's `server_uuid`.
    """

    @property
    def size(self) -> int:
        return self.row.end_position

    @property
    def rest(self) -> int:
        """The number of bytes after the last complete transaction."""
        return self.bytes_read - self.size

    def chunks(self) -> Iterator[bytes]:
        """Read the file again and yield only the bytes that were checked, even if the file has
        grown.

        Blocks. Raises ImportRefusedError if those bytes have changed.
        """
        chunks = self.file.chunks()
        for at, crc in zip(range(0, self.size, CHUNK_BYTES), self.crcs, strict=False):
            chunk = next(chunks, b"")[: self.bytes_read - at]
            if crc32(chunk) != crc:
                raise ImportRefusedError(
                    f"{self.file.shown} has changed during the import", hint="repeat the command"
                )
            yield chunk[: self.size - at]


def scan_file(file: FoundFile) -> Scan:
    """Read and check a whole binlog file. Blocks, and raises ImportRefusedError."""
    if file.fault is not None:
        raise file.fault
    try:
        try:
            return _scan_in_gtid_mode(file, gtid_mode=True)
        except SourceError:
            # A file does not state whether all its transactions have GTIDs. Assuming that they do
            # is much faster, so the slower mode is only the fallback.
            return _scan_in_gtid_mode(file, gtid_mode=False)
    except (SourceError, DamagedError, MalformedEventError) as error:
        raise ImportRefusedError(
            f"{file.shown} is damaged: {error}", hint=REPLACE_FILE_HINT
        ) from error


def _scan_in_gtid_mode(file: FoundFile, *, gtid_mode: bool) -> Scan:
    head = file.head
    assert head is not None
    # Use a placeholder name, because the real name is derived later from ROTATE events.
    row = FileRow(name="the file")
    row.start.checksum_algorithm = head.description.checksum
    if head.position is not None:
        row.fallen = format_out_of_order_domains(head.listed, head.position)
    scan, executed = Scan(file=file, head=head, row=row), head.listed.copy()
    packets, stream = (
        FilePackets(row, "it"),
        create_ingest_stream(row, executed, gtid_mode=gtid_mode),
    )

    def take(*, idle: bool) -> None:
        # Read until nothing is left, because the stream raises a parse error only after it has
        # returned all valid events.
        while batches := stream.take(idle=idle):
            for batch in batches:
                _add_batch_to_scan(scan, batch)

    for chunk in file.chunks():
        scan.bytes_read += len(chunk)
        scan.crcs.append(crc32(chunk))
        for part in packets.feed(chunk):
            stream.receive(part)
        take(idle=False)
    # Only MySQL 5.6 can write a binlog file with a single event, which needs a final ROTATE packet
    # to be parsed.
    if parse_server_version(head.description.server_version).series == (5, 6):
        stream.receive(packets.ending())
    take(idle=True)
    if not scan.size:
        raise ImportRefusedError(
            f"{file.shown} ends within its first events", hint=REPLACE_FILE_HINT
        )
    scan.gtids = executed.subtract(head.listed)
    return scan


def _add_batch_to_scan(scan: Scan, batch: IngestedBatch) -> None:
    meta, row = batch.meta, scan.row
    if meta.gap_before:
        start = meta.start_position - meta.gap_before
        raise DamagedError(
            f"the file lacks the events from position {start} to {meta.start_position}"
        )
    if meta.HasField("file_start"):
        row.start.CopyFrom(meta.file_start)
    served = ServedBatch.of(b"", meta, memoryview(batch.packets))
    contents = summarize_batch_contents(
        served, served.count, has_checksums=bool(row.start.checksum_algorithm)
    )
    scan.contents = scan.contents.union(contents)
    if meta.gtid_runs:
        first, last = meta.gtid_runs[0], meta.gtid_runs[-1]
        scan.has_anonymous |= not all(run.uuid for run in meta.gtid_runs)
        if first.uuid and not scan.first_gtid:
            scan.first_gtid.add(first.uuid, first.tag, first.first, first.first)
        begin = _events_from_packet(batch, int.from_bytes(meta.transaction_packets[-4:], "little"))
        if last.uuid and EventHeader.decode(begin).server_id == scan.head.header.server_id:
            scan.own_uuids[last.uuid] += last.last - last.first + 1
    if not meta.visible_packets:
        return
    row.end_position = meta.visible_position
    row.first_time = row.first_time or meta.first_time
    row.last_time = meta.last_time or row.last_time
    scan.has_end, scan.following = False, ""
    event = _events_from_packet(batch, meta.visible_packets - 1)
    if meta.last_transaction.end_position != meta.visible_position and len(event) >= HEADER_BYTES:
        header = EventHeader.decode(event)
        scan.has_end = header.type in {EventType.ROTATE, EventType.STOP}
        if header.type == EventType.ROTATE:
            crc_bytes = scan.head.description.crc_bytes
            scan.following = Rotate.decode(event[: header.size], crc_bytes=crc_bytes).file_name


def _events_from_packet(batch: IngestedBatch, packet: int) -> memoryview:
    offset = int.from_bytes(batch.meta.packet_offsets[4 * packet : 4 * packet + 4], "little")
    return memoryview(batch.packets)[offset + PACKET_EVENT_OFFSET :]
