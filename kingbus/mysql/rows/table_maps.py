"""Decodes the column descriptions in binlog TABLE_MAP events, including the optional metadata (`binlog_row_metadata`)
that `mysql.binlog.table_map` does not read.

The format follows MySQL's `libs/mysql/binlog/event/rows_event.h`, and is the same in MariaDB.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.table_map import (
    METADATA_BYTES_BY_COLUMN_TYPE,
    TRUNCATED_EVENT_MESSAGE,
    TableMap,
    read_lenenc_int,
)
from kingbus.mysql.rows.layout import decode_char_column_byte_size

VECTOR: Final = 242
# This type code and the next belong to MariaDB's compressed BLOB and VARCHAR columns.
BLOB_COMPRESSED_COLUMN_TYPE: Final = 140
VARCHAR_COMPRESSED_COLUMN_TYPE: Final = 141

_NUMERIC_COLUMN_TYPES: Final = frozenset(
    {
        FIELD_TYPE.TINY,
        FIELD_TYPE.SHORT,
        FIELD_TYPE.INT24,
        FIELD_TYPE.LONG,
        FIELD_TYPE.LONGLONG,
        FIELD_TYPE.NEWDECIMAL,
        FIELD_TYPE.FLOAT,
        FIELD_TYPE.DOUBLE,
        FIELD_TYPE.YEAR,
    }
)
_STRING_COLUMN_TYPES: Final = frozenset(
    {
        FIELD_TYPE.VARCHAR,
        FIELD_TYPE.VAR_STRING,
        FIELD_TYPE.STRING,
        FIELD_TYPE.BLOB,
        VARCHAR_COMPRESSED_COLUMN_TYPE,
        BLOB_COMPRESSED_COLUMN_TYPE,
    }
)
_ENUM_AND_SET_TYPES: Final = frozenset({FIELD_TYPE.ENUM, FIELD_TYPE.SET})


class _OptionalMetadataType(IntEnum):
    """The types of the optional metadata fields in a TABLE_MAP event, which `binlog_row_metadata` controls."""

    SIGNEDNESS = 1
    DEFAULT_CHARSET = 2
    COLUMN_CHARSET = 3
    COLUMN_NAME = 4
    SET_MEMBERS = 5
    ENUM_MEMBERS = 6
    MEMBERS_DEFAULT_CHARSET = 10
    MEMBERS_COLUMN_CHARSET = 11


@dataclass(slots=True, kw_only=True)
class TableMapColumn:
    """A column as a binlog TABLE_MAP event describes it. Attributes that the event does not include are None.

    `type_metadata` is the type-specific metadata, such as a length or precision, as a little-endian number.
    """

    type: int
    type_metadata: int
    name: str
    has_logged_name: bool = False
    is_nullable: bool = True
    is_unsigned: bool | None = None
    collation: int | None = None
    members: list[bytes] = field(default_factory=list)
    """The members of an ENUM or SET, in its character set; empty if the source does not log them."""

    @property
    def char_column_bytes_max(self) -> int:
        """The maximum size in bytes of a value of this CHAR or BINARY column."""
        return decode_char_column_byte_size(self.type_metadata)


@dataclass(frozen=True, slots=True, kw_only=True)
class DecodedTableMap:
    """The schema, name and columns of a table, as a binlog TABLE_MAP event describes them."""

    schema: str
    name: str
    columns: list[TableMapColumn]


class ByteReader:
    """Reads binary fields in order, and raises MalformedEventError when reading past the end."""

    def __init__(self, data: memoryview) -> None:
        self._data = data
        self._at = 0

    @property
    def remaining_bytes(self) -> int:
        return len(self._data) - self._at

    def read_bytes(self, size: int) -> bytes:
        """Read the next `size` bytes of the binlog event. Raises MalformedEventError if fewer remain."""
        if not 0 <= size <= self.remaining_bytes:
            raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
        self._at += size
        return bytes(self._data[self._at - size : self._at])

    def read_subreader(self, size: int) -> ByteReader:
        """Consume the next `size` bytes, and return a separate reader for them."""
        return ByteReader(memoryview(self.read_bytes(size)))

    def read_uint(self, size: int) -> int:
        """Read an unsigned little-endian integer of `size` bytes."""
        return int.from_bytes(self.read_bytes(size), "little")

    def read_bitmap(self, count: int) -> list[bool]:
        """Read a bitmap of `count` bits, lowest bit first."""
        bits = self.read_bytes((count + 7) // 8)
        return [bool(bits[number // 8] & 1 << number % 8) for number in range(count)]

    def read_packed_integer(self) -> int:
        """Read a length-encoded integer, as in MySQL's protocol."""
        number, end = read_lenenc_int(self._data, self._at)
        self.read_bytes(end - self._at)
        return number

    def read_all_packed_integers(self) -> Iterator[int]:
        """Yield length-encoded integers up to the end of the data."""
        while self.remaining_bytes:
            yield self.read_packed_integer()


def decode_table_map(event: memoryview, *, is_mariadb: bool) -> DecodedTableMap:
    """Decode a binlog TABLE_MAP event, given without its checksum, into the table's name and columns. Raises
    MalformedEventError.
    """
    table = TableMap.decode(bytes(event))
    metadata_bytes = sum(METADATA_BYTES_BY_COLUMN_TYPE.get(type_, 0) for type_ in table.types)
    if table.column_metadata_offset + metadata_bytes > table.column_metadata_end_offset:
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
    columns = []
    for number, (type_, metadata) in enumerate(table.iter_column_types_and_metadata()):
        if type_ == FIELD_TYPE.STRING and metadata & 0xFF in _ENUM_AND_SET_TYPES:
            type_ = metadata & 0xFF  # noqa: PLW2901 - such columns hide behind strings
        columns.append(TableMapColumn(type=type_, type_metadata=metadata, name=f"UNKNOWN_COL{number}"))
    body = ByteReader(event)
    body.read_bytes(table.column_metadata_end_offset)
    for column, is_nullable in zip(columns, body.read_bitmap(len(columns)), strict=True):
        column.is_nullable = is_nullable
    while body.remaining_bytes:
        kind = body.read_uint(1)
        _apply_optional_metadata(columns, kind, body.read_subreader(body.read_packed_integer()), is_mariadb=is_mariadb)
    schema, name = table.schema.decode(errors="replace"), table.name.decode(errors="replace")
    return DecodedTableMap(schema=schema, name=name, columns=columns)


def _apply_optional_metadata(columns: list[TableMapColumn], kind: int, values: ByteReader, *, is_mariadb: bool) -> None:
    """Store one optional metadata field of a TABLE_MAP event, such as signedness or column names, in `columns`.

    Most fields have values only for columns of certain types. Character sets are listed for string columns, and also
    for VECTOR in MySQL 9 and GEOMETRY in MariaDB.
    """
    match kind:
        case _OptionalMetadataType.SIGNEDNESS:
            numeric = _filter_columns_by_type(columns, _NUMERIC_COLUMN_TYPES)
            bits = values.read_bytes((len(numeric) + 7) // 8)
            for number, column in enumerate(numeric):
                column.is_unsigned = bool(bits[number // 8] & 0x80 >> number % 8)
        case _OptionalMetadataType.DEFAULT_CHARSET | _OptionalMetadataType.COLUMN_CHARSET:
            texts = _STRING_COLUMN_TYPES | {FIELD_TYPE.GEOMETRY if is_mariadb else VECTOR}
            _set_collations(
                _filter_columns_by_type(columns, texts),
                values,
                by_default=kind == _OptionalMetadataType.DEFAULT_CHARSET,
            )
        case _OptionalMetadataType.MEMBERS_DEFAULT_CHARSET | _OptionalMetadataType.MEMBERS_COLUMN_CHARSET:
            by_default = kind == _OptionalMetadataType.MEMBERS_DEFAULT_CHARSET
            _set_collations(_filter_columns_by_type(columns, _ENUM_AND_SET_TYPES), values, by_default=by_default)
        case _OptionalMetadataType.COLUMN_NAME:
            for column in columns:
                column.has_logged_name = True
                column.name = values.read_bytes(values.read_packed_integer()).decode(errors="replace")
        case _OptionalMetadataType.SET_MEMBERS | _OptionalMetadataType.ENUM_MEMBERS:
            type_ = FIELD_TYPE.SET if kind == _OptionalMetadataType.SET_MEMBERS else FIELD_TYPE.ENUM
            for column in _filter_columns_by_type(columns, {type_}):
                column.members = [
                    values.read_bytes(values.read_packed_integer()) for _ in range(values.read_packed_integer())
                ]


def _filter_columns_by_type(columns: list[TableMapColumn], types: Collection[int]) -> list[TableMapColumn]:
    return [column for column in columns if column.type in types]


def _set_collations(columns: list[TableMapColumn], values: ByteReader, *, by_default: bool) -> None:
    """Set the columns' collations from optional metadata.

    The metadata has either one collation per column or, with `by_default`, a default followed by pairs of a column's
    index and its collation.
    """
    if by_default:
        default = values.read_packed_integer()
        others = dict(_group_into_pairs(values.read_all_packed_integers()))
        for number, column in enumerate(columns):
            column.collation = others.get(number, default)
    else:
        for column in columns:
            column.collation = values.read_packed_integer()


def _group_into_pairs(numbers: Iterable[int]) -> Iterator[tuple[int, int]]:
    rest = iter(numbers)
    return zip(rest, rest, strict=False)
