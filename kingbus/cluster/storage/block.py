"""The body of a BLOCK record: consecutive entries of one term and type, in a packed segment.

    count   u32  of the entries; the record's header has the first index, the term and the type
    nonce   12   if it is sealed; everything after it is then encrypted
    sizes   2 x u32  of the next two parts
    width   u32  of the table of heads; 0 if they are joined instead
    a zstd frame with the lengths of all heads, then of all tails, u32 each
    a zstd frame with the heads
    the tails, joined; one zstd frame with them if the record's flags say so
    tag     16   if it is sealed

An entry's data is its head and its tail. Heads resemble each other, so they are always compressed. If it makes them
smaller, as it does where they differ in a few counters, they are a table that is stored by columns: one row for each
head, filled up with zeros, the shortest first. Tails are what readers want in bulk, and they get them without opening
the heads. Sealing is as in `at_rest`. Must not know files, or what heads and tails mean.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np
import zstandard
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kingbus.base.security.secrets import NONCE_BYTES
from kingbus.cluster.storage.at_rest import (
    COMPRESSION_SAVING_DIVISOR,
    RECORD_FLAG_COMPRESSED,
    RECORD_FLAG_ENCRYPTED,
    SUPPORTED_ENCODING_FLAGS_MASK,
    BytesLike,
    decompress_zstd_frame,
)
from kingbus.cluster.storage.record import RECORD_BODY_BYTES_MAX
from kingbus.cluster.storage.tails import Int64Array, join_slices
from kingbus.raft.types import Entry, EntryType

MetadataLengthFunction = Callable[[bytes], int]
"""A function that takes a Raft log entry's data and returns the length of its leading metadata (the head). When entries
are packed into a block, the heads are stored apart from the payloads that follow them (the tails).
"""

ENTRY_METADATA_ZSTD_LEVEL: Final = 1

_ENTRY_COUNT_STRUCT = struct.Struct("<I")
_PART_SIZES_STRUCT = struct.Struct("<III")
_AEAD_ASSOCIATED_DATA_STRUCT = struct.Struct("<5sBBIQQ")
_LENGTH_DTYPE: Final = np.dtype("<u4")
BLOCK_PREFIX_BYTES: Final = _ENTRY_COUNT_STRUCT.size + _PART_SIZES_STRUCT.size


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockEntryRange:
    """Identifies the consecutive Raft log entries that are stored together in one block of a packed segment file:
    `count` entries from index `first`, all of the same term and type. Encryption authenticates these values, so a block
    decrypts only with the right ones.
    """

    first: int
    count: int
    term: int
    entry_type: EntryType

    def encode_associated_data(self, flags: int) -> bytes:
        """Return the associated data with which AES-GCM authenticates a block of Raft log entries.
        The prefix "block" keeps it distinct from the associated data of a single encrypted entry.
        """
        return _AEAD_ASSOCIATED_DATA_STRUCT.pack(b"block", flags, self.entry_type, self.count, self.first, self.term)


def encode_entry_block(
    entries: Sequence[Entry], head_bytes: MetadataLengthFunction, *, level: int, cipher: AESGCM | None, nonce: bytes
) -> tuple[BlockEntryRange, bytes, int]:
    """Encode consecutive Raft log entries as one packed block, encrypted if `cipher` is given.

    Returns the range of entries, the block's bytes, and the flags that say whether the block is compressed or
    encrypted. The entries' metadata is always compressed; their payloads are compressed with the zstd `level`, unless
    that is 0.
    """
    one = entries[0]
    entry_range = BlockEntryRange(first=one.index, count=len(entries), term=one.term, entry_type=one.type)
    data = [entry.data for entry in entries]
    whole = np.fromiter(map(len, data), np.int64, len(data))
    cuts = whole
    if one.type is EntryType.NORMAL:
        cuts = np.minimum(np.fromiter(map(head_bytes, data), np.int64, len(data)), whole)
    pairs = list(zip(data, cuts.tolist(), strict=True))
    compress = zstandard.ZstdCompressor(level=ENTRY_METADATA_ZSTD_LEVEL).compress
    lengths = compress(np.concatenate((cuts, whole - cuts)).astype(_LENGTH_DTYPE).tobytes())
    heads, width = _compress_entry_metadata([each[:cut] for each, cut in pairs], cuts, compress)
    tails, flags = b"".join([each[cut:] for each, cut in pairs]), 0
    if level:
        frame = zstandard.ZstdCompressor(level=level).compress(tails)
        if len(frame) <= len(tails) - len(tails) // COMPRESSION_SAVING_DIVISOR:
            tails, flags = frame, RECORD_FLAG_COMPRESSED
    rest = b"".join((_PART_SIZES_STRUCT.pack(len(lengths), len(heads), width), lengths, heads, tails))
    if cipher is not None:
        flags |= RECORD_FLAG_ENCRYPTED
        rest = nonce + cipher.encrypt(nonce, rest, entry_range.encode_associated_data(flags))
    return entry_range, _ENTRY_COUNT_STRUCT.pack(entry_range.count) + rest, flags


def _compress_entry_metadata(
    heads: Sequence[bytes], lengths: Int64Array, compress: Callable[[bytes], bytes]
) -> tuple[bytes, int]:
    """Compress the leading metadata (heads) of the Raft log entries in one block, in whichever of two layouts is
    smaller.

    The heads are either concatenated, or arranged as the rows of a table that is stored column by column. Returns the
    zstd frame and the table's width, which is 0 for concatenated heads.
    """
    frame, width = compress(b"".join(heads)), int(lengths.max())
    if not _fits_zero_padded_table(width, lengths):
        return frame, 0
    rows = np.array(heads, f"S{width}").view(np.uint8).reshape(-1, width)
    columns = compress(rows[lengths.argsort(kind="stable")].T.tobytes())
    return (columns, width) if len(columns) < len(frame) else (frame, 0)


def _fits_zero_padded_table(width: int, lengths: Int64Array) -> bool:
    """Return whether byte strings with these `lengths` can be stored as the zero-padded rows of a table that is `width`
    bytes wide.

    The longest string must have exactly that width, and the padding must take at most half of the table.
    """
    return bool(0 < width == lengths.max() and width * len(lengths) <= 2 * lengths.sum())


def read_block_entry_count(body: BytesLike) -> int:
    """Return how many Raft log entries an encoded block of entries contains. The count is never encrypted, so no key is
    needed.

    Raises ValueError if the count is zero or impossibly large.
    """
    count = int.from_bytes(body[: _ENTRY_COUNT_STRUCT.size], "little")
    if not 0 < count <= RECORD_BODY_BYTES_MAX // (2 * _LENGTH_DTYPE.itemsize):
        raise ValueError(f"the block of Raft log entries has the impossible entry count {count}")
    return count


def get_block_payload_offset(body: BytesLike) -> int:
    """Return the offset at which the payloads of the Raft log entries begin in an unencrypted block, after the entries'
    metadata.

    `body` needs to hold only the first `BLOCK_PREFIX_BYTES` of the block.
    """
    of_lengths, of_heads, _ = _PART_SIZES_STRUCT.unpack_from(body, _ENTRY_COUNT_STRUCT.size)
    return int(BLOCK_PREFIX_BYTES + of_lengths + of_heads)


def decode_entry_block(
    body: BytesLike, flags: int, cipher: AESGCM | None, entry_range: BlockEntryRange
) -> DecodedEntryBlock:
    """Decrypt and parse a block of Raft log entries that was read from a packed segment file.
    The caller must have verified the block's checksum.

    Raises ValueError if the block is invalid.
    """
    if flags & ~SUPPORTED_ENCODING_FLAGS_MASK or bool(flags & RECORD_FLAG_ENCRYPTED) != (cipher is not None):
        raise ValueError(f"the block's compression and encryption flags ({flags:#x}) do not match its segment file")
    rest = memoryview(body)[_ENTRY_COUNT_STRUCT.size :]
    if cipher is not None:
        nonce, sealed = rest[:NONCE_BYTES], rest[NONCE_BYTES:]
        try:
            rest = memoryview(cipher.decrypt(nonce, sealed, entry_range.encode_associated_data(flags)))
        except InvalidTag, ValueError:
            raise ValueError("the encrypted block was modified or moved, so it cannot be decrypted") from None
    if len(rest) < _PART_SIZES_STRUCT.size:
        raise ValueError("the block of Raft log entries is too short to contain its size fields")
    of_lengths, of_heads, width = _PART_SIZES_STRUCT.unpack_from(rest)
    heads_at = _PART_SIZES_STRUCT.size + of_lengths
    table = decompress_zstd_frame(
        rest[_PART_SIZES_STRUCT.size : heads_at], 2 * entry_range.count * _LENGTH_DTYPE.itemsize
    )
    lengths = np.frombuffer(table, _LENGTH_DTYPE).astype(np.int64).reshape(2, entry_range.count)
    if lengths.sum() > RECORD_BODY_BYTES_MAX:
        raise ValueError("the entry lengths in the block exceed the maximum size of a record")
    if width and not _fits_zero_padded_table(width, lengths[0]):
        raise ValueError(f"the block's table of entry metadata has the invalid width of {width} bytes")
    tails, tail_bytes = rest[heads_at + of_heads :], int(lengths[1].sum())
    if flags & RECORD_FLAG_COMPRESSED:
        tails = memoryview(decompress_zstd_frame(tails, tail_bytes))
    if len(tails) != tail_bytes:
        raise ValueError("the payloads in the block have another length than recorded in the block's length table")
    return DecodedEntryBlock(entry_range, lengths, rest[heads_at : heads_at + of_heads], width, tails)


class DecodedEntryBlock:
    """A block of consecutive Raft log entries from a packed segment file, decrypted and ready for reading single
    entries. This class is thread-safe.
    """

    def __init__(
        self, entry_range: BlockEntryRange, lengths: Int64Array, heads: memoryview, width: int, tails: memoryview
    ) -> None:
        self.entry_range = entry_range
        self.data_bytes = int(lengths.sum())
        self._frame = heads
        self._width = width
        self._tails = tails
        self._head_lengths, self._tail_lengths = lengths
        self._tail_ends = self._tail_lengths.cumsum()

    @cached_property
    def _decompressed_metadata(self) -> tuple[bytes, Int64Array]:
        """The decompressed leading metadata of all Raft log entries in the block, and the offset at which each entry's
        metadata begins.
        """
        lengths, width, count = self._head_lengths, self._width, self.entry_range.count
        if not width:
            return decompress_zstd_frame(self._frame, int(lengths.sum())), lengths.cumsum() - lengths
        columns = np.frombuffer(decompress_zstd_frame(self._frame, width * count), np.uint8)
        starts = np.empty(count, np.int64)
        starts[lengths.argsort(kind="stable")] = np.arange(count) * width
        return columns.reshape(width, count).T.tobytes(), starts

    def data(self, lo: int, hi: int) -> Iterator[bytes]:
        """Return an iterator over the data of this block's Raft log entries with the indexes `lo` to `hi` - 1.

        Raises ValueError at once, not during iteration, if the entries' metadata cannot be decompressed.
        """
        (heads, starts), tails = self._decompressed_metadata, self._tails
        part = slice(lo - self.entry_range.first, hi - self.entry_range.first)
        numbers = (starts, self._head_lengths, self._tail_ends, self._tail_lengths)
        return (
            heads[start : start + head] + tails[end - tail : end]
            for start, head, end, tail in zip(*(each[part].tolist() for each in numbers), strict=True)
        )

    def join_entry_payloads(self, indexes: Int64Array, lengths: Int64Array) -> BytesLike | None:
        """Return the last `lengths[i]` bytes of each Raft log entry `indexes[i]` in this block, concatenated, without
        decompressing the entries' metadata.

        Returns None if an entry's payload is shorter than the requested length.
        """
        at = indexes - self.entry_range.first
        if (lengths > self._tail_lengths[at]).any():
            return None
        ends = self._tail_ends[at]
        starts = ends - lengths
        apart = np.flatnonzero(starts[1:] != ends[:-1])
        if not len(apart):
            return self._tails[int(starts[0]) : int(ends[-1])]
        return join_slices(self._tails, starts[np.append(0, apart + 1)], ends[np.append(apart, -1)])
