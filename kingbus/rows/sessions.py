"""Defines the session settings under which this package's literals and comparisons are exact."""

from typing import Final

NULL: Final = "NULL"
FLOAT_MINUS_ZERO: Final = "(-1e-60)"
"""A literal that becomes -0 in a FLOAT column. MariaDB drops the sign of a literal -0."""
NON_STRICT_VALUE_MARK: Final = "/*lax*/"
"""The comment that marks a value that a table can store but strict mode rejects, such as ENUM's
error value.
"""

_BASE_SQL_MODES: Final = "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES"
SET_NON_STRICT_MODE_SQL: Final = f"SET SESSION sql_mode = '{_BASE_SQL_MODES}'"
SET_STRICT_MODE_SQL: Final = f"SET SESSION sql_mode = '{_BASE_SQL_MODES},STRICT_ALL_TABLES'"
SESSION_SETUP_STATEMENTS: Final = (
    "SET NAMES utf8mb4",
    SET_STRICT_MODE_SQL,
    (
        "SET SESSION time_zone = '+00:00', sql_auto_is_null = OFF,"
        " sql_select_limit = 18446744073709551615"
        " /*!80030 , show_gipk_in_create_table_and_information_schema = ON */"
    ),
)


def needs_non_strict_mode(statement: str) -> bool:
    """Tell whether a statement contains a value that strict SQL mode would reject, and so must run
    with strict mode off.

    Such values are marked with the comment `NON_STRICT_VALUE_MARK`, which no text literal can
    contain.
    """
    return NON_STRICT_VALUE_MARK in statement
