"""The session in which literals and comparisons mean what they should."""

from typing import Final

NULL: Final = "NULL"
FLOAT_MINUS_ZERO: Final = "(-1e-60)"
"""Becomes -0 in a FLOAT. MariaDB drops the sign of a zero that is written as one."""
LAX_MARK: Final = "/*lax*/"
"""Follows a value that a table can hold but strict mode refuses, such as ENUM's error value."""

_MODES: Final = "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES"
LAX_MODE: Final = f"SET SESSION sql_mode = '{_MODES}'"
STRICT_MODE: Final = f"SET SESSION sql_mode = '{_MODES},STRICT_ALL_TABLES'"
SESSION: Final = (
    "SET NAMES utf8mb4",
    STRICT_MODE,
    (
        "SET SESSION time_zone = '+00:00', sql_auto_is_null = OFF,"
        " sql_select_limit = 18446744073709551615"
        " /*!80030 , show_gipk_in_create_table_and_information_schema = ON */"
    ),
)


def needs_lax_mode(statement: str) -> bool:
    """Whether the statement must run under `LAX_MODE`. No text literal can contain the mark."""
    return LAX_MARK in statement
