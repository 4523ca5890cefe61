"""Decides whether a logged value is the same under every definition that its column may have had.

Without full row metadata, a table map may lack a column's sign, character set and members. That
does not matter for small numbers and for ASCII text.
"""

from typing import Final

from kingbus.procedures.mistakes.columns.former_types import INTEGER_BITS
from kingbus.rows.column_map import Unknown, UnknownDefinition
from kingbus.rows.sessions import NULL

_NON_ASCII_CHARSETS: Final = frozenset({"ucs2", "utf16", "utf16le", "utf32", "swe7"})


def is_value_ambiguous(unknown: UnknownDefinition, literal: str) -> bool:
    """Tell whether a value decoded with the current column definition could have meant another
    value.
    """
    then = unknown.then
    if literal in {"", NULL}:
        return False
    if unknown.what is Unknown.MEMBERS:
        return not literal.startswith("0")
    # An integer column may have become a DECIMAL, so ignore the fraction.
    if unknown.what is Unknown.SIGN:
        return not 0 <= int(literal.partition(".")[0]) < 1 << INTEGER_BITS[then.type] - 1
    raw = bytes.fromhex(literal[2:-1]) if literal.startswith("X") else literal[1:-1].encode()
    if unknown.what is Unknown.PADDING:
        return len(raw) < then.octets
    return bool(raw) and (not raw.isascii() or b"\0" in raw or then.charset in _NON_ASCII_CHARSETS)
