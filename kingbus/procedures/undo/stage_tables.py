"""Defines temporary tables that copy only the column types of a real table.

CREATE TABLE ... SELECT would also copy the defaults, which may refer to other columns.
"""

# ruff: noqa: S608 - names are quoted, and types are the server's own text

from collections.abc import Iterable, Iterator
from typing import Final

from kingbus.procedures.mistakes.log.logged_tables import TableChangeDecoder
from kingbus.procedures.mistakes.shapes import quote_qualified_name, quote_table_name
from kingbus.rows.definitions import ColumnDefinition

_OFF_PAGE_COLUMN_TYPES: Final = {"varchar": "text", "varbinary": "blob"}
_INDEXED_BYTES_MAX: Final = 3072
_TABLE_TOO_WIDE_ERROR_CODES: Final = frozenset((1005, 1117, 1118))
"""The error codes for too many columns or too long a row. MariaDB reports only "Can't create
table".
"""
_UNKNOWN_COLUMN_ERROR_CODE: Final = 1054


class TemporaryTableDdlBuilder:
    """Builds the CREATE statements for the temporary tables of one table's undo.

    It starts with plain definitions, and falls back to workarounds if the server rejects them.
    """

    def __init__(self, logged: TableChangeDecoder, number: int) -> None:
        self.is_wide = False
        """Whether the table to undo has so many or such large columns that a temporary table cannot
        hold them plus a row number. If so, each row is split across two temporary tables, and long
        strings are stored as TEXT or BLOB.
        """
        self._logged = logged
        self._defined = {each.name: each for each in logged.shape.columns if not each.is_hidden}
        self._real = self._model = quote_table_name(logged.shape.table)
        self._bare = quote_qualified_name(logged.shape.table.schema, f"#kingbus_o{number}")

    def work_around_error(self, code: int) -> bool:
        """Switch to table definitions that avoid the server error `code`; return False if none
        do.
        """
        if code in _TABLE_TOO_WIDE_ERROR_CODES and not self.is_wide:
            self.is_wide = True
        elif code == _UNKNOWN_COLUMN_ERROR_CODE and self._model == self._real:
            self._model = self._bare
        else:
            return False
        return True

    def create_defaultless_copy_sql(self) -> Iterator[str]:
        """Yield SQL that creates an empty copy of the table without defaults, if such a copy is
        needed.
        """
        if self._model == self._bare:
            columns = ", ".join(map(quote_qualified_name, self._defined))
            yield f"DROP TEMPORARY TABLE IF EXISTS {self._bare}"
            # Give the temporary table a dummy primary key, because the server may require every
            # table to have a primary key.
            yield (
                f"CREATE TEMPORARY TABLE {self._bare} (`#n` INT DEFAULT 0 PRIMARY KEY)"
                f" SELECT {columns} FROM {self._real} LIMIT 0"
            )
            for each in filter(_members_may_be_misreported, self._defined.values()):
                yield (
                    f"ALTER TABLE {self._bare} ALTER {quote_qualified_name(each.name)} DROP DEFAULT"
                )

    def create(self, name: str, own: str, places: Iterable[int]) -> str:
        """Build a CREATE TEMPORARY TABLE statement with a column `cN` for each column index N in
        `places`.

        `own` contains the table's other definitions, which must include the row number `n`.
        """
        logged, columns, copied = self._logged, [own], []
        for at in places:
            column = self._defined[logged.columns[at].name]
            type_ = column.declared_type
            if _members_may_be_misreported(column):
                copied.append(f"t.{quote_qualified_name(column.name)} AS c{at}")
                continue
            if (
                self.is_wide
                and column.max_length_bytes > _INDEXED_BYTES_MAX
                and at not in logged.key
            ):
                type_ = _OFF_PAGE_COLUMN_TYPES.get(column.type, type_)
            if column.charset != "binary":
                type_ += f" CHARACTER SET {column.charset} COLLATE {column.collation}"
            columns.append(f"c{at} {type_} NULL")
        create = (
            f"CREATE TEMPORARY TABLE {name} ({', '.join(columns)}) ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
        )
        if not copied:
            return create
        # Copy the column types through a LEFT JOIN, which makes the copied columns nullable.
        rows = f"(SELECT 1) one LEFT JOIN {self._model} t"
        return f"{create} SELECT 0 AS n, {', '.join(copied)} FROM {rows} ON FALSE LIMIT 0"


def _members_may_be_misreported(column: ColumnDefinition) -> bool:
    """Tell whether information_schema may misreport an ENUM or SET, by showing `?` for emoji or
    bytes.
    """
    return column.type in {"enum", "set"} and (
        "?" in column.declared_type or column.charset == "binary"
    )
