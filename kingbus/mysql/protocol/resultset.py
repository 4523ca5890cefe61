"""Encodes the column definitions and rows of result sets that kingbus sends to MySQL clients.

Rows use the text protocol, or the binary protocol for prepared statements. A result set ends with an EOF packet, or
with an OK packet for clients with CLIENT_DEPRECATE_EOF.
"""

import struct
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from decimal import Decimal

from kingbus.mysql.protocol.constants import CHARSET_BINARY, NULL_BITMAP_OFFSET, ColumnFlag, ColumnType, ServerStatus
from kingbus.mysql.protocol.messages import encode_eof_packet, encode_result_set_terminator
from kingbus.mysql.protocol.result_charsets import COLUMN_CATALOG_NAME, UTF8, Charset
from kingbus.mysql.protocol.wire import encode_lenenc_bytes, encode_lenenc_int

_NO_FLAGS = ColumnFlag(0)
_TEXT_COLUMN_TYPES = {
    ColumnType.VAR_STRING,
    ColumnType.STRING,
    ColumnType.ENUM,
    ColumnType.JSON,
    ColumnType.BLOB,
    ColumnType.LONG_BLOB,
}

_BINARY_INTEGER_BYTES_BY_TYPE = {ColumnType.LONG: 4, ColumnType.LONGLONG: 8}
"""The size in bytes of each integer type in a row of the binary protocol."""

_DISPLAY_WIDTHS = {
    ColumnType.LONG: 11,
    ColumnType.DOUBLE: 22,
    ColumnType.NULL: 0,
    ColumnType.LONGLONG: 21,
    ColumnType.TIMESTAMP: 26,
    ColumnType.DATETIME: 26,
    ColumnType.DATE: 10,
    ColumnType.TIME: 10,
    ColumnType.NEWDECIMAL: 65,
}
"""The column length that a MySQL server reports in a column definition, for each numeric, temporal and NULL type."""

CellValue = str | int | Decimal | None
"""The value of one cell in a result set, with None for SQL NULL. Use None with care: a replica crashes on a NULL where
it expects a value.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """The definition of one column in a result set that the relay sends to a MySQL client.

    `length` is in bytes and only used for text. `flags` need not include BINARY, which is added for all numbers and
    times. The values of an `skips_charset_conversion` column, such as binlog file names, are not converted to
    `character_set_results`, as in MySQL.
    """

    name: str
    type: ColumnType = ColumnType.VAR_STRING
    length: int = 1024
    table: str = ""
    flags: ColumnFlag = _NO_FLAGS
    skips_charset_conversion: bool = False

    def uses_result_charset(self, *, is_mariadb: bool) -> bool:
        """Return whether this column's values are encoded in the client's `character_set_results`.
        MySQL converts only text and decimal columns, whereas MariaDB also converts integers and times.
        """
        is_text = self.type in _TEXT_COLUMN_TYPES or self.type is ColumnType.NEWDECIMAL
        return (is_text or is_mariadb) and not self.skips_charset_conversion

    def encode(self, charset: Charset = UTF8) -> bytes:
        """Encode the column definition as a payload (ColumnDefinition41)."""
        if self.type in _TEXT_COLUMN_TYPES:
            length = self.length * charset.bytes_per_char_max // UTF8.bytes_per_char_max
            fields = charset.default_collation_id, length, self.type, self.flags, 31
        else:
            fields = CHARSET_BINARY, _DISPLAY_WIDTHS[self.type], self.type, self.flags | ColumnFlag.BINARY, 0
        original_name = encode_lenenc_bytes(b"")
        names = encode_column_name_fields(self.name, charset, self.table) + original_name
        return names + encode_lenenc_bytes(struct.pack("<HIBHB2x", *fields))


@dataclass(frozen=True, slots=True, kw_only=True)
class ResultSet:
    """The result of an SQL query in the MySQL protocol: column definitions, and rows with one value per column.

    A result that is too large to hold has only its first rows in `rows`. `next_rows` then returns further ones, and
    none at the end. It raises MySQLError if the rest cannot be had.
    """

    columns: Sequence[Column]
    rows: Sequence[Sequence[CellValue]] = ()
    next_rows: Callable[[], Awaitable[Sequence[Sequence[CellValue]]]] | None = None
    warnings: int = 0

    def __post_init__(self) -> None:
        assert self.columns, "a result set has at least one column"
        assert all(len(row) == len(self.columns) for row in self.rows)

    def encode(
        self,
        *,
        deprecate_eof: bool,
        status: ServerStatus = ServerStatus.AUTOCOMMIT,
        binary: bool = False,
        charset: Charset = UTF8,
        is_mariadb: bool = False,
    ) -> list[bytes]:
        """Encode this result set as a list of MySQL packet payloads, without the end if more rows may follow.

        Set `binary` to use the binary row format of prepared statements.
        """
        payloads = [encode_lenenc_int(len(self.columns))]
        payloads += (column.encode(charset) for column in self.columns)
        if not deprecate_eof:
            payloads.append(encode_eof_packet(status))
        payloads += self.encode_rows(self.rows, binary=binary, charset=charset, is_mariadb=is_mariadb)
        if self.next_rows is None:
            payloads.append(self.encode_end(deprecate_eof=deprecate_eof, status=status))
        return payloads

    def encode_rows(
        self, rows: Sequence[Sequence[CellValue]], *, binary: bool, charset: Charset, is_mariadb: bool
    ) -> list[bytes]:
        charsets = [charset if column.uses_result_charset(is_mariadb=is_mariadb) else UTF8 for column in self.columns]
        if binary:
            return [_encode_binary_row(self.columns, row, charsets) for row in rows]
        return [_encode_text_row(row, charsets) for row in rows]

    def encode_end(self, *, deprecate_eof: bool, status: ServerStatus) -> bytes:
        encode = encode_result_set_terminator if deprecate_eof else encode_eof_packet
        return encode(status, self.warnings)


def encode_column_name_fields(label: str, charset: Charset, table: str = "") -> bytes:
    """Encode the first five fields (catalog, schema, table, original table and name) of a MySQL column definition, for
    a column named `label`. A computed column has no table.
    """
    names = COLUMN_CATALOG_NAME, "", table, table, label
    return b"".join(encode_lenenc_bytes(charset.encode(name)) for name in names)


def _encode_text_row(values: Sequence[CellValue], charsets: Sequence[Charset]) -> bytes:
    parts: list[bytes] = []
    for value, charset in zip(values, charsets, strict=True):
        if value is None:
            parts.append(b"\xfb")
            continue
        text = charset.encode(str(value))
        parts += (encode_lenenc_int(len(text)), text)
    return b"".join(parts)


def _encode_binary_row(columns: Sequence[Column], values: Sequence[CellValue], charsets: Sequence[Charset]) -> bytes:
    nulls = bytearray((len(columns) + NULL_BITMAP_OFFSET + 7) // 8)
    row = bytearray()
    cells = zip(columns, values, charsets, strict=True)
    for number, (column, value, charset) in enumerate(cells, NULL_BITMAP_OFFSET):
        if value is None:
            nulls[number // 8] |= 1 << number % 8
        elif column.type in _BINARY_INTEGER_BYTES_BY_TYPE:
            width = _BINARY_INTEGER_BYTES_BY_TYPE[column.type]
            row += (int(value) & (1 << 8 * width) - 1).to_bytes(width, "little")
        elif column.type in {ColumnType.DATETIME, ColumnType.TIMESTAMP, ColumnType.DATE}:
            row += _encode_binary_datetime(str(value))
        elif column.type is ColumnType.DOUBLE:
            row += struct.pack("<d", float(value))
        elif column.type is ColumnType.TIME:
            row += _encode_binary_time(str(value))
        else:
            row += encode_lenenc_bytes(charset.encode(str(value)))
    return b"\0" + nulls + row


def _encode_binary_datetime(text: str) -> bytes:
    """Encode a date or datetime for the binary protocol. The text looks like `2026-11-21 16:00:00`, with up to six
    decimal places, or is only a date.
    """
    whole, _, digits = text.partition(".")
    year, *parts = map(int, whole.replace(" ", "-").replace(":", "-").split("-"))
    return _encode_with_fraction(struct.pack("<H", year) + bytes(parts), digits)


def _encode_binary_time(text: str) -> bytes:
    """Encode a TIME value for the binary protocol. The text looks like `-838:59:59`, with up to six decimal places."""
    whole, _, digits = text.partition(".")
    hours, minutes, seconds = map(int, whole.removeprefix("-").split(":"))
    fields = struct.pack("<?IBBB", text.startswith("-"), *divmod(hours, 24), minutes, seconds)
    return _encode_with_fraction(fields, digits)


def _encode_with_fraction(fields: bytes, digits: str) -> bytes:
    microseconds = int(digits.ljust(6, "0"))
    return encode_lenenc_bytes(fields + struct.pack("<I", microseconds) if microseconds else fields)
