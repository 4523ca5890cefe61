"""Reads a table's current column definitions from a server's `information_schema`."""
# ruff: noqa: S608 - the statements are made of constants

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kingbus.base.texts import decode_if_bytes
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.rows.errors import NotReproducibleInSqlError

QueryFunction = Callable[[str, Sequence[Any]], Sequence[tuple[Any, ...]]]
"""A function that runs an SQL statement with `%s` placeholders and their arguments on a server, and returns the result
rows.
"""

_WHERE_TABLE_SQL: Final = "WHERE TABLE_SCHEMA = %s AND TABLE_NAME = %s"
_TABLE_INFO_SQL: Final = f"SELECT TABLE_TYPE, ENGINE, VERSION() FROM information_schema.TABLES {_WHERE_TABLE_SQL}"
_COLUMN_DEFINITIONS_SQL: Final = (
    "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, IS_NULLABLE, EXTRA, CHARACTER_SET_NAME,"
    " CHARACTER_OCTET_LENGTH, COALESCE(DATETIME_PRECISION, NUMERIC_PRECISION), NUMERIC_SCALE,"
    f" COLLATION_NAME FROM information_schema.COLUMNS {_WHERE_TABLE_SQL} ORDER BY ORDINAL_POSITION"
)
_FUNCTIONAL_INDEXES_SQL: Final = (
    f"SELECT INDEX_NAME FROM information_schema.STATISTICS {_WHERE_TABLE_SQL} AND COLUMN_NAME IS NULL"
)
_UNIQUE_HASH_INDEXES_SQL: Final = (
    f"SELECT DISTINCT INDEX_NAME FROM information_schema.STATISTICS {_WHERE_TABLE_SQL}"
    " AND INDEX_TYPE = 'HASH' AND NON_UNIQUE = 0"
)
# From MariaDB 10.10 on, COLLATIONS lacks the IDs of the collations that several character sets share.
_COLLATION_IDS_SQL: Final = (
    "SELECT ID, CHARACTER_SET_NAME FROM information_schema.COLLATIONS /*M!101001 UNION SELECT ID,"
    " CHARACTER_SET_NAME FROM information_schema.COLLATION_CHARACTER_SET_APPLICABILITY */"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnDefinition:
    """A column's definition. `type` is a name such as `int`, and `declared_type` the full `int(10) unsigned`."""

    name: str
    type: str
    declared_type: str = ""
    is_nullable: bool = True
    is_generated: bool = False
    is_hidden: bool = False
    """Whether this is a hidden column that the server generates for a functional or unique hash index. SQL cannot name
    it, but binlog row events may contain it.
    """
    has_on_update_clause: bool = False
    charset: str = "binary"
    collation: str = "binary"
    charset_collation_ids: frozenset[int] = frozenset()
    """The ids of all collations of the column's character set, against which the collation id in a TABLE_MAP event is
    checked.
    """
    max_length_bytes: int = 0
    precision: int = 0
    scale: int | None = None
    mysql_version: tuple[int, ...] = ()
    """The version of the MySQL server that has this table, which determines which values can be written exactly in SQL.
    Empty for MariaDB.
    """
    casts_hex_to_json_as_bit: bool = False
    """Whether the server gives a hexadecimal literal the type BIT when casting it to JSON, as MySQL 5.7 does."""

    @property
    def is_unsigned(self) -> bool:
        return "unsigned" in self.declared_type.rpartition(")")[2]


def fetch_column_definitions(ask: QueryFunction, schema: str, name: str, *, is_mariadb: bool) -> list[ColumnDefinition]:
    """Query `information_schema` for a table's columns, and return them in order, followed by any hidden index columns.

    The list is empty if the table does not exist. Raises NotReproducibleInSqlError if it is not a base table, for
    example a view.
    """

    def rows(statement: str, *arguments: str) -> list[list[Any]]:
        return [list(map(decode_if_bytes, row)) for row in ask(statement, arguments)]

    tables = rows(_TABLE_INFO_SQL, schema, name)
    if not tables:
        return []
    kind, engine, version = tables[0]
    if kind != "BASE TABLE":
        raise NotReproducibleInSqlError(f"{schema}.{name} is not an ordinary table: its type is {kind}")
    collations = rows(_COLLATION_IDS_SQL)
    found = []
    for row in rows(_COLUMN_DEFINITIONS_SQL, schema, name):
        column, type_, declared, nullable, extra, charset, octets, precision, scale, collation = row
        charset = charset or "binary"
        words = (extra or "").upper().replace(",", " ").split()
        sample = rows("SELECT CAST(X'00' AS JSON)")[0][0] if type_ == "json" else ""
        found.append(
            ColumnDefinition(
                name=column,
                type=type_.lower(),
                declared_type=declared,
                is_nullable=nullable == "YES",
                is_generated=not {"VIRTUAL", "STORED", "PERSISTENT"}.isdisjoint(words),
                has_on_update_clause="UPDATE" in words,
                casts_hex_to_json_as_bit="type16" in sample,
                charset=charset,
                collation=collation or "binary",
                charset_collation_ids=frozenset(int(number) for number, of in collations if of == charset),
                max_length_bytes=int(octets or 0),
                precision=int(precision or 0),
                scale=None if scale is None else int(scale),
                mysql_version=() if is_mariadb else parse_server_version(version).series,
            )
        )
    if engine != "MEMORY":  # Look up hidden index columns, which MEMORY tables never need.
        hidden = rows(_UNIQUE_HASH_INDEXES_SQL if is_mariadb else _FUNCTIONAL_INDEXES_SQL, schema, name)
        found += [ColumnDefinition(name=index, type="", is_hidden=True) for (index,) in hidden]
    return found
