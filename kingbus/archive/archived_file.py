"""An archived file as the store describes it.

Owns the names of a file's objects and the format of its entry, which has everything that a dump
needs before it reads the file. A file without an entry is described by its pieces. Must not know
how a file gets into the store.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Self

from kingbus.archive.chunks import CHUNK_BYTES, SUFFIXES, read_twice, unpack
from kingbus.archive.errors import DamagedError
from kingbus.archive.file_notes import contents_in
from kingbus.archive.origin import Origin
from kingbus.archive.pieces import (
    OBJECT_BYTES_MAX,
    Piece,
    Pieces,
    read_fields,
    unwrap,
    wrap,
)
from kingbus.archive.store import Store
from kingbus.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.binlog.mariadb_gtid import MalformedPositionError, Position
from kingbus.crc import crc32
from kingbus.pb.command_pb2 import FileStart
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.contents import Contents
from kingbus.state.gaps import missing_before
from kingbus.texts import unreadable

VERSION: Final = 1
CATALOGUE: Final = "catalogue/"
FILES: Final = "files/"
ENTRY_BYTES_MAX: Final = 64 << 20
"""A GTID set of a million intervals is about 40 MB of text; no entry is larger."""
NOT_AN_ENTRY: Final = (
    *(ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError),
    MalformedGtidSetError,
    MalformedPositionError,
)
"""Errors when parsing JSON that is not kingbus's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivedFile:
    """One entry. `row` is the file's row of the relay state; `size` counts the bytes held of the
    file.

    `chunks` are the stored sizes of its chunks, `crcs` the CRC32s of their uncompressed bytes.
    `before` and `after` are the GTID sets executed at the start and at the end of the file.

    A file that only exists in `pieces` has no entry yet, and may still be open. Then it is
    described as it was right after a transaction. Each piece is a chunk, and `chunks` has the sizes
    of the parts in use.
    """

    row: FileRow
    size: int
    sha256: str
    before: GtidSet
    after: GtidSet
    compression: str
    chunks: Sequence[int]
    crcs: Sequence[int]
    pieces: Pieces | None = None
    origin: Origin = field(default=Origin(), compare=False)
    """For a restore. Not compared, because two leaders may describe it differently."""
    notes: str = field(default="", compare=False)
    """Its tables and statements, in the form of `file_notes`; empty if they are not known."""

    def summary(self) -> tuple[GtidSet, Contents | None]:
        """Its transactions, and its contents if they are known."""
        return self.after.subtract(self.before), contents_in(self.notes)

    @property
    def complete(self) -> bool:
        return not self.row.gaps

    def is_before(self, following: FileRow, before: GtidSet) -> bool:
        """Whether a file that began with `before` continues this one, or an accepted gap does."""
        if following.missing_before:
            before = before.subtract(missing_before(following))
        return self.after == before

    @property
    def key(self) -> str:
        """The object that holds the file itself, or its last piece."""
        if self.pieces is not None and self.pieces.last is not None:
            return self.pieces.key(self.pieces.last)
        return file_key(self.row.served_name, self.compression)

    @property
    def entry_key(self) -> str:
        return entry_key(self.row)

    def object_of(self, number: int) -> str:
        """The object that holds a chunk."""
        if self.pieces is not None:
            return self.pieces.key(self.pieces.parts[number][0])
        return self.key

    def chunk_size(self, number: int) -> int:
        """The uncompressed size of a chunk."""
        if self.pieces is not None:
            return self.chunks[number]
        return min(CHUNK_BYTES, self.size - number * CHUNK_BYTES)

    def chunk(self, store: Store, number: int) -> bytes:
        """One chunk of the file, uncompressed. Blocks. Raises StoreError and DamagedError."""
        if self.pieces is not None:
            key, part = self.object_of(number), self.pieces.parts[number][1]
            read = partial(store.get, key, 0, OBJECT_BYTES_MAX)
            return read_twice(read, partial(unwrap, key=key))[part]
        at, stored = sum(self.chunks[:number]), self.chunks[number]
        return read_twice(
            lambda: store.get(self.key, at, stored), lambda data: self._unpacked(number, data)
        )

    def _unpacked(self, number: int, data: bytes) -> bytes:
        stored = self.chunks[number]
        if len(data) != stored:
            raise DamagedError(f"{self.key}: chunk {number} has {len(data)} bytes, not {stored}")
        try:
            chunk = unpack(data, self.compression, self.chunk_size(number))
        except DamagedError as error:
            raise DamagedError(f"{self.key}: {error}") from error
        if crc32(chunk) != self.crcs[number]:
            raise DamagedError(f"{self.key}: chunk {number} is not what was archived")
        return chunk

    def encode(self) -> bytes:
        return json.dumps(self._fields(), indent=1).encode() + b"\n"

    def _fields(self) -> dict[str, Any]:
        row = self.row
        return {
            "version": VERSION,
            "name": row.served_name,
            "source_name": row.name,
            "epoch": row.epoch,
            "ordinal": row.ordinal,
            "first_index": row.first_index,
            "last_index": row.last_index,
            "size": self.size,
            "end_position": row.end_position,
            "sha256": self.sha256,
            "gtids_before": str(self.before),
            "gtids": str(self.after.subtract(self.before)),
            "gtids_after": str(self.after),
            "first_time": row.first_time,
            "last_time": row.last_time,
            "first_received": row.first_received,
            "last_received": row.last_received,
            "complete": self.complete,
            "gaps": [[gap.start, gap.end] for gap in row.gaps],
            "created": row.start.created,
            "server_version": row.start.server_version,
            "checksum_algorithm": row.start.checksum_algorithm,
            "event_types": row.start.event_types,
            "object": self.key,
            "compression": self.compression,
            "stored_size": sum(self.chunks),
            "chunk_bytes": CHUNK_BYTES,
            "chunks": list(self.chunks),
            "chunk_crc32": list(self.crcs),
            **({"gtids_missing_before": str(missing_before(row))} if row.missing_before else {}),
            **({"fallen_before": row.fallen} if row.fallen else {}),
            **({"notes": self.notes} if self.notes else {}),
            **self.origin.encode(),
        }

    @classmethod
    def decode(cls, data: bytes, key: str) -> Self:
        """Parse an entry. Raises DamagedError, also for an entry of a later version."""
        try:
            fields: dict[str, Any] = json.loads(data)
            if fields["version"] != VERSION or fields["chunk_bytes"] != CHUNK_BYTES:
                raise DamagedError(f"{key} has a format that this version does not know")
            file = cls(
                row=_row(fields),
                size=int(fields["size"]),
                sha256=str(fields["sha256"]),
                before=GtidSet.parse(fields["gtids_before"]),
                after=GtidSet.parse(fields["gtids_after"]),
                compression=str(fields["compression"]),
                chunks=tuple(int(each) for each in fields["chunks"]),
                crcs=tuple(int(each) for each in fields["chunk_crc32"]),
                origin=Origin.decode(fields),
                notes=str(fields.get("notes", "")),
            )
        except NOT_AN_ENTRY as error:
            raise DamagedError(f"{key} is not a catalogue entry: {unreadable(error)}") from error
        count = -(-file.size // CHUNK_BYTES)
        if file.compression not in SUFFIXES or file.size < 1:
            raise DamagedError(f"{key} is inconsistent")
        if not len(file.chunks) == len(file.crcs) == count:
            raise DamagedError(f"{key} is inconsistent")
        return file

    # -- pieces -----------------------------------------------------------------------------

    def encode_piece(self, piece: Piece, data: bytes, compression: str) -> bytes:
        """The object of a piece. If it is whole, the file ends with it for now."""
        fields = self._fields() | {"start": piece.start, "size": piece.end}
        fields["closed"] = self.row.closed
        for name in _ONLY_IN_ENTRIES:
            del fields[name]
        if piece.start:
            del fields["gtids_before"]  # it can be large, and the first piece has it
        return wrap(fields, data, compression)

    @classmethod
    def of_pieces(cls, store: Store, pieces: Pieces, known: Self | None = None) -> Self | None:
        """The archived part of the file; None before the end of its first transaction.

        `known` is the file as it was read before. Blocks. Raises StoreError and DamagedError.
        """
        if pieces.last is None:
            return None
        key = pieces.key(pieces.last)
        fields = read_fields(store, key)
        try:
            if fields["version"] != VERSION:
                raise DamagedError(f"{key} has a format that this version does not know")
            if known is not None and known.row.served_name == pieces.name:
                before = known.before
            elif pieces.last.start:
                first = read_fields(store, pieces.key(pieces.parts[0][0]))
                before = GtidSet.parse(first["gtids_before"])
            else:
                before = GtidSet.parse(fields["gtids_before"])
            row = _row(fields | {"gtids_before": ""})
            row.previous_gtids = before.encode()
            row.closed = bool(fields["closed"])
            after = before.union(GtidSet.parse(fields["gtids"]))
            origin = Origin.decode(fields)
        except NOT_AN_ENTRY as error:
            raise DamagedError(f"{key} is not a piece of a file: {unreadable(error)}") from error
        return cls.in_pieces(row, pieces, before, after, origin=origin)

    @classmethod
    def in_pieces(
        cls,
        row: FileRow,
        pieces: Pieces,
        before: GtidSet,
        after: GtidSet,
        *,
        origin: Origin,
    ) -> Self:
        """The description of a file that exists in pieces."""
        return cls(
            row=row,
            size=pieces.last.end if pieces.last is not None else 0,
            sha256="",
            before=before,
            after=after,
            compression="none",
            chunks=tuple(part.stop - part.start for _, part in pieces.parts),
            crcs=(),
            pieces=pieces,
            origin=origin,
        )


_ONLY_IN_ENTRIES: Final = (
    "sha256",
    "gtids_after",
    "object",
    "compression",
    "stored_size",
    "chunk_bytes",
    "chunks",
    "chunk_crc32",
)


def _row(fields: Mapping[str, Any]) -> FileRow:
    row = FileRow(
        ordinal=fields["ordinal"],
        epoch=fields["epoch"],
        name=fields["source_name"],
        served_name=fields["name"],
        first_index=fields["first_index"],
        last_index=fields["last_index"],
        start_position=4,
        end_position=fields["end_position"],
        closed=True,
        first_time=fields["first_time"],
        last_time=fields["last_time"],
        first_received=fields.get("first_received", 0),
        last_received=fields.get("last_received", 0),
        previous_gtids=GtidSet.parse(fields["gtids_before"]).encode(),
        fallen=str(Position.parse(fields.get("fallen_before", ""))),
        start=FileStart(
            created=fields["created"],
            server_version=fields["server_version"],
            checksum_algorithm=fields["checksum_algorithm"],
            event_types=fields["event_types"],
        ),
    )
    if missing := GtidSet.parse(fields.get("gtids_missing_before", "")):
        row.missing_before = missing.encode()
    for start, end in fields["gaps"]:
        row.gaps.add(start=start, end=end)
    return row


def file_key(served_name: str, compression: str) -> str:
    """The object of a file; names are unique among all files that a relay ever held."""
    return f"{FILES}{served_name}{SUFFIXES[compression]}"


def entry_key(row: FileRow) -> str:
    """The object of a file's entry; sorted by name they are in the order of the files."""
    return f"{CATALOGUE}{row.ordinal:010}-{row.served_name}.json"
