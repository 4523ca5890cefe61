"""Reads an archive's catalogue, which has one JSON entry for each completely archived binlog file.

This module keeps a node's view of all entries, which never change and so are read only once, and of
the files that exist only as pieces. It must not depend on how a file gets into the store.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from kingbus.archive.archived_file import CATALOGUE_KEY_PREFIX, ENTRY_BYTES_MAX, ArchivedFile
from kingbus.archive.chunks import read_with_retry_on_damage
from kingbus.archive.errors import DamagedObjectError, FormerKeyError, StoreError
from kingbus.archive.pieces import (
    PIECES_KEY_PREFIX,
    BinlogPieceSet,
    find_pieces,
    key_after_file_pieces,
)
from kingbus.archive.store import Store
from kingbus.binlog.gtid import GtidSet
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.log_end import LogEnd, last_commit_second


@dataclass(frozen=True, slots=True, kw_only=True)
class PartialFileLoadResult:
    """The result of loading the parts (pieces) that were uploaded while a binlog file was open.
    `file` is the file's new description, and `previously_cached_file` is the description that the
    node had cached before.
    """

    ordinal: int
    file: ArchivedFile | None
    previously_cached_file: ArchivedFile | None


LoadedObject = tuple[
    str, ArchivedFile | PartialFileLoadResult | DamagedObjectError | FormerKeyError | None
]
"""One result of `Catalogue.load`: an object's key with its decoded content, its error, or None if
the object was removed.
"""


class Catalogue:
    """A node's cached index of the binlog files in the archive. `load` blocks, so it is called in a
    thread.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self.read_at: float | None = None
        """The time of the last complete read of the catalogue, on trio's clock. The caller of
        `load` sets it.
        """
        self.damaged: dict[str, str] = {}
        """The keys of the entries that cannot be parsed, each with the error message."""
        self.corrupt: dict[str, str] = {}
        """The keys of the entries whose files failed verification on this node, each with the error
        message.
        """
        self.locked: dict[str, FormerKeyError] = {}
        """The catalogue entries that this node cannot decrypt because it lacks a former archive
        key, by object key. Their binlog files are reported as neither damaged nor deleted.
        """
        self._keys: dict[str, int] = {}
        """The file ordinal of each loaded entry, by the entry's key."""
        self._files: dict[int, ArchivedFile] = {}
        self._in_pieces: dict[int, ArchivedFile] = {}
        """The binlog files that are so far archived only as small parts (pieces), by sequence
        number: the file that is still open, and closed files that have not been uploaded whole yet.
        """

    def load(self) -> list[LoadedObject]:
        """Read the objects that are new, changed or removed, and retry those that were unreadable.
        Raises StoreError.
        """
        found: list[LoadedObject] = []
        used = set(self._keys)
        locked = dict(self.locked)
        known = used.union(self.damaged, locked)
        listed = self.store.names(CATALOGUE_KEY_PREFIX)
        if len(used) > 1 and used.isdisjoint(listed) and self.store.size(max(used)) is None:
            # Report an archive that is suddenly empty as unavailable. Otherwise replicas would be
            # told that their files are purged, and would not reconnect.
            raise StoreError(
                f"the archive {self.store.display_location} is empty, "
                f"but it had {len(used)} files when this "
                "node last read it",
                hint="check that the archive's disk is mounted; if the archive was emptied "
                "on purpose, restart the members",
            )
        # The store's listing may be incomplete, so each known entry that it omits is requested
        # individually.
        gone = sorted(known.difference(listed))
        found += [(key, None) for key in gone if self.store.size(key) is None]
        missing_keys: set[str] = set()
        for key in listed:
            if key in used or not key.endswith(".json"):
                continue
            if key in locked and locked[key].key_id in missing_keys:
                # Another catalogue entry has just failed to decrypt because this same encryption
                # key is missing, so do not download this entry too.
                continue
            try:
                found.append((key, self.read_entry(key)))
            except DamagedObjectError as error:
                found.append((key, error))
            except FormerKeyError as error:
                missing_keys.add(error.key_id)
                found.append((key, error.with_traceback(None)))
        entered = {file.row.ordinal for _, file in found if isinstance(file, ArchivedFile)}
        return found + self._load_pieces(entered.union(self._files))

    def read_entry(self, key: str) -> ArchivedFile:
        """Read and parse one entry from the store, bypassing the cache. Raises DamagedObjectError
        or StoreError.
        """
        read = partial(self.store.get, key, 0, ENTRY_BYTES_MAX)
        return read_with_retry_on_damage(read, partial(ArchivedFile.decode, key=key))

    def _load_pieces(self, entered: Collection[int]) -> list[LoadedObject]:
        """Load the binlog files that are archived only in parts (pieces), starting at the first
        file that has no catalogue entry.
        """
        last = min(entered, default=0)
        while last + 1 in entered:
            last += 1
        before = dict(self._in_pieces)
        listed = find_pieces(self.store.names(PIECES_KEY_PREFIX, key_after_file_pieces(last)))
        now = {pieces.ordinal: pieces for pieces in listed}
        found: list[LoadedObject] = []
        for ordinal in sorted({*before, *now}):
            known, pieces = before.get(ordinal), now.get(ordinal)
            if known is not None and known.open_file_pieces is not None and ordinal > last:
                pieces = self._add_unlisted_pieces(pieces, known.open_file_pieces)
                if pieces == known.open_file_pieces:
                    continue
            key = f"{PIECES_KEY_PREFIX}{ordinal:010}"
            try:
                file = ArchivedFile.load_from_pieces(self.store, pieces, known) if pieces else None
                found.append(
                    (
                        key,
                        PartialFileLoadResult(
                            ordinal=ordinal, file=file, previously_cached_file=known
                        ),
                    )
                )
            except (DamagedObjectError, FormerKeyError) as error:
                found.append((key, error))
        return found

    def _add_unlisted_pieces(
        self, listed: BinlogPieceSet | None, known: BinlogPieceSet
    ) -> BinlogPieceSet:
        """Return the uploaded parts (pieces) of an open binlog file. Previously known parts that
        the store's listing omits are checked individually and kept if they exist, because a listing
        can be incomplete.
        """
        if listed is None:
            listed = BinlogPieceSet(known.ordinal, known.name)
        if listed.name != known.name:
            return listed
        needed = {piece for piece, _ in known.parts} - listed.all
        there = [each for each in needed if self.store.size(known.object_key(each)) is not None]
        return BinlogPieceSet(known.ordinal, known.name, {*listed.all, *there}) if there else listed

    def update_cache(self, found: Sequence[LoadedObject]) -> None:
        """Update this node's cached index of the archive with catalogue entries that `load` has
        read, or that this node has just uploaded.
        """
        for key, file in found:
            if isinstance(file, FormerKeyError):
                self.locked[key] = file
                continue
            self.locked.pop(key, None)
            if isinstance(file, DamagedObjectError):
                self.damaged[key] = str(file)
                continue
            self.damaged.pop(key, None)
            self.corrupt.pop(key, None)
            if isinstance(file, PartialFileLoadResult):
                # Discard the loaded result if this node uploaded more of the file during the load,
                # because the result is then stale.
                if self._in_pieces.get(file.ordinal) is file.previously_cached_file:
                    self.update_cached_pieces(file.ordinal, file.file)
            elif file is not None:
                self._keys[key] = file.row.ordinal
                self._files[file.row.ordinal] = file
                self._in_pieces.pop(file.row.ordinal, None)
            elif key in self._keys:
                ordinal = self._keys.pop(key)
                # Compare the key before removing the file, because another cluster's catalogue
                # entry may have the same file number.
                if ordinal in self._files and self._files[ordinal].catalogue_entry_key == key:
                    del self._files[ordinal]

    def require_keys(self) -> None:
        """Raise FormerKeyError if some entries cannot be read because their encryption key is
        missing.

        Callers that need files older than the readable ones use this check, so that they do not
        report those files as purged.
        """
        if not self.locked:
            return
        error, files = self.locked[max(self.locked)], self.files()
        readable = f"; {files[0].row.served_name} is the oldest that it can read" if files else ""
        raise FormerKeyError(
            f"{error}, so this node cannot read its oldest files in the archive{readable}",
            error.key_id,
            hint="add that key to the key file, or ask only for later transactions",
        )

    def update_cached_pieces(self, ordinal: int, file: ArchivedFile | None) -> None:
        """Replace the cached description of a binlog file that is archived only in parts (pieces),
        or remove the description if `file` is None.
        """
        if file is not None:
            self._in_pieces[ordinal] = file
        else:
            self._in_pieces.pop(ordinal, None)

    def __len__(self) -> int:
        return len(self._files)

    def get_whole_file(self, ordinal: int) -> ArchivedFile | None:
        """Return the binlog file with this sequence number if it is completely archived as one
        object, and otherwise None.
        """
        return self._files.get(ordinal)

    def entries(self) -> list[ArchivedFile]:
        """Return the binlog files that are completely archived as one object each, oldest first."""
        return [self._files[ordinal] for ordinal in sorted(self._files)]

    def get_partially_archived_file(self, ordinal: int) -> ArchivedFile | None:
        """Return the binlog file with this sequence number if it is so far archived only in parts
        (pieces), and otherwise None.
        """
        return self._in_pieces.get(ordinal)

    def file(self, ordinal: int) -> ArchivedFile | None:
        """Return the file with this ordinal if it is closed and completely archived, whether as a
        whole file or as pieces.
        """
        file = self._files.get(ordinal) or self._in_pieces.get(ordinal)
        return file if file is not None and file.row.closed else None

    def files(self) -> list[ArchivedFile]:
        """Return all archived files, oldest first. The last file may still be open, in which case
        `row.closed` is False.
        """
        files = self._in_pieces | self._files
        last = max(files, default=0)
        return [files[at] for at in sorted(files) if files[at].row.closed or at == last]

    def recoverable_until(self) -> LogEnd | None:
        """Return the position, GTID set and time of the last archived transaction; None if the
        archive is empty.
        """
        at = max([*self._files, *self._in_pieces], default=0)
        last = file = self._files.get(at) or self._in_pieces.get(at)
        if last is None:
            return None
        # Go back to the last file that has a transaction, because a newly opened binlog file has no
        # commit time yet.
        while file is not None and not file.row.last_time:
            at -= 1
            file = self.file(at)
        return LogEnd(
            ordinal=last.row.ordinal,
            file=last.row.served_name,
            position=last.row.end_position,
            executed=last.after,
            time=last_commit_second(file.row) if file is not None else 0,
        )

    def iter_preceding_files(self, row: FileRow) -> Iterator[ArchivedFile]:
        """Yield the archived files that directly precede this file, newest first, and stop at the
        first gap.
        """
        previous = GtidSet.decode(row.previous_gtids) if row.previous_gtids else GtidSet()
        while (file := self.file(row.ordinal - 1)) is not None:
            # Stop if the archived file with the previous sequence number does not lead into this
            # file by GTID set and Raft log index. Such a file may come from another cluster.
            if not file.is_continued_by(row, previous) or file.row.last_index >= row.first_index:
                return
            yield file
            row, previous = file.row, file.gtids_before
