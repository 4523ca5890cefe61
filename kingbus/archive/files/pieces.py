"""Defines the names and the format of pieces: small archive objects that each store a byte range of a binlog file until
the whole file is archived.

Two Raft leaders may briefly upload pieces at the same time. Both read the same replicated data, so pieces may overlap
but never differ, and a reader picks a set that covers the file. A piece normally ends where a transaction ends;
otherwise its `merge_level` is `MID_TRANSACTION_MERGE_LEVEL`.

This module must not depend on the kind of store, or on when a piece is uploaded.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.chunks import CHUNK_BYTES, compress_chunk, decompress_chunk, read_with_retry_on_damage
from kingbus.archive.store import Store
from kingbus.base.crc import crc32
from kingbus.base.texts import describe_json_error

PARTIAL_UPLOADS_KEY_PREFIX: Final = "open/"
HEADER_LINE_FIRST_READ_BYTES: Final = 64 << 10
"""The size of the first request for the JSON header line of a partial upload (piece) of a binlog file. Only a large
GTID set makes the line longer, which takes a second request.
"""
HEADER_LINE_BYTES_MAX: Final = 64 << 20
PARTIAL_UPLOAD_OBJECT_BYTES_MAX: Final = HEADER_LINE_BYTES_MAX + 2 * CHUNK_BYTES
MID_TRANSACTION_MERGE_LEVEL: Final = -1
PARTIAL_UPLOADS_PER_MERGE: Final = 16
"""How many consecutive small uploads of a growing binlog file are merged into one larger archive object. Merged objects
are merged again in the same way, and each round uploads every byte again: with an upload every 30 s, three times in a
day and a half.
"""

_PARTIAL_UPLOAD_KEY_PATTERN: Final = re.compile(r"open/(\d{10,18})-(.+)-(\d{12,18})-(\d{12,18})-(\d{1,3}|part)")


@dataclass(frozen=True, slots=True, order=True)
class BinlogPiece:
    """One archive object that holds bytes `start` to `end` of a binlog file, uploaded before the whole file could be
    archived.

    An empty piece only marks that the file is closed. Small pieces are repeatedly merged into larger pieces, and
    `merge_level` counts the rounds of merging that produced this piece.
    """

    start: int
    end: int
    merge_level: int = 0

    @property
    def size(self) -> int:
        return self.end - self.start

    @property
    def ends_at_transaction_end(self) -> bool:
        """Whether this uploaded byte range of a binlog file ends at the end of a transaction."""
        return self.merge_level != MID_TRANSACTION_MERGE_LEVEL


class BinlogPieceSet:
    """The immutable set of all pieces of one binlog file. A piece is a byte range that was uploaded to the archive
    while the file was open.
    """

    def __init__(self, ordinal: int, name: str, pieces: Iterable[BinlogPiece] = ()) -> None:
        """Work out which of the uploaded byte ranges are needed to read the binlog file. `name` is the file name that
        replicas see.
        """
        self.ordinal = ordinal
        self.name = name
        self.all = frozenset(pieces)
        self.last: BinlogPiece | None = None
        """The uploaded byte range that ends with the binlog file's last completely archived transaction; None if no
        transaction is completely archived.
        """
        reach = 0
        for piece in sorted(self.all):
            if piece.start > reach:
                break
            reach = max(reach, piece.end)
            if piece.ends_at_transaction_end and (
                self.last is None or _furthest_upload_sort_key(piece) > _furthest_upload_sort_key(self.last)
            ):
                self.last = piece
        self.parts = self._choose_covering_byte_ranges(self.last.end if self.last is not None else 0)
        """The uploaded byte ranges from which the binlog file is reassembled, in order, each with the slice of its
        bytes that is needed.
        """

    def _choose_covering_byte_ranges(self, end: int) -> Sequence[tuple[BinlogPiece, slice]]:
        """Choose a small set of the uploaded byte ranges (pieces) that together cover the binlog file from its start to
        offset `end`. Every byte before `end` must be in some piece.

        A piece that ends inside a transaction is used only if no other piece covers its range, because the node that
        uploaded the piece may have been interrupted.
        """
        found: list[tuple[BinlogPiece, slice]] = []
        left = sorted(self.all, reverse=True)
        at, whole, part = 0, BinlogPiece(0, 0), BinlogPiece(0, 0)
        while at < end:
            while left and left[-1].start <= at:
                piece = left.pop()
                if piece.ends_at_transaction_end and piece.end > whole.end:
                    whole = piece
                elif not piece.ends_at_transaction_end and piece.end > part.end:
                    part = piece
            best = whole if whole.end > at else part
            stop = min(best.end, end)
            found.append((best, slice(at - best.start, stop - best.start)))
            at = stop
        return found

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, BinlogPieceSet):
            return NotImplemented
        return (self.ordinal, self.name, self.all) == (other.ordinal, other.name, other.all)

    def __hash__(self) -> int:
        return hash((self.ordinal, self.name, self.all))

    def object_key(self, piece: BinlogPiece) -> str:
        level = piece.merge_level if piece.ends_at_transaction_end else "part"
        return f"{PARTIAL_UPLOADS_KEY_PREFIX}{self.ordinal:010}-{self.name}-{piece.start:012}-{piece.end:012}-{level}"

    def copy_with_partial_upload(self, piece: BinlogPiece) -> BinlogPieceSet:
        return BinlogPieceSet(self.ordinal, self.name, {*self.all, piece})

    def plan_merge_of_partial_uploads(self, bytes_max: int) -> BinlogPiece | None:
        """Plan the merge of a binlog file's last `PARTIAL_UPLOADS_PER_MERGE` uploaded byte ranges (pieces) into one
        larger object, and return the merged range.

        Return None if there are too few pieces, if the result would exceed `bytes_max`, or if the pieces have gone
        through different numbers of merges.
        """
        last = [piece for piece, _ in self.parts[-PARTIAL_UPLOADS_PER_MERGE:]]
        if (
            len(last) < PARTIAL_UPLOADS_PER_MERGE
            or len({piece.merge_level for piece in last}) > 1
            or not last[0].ends_at_transaction_end
        ):
            return None
        joined = BinlogPiece(last[0].start, last[-1].end, last[0].merge_level + 1)
        return joined if joined.size <= bytes_max else None

    def list_superseded_pieces(self) -> list[BinlogPiece]:
        """Return the uploaded byte ranges (pieces) of this binlog file that a larger piece contains, and that can
        therefore be deleted from the archive.
        """
        found: list[BinlogPiece] = []
        larger = BinlogPiece(0, 0)
        for piece in sorted(self.all, key=lambda each: (each.start, -each.end, -each.merge_level)):
            if piece.size and piece.end <= larger.end:
                found.append(piece)
            elif piece.ends_at_transaction_end and piece.end > larger.end:
                larger = piece
        return found


def _furthest_upload_sort_key(piece: BinlogPiece) -> tuple[int, bool, int]:
    """Return a sort key that is highest for the uploaded byte range (piece) that reaches furthest into a binlog file.

    Among pieces with the same end, an empty piece wins, because it was written last to mark the file as closed.
    Otherwise the largest piece wins.
    """
    return piece.end, not piece.size, piece.size


def group_partial_uploads_by_file(keys: Iterable[str]) -> list[BinlogPieceSet]:
    """Parse the object keys of partial binlog uploads (pieces), and return one set of pieces for each binlog file,
    oldest file first. Other keys are ignored.
    """
    found: dict[tuple[int, str], list[BinlogPiece]] = defaultdict(list)
    for key in keys:
        if (match := _PARTIAL_UPLOAD_KEY_PATTERN.fullmatch(key)) is None:
            continue
        ordinal, name, start, end, level = match.groups()
        piece = BinlogPiece(int(start), int(end), MID_TRANSACTION_MERGE_LEVEL if level == "part" else int(level))
        if piece.start <= piece.end:
            found[int(ordinal), name].append(piece)
    return [BinlogPieceSet(ordinal, name, found[ordinal, name]) for ordinal, name in sorted(found)]


def key_after_partial_uploads(ordinal: int) -> str:
    """Return an object key that sorts after all partial uploads (pieces) of the binlog files up to sequence number
    `ordinal`. A listing that starts after this key shows only later files.
    """
    return f"{PARTIAL_UPLOADS_KEY_PREFIX}{ordinal:010}~"


def encode_partial_upload_object(fields: Mapping[str, Any], data: bytes, compression: str) -> bytes:
    """Build the archive object for one byte range (piece) of a binlog file: a JSON line with the file's metadata and a
    checksum, followed by the compressed bytes.
    """
    content = {"size": len(data), "crc32": crc32(data), "compression": compression}
    line = json.dumps({**fields, "content": content}).encode()
    return line + b"\n" + compress_chunk(data, compression)


def read_partial_upload_header(store: Store, key: str) -> dict[str, Any]:
    """Read the JSON line with the binlog file's metadata from the start of a partial upload (piece) in the archive.
    Blocks, and raises ArchiveStorageError or DamagedObjectError.
    """

    def read() -> bytes:
        line, is_all, _ = store.get(key, 0, HEADER_LINE_FIRST_READ_BYTES).partition(b"\n")
        return line if is_all else store.get(key, 0, HEADER_LINE_BYTES_MAX).partition(b"\n")[0]

    def fields_in(line: bytes) -> dict[str, Any]:
        try:
            fields = json.loads(line)
            if isinstance(fields, dict):
                return fields
        except ValueError:
            pass
        raise DamagedObjectError(f"{key} is not a piece of a file")

    return read_with_retry_on_damage(read, fields_in)


def decode_partial_upload_object(found: bytes, key: str) -> bytes:
    """Decompress the binlog bytes in a partial upload (piece) from the archive, and verify their CRC32. Raises
    DamagedObjectError.
    """
    line, _, packed = found.partition(b"\n")
    try:
        content = json.loads(line)["content"]
        data = decompress_chunk(packed, str(content["compression"]), int(content["size"]))
        if crc32(data) != content["crc32"]:
            raise DamagedObjectError("the checksum of the binlog data does not match the checksum stored at upload")
    except (ValueError, KeyError, TypeError) as error:
        raise DamagedObjectError(f"{key} is not a piece of a file: {describe_json_error(error)}") from error
    except DamagedObjectError as error:
        raise DamagedObjectError(f"{key}: {error}") from error
    return data
