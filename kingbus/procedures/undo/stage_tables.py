"""Defines temporary tables whose columns have the types of a real table's, and nothing else.

CREATE TABLE ... SELECT would copy defaults too, which may name other columns.
"""

# ruff: noqa: S608 - names are quoted, and types are the server's own text

from collections.abc import Iterable, Iterator
from typing import Final

from kingbus.procedures.mistakes.log.logged_tables import LoggedTable
from kingbus.procedures.mistakes.shapes import in_sql, quoted
from kingbus.rows.definitions import Definition

_OFF_PAGE: Final = {"varchar": "text", "varbinary": "blob"}
_INDEXED_BYTES_MAX: Final = 3072
_TOO_WIDE: Final = frozenset((1005, 1117, 1118))
"""Too many columns, or too long a row. MariaDB only says that it cannot create the table."""
_UNKNOWN_COLUMN: Final = 1054


class StageTables:
    """Begins with the plain definitions, and changes them if the server refuses."""

    def __init__(self, logged: LoggedTable, number: int) -> None:
        self.is_wide = False
        """The real rows leave no room for `n`: rows are split, and long strings kept outside."""
        self._logged = logged
        self._defined = {each.name: each for each in logged.shape.columns if not each.is_hidden}
        self._real = self._model = in_sql(logged.shape.table)
        self._bare = quoted(logged.shape.table.schema, f"#kingbus_o{number}")

    def avoid(self, code: int) -> bool:
        """Choose definitions that avoid this error of the server; False if there are none."""
        if code in _TOO_WIDE and not self.is_wide:
            self.is_wide = True
        elif code == _UNKNOWN_COLUMN and self._model == self._real:
            self._model = self._bare
        else:
            return False
        return True

    def create_model(self) -> Iterator[str]:
        """If needed, an empty copy in which the columns to be copied have no defaults."""
        if self._model == self._bare:
            columns = ", ".join(map(quoted, self._defined))
            yield f"DROP TEMPORARY TABLE IF EXISTS {self._bare}"
            yield (  # the server may require a key
                f"CREATE TEMPORARY TABLE {self._bare} (`#n` INT DEFAULT 0 PRIMARY KEY)"
                f" SELECT {columns} FROM {self._real} LIMIT 0"
            )
            for each in filter(_may_be_garbled, self._defined.values()):
                yield f"ALTER TABLE {self._bare} ALTER {quoted(each.name)} DROP DEFAULT"

    def create(self, name: str, own: str, places: Iterable[int]) -> str:
        """A table with its `own` definitions, `n` among them, and a column `cN` for each place."""
        logged, columns, copied = self._logged, [own], []
        for at in places:
            column = self._defined[logged.columns[at].name]
            type_ = column.declared
            if _may_be_garbled(column):
                copied.append(f"t.{quoted(column.name)} AS c{at}")
                continue
            if self.is_wide and column.octets > _INDEXED_BYTES_MAX and at not in logged.key:
                type_ = _OFF_PAGE.get(column.type, type_)
            if column.charset != "binary":
                type_ += f" CHARACTER SET {column.charset} COLLATE {column.collation}"
            columns.append(f"c{at} {type_} NULL")
        create = (
            f"CREATE TEMPORARY TABLE {name} ({', '.join(columns)}) ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
        )
        if not copied:
            return create
        rows = f"(SELECT 1) one LEFT JOIN {self._model} t"  # which allows NULL
        return f"{create} SELECT 0 AS n, {', '.join(copied)} FROM {rows} ON FALSE LIMIT 0"


def _may_be_garbled(column: Definition) -> bool:
    """Whether the catalogue may misreport an ENUM or SET: it shows `?` for emoji and bytes."""
    return column.type in {"enum", "set"} and ("?" in column.declared or column.charset == "binary")
