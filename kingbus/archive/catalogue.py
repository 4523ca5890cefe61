"""The catalogue of an archive: one JSON object per file, written once the file is complete.

Owns a node's view of all entries, which are read once and never change, and of the files that only
exist in pieces. Must not know how a file gets into the store.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from kingbus.archive.archived_file import CATALOGUE, ENTRY_BYTES_MAX, ArchivedFile
from kingbus.archive.chunks import read_twice
from kingbus.archive.errors import DamagedError, FormerKeyError, StoreError
from kingbus.archive.pieces import PIECES, Pieces, after_file, find_pieces
from kingbus.archive.store import Store
from kingbus.binlog.gtid import GtidSet
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.log_end import LogEnd, last_commit_second


@dataclass(frozen=True, slots=True, kw_only=True)
class SeenPieces:
    """A file's pieces in the store, and what was `known` about the file before reading them."""

    ordinal: int
    file: ArchivedFile | None
    known: ArchivedFile | None


Found = tuple[str, ArchivedFile | SeenPieces | DamagedError | FormerKeyError | None]
"""An object's key, and its content; None if it was removed."""


class Catalogue:
    """A node's view of an archive. `load` blocks, so it is called in a thread."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.read_at: float | None = None
        """When it was last read completely, on trio's clock; set by the reader."""
        self.damaged: dict[str, str] = {}
        """Unusable entries, with the reasons."""
        self.corrupt: dict[str, str] = {}
        """Entries whose files have failed a check on this node, with the reasons."""
        self.locked: dict[str, FormerKeyError] = {}
        """Entries under a former key that is missing. Their files are neither damaged nor gone."""
        self._keys: dict[str, int] = {}
        """Keys of the entries in use, with the ordinals of the files."""
        self._files: dict[int, ArchivedFile] = {}
        self._in_pieces: dict[int, ArchivedFile] = {}
        """Files without an entry: the open one, and closed ones before it that are being archived.
        """

    def load(self) -> list[Found]:
        """Objects that are new, changed or removed, or were unusable before. Raises StoreError."""
        found: list[Found] = []
        used = set(self._keys)
        locked = dict(self.locked)
        known = used.union(self.damaged, locked)
        listed = self.store.names(CATALOGUE)
        if len(used) > 1 and used.isdisjoint(listed) and self.store.size(max(used)) is None:
            # If this were accepted, replicas would get an error after which they do not reconnect.
            raise StoreError(
                f"{self.store.shown} is empty, but it had {len(used)} files",
                hint="check that its disk is mounted; if it was emptied on purpose, restart the"
                " members",
            )
        # A list may be incomplete, so entries missing from it are requested individually.
        gone = sorted(known.difference(listed))
        found += [(key, None) for key in gone if self.store.size(key) is None]
        missing_keys: set[str] = set()
        for key in listed:
            if key in used or not key.endswith(".json"):
                continue
            if key in locked and locked[key].key_id in missing_keys:
                continue  # one entry shows whether a key is back
            try:
                found.append((key, self.read_entry(key)))
            except DamagedError as error:
                found.append((key, error))
            except FormerKeyError as error:
                missing_keys.add(error.key_id)
                found.append((key, error.with_traceback(None)))
        entered = {file.row.ordinal for _, file in found if isinstance(file, ArchivedFile)}
        return found + self._load_pieces(entered.union(self._files))

    def read_entry(self, key: str) -> ArchivedFile:
        """An entry as the store has it now. Raises DamagedError and StoreError."""
        read = partial(self.store.get, key, 0, ENTRY_BYTES_MAX)
        return read_twice(read, partial(ArchivedFile.decode, key=key))

    def _load_pieces(self, entered: Collection[int]) -> list[Found]:
        """Find files in pieces, starting at the first file without an entry."""
        last = min(entered, default=0)
        while last + 1 in entered:
            last += 1
        before = dict(self._in_pieces)
        listed = find_pieces(self.store.names(PIECES, after_file(last)))
        now = {pieces.ordinal: pieces for pieces in listed}
        found: list[Found] = []
        for ordinal in sorted({*before, *now}):
            known, pieces = before.get(ordinal), now.get(ordinal)
            if known is not None and known.pieces is not None and ordinal > last:
                pieces = self._with_unlisted(pieces, known.pieces)
                if pieces == known.pieces:
                    continue
            key = f"{PIECES}{ordinal:010}"
            try:
                file = ArchivedFile.of_pieces(self.store, pieces, known) if pieces else None
                found.append((key, SeenPieces(ordinal=ordinal, file=file, known=known)))
            except (DamagedError, FormerKeyError) as error:
                found.append((key, error))
        return found

    def _with_unlisted(self, listed: Pieces | None, known: Pieces) -> Pieces:
        """The listed pieces, and known ones that exist although an incomplete list lacks them."""
        if listed is None:
            listed = Pieces(known.ordinal, known.name)
        if listed.name != known.name:
            return listed
        needed = {piece for piece, _ in known.parts} - listed.all
        there = [each for each in needed if self.store.size(known.key(each)) is not None]
        return Pieces(known.ordinal, known.name, {*listed.all, *there}) if there else listed

    def take(self, found: Sequence[Found]) -> None:
        """Add what was loaded or written."""
        for key, file in found:
            if isinstance(file, FormerKeyError):
                self.locked[key] = file
                continue
            self.locked.pop(key, None)
            if isinstance(file, DamagedError):
                self.damaged[key] = str(file)
                continue
            self.damaged.pop(key, None)
            self.corrupt.pop(key, None)
            if isinstance(file, SeenPieces):
                # Otherwise this node has written more of them meanwhile.
                if self._in_pieces.get(file.ordinal) is file.known:
                    self.take_pieces(file.ordinal, file.file)
            elif file is not None:
                self._keys[key] = file.row.ordinal
                self._files[file.row.ordinal] = file
                self._in_pieces.pop(file.row.ordinal, None)
            elif key in self._keys:
                ordinal = self._keys.pop(key)
                # Another cluster's entry may have the same ordinal.
                if ordinal in self._files and self._files[ordinal].entry_key == key:
                    del self._files[ordinal]

    def require_keys(self) -> None:
        """Raise FormerKeyError if files are unknown for lack of a key.

        For readers that need more than the known files, so that they do not call the rest purged.
        """
        if not self.locked:
            return
        error, files = self.locked[max(self.locked)], self.files()
        readable = f"; {files[0].row.served_name} is the oldest that it can read" if files else ""
        raise FormerKeyError(
            f"{error}, so this node cannot read its oldest files{readable}",
            error.key_id,
            hint="add that key to the key file, or ask only for later transactions",
        )

    def take_pieces(self, ordinal: int, file: ArchivedFile | None) -> None:
        """Replace the description of a file in pieces."""
        if file is not None:
            self._in_pieces[ordinal] = file
        else:
            self._in_pieces.pop(ordinal, None)

    def __len__(self) -> int:
        return len(self._files)

    def entry(self, ordinal: int) -> ArchivedFile | None:
        """The file with that ordinal, if it is archived as a whole."""
        return self._files.get(ordinal)

    def entries(self) -> list[ArchivedFile]:
        """The files that are archived as a whole, oldest first."""
        return [self._files[ordinal] for ordinal in sorted(self._files)]

    def in_pieces(self, ordinal: int) -> ArchivedFile | None:
        """The archived part of a file without an entry."""
        return self._in_pieces.get(ordinal)

    def file(self, ordinal: int) -> ArchivedFile | None:
        """A closed file that is archived completely, as a whole or in pieces."""
        file = self._files.get(ordinal) or self._in_pieces.get(ordinal)
        return file if file is not None and file.row.closed else None

    def files(self) -> list[ArchivedFile]:
        """All archived files, oldest first. The last may be open: then `row.closed` is not set."""
        files = self._in_pieces | self._files
        last = max(files, default=0)
        return [files[at] for at in sorted(files) if files[at].row.closed or at == last]

    def recoverable_until(self) -> LogEnd | None:
        """The last transaction that is archived; None if nothing is."""
        at = max([*self._files, *self._in_pieces], default=0)
        last = file = self._files.get(at) or self._in_pieces.get(at)
        if last is None:
            return None
        while file is not None and not file.row.last_time:  # a new file has no transaction yet
            at -= 1
            file = self.file(at)
        return LogEnd(
            ordinal=last.row.ordinal,
            file=last.row.served_name,
            position=last.row.end_position,
            executed=last.after,
            time=last_commit_second(file.row) if file is not None else 0,
        )

    def before(self, row: FileRow) -> Iterator[ArchivedFile]:
        """The files right before this one, newest first, up to one that is missing."""
        previous = GtidSet.decode(row.previous_gtids) if row.previous_gtids else GtidSet()
        while (file := self.file(row.ordinal - 1)) is not None:
            # It may be another cluster's.
            if not file.is_before(row, previous) or file.row.last_index >= row.first_index:
                return
            yield file
            row, previous = file.row, file.before
