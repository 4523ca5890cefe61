"""Reconstructs the type that a column had before an ALTER TABLE, decides whether the change of type preserved the
stored values, and rewrites SQL literals from old row events in the notation of the current, wider type.

Rows are followed through the binlog by comparing their literals as text. So after DECIMAL(5,2) has become DECIMAL(7,4),
the old value 1.50 must be written as 1.5000.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog import charsets
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.table_maps import VARCHAR_COMPRESSED_COLUMN_TYPE, TableMapColumn
from kingbus.mysql.statements.column_specs import ColumnSpec
from kingbus.recover.mistakes.values.agreement import (
    BINLOG_TYPES_BY_SQL_TYPE,
    FIXED_BINARY_TYPE_SIZES,
    LENGTH_PREFIX_BYTES_BY_BLOB_TYPE,
    parse_enum_members,
)
from kingbus.recover.mistakes.values.sessions import NULL

INTEGER_COLUMN_TYPES: Final = ("tinyint", "smallint", "mediumint", "int", "bigint")
BITS_BY_INTEGER_TYPE: Final = dict(zip(INTEGER_COLUMN_TYPES, (8, 16, 24, 32, 64), strict=True))
STRING_COLUMN_TYPES: Final = frozenset({"char", "binary", "varchar", "varbinary", *LENGTH_PREFIX_BYTES_BY_BLOB_TYPE})
ENUM_AND_SET_TYPES: Final = frozenset({"enum", "set"})

_BINARY_STRING_TYPES: Final = frozenset(
    {"binary", "varbinary", *(it for it in LENGTH_PREFIX_BYTES_BY_BLOB_TYPE if "blob" in it)}
)
_TYPES_WITH_PRECISION: Final = frozenset({"bit", "time", "datetime", "timestamp"})
_BYTES_PER_CHAR_BY_CHARSET: Final = {
    **dict.fromkeys(("big5", "cp932", "euckr", "gb2312", "gbk", "sjis", "ucs2"), 2),
    **dict.fromkeys(("eucjpms", "ujis", "utf8mb3", "utf8"), 3),
    **dict.fromkeys(("gb18030", "utf16", "utf16le", "utf32", "utf8mb4"), 4),
}
_UTF8MB3_CHARSET_NAMES: Final = frozenset({"utf8", "utf8mb3"})
_FLOAT_PRECISION_BITS: Final = 24
_LOSSLESS_TYPE_CHANGES: Final = frozenset({("float", "double"), ("date", "datetime")})

_FRACTIONAL_TIME_TYPES: Final = frozenset({"datetime", "timestamp", "time"})
_INTEGER_AND_BIT_TYPES: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "bit"})
_NUMBER_LITERAL_PATTERN: Final = re.compile(r"'?(-?\d+(?:\.\d+)?)'?")


def definition_from_table_map(column: TableMapColumn, like: ColumnDefinition) -> ColumnDefinition:
    """Reconstruct a column's former definition from its description in a table map event. Details that the event lacks
    are taken from the definition `like`.
    """
    words = [word for word, types in BINLOG_TYPES_BY_SQL_TYPE.items() if column.type in types]
    high, low = divmod(column.type_metadata, 256)
    charset, octets, precision, scale = like.charset, 0, like.precision, like.scale
    if column.collation is not None and column.collation not in like.charset_collation_ids:
        is_shorter = charset == "utf8mb4" and charsets.codec_for_collation(column.collation) == "utf-8"
        charset = "utf8mb3" if is_shorter else "unknown"
    if "blob" in words:
        words, octets = ([word for word in words if LENGTH_PREFIX_BYTES_BY_BLOB_TYPE[word] == low], 256**low - 1)
    elif "varchar" in words:
        octets = column.type_metadata - (column.type == VARCHAR_COMPRESSED_COLUMN_TYPE)
    elif "char" in words:
        octets = column.char_column_bytes_max
    elif "decimal" in words:
        precision, scale = low, high
    elif not {"date", *INTEGER_COLUMN_TYPES}.isdisjoint(words):
        precision = scale = 0
    elif "bit" in words:
        precision = 8 * high + low
    elif column.type in {FIELD_TYPE.TIME2, FIELD_TYPE.DATETIME2, FIELD_TYPE.TIMESTAMP2}:
        precision = low
    strings = [
        it for it in words if it in STRING_COLUMN_TYPES and (it in _BINARY_STRING_TYPES) == (charset == "binary")
    ]
    word = like.type if like.type in words else next(iter(strings + words), "")
    declared = like.declared_type if word == like.type else word
    if word in {*INTEGER_COLUMN_TYPES, "decimal", "float", "double"}:
        is_unsigned = like.is_unsigned if column.is_unsigned is None else column.is_unsigned
        declared = f"{word} unsigned" if is_unsigned else word
    return replace(
        like,
        type=word,
        declared_type=declared,
        is_nullable=column.is_nullable,
        charset=charset,
        charset_collation_ids=like.charset_collation_ids | {column.collation}
        if column.collation
        else like.charset_collation_ids,
        max_length_bytes=octets,
        precision=precision,
        scale=scale,
    )


def definition_from_ddl(spec: ColumnSpec, now: ColumnDefinition) -> ColumnDefinition:
    """Convert a column that was parsed from CREATE TABLE or ALTER TABLE (`spec`) into a full column definition. If the
    statement names no character set, use that of the column's current definition `now`.
    """
    word, charset = spec.type, spec.charset or now.charset
    if word == "json" and not now.mysql_version:
        word, charset = "longtext", "utf8mb4"
    if word in _BINARY_STRING_TYPES or word not in STRING_COLUMN_TYPES | ENUM_AND_SET_TYPES:
        charset = "binary"
    size = next(iter(spec.type_size_arguments), {"decimal": 10, "bit": 1, "char": 1, "binary": 1}.get(word, 0))
    scale = next(iter(spec.type_size_arguments[1:]), 0 if word == "decimal" else None)
    if word == "float" and scale is None and size > _FLOAT_PRECISION_BITS:
        word = "double"
    octets = size * _BYTES_PER_CHAR_BY_CHARSET.get(charset, 1)
    return replace(
        now,
        type=word,
        declared_type=f"{word} unsigned" if spec.is_unsigned else word,
        charset=charset,
        max_length_bytes=octets
        or FIXED_BINARY_TYPE_SIZES.get(word)
        or 256 ** LENGTH_PREFIX_BYTES_BY_BLOB_TYPE.get(word, 0) - 1,
        precision=size,
        scale=scale,
    )


def correct_charset_by_byte_length(specified: ColumnDefinition, column: TableMapColumn) -> ColumnDefinition:
    """Check the character set assumed for a CHAR or VARCHAR column against the byte length in the table map event.
    Return the definition with utf8mb3 if only that fits an assumed utf8mb4, or with "unknown" for any other mismatch.
    """
    octets = definition_from_table_map(column, specified).max_length_bytes
    if specified.charset == "utf8mb4" and 4 * octets == 3 * specified.max_length_bytes:
        return replace(specified, charset="utf8mb3")
    is_alike = octets == specified.max_length_bytes
    return specified if is_alike else replace(specified, charset="unknown")


def is_wider_integer(old: ColumnDefinition, new: ColumnDefinition) -> bool:
    """Tell whether both types are integers and the new type has more bits.

    Such a change can lose only negative values, and only if the new type is unsigned.
    """
    return 0 < BITS_BY_INTEGER_TYPE.get(old.type, 0) < BITS_BY_INTEGER_TYPE.get(new.type, 0)


def describe_lossy_type_change(old: ColumnDefinition, new: ColumnDefinition) -> str:
    """Return why changing a column's type from `old` to `new` may have altered stored values, such as "was narrowed".
    Return "" if the change preserves every value.
    """
    if new.is_unsigned and not old.is_unsigned:
        return "was made unsigned"
    if old.type in STRING_COLUMN_TYPES and new.type in STRING_COLUMN_TYPES:
        return _describe_lossy_text_type_change(old, new)
    if old.type in INTEGER_COLUMN_TYPES and new.type in INTEGER_COLUMN_TYPES:
        growth = INTEGER_COLUMN_TYPES.index(new.type) - INTEGER_COLUMN_TYPES.index(old.type)
        if not growth and old.is_unsigned != new.is_unsigned:
            return "was made signed"
        fits = growth >= 0
    elif old.type in INTEGER_COLUMN_TYPES and new.type == "decimal":
        largest = 2 ** (BITS_BY_INTEGER_TYPE[old.type] - (not old.is_unsigned))
        fits = new.precision - (new.scale or 0) >= len(str(largest))
    elif old.type != new.type and (old.type, new.type) not in _LOSSLESS_TYPE_CHANGES:
        return f"was converted from {old.type} to {new.type}"
    elif old.type == "decimal":
        fits = 0 <= (new.scale or 0) - (old.scale or 0) <= new.precision - old.precision
    elif old.type in {"float", "double"}:
        fits = new.scale is None or (old.type, old.scale) == (new.type, new.scale)
    elif old.type in FIXED_BINARY_TYPE_SIZES:
        fits = old.max_length_bytes in {0, FIXED_BINARY_TYPE_SIZES[new.type]}
    else:
        fits = old.type not in _TYPES_WITH_PRECISION or new.precision >= old.precision
    return "" if fits else "was narrowed"


def _describe_lossy_text_type_change(old: ColumnDefinition, new: ColumnDefinition) -> str:
    is_wider = old.charset in _UTF8MB3_CHARSET_NAMES and new.charset in {*_UTF8MB3_CHARSET_NAMES, "utf8mb4"}
    width = 1 if old.type in LENGTH_PREFIX_BYTES_BY_BLOB_TYPE else _BYTES_PER_CHAR_BY_CHARSET.get(old.charset, 1)
    if (old.charset != new.charset and not is_wider) or old.max_length_bytes % width:
        return "got another character set, which may have changed its values"
    # CHAR strips trailing spaces from a value, and BINARY pads a value with zero bytes.
    if new.type in {"char", "binary"} and old.type != new.type:
        return f"was converted from {old.type} to {new.type}"
    if new.type == "binary" and new.max_length_bytes > old.max_length_bytes:
        return "was padded to another length, because its BINARY type was widened"
    needed = old.max_length_bytes
    if new.type not in LENGTH_PREFIX_BYTES_BY_BLOB_TYPE:
        needed = old.max_length_bytes // width * _BYTES_PER_CHAR_BY_CHARSET.get(new.charset, 1)
    return "" if new.max_length_bytes >= needed else "was narrowed"


def keeps_enum_member_numbers(old: Sequence[str | None], new: Sequence[str | None]) -> bool:
    """Tell whether each member of an ENUM or a SET has the same number in the new column definition as in the old
    definition.
    """
    return None not in old and old == new[: len(old)]


def describe_conversion(old: ColumnSpec, new: ColumnSpec, blank: ColumnDefinition) -> str:
    """Return why a redefinition may have altered a column's values, or "" if it kept them.

    A wider integer could lose only negative values, which the comparison of the rows detects.
    """
    unnamed = replace(blank, charset=old.charset or new.charset or "utf8mb4")
    types = definition_from_ddl(old, unnamed), definition_from_ddl(new, unnamed)
    return ("" if is_wider_integer(*types) else describe_lossy_type_change(*types)) or (
        ""
        if keeps_enum_member_numbers(old.enum_or_set_members, new.enum_or_set_members)
        else "had its members removed, renamed or reordered"
    )


def make_old_to_new_literal_converter(then: ColumnDefinition, now: ColumnDefinition) -> Callable[[str], str] | None:
    """Return a function that rewrites a non-NULL SQL literal of the column's former type `then` for its current type
    `now`, such as 1.50 to 1.5000 for a wider DECIMAL. Return None if the literals need no rewriting.
    """
    if now.type == "decimal" and now.scale and then.scale != now.scale:
        return partial(_pad_fraction_digits, now.scale)
    if now.type in _FRACTIONAL_TIME_TYPES and (then.type, then.precision) != (now.type, now.precision):
        clock = " 00:00:00" if then.type == "date" else ""
        return lambda literal: f"'{_pad_fraction_digits(now.precision, literal[1:-1] + clock)}'"
    return None


def constant_to_row_literal(constant: str, column: ColumnDefinition) -> str:
    """Convert an SQL constant, such as a column's DEFAULT, to the literal that decoding a row event would produce for
    that value; an ENUM member becomes its number, for example.

    Return "" if only a database server could do the conversion.
    """
    number = _NUMBER_LITERAL_PATTERN.fullmatch({"TRUE": "1", "FALSE": "0"}.get(constant, constant))
    is_text = constant.startswith("'")
    if number and column.type in {*_INTEGER_AND_BIT_TYPES, "decimal"} and not (is_text and column.type == "bit"):
        literal = f"{Decimal(number[1]):z.{column.scale or 0}f}"
        return literal if Decimal(literal) == Decimal(number[1]) else ""
    if column.type == "enum" and is_text and constant[1:-1] in (members := parse_enum_members(column)):
        return str(members.index(constant[1:-1]) + 1)
    if column.type.endswith(("char", "text")) and column.charset.startswith(("utf8", "latin")):
        is_plain = is_text and not constant.endswith(" '")
        return constant if is_plain or constant == NULL else ""
    return constant if constant == NULL else ""


def _pad_fraction_digits(digits: int, text: str) -> str:
    whole, _, fraction = text.partition(".")
    return f"{whole}.{fraction.ljust(digits, '0')}" if digits else text
