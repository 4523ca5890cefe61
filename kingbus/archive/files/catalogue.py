"""Caches the index of the binlog archive (its "catalogue"), which consists of one JSON metadata object per archived
binlog file.

These objects never change, so each is read only once. The cache also covers files that are so far only partly uploaded.
This module must not depend on how files are uploaded.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from kingbus.archive.errors import ArchiveStorageError, DamagedObjectError, MissingFormerKeyError
from kingbus.archive.files.archived_file import CATALOGUE_ENTRY_BYTES_MAX, CATALOGUE_OBJECT_KEY_PREFIX, ArchivedFile
from kingbus.archive.files.chunks import read_with_retry_on_damage
from kingbus.archive.files.pieces import (
    PARTIAL_UPLOADS_KEY_PREFIX,
    BinlogPieceSet,
    group_partial_uploads_by_file,
    key_after_partial_uploads,
)
from kingbus.archive.store import Store
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log.log_end import BinlogStopPosition, get_last_commit_timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class PartialFileLoadResult:
    """The result of reading the partial uploads of a binlog file that is not completely archived yet. `file` is the
    file's new metadata. `previously_cached_file` is the metadata cached before the read, which is used to detect a
    concurrent update.
    """

    ordinal: int
    file: ArchivedFile | None
    previously_cached_file: ArchivedFile | None


LoadedObject = tuple[str, ArchivedFile | PartialFileLoadResult | DamagedObjectError | MissingFormerKeyError | None]
"""One result of `ArchivedFileCatalogue.load`: an object's key with its decoded content, its error, or None if the
object was removed.
"""


class ArchivedFileCatalogue:
    """A node's cached index of the binlog files in the archive. `load` blocks, so it is called in a thread."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.read_at: float | None = None
        """The time, on trio's clock, at which the list of archived binlog files was last loaded completely. The caller
        of `load` sets it.
        """
        self.damaged: dict[str, str] = {}
        """Maps the key of each unparsable JSON metadata object in the archive to the error message."""
        self.corrupt: dict[str, str] = {}
        """The archived binlog files whose content failed `kingbus archive verify` on this node: maps the key of each
        file's metadata object to the error message.
        """
        self.locked: dict[str, MissingFormerKeyError] = {}
        """The catalogue entries that this node cannot decrypt because it lacks a former archive key, by object key.
        Their binlog files are reported as neither damaged nor deleted.
        """
        self.without_object: set[int] = set()
        """The ordinals of the files that have a catalogue entry, but whose bytes were missing at the last survey."""
        self._keys: dict[str, int] = {}
        """Maps the archive key of each loaded metadata object to its binlog file's sequence number."""
        self._files: dict[int, ArchivedFile] = {}
        self._in_pieces: dict[int, ArchivedFile] = {}
        """The binlog files that are so far archived only as small parts (pieces), by sequence number: the file that is
        still open, and closed files that have not been uploaded whole yet.
        """

    def load(self) -> list[LoadedObject]:
        """Compare the archive's storage with this cached index, and return the metadata of the binlog files that are
        new, changed or removed, for `update_cache`. Metadata that was unreadable before is tried again. Raises
        ArchiveStorageError.
        """
        found: list[LoadedObject] = []
        used = set(self._keys)
        locked = dict(self.locked)
        known = used.union(self.damaged, locked)
        listed = self.store.names(CATALOGUE_OBJECT_KEY_PREFIX)
        # Retention may have deleted every file that this node knew, but then the archive has later ones.
        has_later_files = max((key for key in listed if key.endswith(".json")), default="") > max(used, default="")
        if len(used) > 1 and used.isdisjoint(listed) and not has_later_files and self.store.size(max(used)) is None:
            # Report an archive that is suddenly empty as unavailable. Otherwise replicas would be told that their files
            # are purged, and would not reconnect.
            raise ArchiveStorageError(
                f"the archive {self.store.display_location} is empty, but it had {len(used)} files when this node last "
                "read it",
                hint="check that the archive's disk is mounted; if the archive was emptied "
                "on purpose, restart the members",
            )
        # A listing of the archive may be incomplete, so check each known metadata object that it omits individually
        # before treating it as deleted.
        gone = sorted(known.difference(listed))
        found += [(key, None) for key in gone if self.store.size(key) is None]
        missing_keys: set[str] = set()
        for key in listed:
            if key in used or not key.endswith(".json"):
                continue
            if key in locked and locked[key].key_id in missing_keys:
                # Another catalogue entry has just failed to decrypt because this same encryption key is missing, so do
                # not download this entry too.
                continue
            try:
                found.append((key, self.read_entry(key)))
            except DamagedObjectError as error:
                found.append((key, error))
            except MissingFormerKeyError as error:
                missing_keys.add(error.key_id)
                found.append((key, error.with_traceback(None)))
        entered = {file.row.ordinal for _, file in found if isinstance(file, ArchivedFile)}
        return found + self._load_partly_uploaded_files(entered.union(self._files))

    def read_entry(self, key: str) -> ArchivedFile:
        """Download and parse the JSON metadata of one archived binlog file, bypassing the cache.
        Raises DamagedObjectError or ArchiveStorageError.
        """
        read = partial(self.store.get, key, 0, CATALOGUE_ENTRY_BYTES_MAX)
        return read_with_retry_on_damage(read, partial(ArchivedFile.decode, key=key))

    def _load_partly_uploaded_files(self, entered: Collection[int]) -> list[LoadedObject]:
        """Load the metadata of the binlog files that are so far only partly uploaded. `entered` holds the sequence
        numbers of the completely archived files, which are skipped.
        """
        last = min(entered, default=0)
        while last + 1 in entered:
            last += 1
        before = dict(self._in_pieces)
        listed = group_partial_uploads_by_file(
            self.store.names(PARTIAL_UPLOADS_KEY_PREFIX, key_after_partial_uploads(last))
        )
        now = {pieces.ordinal: pieces for pieces in listed}
        found: list[LoadedObject] = []
        for ordinal in sorted({*before, *now}):
            known, pieces = before.get(ordinal), now.get(ordinal)
            if known is not None and known.open_file_pieces is not None and ordinal > last:
                pieces = self._add_uploads_missing_from_listing(pieces, known.open_file_pieces)
                if pieces == known.open_file_pieces:
                    continue
            key = f"{PARTIAL_UPLOADS_KEY_PREFIX}{ordinal:010}"
            try:
                file = ArchivedFile.load_from_partial_uploads(self.store, pieces, known) if pieces else None
                found.append((key, PartialFileLoadResult(ordinal=ordinal, file=file, previously_cached_file=known)))
            except (DamagedObjectError, MissingFormerKeyError) as error:
                found.append((key, error))
        return found

    def _add_uploads_missing_from_listing(self, listed: BinlogPieceSet | None, known: BinlogPieceSet) -> BinlogPieceSet:
        """Return the uploaded parts (pieces) of an open binlog file. Previously known parts that the store's listing
        omits are checked individually and kept if they exist, because a listing can be incomplete.
        """
        if listed is None:
            listed = BinlogPieceSet(known.ordinal, known.name)
        if listed.name != known.name:
            return listed
        needed = {piece for piece, _ in known.parts} - listed.all
        there = [each for each in needed if self.store.size(known.object_key(each)) is not None]
        return BinlogPieceSet(known.ordinal, known.name, {*listed.all, *there}) if there else listed

    def update_cache(self, found: Sequence[LoadedObject]) -> None:
        """Update this node's cached index of the archive with catalogue entries that `load` has read, or that this node
        has just uploaded.
        """
        for key, file in found:
            if isinstance(file, MissingFormerKeyError):
                self.locked[key] = file
                continue
            self.locked.pop(key, None)
            if isinstance(file, DamagedObjectError):
                self.damaged[key] = str(file)
                continue
            self.damaged.pop(key, None)
            self.corrupt.pop(key, None)
            if isinstance(file, PartialFileLoadResult):
                # Discard the loaded result if this node uploaded more of the file during the load, because the result
                # is then stale.
                if self._in_pieces.get(file.ordinal) is file.previously_cached_file:
                    self.update_partly_uploaded_file(file.ordinal, file.file)
            elif file is not None:
                self._keys[key] = file.row.ordinal
                self._files[file.row.ordinal] = file
                self._in_pieces.pop(file.row.ordinal, None)
            elif key in self._keys:
                ordinal = self._keys.pop(key)
                # Remove the cached binlog file only if it belongs to the deleted metadata object, because another
                # cluster may have archived a file with the same sequence number.
                if ordinal in self._files and self._files[ordinal].catalogue_entry_key == key:
                    del self._files[ordinal]
                    self.without_object.discard(ordinal)

    def require_all_encryption_keys(self) -> None:
        """Raise MissingFormerKeyError if some archived binlog files are encrypted with a key that this node lacks.

        Call this before reporting an old file as purged, because the file may merely be unreadable.
        """
        if not self.locked:
            return
        error, files = self.locked[max(self.locked)], self.files()
        readable = f"; {files[0].row.served_name} is the oldest that it can read" if files else ""
        raise MissingFormerKeyError(
            f"{error}, so this node cannot read its oldest files in the archive{readable}",
            error.key_id,
            hint="add that key to the key file, or ask only for later transactions",
        )

    def update_partly_uploaded_file(self, ordinal: int, file: ArchivedFile | None) -> None:
        """Replace the cached metadata of a partly uploaded binlog file, or remove it if `file` is None."""
        if file is not None:
            self._in_pieces[ordinal] = file
        else:
            self._in_pieces.pop(ordinal, None)

    def __len__(self) -> int:
        return len(self._files)

    def get_whole_file(self, ordinal: int) -> ArchivedFile | None:
        """Return the binlog file with the sequence number `ordinal` if its upload to the archive is complete. Return
        None if it is missing or only partly uploaded.
        """
        return self._files.get(ordinal)

    def whole_ordinals(self) -> frozenset[int]:
        """Return the ordinals of the files that have a catalogue entry."""
        return frozenset(self._files)

    def entries(self) -> list[ArchivedFile]:
        """Return the binlog files whose upload to the archive is complete, oldest first. Partly uploaded files are
        omitted.
        """
        return [self._files[ordinal] for ordinal in sorted(self._files)]

    def get_partially_archived_file(self, ordinal: int) -> ArchivedFile | None:
        """Return the binlog file with the sequence number `ordinal` if the archive so far has only the parts that were
        uploaded while it was being written. Otherwise return None.
        """
        return self._in_pieces.get(ordinal)

    def file(self, ordinal: int) -> ArchivedFile | None:
        """Return the archived binlog file with the sequence number `ordinal`, or None unless the file is closed and all
        its bytes are archived, in one object or several.
        """
        file = self._files.get(ordinal) or self._in_pieces.get(ordinal)
        return file if file is not None and file.row.closed else None

    def files(self) -> list[ArchivedFile]:
        """Return all archived files, oldest first. The last file may still be open, in which case `row.closed` is
        False.
        """
        files = self._in_pieces | self._files
        last = max(files, default=0)
        return [files[at] for at in sorted(files) if files[at].row.closed or at == last]

    def last_archived_position(self) -> BinlogStopPosition | None:
        """Return the position, GTID set and time of the last archived transaction; None if the archive is empty."""
        at = max([*self._files, *self._in_pieces], default=0)
        last = file = self._files.get(at) or self._in_pieces.get(at)
        if last is None:
            return None
        # Go back to the last file that has a transaction, because a newly opened binlog file has no commit time yet.
        while file is not None and not file.row.last_time:
            at -= 1
            file = self.file(at)
        return BinlogStopPosition(
            ordinal=last.row.ordinal,
            file=last.row.served_name,
            position=last.row.end_position,
            executed=last.after,
            time=get_last_commit_timestamp(file.row) if file is not None else 0,
        )

    def iter_preceding_files(self, row: FileRow) -> Iterator[ArchivedFile]:
        """Yield the archived binlog files that come before the file `row`, newest first. Stop where a file is missing
        or its GTIDs do not lead into the next file.
        """
        previous = GtidSet.decode(row.previous_gtids) if row.previous_gtids else GtidSet()
        while (file := self.file(row.ordinal - 1)) is not None:
            # Stop if the archived file with the previous sequence number does not lead into this file by GTID set and
            # Raft log index. Such a file may come from another cluster.
            if not file.is_continued_by(row, previous) or file.row.last_index >= row.first_index:
                return
            yield file
            row, previous = file.row, file.gtids_before
