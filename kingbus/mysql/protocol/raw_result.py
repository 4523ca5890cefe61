"""Parses a result set from the source server just enough to replace some values, such as binlog file names, before it
is passed on to a client.

Everything else is reassembled byte for byte, so types, character sets and warnings are unchanged. UTF-16 and UTF-32
values are converted to UTF-8 while they are edited. The connection must not use CLIENT_DEPRECATE_EOF.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from kingbus.mysql.protocol.constants import BINARY_VALUE_BYTES_BY_COLUMN_TYPE, NULL_BITMAP_OFFSET
from kingbus.mysql.protocol.result_charsets import CHARSET_BY_COLLATION, CHARSET_BY_ENCODED_CATALOG_NAME, UTF8, Charset
from kingbus.mysql.protocol.wire import PayloadFieldReader, encode_lenenc_bytes, encode_lenenc_int

RawRow = list[bytes | None]

_NULL_VALUE_MARKER: Final = b"\xfb"
_LABEL, _ORIGINAL_NAME = 4, 5
_COLLATION_ID_BYTE_SLICE: Final = slice(1, 3)
_COLUMN_TYPE_OFFSET: Final = 7


@dataclass(slots=True)
class RawColumn:
    """An undecoded column definition from a server's result: its six names (catalog, schema, table, original table,
    label, original name), and the bytes of its other fields.
    """

    names: list[bytes]
    fixed_length_fields: bytes
    wide_charset: Charset | None
    """The character set in which the server encoded this column's names, if that is UTF-16, UTF-32 or UCS-2. Otherwise
    None.
    """
    converted_from: Charset | None = None
    """The character set in which the server sent the values, if they have been converted to UTF-8."""

    @classmethod
    def decode(cls, payload: bytes) -> Self:
        reader = PayloadFieldReader(payload)
        names = [reader.read_lenenc_bytes("name of a column") for _ in range(6)]
        fields = reader.read_bytes(_COLUMN_TYPE_OFFSET + 1, "type of a column") + reader.read_remaining_bytes()
        return cls(names, fields, CHARSET_BY_ENCODED_CATALOG_NAME.get(names[0]))

    def encode(self) -> bytes:
        return b"".join(map(encode_lenenc_bytes, self.names)) + self.fixed_length_fields

    @property
    def charset(self) -> Charset:
        """The character set that this column's definition declares for its text values. An unknown collation counts as
        the character set of the column's names.
        """
        collation = int.from_bytes(self.fixed_length_fields[_COLLATION_ID_BYTE_SLICE], "little")
        return CHARSET_BY_COLLATION.get(collation, self.wide_charset or UTF8)

    def _decode_name_at(self, at: int) -> str:
        return self.names[at].decode((self.wide_charset or UTF8).python_codec_name, "replace")

    def to_original_charset(self, cell: bytes | None) -> bytes | None:
        """Convert a value of this column back to the character set in which the server sent it."""
        return self.converted_from.convert_from_utf8(cell) if cell and self.converted_from else cell

    @property
    def label(self) -> str:
        return self._decode_name_at(_LABEL)

    def set_label(self, label: str) -> None:
        self.names[_LABEL] = (self.wide_charset or UTF8).encode(label)

    def has_label_or_original_name(self, *names: str) -> bool:
        """Return whether the column's label or original name is one of these lower-case names."""
        return any(self._decode_name_at(at).lower() in names for at in (_LABEL, _ORIGINAL_NAME))

    @property
    def binary_value_width(self) -> int:
        """The size in bytes of this column's values in MySQL's binary row format, or 0 if the values are prefixed with
        their length.
        """
        return BINARY_VALUE_BYTES_BY_COLUMN_TYPE.get(self.fixed_length_fields[_COLUMN_TYPE_OFFSET], 0)


@dataclass(slots=True)
class RawResult:
    """A MySQL server's result set whose values are kept as undecoded bytes, so that it can be edited and encoded again.

    `binary` is true for the binary row format of prepared statements. `eof_packets` holds the two EOF packets that
    follow the columns and the rows.
    """

    columns: list[RawColumn]
    rows: list[RawRow]
    eof_packets: tuple[bytes, bytes]
    binary: bool

    @classmethod
    def decode(cls, payloads: Sequence[bytes], *, binary: bool) -> Self | None:
        """Parse the packets of a MySQL server's response as a result set. Return None if the response is an OK packet,
        and raise MalformedPacketError if it is invalid.
        """
        count = PayloadFieldReader(payloads[0]).read_lenenc_int("number of columns")
        if not count:
            return None
        columns = list(map(RawColumn.decode, payloads[1 : count + 1]))
        read = _decode_binary_row if binary else _decode_text_row
        rows = [read(PayloadFieldReader(payload), payload, columns) for payload in payloads[count + 2 : -1]]
        for at, column in enumerate(columns):
            if column.wide_charset and not (binary and column.binary_value_width):
                is_converted = _convert_column_to_utf8(rows, at, column.wide_charset)
                column.converted_from = column.wide_charset if is_converted else None
        return cls(columns, rows, (payloads[len(columns) + 1], payloads[-1]), binary)

    def convert_text_to_utf8(self) -> None:
        """Convert text in a character set such as latin1 to UTF-8, so that names can be found. `encode` undoes this.

        Text that is valid UTF-8 stays, because MySQL 8 sends its grants unconverted, whatever the column declares.
        """
        for at, column in enumerate(self.columns):
            if column.wide_charset or column.binary_value_width:
                continue
            rows = [(row, cell) for row in self.rows if (cell := row[at]) and not _is_utf8(cell)]
            texts = [column.charset.convert_to_utf8(cell) for _, cell in rows]
            if texts and None not in texts:
                column.converted_from = column.charset
                for (row, _), text in zip(rows, texts, strict=True):
                    row[at] = text

    @property
    def names(self) -> list[str]:
        return [column.label for column in self.columns]

    def find_text_column_index(self, *names: str) -> int | None:
        """Return the index of the first text column that has one of these names, or None."""
        texts = ((at, column) for at, column in enumerate(self.columns) if not column.binary_value_width)
        return next((at for at, column in texts if column.has_label_or_original_name(*names)), None)

    def encode(self) -> list[bytes]:
        """Encode the result set again, as the payloads of its packets in order."""
        return [
            encode_lenenc_int(len(self.columns)),
            *(column.encode() for column in self.columns),
            self.eof_packets[0],
            *map(self._encode_row, self.rows),
            self.eof_packets[1],
        ]

    def _encode_row(self, row: RawRow) -> bytes:
        row = list(map(RawColumn.to_original_charset, self.columns, row, strict=False))
        if not self.binary:
            return b"".join(_NULL_VALUE_MARKER if cell is None else encode_lenenc_bytes(cell) for cell in row)
        nulls = sum(1 << at for at, cell in enumerate(row, NULL_BITMAP_OFFSET) if cell is None)
        cells = (
            cell if column.binary_value_width else encode_lenenc_bytes(cell)
            for column, cell in zip(self.columns, row, strict=True)
            if cell is not None
        )
        return b"\0" + nulls.to_bytes(_null_bitmap_size(self.columns), "little") + b"".join(cells)


def _is_utf8(cell: bytes) -> bool:
    return UTF8.decode(cell).encode() == cell


def _convert_column_to_utf8(rows: Sequence[RawRow], at: int, wide: Charset) -> bool:
    """Convert the values in column `at` of `rows` from the character set `wide` to UTF-8, in place.
    Return False, and change nothing, if the values are not really in that character set.

    The column definition cannot be trusted: servers declare binlog file names as UTF-16, but send them unconverted.
    """
    filled = [(row, cell) for row in rows if (cell := row[at])]
    if filled and not any(b"\0" in cell for _, cell in filled):
        return False
    try:
        texts = [(row, cell.decode(wide.python_codec_name)) for row, cell in filled]
    except UnicodeDecodeError:
        return False
    for row, text in texts:
        row[at] = text.encode()
    return True


def _null_bitmap_size(columns: Sequence[RawColumn]) -> int:
    return (len(columns) + NULL_BITMAP_OFFSET + 7) // 8


def _decode_text_row(reader: PayloadFieldReader, payload: bytes, columns: Sequence[RawColumn]) -> RawRow:
    row: RawRow = []
    for _ in columns:
        if payload.startswith(_NULL_VALUE_MARKER, len(payload) - reader.remaining_byte_count):
            reader.read_bytes(1, "NULL")
            row.append(None)
        else:
            row.append(reader.read_lenenc_bytes("value"))
    return row


def _decode_binary_row(reader: PayloadFieldReader, _: bytes, columns: Sequence[RawColumn]) -> RawRow:
    reader.read_bytes(1, "header of a row")
    nulls = int.from_bytes(reader.read_bytes(_null_bitmap_size(columns), "NULL bitmap"), "little")
    row: RawRow = []
    for at, column in enumerate(columns, NULL_BITMAP_OFFSET):
        if nulls >> at & 1:
            row.append(None)
        elif column.binary_value_width:
            row.append(reader.read_bytes(column.binary_value_width, "value"))
        else:
            row.append(reader.read_lenenc_bytes("value"))
    return row
