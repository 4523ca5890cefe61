"""Builds CREATE TEMPORARY TABLE statements for the tables in which an undo holds row images, with the same column types
as the real table.

CREATE TABLE ... SELECT is avoided because it also copies defaults, which may refer to other columns.
"""

# ruff: noqa: S608 - names are quoted, and types are the server's own text

from collections.abc import Iterable, Iterator
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.log.logged_tables import TableChangeDecoder

_OFF_PAGE_COLUMN_TYPES: Final = {"varchar": "text", "varbinary": "blob"}
_INDEXED_BYTES_MAX: Final = 3072
_TABLE_TOO_WIDE_ERROR_CODES: Final = frozenset((1005, 1117, 1118))
"""The error codes for too many columns or too long a row. MariaDB reports only "Can't create table"."""
_UNKNOWN_COLUMN_ERROR_CODE: Final = 1054


class TemporaryTableDdlBuilder:
    """Builds the CREATE statements for the temporary tables that hold one table's row images during an undo.

    If the server rejects the plain definitions, for example as too wide, `work_around_error` switches to alternatives.
    """

    def __init__(self, logged: TableChangeDecoder, number: int) -> None:
        self.is_wide = False
        """Whether the table to undo has so many or such large columns that a temporary table cannot hold them plus a
        row number. If so, each row is split across two temporary tables, and long strings are stored as TEXT or BLOB.
        """
        self._logged = logged
        self._defined = {each.name: each for each in logged.structure.columns if not each.is_hidden}
        self._real = self._model = logged.structure.table.sql
        self._bare = QualifiedTableName(logged.structure.table.schema, f"#kingbus_o{number}").sql

    def work_around_error(self, code: int) -> bool:
        """After the server rejected a CREATE TEMPORARY TABLE with the error `code`, switch to definitions that avoid
        the error, for example by splitting a wide table in two. Return False if no workaround is left.
        """
        if code in _TABLE_TOO_WIDE_ERROR_CODES and not self.is_wide:
            self.is_wide = True
        elif code == _UNKNOWN_COLUMN_ERROR_CODE and self._model == self._real:
            self._model = self._bare
        else:
            return False
        return True

    def create_defaultless_copy_sql(self) -> Iterator[str]:
        """Yield SQL that creates an empty temporary copy of the real table, from which column types can be copied
        without defaults that refer to other columns. Yield nothing unless such a default has caused an error.
        """
        if self._model == self._bare:
            columns = ", ".join(map(quote_sql_identifier, self._defined))
            yield f"DROP TEMPORARY TABLE IF EXISTS {self._bare}"
            # Give the temporary table a dummy primary key, because the server may require every table to have a primary
            # key.
            yield (
                f"CREATE TEMPORARY TABLE {self._bare} (`#n` INT DEFAULT 0 PRIMARY KEY)"
                f" SELECT {columns} FROM {self._real} LIMIT 0"
            )
            for each in filter(_may_enum_members_be_misreported, self._defined.values()):
                yield f"ALTER TABLE {self._bare} ALTER {quote_sql_identifier(each.name)} DROP DEFAULT"

    def create_temporary_table_sql(self, name: str, own: str, places: Iterable[int]) -> str:
        """Build the CREATE TEMPORARY TABLE statement for the table `name`. For each index N in `places`, it gets a
        column `cN` with the type of the real table's column N.

        `own` is the SQL for its other columns and keys, which must include the row number `n`.
        """
        logged, columns, copied = self._logged, [own], []
        for at in places:
            column = self._defined[logged.columns[at].name]
            type_ = column.declared_type
            if _may_enum_members_be_misreported(column):
                copied.append(f"t.{quote_sql_identifier(column.name)} AS c{at}")
                continue
            if self.is_wide and column.max_length_bytes > _INDEXED_BYTES_MAX and at not in logged.key:
                type_ = _OFF_PAGE_COLUMN_TYPES.get(column.type, type_)
            if column.charset != "binary":
                type_ += f" CHARACTER SET {column.charset} COLLATE {column.collation}"
            columns.append(f"c{at} {type_} NULL")
        create = f"CREATE TEMPORARY TABLE {name} ({', '.join(columns)}) ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
        if not copied:
            return create
        # Copy the ENUM and SET column types with CREATE TABLE ... SELECT, and use a LEFT JOIN so that the new columns
        # are nullable.
        rows = f"(SELECT 1) one LEFT JOIN {self._model} t"
        return f"{create} SELECT 0 AS n, {', '.join(copied)} FROM {rows} ON FALSE LIMIT 0"


def _may_enum_members_be_misreported(column: ColumnDefinition) -> bool:
    """Tell whether information_schema may show the members of this ENUM or SET column incorrectly.
    It prints `?` for emoji and for binary bytes.
    """
    return column.type in {"enum", "set"} and ("?" in column.declared_type or column.charset == "binary")
