"""Decides whether a value in an old row event can be decoded safely although the column's former definition is partly
unknown.

Without `binlog_row_metadata=FULL`, a table map event may lack a column's signedness, character set, and ENUM or SET
members. Small non-negative numbers and ASCII text mean the same regardless.
"""

from typing import Final

from kingbus.mysql.rows.column_map import UnknownOldColumnDefinition, UnloggedColumnAttribute
from kingbus.mysql.rows.sessions import NULL
from kingbus.recover.mistakes.columns.former_types import BITS_BY_INTEGER_TYPE

_ASCII_INCOMPATIBLE_CHARSETS: Final = frozenset({"ucs2", "utf16", "utf16le", "utf32", "swe7"})


def value_depends_on_unknown_type(unknown: UnknownOldColumnDefinition, literal: str) -> bool:
    """Tell whether the logged value `literal` depends on the unknown part of its column's former definition. For
    example, the byte 0xFF is 255 in an unsigned TINYINT, but -1 in a signed TINYINT.
    """
    then = unknown.assumed_old_definition
    if literal in {"", NULL}:
        return False
    if unknown.unlogged_attribute is UnloggedColumnAttribute.MEMBERS:
        return not literal.startswith("0")
    # If the column's former signedness is unknown, only values in the positive signed range are unambiguous. The
    # literal may have a fraction, because the column may be a DECIMAL now.
    if unknown.unlogged_attribute is UnloggedColumnAttribute.SIGN:
        return not 0 <= int(literal.partition(".")[0]) < 1 << BITS_BY_INTEGER_TYPE[then.type] - 1
    raw = bytes.fromhex(literal[2:-1]) if literal.startswith("X") else literal[1:-1].encode()
    if unknown.unlogged_attribute is UnloggedColumnAttribute.PADDING:
        return len(raw) < then.max_length_bytes
    return bool(raw) and (not raw.isascii() or b"\0" in raw or then.charset in _ASCII_INCOMPATIBLE_CHARSETS)
