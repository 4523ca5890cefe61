"""Writes the verified binlog files of `kingbus archive import` into an archive, in the same format that a running
cluster uses.

Files are written oldest first, so an interrupted import leaves a shorter but valid archive. If the server has not
closed the last file, it is stored as partial uploads, which a cluster or a later import can continue. Every call
blocks.
"""

import hashlib
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID

import trio

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.backup_lists import find_backup_list_keys
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.file_notes import encode_search_summary
from kingbus.archive.files.file_upload import FileUpload
from kingbus.archive.files.origin import RestoreMetadata, compress_file_names_to_ranges, offset_binlog_name
from kingbus.archive.files.pieces import (
    MID_TRANSACTION_MERGE_LEVEL,
    PARTIAL_UPLOAD_OBJECT_BYTES_MAX,
    BinlogPiece,
    BinlogPieceSet,
    decode_partial_upload_object,
)
from kingbus.archive.files.verify import find_catalogue_faults
from kingbus.archive.imports.files import ImportRefusedError, compare_stream_lengths
from kingbus.archive.imports.sequence import ScannedBinlogFile, diff_previous_gtids
from kingbus.archive.store import Store
from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.base.texts import quote_shell_word
from kingbus.base.threads import BlockingCallRunner
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.versions import server_flavor_of
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, GTID_MODE
from kingbus.relay.state.source_variables import PRE_GTID_MODE_GTIDS_KEY, settings_for_next_connection

IMPORTED_FILES_EPOCH: Final = 1
OTHER_ARCHIVE_HINT: Final = "name an empty directory or prefix with --to"


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportResult:
    """The result of an import: the executed GTID set after the last file, the source server, and the number of files
    added.
    """

    executed: GtidSet
    source: ReceiverSession
    added_file_count: int


class ImportWriter:
    """Writes the binlog files of one `kingbus archive import` into an archive. Its methods raise ImportRefusedError if
    the files do not fit the archive, and pass on storage errors.
    """

    def __init__(self, store: Store, compression: str) -> None:
        self._store = store
        self._compression = compression
        catalogue = ArchivedFileCatalogue(store)
        catalogue.update_cache(catalogue.load())
        for fault in find_catalogue_faults(catalogue):
            raise self._build_refusal_error(f"is damaged: {fault.file}: {fault.problem}")
        self._held = catalogue.files()
        self._named = {file.row.served_name: file for file in self._held}

    def _build_refusal_error(self, why: str, hint: str = OTHER_ARCHIVE_HINT) -> ImportRefusedError:
        return ImportRefusedError(f"the archive {self._store.display_location} {why}", hint=hint)

    def write(
        self, scans: Sequence[ScannedBinlogFile], *, uuid: str, purged: GtidSet, begin: Callable[[str], None]
    ) -> ImportResult:
        """Upload the scanned binlog files that the archive does not have yet, calling `begin` with each file's path to
        report progress.

        `uuid` is the source server's UUID, if known. `purged` holds the GTIDs that the server executed but that no
        binlog file lists.
        """
        ordinal, executed, origin = self._find_start_in_archive(scans, purged)
        source = _infer_source_server(scans, executed, uuid, self._held[-1].origin.source if self._held else None)
        origin, added = replace(origin, source=source), 0
        for at, scan in enumerate(scans, ordinal):
            begin(scan.file.display_path)
            row, after = scan.file_metadata, executed.union(scan.gtids)
            # Use the file's sequence number as its Raft log index, because imported files have none. A restored log
            # begins after the highest index, so any rising numbers will do.
            row.ordinal = row.first_index = row.last_index = at
            row.epoch, row.previous_gtids = IMPORTED_FILES_EPOCH, executed.encode()
            held = self._named.get(row.name)
            if held is None or not self._is_fully_archived(held, scan):
                if not added:
                    self._require_file_fits_archive(scan, held)
                pieces = (held.open_file_pieces if held else None) or BinlogPieceSet(at, row.name)
                file = ArchivedFile.from_open_file_pieces(row, pieces, executed, after, origin=origin)
                (self._write_whole_file if row.closed else self._write_file_as_partial_uploads)(scan, file, pieces)
                added += 1
            executed = after
            origin = replace(
                origin, names=compress_file_names_to_ranges([(row.name, IMPORTED_FILES_EPOCH)], origin.names)
            )
        return ImportResult(executed=executed, source=source, added_file_count=added)

    def _find_start_in_archive(
        self, scans: Sequence[ScannedBinlogFile], purged: GtidSet
    ) -> tuple[int, GtidSet, RestoreMetadata]:
        """Determine where the imported binlog files fit into the archive.

        Return the first file's sequence number, the GTID set executed before that file, and the metadata about the
        source and the earlier file names. Raises ImportRefusedError if the files do not continue the files that the
        archive already has.
        """
        first, purged = scans[0], _purged_gtids_not_in_any_file(scans[-1], purged)
        if not self._held:
            return (
                1,
                first.first_events.previous_gtids.union(purged),
                RestoreMetadata(relay_identity_seed=1 + secrets.randbits(63)),
            )
        last = self._held[-1]
        if not last.after.contains(purged):
            raise self._build_refusal_error("was created by an import without the GTIDs in this --gtid-purged")
        if (same := self._named.get(first.file_metadata.name)) is not None:
            return same.row.ordinal, same.gtids_before, same.origin
        for scan in scans:
            if (same := self._named.get(scan.file_metadata.name)) is not None:
                self._is_fully_archived(same, scan)
                raise self._build_refusal_error(
                    f"begins with {scan.file_metadata.name}, and older binlog files cannot be imported before that "
                    "file",
                    f"{OTHER_ARCHIVE_HINT}, or add --first-file {quote_shell_word(scan.file.display_path)}",
                )
        missing, unknown = diff_previous_gtids(last.after, first.first_events)
        source = last.origin.source
        if (
            missing
            or unknown.subtract(self._held[0].gtids_before)
            or not last.row.closed
            # Without GTIDs, only a file that is in both the archive and the import proves that nothing is missing.
            or not first.first_events.previous_gtids
            or offset_binlog_name(last.row.name, 1) != first.file_metadata.name
            or (source is not None and source.source_id != first.first_events.first_event_header.server_id)
        ):
            raise self._build_refusal_error(
                f"ends with {last.row.served_name}, and {first.file.display_path} is not the binlog file that follows",
                f"add the server's binlog files from {last.row.name} on to the import directory, "
                f"or {OTHER_ARCHIVE_HINT}",
            )
        names = compress_file_names_to_ranges([(last.row.served_name, last.row.epoch)], last.origin.names)
        return last.row.ordinal + 1, last.after, replace(last.origin, names=names)

    def _is_fully_archived(self, held: ArchivedFile, scan: ScannedBinlogFile) -> bool:
        """Return whether the archive has the whole scanned file, rather than only its beginning.

        Raises ImportRefusedError if the archive has a different file under the same name.
        """
        if held.sha256 and held.size == scan.size:
            digest = hashlib.sha256()
            for chunk in scan.chunks():
                digest.update(chunk)
            if digest.hexdigest() == held.sha256:
                return True
        there = (held.read_chunk(self._store, number) for number in range(len(held.stored_chunk_sizes)))
        more = compare_stream_lengths(scan.chunks(), there)
        if more is None or (more > 0 and held.row.closed) or (more < 0 and scan.file_metadata.closed):
            raise self._build_refusal_error(
                f"already has another file named {scan.file_metadata.name}, whose content differs from "
                f"{scan.file.display_path}"
            )
        return more <= 0 and (held.row.closed or not scan.file_metadata.closed)

    def _require_file_fits_archive(self, scan: ScannedBinlogFile, held: ArchivedFile | None) -> None:
        """Raise ImportRefusedError if the archive was written by a running cluster, whose own file numbering an import
        would disturb, or if it already has a different binlog file at this file's place in the sequence.
        """
        sources = (file.origin.source for file in self._held)
        if find_backup_list_keys(self._store) or any(it is None or it.source_address for it in sources):
            raise self._build_refusal_error(
                f"belongs to a cluster, so {scan.file.display_path} cannot be imported into that archive"
            )
        if held is None and self._held and scan.file_metadata.ordinal <= self._held[-1].row.ordinal:
            raise self._build_refusal_error(
                f"already has another file in the place of {scan.file.display_path} in its sequence of binlog files"
            )

    def _write_whole_file(self, scan: ScannedBinlogFile, file: ArchivedFile, pieces: BinlogPieceSet) -> None:
        chunks = scan.chunks()

        async def read(_size: int) -> bytes:
            return next(chunks)

        async def upload() -> ArchivedFile | None:
            threads = BlockingCallRunner(1, abandoned=True)
            running = FileUpload(self._store, threads, scan.file_metadata, size=scan.size, read=read)
            return await running.run(file.after, self._compression, lambda: True)

        entry = trio.run(upload)
        assert entry is not None
        data = replace(entry, origin=file.origin, notes=encode_search_summary(scan.tables_and_statements)).encode()
        self._write_object_unless_identical(entry.catalogue_entry_key, data, lambda found: found == data)
        # Ignore failures to delete the file's earlier partial uploads, because deleting may be forbidden and they do no
        # harm.
        with suppress(ArchiveStorageError):
            for piece in pieces.all:
                self._store.delete(pieces.object_key(piece))

    def _write_file_as_partial_uploads(
        self, scan: ScannedBinlogFile, file: ArchivedFile, pieces: BinlogPieceSet
    ) -> None:
        start, end = file.size, 0
        for chunk in scan.chunks():
            end += len(chunk)
            if end > start:
                piece = BinlogPiece(start, end, 0 if end == scan.size else MID_TRANSACTION_MERGE_LEVEL)
                self._write_partial_upload(file, pieces.object_key(piece), piece, chunk[start - end :])
                start = end

    def _write_partial_upload(self, file: ArchivedFile, key: str, piece: BinlogPiece, data: bytes) -> None:
        encoded = file.encode_partial_upload(piece, data, self._compression)
        self._write_object_unless_identical(
            key, encoded, lambda found: decode_partial_upload_object(found, key) == data
        )

    def _write_object_unless_identical(self, key: str, data: bytes, is_same: Callable[[bytes], bool]) -> None:
        try:
            self._store.put(key, data)
        except ArchiveObjectConflictError:
            # An interrupted import already wrote the object, or the store's reply was lost.
            if not is_same(self._store.get(key, 0, PARTIAL_UPLOAD_OBJECT_BYTES_MAX)):
                raise


def _purged_gtids_not_in_any_file(last: ScannedBinlogFile, purged: GtidSet) -> GtidSet:
    """Return the GTIDs of the --gtid-purged option (`purged`) that no imported binlog file lists or contains.

    Raises ImportRefusedError if `purged` includes transactions after the last file, as a server's current `gtid_purged`
    may, because that would hide a gap.
    """
    logged = last.first_events.previous_gtids.union(last.gtids)
    ends = {(uuid, tag): end for uuid, tag, _, end in logged.runs()}
    rest = purged.subtract(logged)
    for uuid, tag, first, _ in rest.runs():
        if first > ends.get((uuid, tag), first):
            raise ImportRefusedError(
                f"--gtid-purged has {format_gtid(uuid, tag, first)}, which comes after the files",
                hint="set --gtid-purged only to the GTID set of the backup from which the server was created",
            )
    return rest


def _infer_source_server(
    scans: Sequence[ScannedBinlogFile], before: GtidSet, uuid: str, known: ReceiverSession | None
) -> ReceiverSession:
    """Infer the source server's UUID, id, version and GTID mode from its imported binlog files.
    `known` is the result of an earlier import.

    If the UUID is wrong or missing, a cluster restored from this archive treats the server as a new source and
    continues by GTID.
    """
    head = scans[-1].first_events
    version, server_id = head.description.server_version, head.first_event_header.server_id
    own = next((scan.transaction_counts_by_uuid for scan in reversed(scans) if scan.transaction_counts_by_uuid), None)
    if server_flavor_of(version) == MARIADB:
        uuid = derive_server_identity("", server_id)
    elif not uuid and own:
        uuid = str(UUID(bytes=own.most_common(1)[0][0]))
    mode, variables = known.mode if known else GTID_MODE, settings_for_next_connection(known)
    executed = before.copy()
    for scan in scans:
        if scan.has_anonymous_transactions:
            mode, variables = FILE_POSITION_MODE, {}
        elif scan.gtids and mode == FILE_POSITION_MODE:
            mode, variables = (GTID_MODE, {PRE_GTID_MODE_GTIDS_KEY: str(executed.union(scan.first_gtid))})
        executed.update(scan.gtids)
    return ReceiverSession(
        source_uuid=uuid or (known.source_uuid if known else ""),
        source_id=server_id,
        source_version=version,
        flavor=server_flavor_of(version),
        mode=mode,
        gtid_mode="ON" if mode == GTID_MODE else "OFF",
        variables=variables,
    )
