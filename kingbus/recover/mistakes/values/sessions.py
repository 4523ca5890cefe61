"""Defines the MySQL session settings, such as sql_mode and time_zone, that are required for SQL literals generated from
binlog rows to store exactly the original values.
"""

from typing import Final

NULL: Final = "NULL"
FLOAT_MINUS_ZERO: Final = "(-1e-60)"
"""A literal that becomes -0 in a FLOAT column. MariaDB drops the sign of a literal -0."""
NON_STRICT_VALUE_SQL_COMMENT: Final = "/*lax*/"
"""An SQL comment that is appended to a literal which a table can hold but strict sql_mode rejects, such as ENUM's error
value. A statement with this comment must run with strict mode off.
"""

_BASE_SQL_MODES: Final = "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES"
SET_NON_STRICT_MODE_SQL: Final = f"SET SESSION sql_mode = '{_BASE_SQL_MODES}'"
SET_STRICT_MODE_SQL: Final = f"SET SESSION sql_mode = '{_BASE_SQL_MODES},STRICT_ALL_TABLES'"
SESSION_SETUP_STATEMENTS: Final = (
    "SET NAMES utf8mb4",
    SET_STRICT_MODE_SQL,
    (
        "SET SESSION time_zone = '+00:00', sql_auto_is_null = OFF, sql_select_limit = 18446744073709551615 /*!80030 ,"
        " show_gipk_in_create_table_and_information_schema = ON */"
    ),
)


def needs_non_strict_mode(statement: str) -> bool:
    """Tell whether a statement contains a value that strict SQL mode would reject, and so must run with strict mode
    off.

    Such values are marked with the comment `NON_STRICT_VALUE_SQL_COMMENT`, which no text literal can contain.
    """
    return NON_STRICT_VALUE_SQL_COMMENT in statement
