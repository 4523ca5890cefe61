"""Reads a table's columns and indexes, and normalizes them so that definitions from different MySQL and MariaDB
versions can be compared.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import groupby, takewhile, zip_longest
from typing import Any, Final

from kingbus.base.texts import decode_if_bytes
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS_SQL, QualifiedTableName

_LIST_TABLES_SQL: Final = (
    "SELECT table_schema, table_name, table_rows, create_time FROM information_schema.tables"  # noqa: S608
    " WHERE table_type NOT IN ('VIEW', 'SYSTEM VIEW', 'TEMPORARY') AND CAST(table_schema AS BINARY)"
    f" NOT IN {SYSTEM_SCHEMAS_SQL}"
)
_INNODB_TABLE_IDS_SQL: Final = "SELECT name AS name, table_id AS id FROM information_schema.innodb{}_tables"
_LIST_TABLES_SECONDS_MAX: Final = 300.0
_DISPLAY_ATTRIBUTE_PATTERN: Final = re.compile(r"(?:(?<=int)|(?<=year))\(\d+\)| zerofill| /\*.*\*/")
"""Matches the parts of a column type that do not affect stored values and that server versions print differently: the
display width as in int(11), ZEROFILL, and comments.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A column's definition. Two columns compare equal if they can store the same values."""

    name: str
    kind: str
    """The type without its arguments, such as `varchar`."""
    full_type: str
    is_nullable: bool = False
    collation: str = ""
    is_zerofill: bool = field(default=False, compare=False)
    virtual_expression: str = field(default="", compare=False)

    @classmethod
    def from_information_schema_row(cls, row: Mapping[str, Any]) -> Column:
        """Build a column definition from a row of `information_schema.columns`."""
        kind, declared = (
            row[name].replace("geomcollection", "geometrycollection") for name in ("DATA_TYPE", "COLUMN_TYPE")
        )
        return cls(
            name=row["COLUMN_NAME"],
            kind=kind,
            full_type=declared if kind in {"enum", "set"} else strip_display_attributes(declared),
            is_nullable=row["IS_NULLABLE"] == "YES",
            collation=(row["COLLATION_NAME"] or "").replace("utf8_", "utf8mb3_"),
            is_zerofill=declared.endswith(" zerofill"),
            virtual_expression=row.get("GENERATION_EXPRESSION") or "" if "VIRTUAL" in row["EXTRA"] else "",
        )

    def __str__(self) -> str:
        words = self.name, self.full_type, self.collation, "" if self.is_nullable else "NOT NULL"
        return " ".join(filter(None, words))


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """A B-tree index of a table, from SHOW INDEX. `sort_columns` lists its leading columns that are indexed in full and
    in the same direction, so that the table can be read in their order.
    """

    name: str
    columns: tuple[str, ...]
    sort_columns: tuple[str, ...]
    is_unique: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparedTableDefinition:
    """A table's engine, columns and indexes on one of the two servers that `kingbus instance verify` compares."""

    table: QualifiedTableName
    engine: str
    kind: str
    """The table_type from information_schema: `BASE TABLE`, or on MariaDB also `SYSTEM VERSIONED` or `SEQUENCE`."""
    columns: tuple[Column, ...]
    indexes: tuple[Index, ...] = ()
    has_hidden_versioning_columns: bool = False
    """Whether the table is system-versioned, and hides its columns `row_start` and `row_end`."""
    is_versioned_by_transaction: bool = False

    def list_common_indexes(self, other: ComparedTableDefinition) -> list[Index]:
        """List the indexes that this table has on both compared servers, each with only the sort columns that both
        servers can use.

        The sort columns can differ although the same statement created both indexes, because MySQL 5.7 ignores DESC.
        """
        return [
            replace(own, sort_columns=min(own.sort_columns, twin.sort_columns, key=len))
            for own in self.indexes
            for twin in other.indexes
            if replace(own, sort_columns=twin.sort_columns) == twin
        ]

    def describe_column_differences(self, other: ComparedTableDefinition) -> str:
        """Describe how this table's columns differ from the other table's, or return "" if they match."""
        if self.kind != other.kind:
            return f"the table's type is {self.kind} instead of {other.kind}"
        for own, expected in zip_longest(self.columns, other.columns):
            if own is None or expected is None:
                return (
                    f"the verified server's table has the extra column {own}"
                    if own
                    else f"the verified server's table lacks the column {expected}"
                )
            if own != expected:
                return f"the verified server's table has the column {own} instead of {expected}"
        return ""


@dataclass(frozen=True, slots=True)
class ListedTable:
    """One entry of a server's table list from information_schema. `rows` is the server's estimate of the row count."""

    rows: int = field(default=0, compare=False)
    creation_time_and_innodb_id: object = None
    """The table's creation time and InnoDB table ID. A change reveals that RENAME TABLE has given this name to a
    different table.
    """


def strip_display_attributes(declared_type: str) -> str:
    return _DISPLAY_ATTRIBUTE_PATTERN.sub("", declared_type)


def list_tables(server: AdminServerConnection) -> dict[QualifiedTableName, ListedTable]:
    """List the server's tables, without views and system schemas."""
    # Identify each table by both its creation time and its InnoDB table ID, because the time has only whole seconds,
    # and reading the ID requires the PROCESS privilege.
    known = (
        server.run_first_accepted_statement(_INNODB_TABLE_IDS_SQL.format(""), _INNODB_TABLE_IDS_SQL.format("_sys"))
        or []
    )
    ids = {row["name"]: row["id"] for row in known}
    found = {}
    for schema, name, rows, created in server.rows(_LIST_TABLES_SQL, seconds=_LIST_TABLES_SECONDS_MAX):
        table = QualifiedTableName(decode_if_bytes(schema), decode_if_bytes(name))
        found[table] = ListedTable(int(rows or 0), (created, ids.get(f"{table.schema}/{table.name}")))
    return found


def read_table_definition(server: AdminServerConnection, table: QualifiedTableName) -> ComparedTableDefinition | None:
    """Read a table's definition; None if there is no such table, or it is a view."""

    def ask(view: str, columns: str = "*") -> list[dict[str, Any]]:
        rows = server.ask(
            f"SELECT {columns} FROM information_schema.{view}"  # noqa: S608
            f" WHERE table_schema = {quoted(table.schema)} AND table_name = {quoted(table.name)}"
        )
        return [{name.upper(): decode_if_bytes(value) for name, value in row.items()} for row in rows]

    found = ask("tables", "table_type, engine")
    if not found or found[0]["TABLE_TYPE"] == "VIEW":
        return None
    # Read the indexes with SHOW INDEX, because, unlike `information_schema`, that statement fails for a locked or
    # damaged table and says why.
    keys = server.ask(f"SHOW INDEX FROM {table.sql}")
    rows = sorted(ask("columns"), key=lambda row: row["ORDINAL_POSITION"])
    period = [row for row in rows if row.get("GENERATION_EXPRESSION") == "ROW START"]
    indexes = (_parse_show_index_rows(list(parts)) for _, parts in groupby(keys, lambda row: row["Key_name"]))
    return ComparedTableDefinition(
        table=table,
        engine=(found[0]["ENGINE"] or "").upper(),
        kind=found[0]["TABLE_TYPE"],
        columns=tuple(map(Column.from_information_schema_row, rows)),
        indexes=tuple(filter(None, indexes)),
        has_hidden_versioning_columns=found[0]["TABLE_TYPE"] == "SYSTEM VERSIONED" and not period,
        is_versioned_by_transaction=any(row["DATA_TYPE"] == "bigint" for row in period),
    )


def _parse_show_index_rows(parts: list[dict[str, Any]]) -> Index | None:
    """Build an Index from the rows that SHOW INDEX returns for one index. Return None for an invisible, non-BTREE or
    functional index, which cannot be used to read the table in key order.
    """
    first = parts[0]
    is_hidden = first.get("Visible") == "NO" or first.get("Ignored") == "YES"
    if is_hidden or first["Index_type"] != "BTREE" or not all(p["Column_name"] for p in parts):
        return None
    whole = takewhile(lambda p: not p["Sub_part"] and p["Collation"] == first["Collation"], parts)
    return Index(
        name=first["Key_name"],
        columns=tuple(part["Column_name"] for part in parts),
        sort_columns=tuple(part["Column_name"] for part in whole),
        is_unique=not int(first["Non_unique"]),
    )
