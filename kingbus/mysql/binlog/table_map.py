"""Decodes TABLE_MAP events, length-encoded integers, and MariaDB's compressed event data.

The layouts follow MySQL's `libs/mysql/binlog/event/rows_event.h`, which MariaDB shares. Events are not fully validated,
because some callers have only the beginning of an event.
"""

import zlib
from collections.abc import Iterator
from typing import Final, NamedTuple

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.events import TABLE_ID_BYTES
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, BytesLike

ROW_EVENT_BODY_OFFSET: Final = EVENT_HEADER_BYTES + TABLE_ID_BYTES + 2
"""The offset in a TABLE_MAP or row event of the first byte after the event header, the table id and the flags."""

DECOMPRESSED_BYTES_MAX: Final = 32 << 20
"""The maximum decompressed size of one compressed MariaDB event that a search, such as
`kingbus binlog find`, examines.
"""

TRUNCATED_EVENT_MESSAGE: Final = "the event is shorter than its content"

METADATA_BYTES_BY_COLUMN_TYPE: Final = {
    # These types have one byte of metadata: FLOAT, DOUBLE, TIMESTAMP2, DATETIME2, TIME2, MariaDB's compressed BLOB,
    # VECTOR, JSON, the four sizes of BLOB, and GEOMETRY.
    **dict.fromkeys((4, 5, 17, 18, 19, 140, 242, 245, 249, 250, 251, 252, 255), 1),
    # These types have two bytes of metadata: VARCHAR, BIT, MariaDB's compressed VARCHAR, DECIMAL, ENUM, SET, VAR_STRING
    # and STRING.
    **dict.fromkeys((15, 16, 141, 246, 247, 248, 253, 254), 2),
}
"""The number of metadata bytes that a TABLE_MAP event stores for a column, by MySQL column type code. Types that are
not listed have no metadata.
"""


class TableMap(NamedTuple):
    """A partly decoded TABLE_MAP event: the schema, table name and column types, and the offsets of the column types
    and column metadata within the raw bytes in `event`.
    """

    event: bytes
    schema: bytes
    name: bytes
    types: bytes
    """The type of each column, one byte per column."""
    column_types_offset: int
    column_metadata_offset: int
    column_metadata_end_offset: int
    """The offset in the TABLE_MAP event at which the column metadata ends and the bitmap of nullable columns begins. If
    the event is truncated, this offset may lie beyond its end.
    """

    @classmethod
    def decode(cls, event: bytes) -> TableMap:
        """Decode a TABLE_MAP event up to its columns' metadata. Raises MalformedEventError."""
        schema, name, at = read_schema_and_table(event)
        count, types_at = read_lenenc_int(event, at)
        size, metadata_at = read_lenenc_int(event, types_at + count)
        types = event[types_at : types_at + count]
        return cls(event, schema, name, types, types_at, metadata_at, metadata_at + size)

    def iter_column_types_and_metadata(self) -> Iterator[tuple[int, int]]:
        """Yield the type of each column, with its metadata as a little-endian number."""
        at = self.column_metadata_offset
        for type_ in self.types:
            end = at + METADATA_BYTES_BY_COLUMN_TYPE.get(type_, 0)
            yield type_, int.from_bytes(self.event[at:end], "little")
            at = end


def read_schema_and_table(event: BytesLike) -> tuple[bytes, bytes, int]:
    """Return the schema and table of a TABLE_MAP event, and the offset after them.

    Raises MalformedEventError.
    """
    try:
        schema_end = ROW_EVENT_BODY_OFFSET + 1 + event[ROW_EVENT_BODY_OFFSET]
        # Skip the NUL byte that follows the schema name.
        name_end = schema_end + 2 + event[schema_end + 1]
    except IndexError:
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE) from None
    schema, name = event[ROW_EVENT_BODY_OFFSET + 1 : schema_end], event[schema_end + 2 : name_end]
    return bytes(schema), bytes(name), name_end + 1


def read_lenenc_int(data: BytesLike, at: int) -> tuple[int, int]:
    """Read a length-encoded integer, and return it with the offset after it.

    Raises MalformedEventError if `at` is past the end of the data.
    """
    if at >= len(data):
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
    first = data[at]
    if first < 0xFB:
        return first, at + 1
    size = {0xFC: 2, 0xFD: 3}.get(first, 8)
    return int.from_bytes(data[at + 1 : at + 1 + size], "little"), at + 1 + size


def decompress_mariadb_data(
    data: bytes, at: int, *, bytes_max: int, head: int | None = None, strict: bool = False
) -> bytes:
    """Decompress the rows or the SQL text that MariaDB compressed with `log_bin_compress`, starting at offset `at` of
    an event.

    The compressed data begins with its uncompressed size. With `head`, only about the first `head` bytes are
    decompressed. With `strict`, the result must have the announced size. Raises MalformedEventError for invalid data,
    or if the result would exceed `bytes_max`.
    """
    if at >= len(data):
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
    begin = at + 1 + (data[at] & 7)
    if strict and begin > len(data):
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
    size = int.from_bytes(data[at + 1 : begin])
    size = size if head is None else min(size, head)
    if size > bytes_max:
        raise MalformedEventError(f"the compressed event's {size} bytes are too many to be decompressed")
    try:
        plain = zlib.decompressobj().decompress(data[begin:], size + 1)
    except zlib.error as error:
        raise MalformedEventError(f"the event's data cannot be decompressed: {error}") from error
    if strict and len(plain) != size:
        raise MalformedEventError(f"the event's decompressed data does not have {size} bytes as announced")
    return plain
