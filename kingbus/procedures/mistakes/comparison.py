"""Writes the SQL that decides whether a server's row equals a logged one. Pure.

`is_same` compares the stored bytes, which an undo needs. A restored server is compared by
`is_like`, which differs only in allowing for what a sound dump changes: a dump rounds a FLOAT to
six digits, may lose the sign of zero, and writes JSON as text.
"""

from hashlib import sha224
from typing import Final

from kingbus.rows.comparisons import ExactColumn
from kingbus.rows.exact_rows import ABSENT

ROUNDED: Final = frozenset(("float", "double", "json", "vector"))
"""A sound dump writes these as text that need not give the same bytes again."""
_HASHED: Final = "/*hashed*/"
_STRING_BYTES_MAX: Final = 4000
"""Longer strings are hashed. No index holds so much, so the values of foreign keys never are."""
_JSON_CHARACTERS_MAX: Final = 500_000
"""Longer JSON is not compared. A few values of this size fit into the smallest usual packet."""


def is_same(column: ExactColumn, one: str, other: str) -> str:
    """Write the condition that two expressions of a column's type have the same stored value."""
    return f"{column.exact(one)} <=> {column.exact(other)}"


def shortened(literal: str) -> str:
    """Replace a long string by its hash, and JSON that is too long for a query by ABSENT."""
    if len(literal) <= _STRING_BYTES_MAX:
        return literal
    if not literal.startswith(("'", "X'")):
        return literal if len(literal) <= _JSON_CHARACTERS_MAX else ABSENT
    data = bytes.fromhex(literal[2:-1]) if literal[0] == "X" else literal[1:-1].encode()
    return literal if len(data) <= _STRING_BYTES_MAX else f"{_HASHED}'{sha224(data).hexdigest()}'"


def fingerprint(column: ExactColumn, value: str) -> str:
    """A short text without commas, for the column's name or a `shortened` literal.

    Values with the same fingerprint are alike. A few others are too, which `is_like` decides.
    """
    if value.startswith(_HASHED):
        return value
    match column.type:
        case "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal":
            return f"{value}+0"  # without the zeros of ZEROFILL
        case "double":
            return f"{value}+0e0"
        case "float":
            power = f"FLOOR(LOG10(ABS({value})+1e-50))"
            return f"CONCAT(CAST({value}*POW(10,5-{power}) AS SIGNED),'e',CAST({power} AS SIGNED))"
        case "json":
            return f"SHA2(CAST({_dumped(value)} AS BINARY),224)"
    return f"SHA2({column.exact(value)},224)"


def is_like(column: ExactColumn, literal: str) -> str:
    """The SQL condition that a column has this value, or what a dump makes of it."""
    name = column.quoted
    same = f"{fingerprint(column, name)} <=> {fingerprint(column, literal)}"
    if column.type == "float":
        return f"({same} OR ABS({name} - {literal}) <= ABS({literal}) * 6e-6)"
    return f"({same} OR {name} = {_dumped(literal)})" if column.type == "json" else same


def _dumped(document: str) -> str:
    return f"CAST(CAST({document} AS CHAR) AS JSON)"
