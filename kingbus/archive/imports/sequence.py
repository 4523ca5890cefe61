"""Reads the binlog files of an import, sorts them, and verifies that they form one unbroken sequence.

The events of each file are checked in the same way as events that arrive from a live source. That collects the facts
that a single file shows, such as its GTIDs and its end position, without regard to the files before or after it.

This module also selects among the files found, works out the names that they had on the server, and defines what counts
as a gap. It must not depend on the archive.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.chunks import CHUNK_BYTES
from kingbus.archive.files.file_stream import BinlogFileToPacketConverter, create_binlog_file_parser
from kingbus.archive.files.origin import offset_binlog_name
from kingbus.archive.files.verify import abbreviate_gtids
from kingbus.archive.imports.files import (
    REPLACE_FILE_HINT,
    BinlogFileHeaderInfo,
    FoundBinlogFile,
    ImportDirectoryContents,
    ImportRefusedError,
    binlog_base_name,
    binlog_file_number,
    compare_stream_lengths,
)
from kingbus.base.crc import crc32
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.texts import format_and_n_more_suffix, quote_shell_word
from kingbus.mysql.binlog.errors import MalformedEventError, SourceStreamError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import RotateEvent
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.mysql.binlog.mariadb_gtid import split_domain_server_key
from kingbus.mysql.binlog.mariadb_order import format_out_of_order_domains, last_sequence_by_server
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.protocol.versions import parse_server_version, server_flavor_of
from kingbus.relay.log.contents import BinlogContentSummary, summarize_batch_contents
from kingbus.relay.log.served_batch import DecodedEventBatch

GAP_BETWEEN_FILES_SECONDS_MAX: Final = 3600
"""For imported binlog files without GTIDs: the longest accepted time between the end of one file and the start of the
next. It is generous because a ROTATE event may carry the start time of a long statement before it.
"""
_BINLOG_NAME_PATTERN: Final = re.compile(r"[^/\\]{1,180}\.\d{1,18}")
"""The binlog file names that an import accepts, such as `binlog.000001`. They are restricted because they become part
of the archive's object keys.
"""
_SEPARATE_SERVERS_HINT: Final = "put each server's files into a directory of their own"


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


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The command-line options that select the files to import and relax the checks."""

    first_file: str = ""
    last_file: str = ""
    server_ids: Collection[int] = ()
    accepts_truncated_file: bool = False
    accepts_time_jump: bool = False


def select_files_to_import(found: ImportDirectoryContents, selection: ImportOptions) -> list[FoundBinlogFile]:
    """Return the files to import, oldest first and without duplicates. Blocks, and raises ImportRefusedError."""
    ids = selection.server_ids
    files = [
        it for it in found.files if not (ids and it.first_events) or it.first_events.first_event_header.server_id in ids
    ]
    if not files:
        raise ImportRefusedError(f"no file has the server id {', '.join(map(str, ids))}")
    is_one_name = len({binlog_base_name(file.name) for file in files}) == 1
    if all(file.name for file in files) and (is_one_name or any(file.read_error for file in files)):
        files.sort(key=lambda file: binlog_file_number(file.name))
    else:
        files.sort(key=lambda file: (_file_age_sort_key(file.first_events), binlog_file_number(file.name)))
    begin = _find_list_positions_by_name(files, selection.first_file)[0] if selection.first_file else 0
    end = _find_list_positions_by_name(files, selection.last_file)[-1] + 1 if selection.last_file else len(files)
    if begin >= end:
        raise ImportRefusedError(f"{selection.first_file} comes after {selection.last_file}")
    files = files[begin:end]
    servers = {
        file.first_events.first_event_header.server_id: file.display_path
        for file in reversed(files)
        if file.first_events
    }
    if len(servers) > 1 and not ids:
        named = ", ".join(f"{shown} has server id {id_}" for id_, shown in sorted(servers.items()))
        options = " or ".join(f"--server-id {id_}" for id_ in sorted(servers))
        raise ImportRefusedError(
            f"the files come from {len(servers)} servers: {named}",
            hint=f"choose one server with {options}; give all of these options if a single "
            "server has changed its server id",
        )
    files = _drop_duplicate_files(files, found.notes)
    if len(files) > 1 and _is_next_file_with_only_one_event(files[-1], files[-2]):
        found.notes.append(f"did not import {files.pop().display_path}, which contains only a FORMAT_DESCRIPTION event")
    return files


def _is_next_file_with_only_one_event(file: FoundBinlogFile, before: FoundBinlogFile) -> bool:
    """Return whether `file` follows `before` and contains only its first event.

    Without GTIDs, a new binlog file of MySQL 5.6 has one event, and a relay waits for the second event before it stores
    the file.
    """
    if file.first_events is None or file.name != offset_binlog_name(before.name, 1):
        return False
    size = FIRST_EVENT_POSITION + file.first_events.first_event_header.size
    return len(next(file.read_chunks(size + 1), b"")) == size


def _file_age_sort_key(head: BinlogFileHeaderInfo | None) -> tuple[bool, int, int]:
    return (False, head.previous_gtids.count(), head.first_event_header.timestamp) if head else (True, 0, 0)


def _find_list_positions_by_name(files: Sequence[FoundBinlogFile], name: str) -> list[int]:
    places = [at for at, it in enumerate(files) if name in {it.display_path, it.path.name, it.name}]
    if not places:
        raise ImportRefusedError(f"there is no binlog file {name}")
    return places


def _drop_duplicate_files(files: Sequence[FoundBinlogFile], notes: list[str]) -> list[FoundBinlogFile]:
    """Drop duplicate files, keeping the longest copy of each, and say so in `notes`."""
    alike: dict[object, list[FoundBinlogFile]] = defaultdict(list)
    copies = set()
    for file in (each for each in files if each.first_events):
        kept = alike[_file_age_sort_key(file.first_events), binlog_file_number(file.name)]
        for at, other in enumerate(kept):
            if (more := compare_stream_lengths(file.read_chunks(), other.read_chunks())) is not None:
                kept[at], copy = (file, other) if more > 0 else (other, file)
                copies.add(copy.display_path)
                break
        else:
            kept.append(file)
    if copies:
        more_copies = format_and_n_more_suffix(len(copies) - 1)
        notes.append(f"left out copies of other files: {min(copies)}{more_copies}")
    return [file for file in files if file.display_path not in copies]


def scan_and_verify_sequence(
    files: Sequence[FoundBinlogFile], selection: ImportOptions, begin: Callable[[str], None]
) -> list[ScannedBinlogFile]:
    """Read all files, determine their names on the server, and verify that they have no gaps.

    `begin` is called with each file's path before the file is read. Blocks, and raises ImportRefusedError.
    """
    scans = []
    # Files that are known to be unreadable come first, so that the error does not follow hours of reading.
    for at, file in sorted(enumerate(files), key=lambda each: each[1].read_error is None):
        begin(file.display_path)
        try:
            scans.append(read_and_verify_binlog_file(file))
        except ImportRefusedError as error:
            after = [each for each in files[at + 1 :] if each.read_error is None]
            error.hint = _add_file_range_hints(error.hint, files[:at], after)
            raise
    if not all(file.name for file in files):
        # Some files have no number in their name, so sort again using their contents. Timestamps alone are ambiguous,
        # because files without transactions can begin in the same second.
        scans.sort(
            key=lambda it: (
                _file_age_sort_key(it.first_events),
                bool(it.gtids),
                not it.next_file_name,
                it.next_file_name,
            )
        )
    _assign_original_file_names(scans)
    files = [scan.file for scan in scans]
    names: dict[str, ScannedBinlogFile] = {}
    for scan in scans:
        if (other := names.setdefault(scan.file_metadata.name, scan)) is not scan:
            raise ImportRefusedError(
                f"{other.file.display_path} and {scan.file.display_path} are different files named "
                f"{scan.file_metadata.name}: they come from two servers, or the binary log was reset",
                hint=_SEPARATE_SERVERS_HINT,
            )
    for at in range(len(scans) - 1, 0, -1):
        if broken := _find_gap_between_files(scans[at - 1], scans[at], selection):
            broken.hint = _add_file_range_hints(broken.hint, files[:at], files[at:])
            raise broken
    last = scans[-1]
    if (
        last.incomplete_tail_bytes or (last.file.is_truncated and not last.ends_with_rotate_or_stop)
    ) and not selection.accepts_truncated_file:
        raise _truncated_file_error(last)
    for scan in scans:
        scan.file_metadata.closed = scan.ends_with_rotate_or_stop or scan is not scans[-1]
    return scans


def _add_file_range_hints(mend: str, before: Sequence[FoundBinlogFile], after: Sequence[FoundBinlogFile]) -> str:
    ways = [mend]
    if after:
        ways.append(
            f"--first-file {quote_shell_word(after[0].display_path)} imports only the part that comes after the gap or "
            "damaged file"
        )
    if before:
        ways.append(
            f"--last-file {quote_shell_word(before[-1].display_path)} imports only the part that comes before the gap "
            "or damaged file"
        )
    return "; ".join(ways)


def _assign_original_file_names(scans: Sequence[ScannedBinlogFile]) -> None:
    """Work out the name that each file had on the server.

    Backup tools rename files, so the names in ROTATE events take precedence over the names on disk.
    """
    names = [offset_binlog_name(scan.next_file_name, -1) for scan in scans]
    bases = sorted({binlog_base_name(name) for name in names if name}, key=len, reverse=True)
    for at, scan in enumerate(scans):
        stored = scan.file.name
        base = next((each for each in bases if binlog_base_name(stored).endswith(each)), "")
        if base and not names[at]:
            names[at] = stored[len(binlog_base_name(stored)) - len(base) :]
        elif not names[at] and at and scans[at - 1].next_file_name:
            expected = scans[at - 1].next_file_name
            is_other = stored and binlog_file_number(stored) != binlog_file_number(names[at - 1]) + 1
            names[at] = stored if is_other else expected
        elif not names[at]:
            names[at] = stored or (offset_binlog_name(names[at - 1], 1) if at else "")
    for at in range(len(scans) - 2, -1, -1):
        names[at] = names[at] or offset_binlog_name(names[at + 1], -1)
    for scan, name in zip(scans, names, strict=True):
        if not (_BINLOG_NAME_PATTERN.fullmatch(name) and name.isprintable()):
            raise ImportRefusedError(
                f"cannot determine the name that the binlog file {scan.file.display_path} had on the server",
                hint="rename the file to its name on the server, such as binlog.000001",
            )
        scan.file_metadata.name = scan.file_metadata.served_name = name


def diff_previous_gtids(executed: GtidSet, head: BinlogFileHeaderInfo) -> tuple[GtidSet, GtidSet]:
    """Compare a binlog file's PREVIOUS_GTIDS or GTID_LIST with `executed`, the GTID set at the end of the preceding
    files.

    Return the GTIDs that only the file lists, and the GTIDs that only `executed` has. Both sets are empty if the file
    directly continues the preceding files.
    """
    if head.mariadb_position is not None:
        # MariaDB lists only the last sequence number of each server, and omits deleted domains.
        ends, executed = last_sequence_by_server(executed), GtidSet()
        for key, end in ends.items():
            if split_domain_server_key(key)[0] in head.mariadb_position.last:
                executed.add(key, "", 1, end)
    return head.previous_gtids.subtract(executed), executed.subtract(head.previous_gtids)


def _find_gap_between_files(
    before: ScannedBinlogFile, after: ScannedBinlogFile, selection: ImportOptions
) -> ImportRefusedError | None:
    both = f"{before.file.display_path} and {after.file.display_path}"
    missing, unknown = diff_previous_gtids(before.first_events.previous_gtids.union(before.gtids), after.first_events)
    flavors = {server_flavor_of(each.first_events.description.server_version) for each in (before, after)}
    if unknown or len(flavors) > 1:
        return ImportRefusedError(
            f"{both} come from two servers, or the binary log was reset between them"
            + (f": the second file's list of previous GTIDs lacks {abbreviate_gtids(unknown)}" if unknown else ""),
            hint=_SEPARATE_SERVERS_HINT,
        )
    lost = f", with the transactions {abbreviate_gtids(missing)}" if missing else ""
    is_proven = not before.has_anonymous_transactions and bool(after.first_events.previous_gtids)
    is_restart = bool(after.first_events.description.created)
    expected = offset_binlog_name(before.file_metadata.name, 1)
    is_renamed = binlog_base_name(expected) != binlog_base_name(after.file_metadata.name)
    if after.file_metadata.name != expected and not (is_renamed and is_proven and not before.next_file_name):
        last = offset_binlog_name(after.file_metadata.name, -1)
        what = f"{expected} is" if is_renamed or last == expected else f"{expected} to {last} are"
        return ImportRefusedError(
            f"there is a gap between {both}: {what} missing{lost}", hint="add the missing binlog files to the directory"
        )
    if not before.ends_with_rotate_or_stop and (missing or not (is_proven or is_restart)):
        return ImportRefusedError(
            f"there is a gap between {both}: the first is cut off at position "
            f"{before.bytes_read}, and its end is missing{lost}",
            hint=REPLACE_FILE_HINT,
        )
    if missing:
        return ImportRefusedError(
            f"there is a gap between {both}: no file has the transactions {abbreviate_gtids(missing)}",
            hint="the files come from two servers, or gtid_purged was set",
        )
    if before.incomplete_tail_bytes and not (is_proven or selection.accepts_truncated_file):
        return _truncated_file_error(before)
    return None if is_proven or selection.accepts_time_jump else _find_timestamp_mismatch(before, after)


def _find_timestamp_mismatch(before: ScannedBinlogFile, after: ScannedBinlogFile) -> ImportRefusedError | None:
    """Return an error if the timestamps of two consecutive files do not fit together, and otherwise None.

    Without GTIDs, only the timestamps can distinguish two histories that have the same file names.
    """
    began = after.first_events.first_event_header.timestamp
    if (early := before.first_events.first_event_header.timestamp - began) > 0:
        when = f"{early} s before {before.file.display_path}"
    elif before.next_file_name and (late := began - before.file_metadata.last_time) > GAP_BETWEEN_FILES_SECONDS_MAX:
        when = f"{late} s after the end of {before.file.display_path}"
    else:
        return None
    return ImportRefusedError(
        f"{after.file.display_path} began {when}: they may come from two servers, or the binary log was reset",
        hint="add --accept-time-jump if both files belong to the same binary log",
    )


def _truncated_file_error(scan: ScannedBinlogFile) -> ImportRefusedError:
    why = f"the {scan.incomplete_tail_bytes} bytes after position {scan.size} are not a whole transaction"
    if not scan.incomplete_tail_bytes:
        why = f"its compressed data ends early, at position {scan.size}"
    return ImportRefusedError(
        f"{scan.file.display_path} is cut off: {why}",
        hint="copy it again, or add --accept-cut-off to import it up to there",
    )


def describe_import_caveats(scans: Sequence[ScannedBinlogFile], indexed: Collection[str]) -> Iterator[str]:
    """Yield warnings for the operator about binlog files that can be imported but are imperfect, such as files that the
    server never closed or that have no checksums.
    """
    for scan, following in pairwise(scans):
        if not scan.ends_with_rotate_or_stop:
            proof = f"the GTIDs of {following.file.display_path} show that nothing is missing"
            if scan.has_anonymous_transactions or not following.first_events.previous_gtids:
                proof = "without GTIDs nothing shows whether this copy is complete"
            yield f"binlog file {scan.file.display_path} was not closed by its server, as after a crash; {proof}"
    for scan in scans:
        if scan.incomplete_tail_bytes:
            yield (
                f"{scan.file.display_path} is cut off: left out the {scan.incomplete_tail_bytes} bytes of an "
                f"incomplete transaction after position {scan.size}"
            )
    last = scans[-1]
    if not last.ends_with_rotate_or_stop:
        yield (
            f"{last.file.display_path} was still open, or is cut off: the server may have more after position "
            f"{last.size}"
        )
    if (later := offset_binlog_name(last.file_metadata.name, 1)) in indexed:
        yield f"the server's .index file also lists the later binlog file {later}, which is not imported"
    if unchecked := [scan for scan in scans if not scan.file_metadata.start.checksum_algorithm]:
        more = format_and_n_more_suffix(len(unchecked) - 1)
        yield f"no checksums in {unchecked[0].file.display_path}{more}: only the structure was checked"
