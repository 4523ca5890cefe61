"""Verifies that no binlog file is missing from the archive and that no archived file is corrupt.

Every call blocks, and reads at most one chunk of a file. This module must not depend on who starts a verification, or
on how long that may take.
"""

import hashlib
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import BINLOG_FILES_OBJECT_KEY_PREFIX, ArchivedFile
from kingbus.archive.files.backup_lists import BACKUPS_KEY_PREFIX, read_newest_backup_list
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.file_notes import decode_search_summary
from kingbus.archive.store import Store
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.gaps import follows_accepted_gap, missing_before

PAUSES_SECONDS: Final = (1.0, 3.0)
"""The pauses in seconds between attempts to read a chunk of an archived binlog file. Reads are retried because a busy
object store refuses some requests.
"""
SHOWN_GTID_CHARACTERS_MAX: Final = 500
"""The maximum number of characters of a GTID set that a message shows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveFault:
    """A problem that verification found in the binlog archive. `file` is the name of the affected binlog file, or an
    object key if the file's metadata is unreadable.
    """

    file: str
    problem: str
    is_missing: bool = False


def find_catalogue_faults(catalogue: ArchivedFileCatalogue) -> Iterator[ArchiveFault]:
    """Yield the archive's problems that show without reading any binlog file: unreadable metadata, missing objects,
    gaps between files, and a damaged list of backups. Raises ArchiveStorageError.
    """
    objects = set(catalogue.store.names(BINLOG_FILES_OBJECT_KEY_PREFIX))
    for key, why in sorted(catalogue.damaged.items()):
        yield ArchiveFault(file=key, problem=why.removeprefix(key).lstrip(": "))
    for key, error in sorted(catalogue.locked.items()):
        yield ArchiveFault(
            file=key, problem=f"decrypting this object needs key {error.key_id}, which is not in the archive's key file"
        )
    yield from find_missing_files_and_gaps(catalogue.files(), objects)
    if isinstance(listed := read_newest_backup_list(catalogue.store), DamagedObjectError):
        yield ArchiveFault(file=BACKUPS_KEY_PREFIX, problem=str(listed))


def find_missing_files_and_gaps(files: Sequence[ArchivedFile], objects: Collection[str]) -> Iterator[ArchiveFault]:
    """Yield a fault for each archived binlog file whose data object is missing, and for each pair of neighbouring files
    between which files or transactions are missing.
    """
    for file in files:
        if file.open_file_pieces is None and file.key not in objects:
            yield ArchiveFault(file=file.row.served_name, problem=f"{file.key} is missing", is_missing=True)
    for file, following in pairwise(files):
        if following.row.ordinal > file.row.ordinal + 1:
            yield _build_gap_fault(file, following.row, following.gtids_before)
        elif not file.is_continued_by(following.row, following.gtids_before):
            problem = f"does not continue {file.row.served_name}: it may belong to another cluster"
            yield ArchiveFault(file=following.row.served_name, problem=problem)


def list_accepted_gaps(files: Sequence[ArchivedFile]) -> list[tuple[str, str]]:
    """Return the name of each archived binlog file before which an operator accepted missing transactions
    (`kingbus source accept-gap`), with the missing GTIDs, or "" if the source has none.

    Verification does not count such a gap as a fault, because it cannot be repaired.
    """
    rows = (file.row for file in files[1:])
    return [(row.served_name, str(missing_before(row))) for row in rows if follows_accepted_gap(row)]


def find_gap_before_local_log(files: Sequence[ArchivedFile], held: Sequence[FileRow]) -> Iterator[ArchiveFault]:
    """Yield a fault if binlog files are missing between the newest archived file and the node's oldest local file. That
    happens if files were purged before they were archived.
    """
    if files and held and held[0].ordinal > files[-1].row.ordinal + 1:
        yield _build_gap_fault(files[-1], held[0], GtidSet.decode(held[0].previous_gtids))


def abbreviate_gtids(gtids: GtidSet) -> str:
    text = str(gtids)
    return text if len(text) <= SHOWN_GTID_CHARACTERS_MAX else f"{text[:SHOWN_GTID_CHARACTERS_MAX]}..."


def _build_gap_fault(file: ArchivedFile, following: FileRow, before: GtidSet) -> ArchiveFault:
    missing = following.ordinal - file.row.ordinal - 1
    gtids = abbreviate_gtids(before.subtract(file.after))
    count = f"{missing} files are" if missing > 1 else "a file is"
    with_gtids = f", with the transactions {gtids}" if gtids else ""
    return ArchiveFault(file=following.served_name, problem=f"{count} missing before it{with_gtids}")


class ArchivedFileVerifier:
    """Verifies one archived file, chunk by chunk. The whole file's SHA-256 is checked only if verification starts at
    the first chunk.
    """

    def __init__(self, file: ArchivedFile, next_chunk: int = 0) -> None:
        self.file = file
        self.next_chunk = next_chunk
        self._sum = None if next_chunk else hashlib.sha256()

    @property
    def is_done(self) -> bool:
        return self.next_chunk >= len(self.file.stored_chunk_sizes)

    def read(self, catalogue: ArchivedFileCatalogue) -> int:
        """Download the next chunk of the archived binlog file, verify its checksum, and return its size. Raises
        DamagedObjectError or ArchiveStorageError.
        """
        data = self._read_chunk_with_retries(catalogue.store)
        if self._sum is not None:
            self._sum.update(data)
        self.next_chunk += 1
        if self.is_done and self.file.open_file_pieces is None:
            self._verify_whole_file(catalogue)
        return len(data)

    def _read_chunk_with_retries(self, store: Store) -> bytes:
        key = self.file.object_key_of_chunk(self.next_chunk)
        for pause in (*PAUSES_SECONDS, None):
            try:
                return self.file.read_chunk(store, self.next_chunk)
            except ArchiveEncryptionKeyError:
                raise
            except ArchiveStorageError as error:
                # Ask for the object's size to tell an outage from damage: if the whole store is unavailable, `size`
                # raises ArchiveStorageError. If the call succeeds, only this object is unreadable.
                if store.size(key) is None:
                    raise DamagedObjectError(f"{key} is missing") from error
                if pause is None:
                    raise DamagedObjectError(f"cannot be read: {error}") from error
                time.sleep(pause)
        raise AssertionError("unreachable: the last attempt to read the chunk must have returned or raised")

    def _verify_whole_file(self, catalogue: ArchivedFileCatalogue) -> None:
        if self._sum is not None and self._sum.hexdigest() != self.file.sha256:
            raise DamagedObjectError(
                f"the SHA-256 of {self.file.key} differs from the checksum recorded in the archive's catalogue"
            )
        size, expected = catalogue.store.size(self.file.key), sum(self.file.stored_chunk_sizes)
        if size != expected:
            raise DamagedObjectError(f"{self.file.key} has {size} bytes, not {expected}")
        # Read the archived file's metadata from the store again, because the stored copy may have been damaged since it
        # was cached.
        entry = catalogue.read_entry(self.file.catalogue_entry_key)
        if (entry.sha256, entry.chunk_crcs) != (self.file.sha256, self.file.chunk_crcs):
            raise DamagedObjectError(
                f"the catalogue entry {self.file.catalogue_entry_key} no longer has the checksums of the archived "
                "binlog file"
            )
        if entry.notes and decode_search_summary(entry.notes) is None:
            raise DamagedObjectError(
                "the search notes (tables and statements) in the file's catalogue entry are "
                "damaged, which only slows searches: the file is intact"
            )


def was_deleted_or_replaced(catalogue: ArchivedFileCatalogue, file: ArchivedFile) -> bool:
    """Return whether a binlog file has been deleted from the archive, or moved into different objects, since its
    description `file` was loaded.

    Reload `catalogue` before calling this. Newly uploaded bytes of a file that is still growing do not count as a
    change.
    """
    now = index_files_by_name(catalogue.files()).get(file.row.served_name)
    if now is None or now.open_file_pieces is None or file.open_file_pieces is None:
        return now != file
    return not {piece for piece, _ in file.open_file_pieces.parts} <= {piece for piece, _ in now.open_file_pieces.parts}


def index_files_by_name(files: Sequence[ArchivedFile]) -> Mapping[str, ArchivedFile]:
    return {file.row.served_name: file for file in files}
