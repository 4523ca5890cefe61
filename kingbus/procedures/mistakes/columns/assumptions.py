"""Which values depend on a former sign, character set or list of members that the log lacks."""

from typing import Final

from kingbus.procedures.mistakes.columns.former_types import INTEGER_BITS, LISTS
from kingbus.rows.column_map import Assumption
from kingbus.rows.sessions import NULL

_NOT_ASCII: Final = frozenset({"ucs2", "utf16", "utf16le", "utf32", "swe7"})


def claim_of(assumption: Assumption, literal: str) -> str:
    """What must be true for a decoded value to be right; empty if it is right in any case.

    Each member's number is a claim of its own. A sign or a character set is one for all values.
    """
    then = assumption.then
    if literal in {"", NULL}:
        return ""
    if then.type in LISTS:
        return "" if literal.startswith("0") else literal
    if bits := INTEGER_BITS.get(then.type):
        return "" if 0 <= whole_number(literal) < 1 << bits - 1 else "sign"
    raw = _bytes_of(literal)
    is_ascii = raw.isascii() and b"\0" not in raw and then.charset not in _NOT_ASCII
    return "character set" if raw and not is_ascii else ""


def is_plausible(assumption: Assumption, literal: str) -> bool:
    """Whether the value itself bears out its claim, after a statement with another purpose.

    -7 is far likelier than 4294967289, though not than 249. Text in other character sets is
    seldom valid UTF-8.
    """
    then = assumption.then
    if not assumption.is_likely:
        return False
    if bits := INTEGER_BITS.get(then.type):
        return bits > 16 and -(1 << bits - 8) <= whole_number(literal) < 0
    raw = _bytes_of(literal)
    is_utf8 = raw.decode(errors="ignore").encode() == raw
    return b"\0" not in raw and is_utf8 == then.charset.startswith("utf8")


def whole_number(literal: str) -> int:
    """The integer part of a literal, since an integer column may have become a DECIMAL."""
    return int(literal.partition(".")[0])


def _bytes_of(literal: str) -> bytes:
    return bytes.fromhex(literal[2:-1]) if literal.startswith("X") else literal[1:-1].encode()
