"""Checks that a table's current definition still matches a TABLE_MAP event in the binlog, so that the logged rows can
be written back to it.

Everything in the event is compared. It has signedness and character sets with `binlog_row_metadata=MINIMAL`, and also
column names and ENUM or SET members with `FULL`.

If the table has been altered since, the columns in old row events are mapped to its current columns.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog import charsets
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError, TableAlteredError
from kingbus.mysql.rows.table_maps import (
    BLOB_COMPRESSED_COLUMN_TYPE,
    VARCHAR_COMPRESSED_COLUMN_TYPE,
    VECTOR,
    DecodedTableMap,
    TableMapColumn,
)
from kingbus.recover.search.table_history import LoggedDdlStatement

FIXED_BINARY_TYPE_SIZES: Final = {"inet4": 4, "inet6": 16, "uuid": 16}
"""The MariaDB column types that appear in the binlog as BINARY(n), each with its n."""

LENGTH_PREFIX_BYTES_BY_BLOB_TYPE: Final = {
    size + kind: prefix for prefix, size in enumerate(("tiny", "", "medium", "long"), 1) for kind in ("blob", "text")
}
_GEOMETRY_TYPES: Final = (
    "geometry point linestring polygon multipoint multilinestring multipolygon geometrycollection geomcollection"
)
BINLOG_TYPES_BY_SQL_TYPE: Final[dict[str, tuple[int, ...]]] = {
    "tinyint": (FIELD_TYPE.TINY,),
    "smallint": (FIELD_TYPE.SHORT,),
    "mediumint": (FIELD_TYPE.INT24,),
    "int": (FIELD_TYPE.LONG,),
    "bigint": (FIELD_TYPE.LONGLONG,),
    "float": (FIELD_TYPE.FLOAT,),
    "double": (FIELD_TYPE.DOUBLE,),
    "decimal": (FIELD_TYPE.NEWDECIMAL,),
    "bit": (FIELD_TYPE.BIT,),
    "year": (FIELD_TYPE.YEAR,),
    "date": (FIELD_TYPE.DATE, FIELD_TYPE.NEWDATE),
    "time": (FIELD_TYPE.TIME, FIELD_TYPE.TIME2),
    "datetime": (FIELD_TYPE.DATETIME, FIELD_TYPE.DATETIME2),
    "timestamp": (FIELD_TYPE.TIMESTAMP, FIELD_TYPE.TIMESTAMP2),
    "enum": (FIELD_TYPE.ENUM,),
    "set": (FIELD_TYPE.SET,),
    "json": (FIELD_TYPE.JSON,),
    "vector": (VECTOR, FIELD_TYPE.VARCHAR),
    **dict.fromkeys(("char", "binary", *FIXED_BINARY_TYPE_SIZES), (FIELD_TYPE.STRING,)),
    **dict.fromkeys(("varchar", "varbinary"), (FIELD_TYPE.VARCHAR, VARCHAR_COMPRESSED_COLUMN_TYPE)),
    **dict.fromkeys(LENGTH_PREFIX_BYTES_BY_BLOB_TYPE, (FIELD_TYPE.BLOB, BLOB_COMPRESSED_COLUMN_TYPE)),
    **dict.fromkeys(_GEOMETRY_TYPES.split(), (FIELD_TYPE.GEOMETRY,)),
}
_ENUM_MEMBER_PATTERN: Final = re.compile(r"'((?:[^']|'')*)'")
_ESCAPE_SEQUENCE_PATTERN: Final = re.compile(r"''|\\[\\0nr]")
_CHARACTERS_BY_ESCAPE: Final = {"''": "'", "\\\\": "\\", "\\0": "\0", "\\n": "\n", "\\r": "\r"}


def check_table_map_matches(table: DecodedTableMap, defined: Sequence[ColumnDefinition]) -> None:
    """Check that the columns in a TABLE_MAP event match `defined`, the table's current columns on the server.

    Raises TableAlteredError if they differ, and NotReproducibleInSqlError for an unsupported column type.
    """
    name = f"{table.schema}.{table.name}"
    visible = [each for each in defined if not each.is_hidden]
    if not visible:
        raise TableAlteredError(f"the table {name} does not exist, or this user may not see it")
    if len(table.columns) not in {len(visible), len(defined)}:
        raise TableAlteredError(
            f"{name} was altered: it had {len(table.columns)} columns and now has {len(visible)}, "
            "so its logged rows do not fit"
        )
    for column, now in zip(table.columns, visible, strict=False):
        # Refuse unknown column types, and also YEAR(2), whose stored century cannot be seen or compared in SQL.
        if now.type not in BINLOG_TYPES_BY_SQL_TYPE or now.declared_type == "year(2)":
            raise NotReproducibleInSqlError(
                f"column {now.name} of {name} has the type {now.declared_type},"
                " whose values cannot be written back exactly"
            )
        if difference := describe_column_difference(column, now):
            raise TableAlteredError(f"{name} was altered: column {now.name} {difference}")


def describe_column_difference(column: TableMapColumn, now: ColumnDefinition) -> str:
    """Return a phrase that says how a `column` in a TABLE_MAP event differs from its current definition `now`, such as
    "was unsigned", or "" if they match.
    """
    if column.has_logged_name and column.name.lower() != now.name.lower():
        return f"stands where {column.name} was"
    if column.type not in BINLOG_TYPES_BY_SQL_TYPE[now.type]:
        return f"had another type than {now.type} when the rows were logged"
    if column.collation is not None and column.collation not in now.charset_collation_ids:
        return f"had another character set than {now.charset} when the rows were logged"
    if not _has_same_column_size(column, now):
        return f"had another size than {now.declared_type} when the rows were logged"
    if now.type != "year" and column.is_unsigned not in {None, now.is_unsigned}:
        return "was unsigned" if column.is_unsigned else "was signed"
    if column.is_nullable != now.is_nullable:
        return "allowed NULL" if column.is_nullable else "did not allow NULL when the rows were logged"
    return "" if has_compatible_enum_members(column, now) else "had other members"


def _has_same_column_size(column: TableMapColumn, now: ColumnDefinition) -> bool:
    high, low = divmod(column.type_metadata, 256)
    match column.type:
        case FIELD_TYPE.NEWDECIMAL:
            return (low, high) == (now.precision, now.scale)
        case FIELD_TYPE.BIT:
            return 8 * high + low == now.precision
        case FIELD_TYPE.TIME2 | FIELD_TYPE.DATETIME2 | FIELD_TYPE.TIMESTAMP2:
            return low == now.precision
        case FIELD_TYPE.TIME | FIELD_TYPE.DATETIME | FIELD_TYPE.TIMESTAMP:
            return not now.precision or "mariadb-5.3" in now.declared_type
        case FIELD_TYPE.STRING:
            return column.char_column_bytes_max == FIXED_BINARY_TYPE_SIZES.get(now.type, now.max_length_bytes)
    if now.type in {"varchar", "varbinary"}:
        return column.type_metadata - (column.type == VARCHAR_COMPRESSED_COLUMN_TYPE) == now.max_length_bytes
    return LENGTH_PREFIX_BYTES_BY_BLOB_TYPE.get(now.type, low) == low


def parse_enum_members(column: ColumnDefinition) -> list[str]:
    """Return the members of an ENUM or a SET column."""
    found = _ENUM_MEMBER_PATTERN.findall(column.declared_type)
    return [_ESCAPE_SEQUENCE_PATTERN.sub(lambda escape: _CHARACTERS_BY_ESCAPE[escape[0]], each) for each in found]


def has_compatible_enum_members(column: TableMapColumn, now: ColumnDefinition) -> bool:
    """Return whether the ENUM or SET members in a TABLE_MAP event are still at the same positions in the column's
    current definition `now`.

    Members added at the end are allowed, because they do not renumber the others.
    """
    members = parse_enum_members(now)
    if len(members) < len(column.members):
        return False
    is_unicode = now.charset.startswith(("utf", "ucs", "latin1"))
    for logged, member in zip(column.members, members, strict=False):
        text = charsets.decode_in_collation_charset(logged, column.collation or 0)
        # Skip this ENUM or SET member if it cannot be compared reliably, because Python and MySQL decode a few symbols
        # of non-Unicode character sets differently.
        if text is None or not (is_unicode or text.isalnum()):
            continue
        # Let each character beyond U+FFFF in the ENUM or SET member also match question marks, which information_schema
        # shows in its place.
        pattern = "".join(re.escape(each) if each <= "\uffff" else rf"(?:{each}|\?|\?{{4}})" for each in text)
        if not re.fullmatch(pattern, member):
            return False
    return True


class UnloggedColumnAttribute(StrEnum):
    """A property of a column that the binlog records only in the optional metadata of a TABLE_MAP event
    (`binlog_row_metadata`), and that may therefore be unknown for old rows.
    """

    MEMBERS = "members"
    SIGN = "sign"
    CHARACTER_SET = "character set"
    PADDING = "type, CHAR or BINARY,"
    """Whether the column was CHAR or BINARY. The binlog omits the padding of both, but converting a BINARY column to
    another type keeps its trailing zero bytes.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class UnknownOldColumnDefinition:
    """A column that was altered after its rows were written to the binlog, and whose old definition the binlog does not
    fully show, so that it must be assumed.

    Only values that do not depend on the assumed property may be used.
    """

    unlogged_attribute: UnloggedColumnAttribute
    current_column_index: int
    """The column's index in the current table definition."""
    assumed_old_definition: ColumnDefinition
    first_altering_step: LoggedDdlStatement
    """The first DDL statement after the rows were logged that may have changed this column's stored values."""
    refusal_message: str


@dataclass(slots=True, kw_only=True)
class OldToCurrentColumnMap:
    """Maps the columns in a table's old row events to the table's current columns, after DDL has added, dropped or
    changed columns.

    `logged_definitions` and `places` have one item for each column in the row events.
    """

    logged_definitions: tuple[ColumnDefinition, ...] = ()
    """The definition that each column had when the row events were written to the binlog, but with the column's current
    name. Columns that were dropped since are marked as hidden.
    """
    places: tuple[int | None, ...] = ()
    """For each column in the old row events, its index in the table's current definition, or None if it was dropped or
    is hidden.
    """
    literal_converters: dict[int, Callable[[str], str]] = field(default_factory=dict)
    """For each column whose type has changed, by its index in the old row events, a function that converts an SQL
    literal of the old type to the current type.
    """
    added_column_values: dict[str, str] = field(default_factory=dict)
    """For each non-generated column that a later ALTER TABLE has added, by name, the SQL constant that the existing
    rows received.
    """
    unknown_value_reasons: dict[str, str] = field(default_factory=dict)
    """For each added column whose initial value in existing rows is unknown, the message that explains why."""
    values_changed_by_alter: list[tuple[int, re.Pattern[str], str]] = field(default_factory=list)
    """The values in old row events that a later ALTER TABLE has changed, and that therefore cannot be written back.
    Each item has the column's index, a regular expression for such SQL literals, and the error message.
    """
    unknown_old_definitions: list[UnknownOldColumnDefinition] = field(default_factory=list)
