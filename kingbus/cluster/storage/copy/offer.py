"""Defines the list of files that one node (the donor) offers to another node for copying: its Raft log segments and its
RocksDB database, up to one applied log index.
"""

import json
import re
import struct
import zlib
from dataclasses import asdict, dataclass, is_dataclass
from functools import cache
from typing import Any, Final, Self, get_origin, get_type_hints

from google.protobuf.message import DecodeError

from kingbus.cluster.storage.copy.errors import UnusableDonorError
from kingbus.cluster.storage.record import LogStart
from kingbus.cluster.storage.segment import SegmentHeader, format_segment_file_name

ROCKSDB_FILE_PATTERN: Final = re.compile(r"CURRENT|MANIFEST-[0-9]+|[0-9]+\.(sst|log)")
"""Matches the names of the RocksDB files that one node copies from another. The OPTIONS file is excluded, because the
receiving node uses its own options.
"""
DECODED_MANIFEST_BYTES_MAX: Final = 32 << 20
_UINT64_RANGE: Final = range(1 << 64)
_MANIFEST_DECODING_ERRORS: Final = (
    *(ValueError, TypeError, KeyError, RecursionError),
    *(zlib.error, struct.error, DecodeError),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferedSegment:
    """A Raft log segment file of `size` bytes that one node offers to another node for copying.
    Only the file's entries with an index below `stop` belong to the copy.
    """

    header: SegmentHeader
    stop: int
    size: int

    @property
    def first_index(self) -> int:
        """The index of the first Raft log entry in this segment file."""
        return self.header.first_index

    @property
    def name(self) -> str:
        """The name of this Raft log segment file on the node where the file was written."""
        return format_segment_file_name(self.header.sequence, self.first_index)


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferedDatabaseFile:
    """A RocksDB file that a node offers to another node for copying. `digest` distinguishes files with the same name
    and size.
    """

    name: str
    size: int
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyManifest:
    """The list of Raft log segments and RocksDB files that one node (the donor) offers to another node for copying.

    `segments` contain the entries after `start` up to `applied`, all of them committed. `term` is the donor's current
    Raft term. `start_file` is the content of the donor's `log-start` file, or empty. The field names are the keys of
    the JSON that nodes exchange.
    """

    cluster_id: int
    term: int
    applied: int
    applied_term: int
    start: LogStart
    start_file: bytes
    segments: tuple[OfferedSegment, ...]
    index_files: tuple[OfferedDatabaseFile, ...]

    @property
    def database_bytes(self) -> int:
        """The total size in bytes of the RocksDB files that one node offers to another for copying."""
        return sum(each.size for each in self.index_files)

    @property
    def total_bytes(self) -> int:
        """The total size in bytes of all files that one node offers to another for copying: RocksDB files and Raft log
        segments.
        """
        return self.database_bytes + sum(each.size for each in self.segments)

    def last_term_of_segment(self, piece: OfferedSegment) -> int:
        """Return the Raft term of the last entry that is copied from the offered segment file `piece`."""
        after = (each.header.previous_term for each in self.segments if each.first_index == piece.stop)
        return next(after, self.applied_term)

    def encode(self) -> bytes:
        """Encode this list of files to copy as JSON, compressed with zlib, whose checksum protects the content."""
        fields = asdict(self) | {"start": self.start.pack()}
        return zlib.compress(json.dumps(fields, default=bytes.hex).encode())

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode a list of files to copy that another node has encoded with `encode`.

        Raises UnusableDonorError if the data is invalid, or has fields from a newer kingbus version.
        """
        try:
            fields = json.loads(zlib.decompressobj().decompress(data, DECODED_MANIFEST_BYTES_MAX))
            fields |= {
                "start": LogStart.unpack(bytes.fromhex(fields["start"])),
                "start_file": bytes.fromhex(fields["start_file"]),
                "segments": tuple(_decode_offered_segment(**each) for each in fields["segments"]),
                "index_files": tuple(OfferedDatabaseFile(**each) for each in fields["index_files"]),
            }
            offer = cls(**fields)
            headers = [each.header for each in offer.segments]
            for each in (offer, *offer.segments, *headers, *offer.index_files):
                _validate_scalar_field_types(each)
            for header in headers:
                # Encode each segment header once as a test, so that an invalid header is refused now and not in the
                # middle of installing the copy.
                header.pack()
            if not all(ROCKSDB_FILE_PATTERN.fullmatch(each.name) for each in offer.index_files):
                raise ValueError("one of the listed database files is not a RocksDB file")
        except _MANIFEST_DECODING_ERRORS as error:
            raise UnusableDonorError(f"the donor node's list of files to copy cannot be read: {error}") from None
        return offer


def _decode_offered_segment(header: dict[str, Any], stop: int, size: int) -> OfferedSegment:
    header["segment_id"] = bytes.fromhex(header["segment_id"])
    return OfferedSegment(header=SegmentHeader(**header), stop=stop, size=size)


def _validate_scalar_field_types(record: object) -> None:
    """Raise ValueError unless each scalar field of the dataclass `record`, built from another node's JSON, has its
    declared type, with integers in the unsigned 64-bit range.

    Dataclasses do not check types, so a wrong value would otherwise cause a failure in the middle of copying that
    node's files.
    """
    record_type: type = type(record)
    for name, kind in _get_scalar_field_types(record_type).items():
        value = getattr(record, name)
        is_misfit_number = type(value) is int and value not in _UINT64_RANGE
        is_misfit_flag = isinstance(value, bool) and kind is not bool
        if not isinstance(value, kind) or is_misfit_number or is_misfit_flag:
            raise ValueError(f"the field {name} in the list of files to copy has an invalid value")


@cache
def _get_scalar_field_types(record_type: type) -> dict[str, Any]:
    """Return the types of a dataclass's fields, except for tuples and other dataclasses."""
    return {
        name: kind
        for name, kind in get_type_hints(record_type).items()
        if get_origin(kind) is not tuple and not is_dataclass(kind)
    }
