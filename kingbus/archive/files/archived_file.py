"""Defines the object keys and the JSON metadata ("catalogue entry") of a binlog file in the archive.

The metadata has everything that is needed to start serving a replica without downloading the file. A file that is still
being written has no such metadata yet, and is described from its partial uploads. This module must not depend on how
files are uploaded.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Self

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.chunks import (
    CHUNK_BYTES,
    FILE_SUFFIX_BY_COMPRESSION,
    decompress_chunk,
    read_with_retry_on_damage,
)
from kingbus.archive.files.file_notes import decode_search_summary
from kingbus.archive.files.origin import RestoreMetadata
from kingbus.archive.files.pieces import (
    PARTIAL_UPLOAD_OBJECT_BYTES_MAX,
    BinlogPiece,
    BinlogPieceSet,
    decode_partial_upload_object,
    encode_partial_upload_object,
    read_partial_upload_header,
)
from kingbus.archive.store import Store
from kingbus.base.crc import crc32
from kingbus.base.pb.command_pb2 import FileStart
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.texts import describe_json_error
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import MalformedGtidPositionError, MariadbGtidPosition
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.state.gaps import missing_before

CATALOGUE_ENTRY_FORMAT_VERSION: Final = 1
CATALOGUE_OBJECT_KEY_PREFIX: Final = "catalogue/"
BINLOG_FILES_OBJECT_KEY_PREFIX: Final = "files/"
CATALOGUE_ENTRY_BYTES_MAX: Final = 64 << 20
"""The size limit for the JSON metadata object of one archived binlog file. Even a GTID set of a million intervals is
only about 40 MB of text.
"""
CATALOGUE_ENTRY_PARSE_ERRORS: Final = (
    *(ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError),
    MalformedGtidSetError,
    MalformedGtidPositionError,
)
"""The exceptions that parsing can raise if a JSON document was not written by kingbus."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivedFile:
    """The metadata of one binlog file in the archive, as stored in the file's JSON catalogue entry.

    `row` has the file's name, positions and times, and `size` is the number of bytes that the relay received. The file
    is stored in chunks: `stored_chunk_sizes` has the stored size of each, and `chunk_crcs` the CRC32 of its
    uncompressed bytes. `gtids_before` and `after` are the executed GTID sets at the file's start and end.

    A file that is still being written is uploaded in small parts (`open_file_pieces`), and has no catalogue entry until
    it is uploaded whole. It is described up to its last complete transaction. Each piece then counts as one chunk, and
    `stored_chunk_sizes` has the size of the part of each piece that is in use.
    """

    row: FileRow
    size: int
    sha256: str
    gtids_before: GtidSet
    after: GtidSet
    compression: str
    stored_chunk_sizes: Sequence[int]
    chunk_crcs: Sequence[int]
    open_file_pieces: BinlogPieceSet | None = None
    origin: RestoreMetadata = field(default=RestoreMetadata(), compare=False)
    """The cluster and source that the file came from, which a restore needs. Comparisons ignore this field, because two
    leaders may describe the same file differently.
    """
    notes: str = field(default="", compare=False)
    """An encoded summary of the tables and statements in this binlog file, which lets a search skip the file; empty if
    unknown. See `file_notes`.
    """

    def gtids_and_contents(self) -> tuple[GtidSet, BinlogContentSummary | None]:
        """Return the GTID set that this archived binlog file contains, and the summary of its tables and statements, or
        None if there is no summary.
        """
        return self.after.subtract(self.gtids_before), decode_search_summary(self.notes)

    @property
    def has_no_gaps(self) -> bool:
        return not self.row.gaps

    def is_continued_by(self, following: FileRow, before: GtidSet) -> bool:
        """Return whether the binlog file `following`, whose previous GTIDs are `before`, directly continues this
        archived file. Transactions whose loss an operator accepted with `source accept-gap` may be missing in between.
        """
        if following.missing_before:
            before = before.subtract(missing_before(following))
        return self.after == before

    @property
    def key(self) -> str:
        """The archive key of the object that stores this binlog file. If the file is so far only partly uploaded, this
        is the key of the newest part.
        """
        if self.open_file_pieces is not None and self.open_file_pieces.last is not None:
            return self.open_file_pieces.object_key(self.open_file_pieces.last)
        return object_key_for_binlog_file(self.row.served_name, self.compression)

    @property
    def catalogue_entry_key(self) -> str:
        return object_key_for_catalogue_entry(self.row)

    def object_key_of_chunk(self, number: int) -> str:
        """Return the archive key of the object that holds this binlog file's chunk (an independently readable part)
        with the given number.
        """
        if self.open_file_pieces is not None:
            return self.open_file_pieces.object_key(self.open_file_pieces.parts[number][0])
        return self.key

    def uncompressed_chunk_size(self, number: int) -> int:
        """Return the uncompressed size of the chunk with this number."""
        if self.open_file_pieces is not None:
            return self.stored_chunk_sizes[number]
        return min(CHUNK_BYTES, self.size - number * CHUNK_BYTES)

    def read_chunk(self, store: Store, number: int) -> bytes:
        """Download and decompress one chunk (a part of up to 4 MiB) of this archived binlog file.
        Blocks, and raises ArchiveStorageError or DamagedObjectError.
        """
        if self.open_file_pieces is not None:
            key, part = self.object_key_of_chunk(number), self.open_file_pieces.parts[number][1]
            read = partial(store.get, key, 0, PARTIAL_UPLOAD_OBJECT_BYTES_MAX)
            return read_with_retry_on_damage(read, partial(decode_partial_upload_object, key=key))[part]
        at, stored = sum(self.stored_chunk_sizes[:number]), self.stored_chunk_sizes[number]
        return read_with_retry_on_damage(
            lambda: store.get(self.key, at, stored), lambda data: self._decompress_chunk(number, data)
        )

    def _decompress_chunk(self, number: int, data: bytes) -> bytes:
        stored = self.stored_chunk_sizes[number]
        if len(data) != stored:
            raise DamagedObjectError(
                f"the archived binlog file {self.key} is damaged: chunk {number} has {len(data)} bytes, not {stored}"
            )
        try:
            chunk = decompress_chunk(data, self.compression, self.uncompressed_chunk_size(number))
        except DamagedObjectError as error:
            raise DamagedObjectError(f"{self.key}: {error}") from error
        if crc32(chunk) != self.chunk_crcs[number]:
            raise DamagedObjectError(
                f"{self.key}: chunk {number} is not what was archived (its CRC32 checksum differs)"
            )
        return chunk

    def encode(self) -> bytes:
        return json.dumps(self._catalogue_entry_fields(), indent=1).encode() + b"\n"

    def _catalogue_entry_fields(self) -> dict[str, Any]:
        row = self.row
        return {
            "version": CATALOGUE_ENTRY_FORMAT_VERSION,
            "name": row.served_name,
            "source_name": row.name,
            "epoch": row.epoch,
            "ordinal": row.ordinal,
            "first_index": row.first_index,
            "last_index": row.last_index,
            "size": self.size,
            "end_position": row.end_position,
            "sha256": self.sha256,
            "gtids_before": str(self.gtids_before),
            "gtids": str(self.after.subtract(self.gtids_before)),
            "gtids_after": str(self.after),
            "first_time": row.first_time,
            "last_time": row.last_time,
            "first_received": row.first_received,
            "last_received": row.last_received,
            "complete": self.has_no_gaps,
            "gaps": [[gap.start, gap.end] for gap in row.gaps],
            "created": row.start.created,
            "server_version": row.start.server_version,
            "checksum_algorithm": row.start.checksum_algorithm,
            "event_types": row.start.event_types,
            "object": self.key,
            "compression": self.compression,
            "stored_size": sum(self.stored_chunk_sizes),
            "chunk_bytes": CHUNK_BYTES,
            "chunks": list(self.stored_chunk_sizes),
            "chunk_crc32": list(self.chunk_crcs),
            **({"gtids_missing_before": str(missing_before(row))} if row.missing_before else {}),
            **({"follows_gap": True} if row.follows_gap else {}),
            **({"fallen_before": row.fallen} if row.fallen else {}),
            **({"notes": self.notes} if self.notes else {}),
            **self.origin.encode(),
        }

    @classmethod
    def decode(cls, data: bytes, key: str) -> Self:
        """Parse the JSON catalogue entry of an archived binlog file. Raises DamagedObjectError if the entry is
        malformed, or has the format of a later kingbus version.
        """
        try:
            fields: dict[str, Any] = json.loads(data)
            if fields["version"] != CATALOGUE_ENTRY_FORMAT_VERSION or fields["chunk_bytes"] != CHUNK_BYTES:
                raise DamagedObjectError(
                    f"the archive's catalogue entry {key} has a format that this version of kingbus does not know"
                )
            file = cls(
                row=_file_row_from_fields(fields),
                size=int(fields["size"]),
                sha256=str(fields["sha256"]),
                gtids_before=GtidSet.parse(fields["gtids_before"]),
                after=GtidSet.parse(fields["gtids_after"]),
                compression=str(fields["compression"]),
                stored_chunk_sizes=tuple(int(each) for each in fields["chunks"]),
                chunk_crcs=tuple(int(each) for each in fields["chunk_crc32"]),
                origin=RestoreMetadata.decode(fields),
                notes=str(fields.get("notes", "")),
            )
        except CATALOGUE_ENTRY_PARSE_ERRORS as error:
            raise DamagedObjectError(f"{key} is not a catalogue entry: {describe_json_error(error)}") from error
        count = -(-file.size // CHUNK_BYTES)
        if file.compression not in FILE_SUFFIX_BY_COMPRESSION or file.size < 1:
            raise DamagedObjectError(f"{key} is inconsistent: its size or compression is invalid")
        if not len(file.stored_chunk_sizes) == len(file.chunk_crcs) == count:
            raise DamagedObjectError(f"{key} is inconsistent: its chunks do not match the file's size")
        return file

    def encode_partial_upload(self, piece: BinlogPiece, data: bytes, compression: str) -> bytes:
        """Encode one uploaded part (piece) of a binlog file that is still open as an archive object. The object's
        header holds the file's metadata up to the end of this piece.
        """
        fields = self._catalogue_entry_fields() | {"start": piece.start, "size": piece.end}
        fields["closed"] = self.row.closed
        for name in _WHOLE_FILE_ONLY_ENTRY_FIELDS:
            del fields[name]
        if piece.start:
            # Store the binlog file's starting GTID set only in the first uploaded part of the file, because the set can
            # be large.
            del fields["gtids_before"]
        return encode_partial_upload_object(fields, data, compression)

    @classmethod
    def load_from_partial_uploads(cls, store: Store, pieces: BinlogPieceSet, known: Self | None = None) -> Self | None:
        """Build the metadata of a not yet fully archived binlog file from the parts that were uploaded while it was
        being written. Return None if they hold no complete transaction.

        `known` is earlier metadata of the same file, which saves reading the first part again. Blocks, and raises
        ArchiveStorageError or DamagedObjectError.
        """
        if pieces.last is None:
            return None
        key = pieces.object_key(pieces.last)
        fields = read_partial_upload_header(store, key)
        try:
            if fields["version"] != CATALOGUE_ENTRY_FORMAT_VERSION:
                raise DamagedObjectError(
                    f"the archive object {key} has a format that this version of kingbus does not know"
                )
            if known is not None and known.row.served_name == pieces.name:
                before = known.gtids_before
            elif pieces.last.start:
                first = read_partial_upload_header(store, pieces.object_key(pieces.parts[0][0]))
                before = GtidSet.parse(first["gtids_before"])
            else:
                before = GtidSet.parse(fields["gtids_before"])
            row = _file_row_from_fields(fields | {"gtids_before": ""})
            row.previous_gtids = before.encode()
            row.closed = bool(fields["closed"])
            after = before.union(GtidSet.parse(fields["gtids"]))
            origin = RestoreMetadata.decode(fields)
        except CATALOGUE_ENTRY_PARSE_ERRORS as error:
            raise DamagedObjectError(f"{key} is not a piece of a file: {describe_json_error(error)}") from error
        return cls.from_open_file_pieces(row, pieces, before, after, origin=origin)

    @classmethod
    def from_open_file_pieces(
        cls, row: FileRow, pieces: BinlogPieceSet, before: GtidSet, after: GtidSet, *, origin: RestoreMetadata
    ) -> Self:
        """Build the metadata of a binlog file that is not completely archived yet, and exists only as the parts
        (`pieces`) that were uploaded while it was being written.
        """
        return cls(
            row=row,
            size=pieces.last.end if pieces.last is not None else 0,
            sha256="",
            gtids_before=before,
            after=after,
            compression="none",
            stored_chunk_sizes=tuple(part.stop - part.start for _, part in pieces.parts),
            chunk_crcs=(),
            open_file_pieces=pieces,
            origin=origin,
        )


_WHOLE_FILE_ONLY_ENTRY_FIELDS: Final = (
    "sha256",
    "gtids_after",
    "object",
    "compression",
    "stored_size",
    "chunk_bytes",
    "chunks",
    "chunk_crc32",
)


def _file_row_from_fields(fields: Mapping[str, Any]) -> FileRow:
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
        fallen=str(MariadbGtidPosition.parse(fields.get("fallen_before", ""))),
        follows_gap=bool(fields.get("follows_gap")),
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


def object_key_for_binlog_file(served_name: str, compression: str) -> str:
    """Return the key under which the archive stores a binlog file. `served_name` is the file name that replicas see,
    which the relay never uses twice.
    """
    return f"{BINLOG_FILES_OBJECT_KEY_PREFIX}{served_name}{FILE_SUFFIX_BY_COMPRESSION[compression]}"


def object_key_for_catalogue_entry(row: FileRow) -> str:
    """Return the archive key of a binlog file's JSON metadata object. The key begins with the file's zero-padded
    sequence number, so keys sort oldest first.
    """
    return f"{CATALOGUE_OBJECT_KEY_PREFIX}{row.ordinal:010}-{row.served_name}.json"
