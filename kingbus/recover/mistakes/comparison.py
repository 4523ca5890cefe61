"""Builds SQL conditions that test whether a row on a database server equals a row image from the binlog. This module
does no I/O.

`values_identical_sql` compares the stored bytes, as `kingbus recover undo` requires. `value_matches_backup_sql` is for
servers restored from a logical backup, which rounds a FLOAT to six digits, may lose the sign of zero, and writes JSON
as text.
"""

from hashlib import sha224
from typing import Final

from kingbus.mysql.rows.comparisons import ExactlyComparableColumn
from kingbus.mysql.rows.exact_rows import UNLOGGED_COLUMN_LITERAL

TYPES_INEXACT_IN_LOGICAL_BACKUP: Final = frozenset(("float", "double", "json", "vector"))
"""The types that a logical backup writes as text, which may not restore to the same bytes."""
_HASHED_VALUE_PREFIX: Final = "/*hashed*/"
_UNHASHED_STRING_BYTES_MAX: Final = 4000
"""When rows are compared with a server's rows, strings longer than this many bytes are sent as a hash to keep the query
short. No index key is that long, so foreign key values are never hashed.
"""
_COMPARED_JSON_CHARS_MAX: Final = 500_000
"""A JSON value with more characters than this is left out of row comparisons, so that a query with a few such values
fits into the smallest usual max_allowed_packet.
"""


def values_identical_sql(column: ExactlyComparableColumn, one: str, other: str) -> str:
    """Build an SQL condition that is true if the expressions `one` and `other`, both of this column's type, are
    identical byte for byte or both NULL.
    """
    return f"{column.wrap_for_exact_comparison(one)} <=> {column.wrap_for_exact_comparison(other)}"


def shorten_literal_for_comparison(literal: str) -> str:
    """Shorten an SQL literal for use in a row comparison query. A long string is replaced by its SHA-224 hash, and an
    oversized JSON value by the marker for a value that was not logged.
    """
    if len(literal) <= _UNHASHED_STRING_BYTES_MAX:
        return literal
    if not literal.startswith(("'", "X'")):
        return literal if len(literal) <= _COMPARED_JSON_CHARS_MAX else UNLOGGED_COLUMN_LITERAL
    data = bytes.fromhex(literal[2:-1]) if literal[0] == "X" else literal[1:-1].encode()
    return literal if len(data) <= _UNHASHED_STRING_BYTES_MAX else f"{_HASHED_VALUE_PREFIX}'{sha224(data).hexdigest()}'"


def value_fingerprint_sql(column: ExactlyComparableColumn, value: str) -> str:
    """Build an SQL expression that reduces `value`, a column name or a literal, to a short fingerprint without commas.

    The fingerprints are used to compare the rows of a restored server with rows from the binlog, and equal fingerprints
    count as equal values. `value_matches_backup_sql` also accepts a few values whose fingerprints differ.
    """
    if value.startswith(_HASHED_VALUE_PREFIX):
        return value
    match column.type:
        case "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal":
            return f"{value}+0"  # Adding 0 removes the leading zeros of ZEROFILL.
        case "double":
            return f"{value}+0e0"
        case "float":
            power = f"FLOOR(LOG10(ABS({value})+1e-50))"
            return f"CONCAT(CAST({value}*POW(10,5-{power}) AS SIGNED),'e',CAST({power} AS SIGNED))"
        case "json":
            return f"SHA2(CAST({_json_text_round_trip_sql(value)} AS BINARY),224)"
    return f"SHA2({column.wrap_for_exact_comparison(value)},224)"


def value_matches_backup_sql(column: ExactlyComparableColumn, literal: str) -> str:
    """Build an SQL condition that is true if the column equals `literal`, tolerating the small changes to FLOAT and
    JSON values that dumping and reloading a logical backup causes.
    """
    name = column.quoted
    same = f"{value_fingerprint_sql(column, name)} <=> {value_fingerprint_sql(column, literal)}"
    if column.type == "float":
        return f"({same} OR ABS({name} - {literal}) <= ABS({literal}) * 6e-6)"
    return f"({same} OR {name} = {_json_text_round_trip_sql(literal)})" if column.type == "json" else same


def _json_text_round_trip_sql(document: str) -> str:
    return f"CAST(CAST({document} AS CHAR) AS JSON)"
