"""Builds the lists that clients request when they connect: collations, plugins, engines and tables.

The columns are those of MySQL 9.7. A relay has no engines and no tables, and lists only the collations that clients
use.
"""

from typing import Final

from kingbus.mysql.protocol.constants import ColumnFlag, ColumnType
from kingbus.mysql.protocol.resultset import CellValue, Column, ResultSet

INFORMATION_SCHEMA: Final = "information_schema"

_NAME_COLUMN_BYTES: Final = 256
_YES_NO_COLUMN_BYTES: Final = 12

_COLLATIONS: Final[tuple[tuple[str, str, int, str, str, int, str], ...]] = (
    ("ascii_bin", "ascii", 65, "", "Yes", 1, "PAD SPACE"),
    ("ascii_general_ci", "ascii", 11, "Yes", "Yes", 1, "PAD SPACE"),
    ("binary", "binary", 63, "Yes", "Yes", 1, "NO PAD"),
    ("latin1_bin", "latin1", 47, "", "Yes", 1, "PAD SPACE"),
    ("latin1_danish_ci", "latin1", 15, "", "Yes", 1, "PAD SPACE"),
    ("latin1_general_ci", "latin1", 48, "", "Yes", 1, "PAD SPACE"),
    ("latin1_general_cs", "latin1", 49, "", "Yes", 1, "PAD SPACE"),
    ("latin1_german1_ci", "latin1", 5, "", "Yes", 1, "PAD SPACE"),
    ("latin1_german2_ci", "latin1", 31, "", "Yes", 2, "PAD SPACE"),
    ("latin1_spanish_ci", "latin1", 94, "", "Yes", 1, "PAD SPACE"),
    ("latin1_swedish_ci", "latin1", 8, "Yes", "Yes", 1, "PAD SPACE"),
    ("utf8mb3_bin", "utf8mb3", 83, "", "Yes", 1, "PAD SPACE"),
    ("utf8mb3_general_ci", "utf8mb3", 33, "Yes", "Yes", 1, "PAD SPACE"),
    ("utf8mb3_unicode_ci", "utf8mb3", 192, "", "Yes", 8, "PAD SPACE"),
    ("utf8mb4_0900_ai_ci", "utf8mb4", 255, "Yes", "Yes", 0, "NO PAD"),
    ("utf8mb4_0900_as_ci", "utf8mb4", 305, "", "Yes", 0, "NO PAD"),
    ("utf8mb4_0900_as_cs", "utf8mb4", 278, "", "Yes", 0, "NO PAD"),
    ("utf8mb4_0900_bin", "utf8mb4", 309, "", "Yes", 1, "NO PAD"),
    ("utf8mb4_bin", "utf8mb4", 46, "", "Yes", 1, "PAD SPACE"),
    ("utf8mb4_general_ci", "utf8mb4", 45, "", "Yes", 1, "PAD SPACE"),
    ("utf8mb4_unicode_520_ci", "utf8mb4", 246, "", "Yes", 8, "PAD SPACE"),
    ("utf8mb4_unicode_ci", "utf8mb4", 224, "", "Yes", 8, "PAD SPACE"),
)

_CHARACTER_SETS: Final[tuple[tuple[str, str, str, int], ...]] = (
    ("ascii", "US ASCII", "ascii_general_ci", 1),
    ("binary", "Binary pseudo charset", "binary", 1),
    ("latin1", "cp1252 West European", "latin1_swedish_ci", 1),
    ("utf8mb3", "UTF-8 Unicode", "utf8mb3_general_ci", 3),
    ("utf8mb4", "UTF-8 Unicode", "utf8mb4_0900_ai_ci", 4),
)

_AUTH_PLUGIN_NAMES: Final = ("caching_sha2_password", "mysql_native_password")
_SEMI_SYNC_PLUGIN: Final = "rpl_semi_sync_source"


def _make_text_column(name: str, length: int = _NAME_COLUMN_BYTES, *, nullable: bool = False) -> Column:
    flags = ColumnFlag(0) if nullable else ColumnFlag.NOT_NULL
    return Column(name=name, length=length, flags=flags)


def _make_enum_column(name: str, length: int) -> Column:
    """Describe an ENUM column, which clients see as a fixed-length string."""
    flags = ColumnFlag.NOT_NULL | ColumnFlag.BINARY
    return Column(name=name, type=ColumnType.STRING, length=length, flags=flags)


def _make_number_column(name: str, kind: ColumnType, flags: ColumnFlag = ColumnFlag.NOT_NULL) -> Column:
    return Column(name=name, type=kind, flags=flags)


def show_collation_result() -> ResultSet:
    """Return the unfiltered result of SHOW COLLATION."""
    columns = [
        _make_text_column("Collation"),
        _make_text_column("Charset"),
        _make_number_column("Id", ColumnType.LONGLONG, ColumnFlag.NOT_NULL | ColumnFlag.UNSIGNED),
        _make_text_column("Default", _YES_NO_COLUMN_BYTES),
        _make_text_column("Compiled", _YES_NO_COLUMN_BYTES),
        _make_number_column("Sortlen", ColumnType.LONG, ColumnFlag.NOT_NULL | ColumnFlag.UNSIGNED),
        _make_enum_column("Pad_attribute", 36),
    ]
    return ResultSet(columns=columns, rows=_COLLATIONS)


def character_sets() -> ResultSet:
    """Return the unfiltered result of SHOW CHARACTER SET."""
    columns = [
        _make_text_column("Charset"),
        _make_text_column("Description", 8192),
        _make_text_column("Default collation"),
        _make_number_column("Maxlen", ColumnType.LONG, ColumnFlag.NOT_NULL | ColumnFlag.UNSIGNED),
    ]
    return ResultSet(columns=columns, rows=_CHARACTER_SETS)


def show_engines_result() -> ResultSet:
    """Return the result of SHOW ENGINES, which has no rows."""
    columns = [
        _make_text_column("Engine"),
        _make_text_column("Support", 32),
        _make_text_column("Comment", 320),
        *(_make_text_column(name, _YES_NO_COLUMN_BYTES, nullable=True) for name in ("Transactions", "XA")),
        _make_text_column("Savepoints", _YES_NO_COLUMN_BYTES, nullable=True),
    ]
    return ResultSet(columns=columns)


def show_plugins_result(*, semi_sync: bool, license_name: str) -> ResultSet:
    """Return the result of SHOW PLUGINS: the authentication plugins, and the semi-sync plugin if it is offered."""
    columns = [
        _make_text_column("Name"),
        _make_text_column("Status", 40),
        _make_text_column("Type", 320),
        _make_text_column("Library", nullable=True),
        _make_text_column("License", 320, nullable=True),
    ]
    rows: list[list[CellValue]] = [
        [name, "ACTIVE", "AUTHENTICATION", None, license_name] for name in _AUTH_PLUGIN_NAMES
    ]
    if semi_sync:
        rows.append([_SEMI_SYNC_PLUGIN, "ACTIVE", "REPLICATION", None, license_name])
    return ResultSet(columns=columns, rows=rows)


def show_tables_result(database: str, *, pattern: str | None, full: bool) -> ResultSet:
    """Return the result of SHOW [FULL] TABLES, which has no rows. As in MySQL, the first column's name contains the
    database and the pattern.
    """
    database = database.lower()
    if pattern is not None and database == INFORMATION_SCHEMA:
        # MySQL upper-cases the LIKE pattern here, because the table names of information_schema are in upper case.
        pattern = pattern.upper()
    name = column_name_with_pattern(f"Tables_in_{database}", pattern)
    return ResultSet(columns=[_make_text_column(name), *([_make_enum_column("Table_type", 44)] if full else [])])


def column_name_with_pattern(name: str, pattern: str | None) -> str:
    """Append the LIKE pattern, if any, to a column name, as MySQL does in SHOW DATABASES and SHOW TABLES."""
    return name if pattern is None else f"{name} ({pattern})"
