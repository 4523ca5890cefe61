"""Defines temporary tables whose columns have the types of a real table's, and nothing else.

CREATE TABLE ... SELECT would copy defaults too, which may name other columns.
"""

# ruff: noqa: S608 - names are quoted, and types are the server's own text

from collections.abc import Iterable
from typing import Final

from kingbus.procedures.undo.log.logged_tables import LoggedTable
from kingbus.procedures.undo.shapes import in_sql, quoted

_OFF_PAGE: Final = {"char": "text", "varchar": "text", "varbinary": "blob"}
_INLINE_BYTES: Final = 40
"""What InnoDB reserves in a row for a value that it can store elsewhere."""


def create_stage(
    name: str, own: str, logged: LoggedTable, places: Iterable[int], *, is_wide: bool = False
) -> str:
    """A table with its `own` definitions, `n` among them, and a column `cN` for each place.

    If it `is_wide`, the real rows have no room for `n`, so long strings are kept outside the row.
    """
    defined = {each.name: each for each in logged.shape.columns if not each.is_hidden}
    columns, copied = [own], []
    for at in places:
        column = defined[logged.columns[at].name]
        type_ = column.declared
        # The catalogue garbles emoji and bytes in a list of values.
        if column.type in {"enum", "set"} and ("?" in type_ or column.charset == "binary"):
            copied.append(f"t.{quoted(column.name)} AS c{at}")
            continue
        if is_wide and column.octets > _INLINE_BYTES and at not in logged.key:
            type_ = _OFF_PAGE.get(column.type, type_)
        if column.charset != "binary":
            type_ += f" CHARACTER SET {column.charset} COLLATE {column.collation}"
        columns.append(f"c{at} {type_} NULL")
    create = (
        f"CREATE TEMPORARY TABLE IF NOT EXISTS {name} ({', '.join(columns)})"
        " ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
    )
    if not copied:
        return create
    rows = f"(SELECT 1) one LEFT JOIN {in_sql(logged.shape.table)} t"  # which allows NULL
    return f"{create} SELECT 0 AS n, {', '.join(copied)} FROM {rows} ON FALSE LIMIT 0"
