"""SQL that asks whether a server has a row as the log shows it. Pure."""

from dataclasses import replace
from typing import Final

from kingbus.procedures.mistakes.log.changes import Image
from kingbus.procedures.mistakes.shapes import Shape, in_sql
from kingbus.procedures.restore.logged_rows import LoggedRow
from kingbus.rows.comparisons import ExactColumn

ROUNDED: Final = frozenset(("float", "double", "json", "vector"))
"""A sound dump writes these as text that need not give the same bytes again."""
_LITERAL_CHARACTERS_MAX: Final = 2000


def comparable(shape: Shape) -> Shape | None:
    """The shape with a `key` that only logged changes set, and that dumps keep; None without one.

    If it has no such unique key, all such columns stand in, and there is no `key_index`.
    """
    unsure = {each.name.lower() for each in shape.columns if each.type in ROUNDED}
    unsure |= _set_by_keys(shape)
    if shape.key and unsure.isdisjoint(shape.key):
        return shape
    names = (
        each.name.lower() for each in shape.columns if not (each.is_generated or each.is_hidden)
    )
    key = tuple(name for name in names if name not in unsure)
    return replace(shape, key=key, key_index="") if key else None


def is_certain(row: LoggedRow) -> bool:
    """False if a cascade, which no log shows, may have deleted the row in between.

    Without a unique key the log only shows which rows exist: a deleted one may have a twin.
    """
    if not (row.shape.key_index or row.image):
        return False
    may_vanish = any(key.on_delete not in {"", "SET NULL"} for key in row.shape.parents)
    return not may_vanish or bool(row.image) == row.is_later


def condition(row: LoggedRow, image: Image) -> str:
    """The SQL condition that the row's key has this image, or no row if the image is empty."""
    shape, unlogged = row.shape, _set_by_keys(row.shape)
    columns = {each.name.lower(): ExactColumn(each) for each in shape.columns if not each.is_hidden}
    values = dict(zip(shape.key, row.key, strict=True))
    terms = [f"{columns[name].quoted} = {value}" for name, value in values.items()]
    if not shape.key_index:
        values = {
            name: each for name, each in values.items() if len(each) <= _LITERAL_CHARACTERS_MAX
        }
        terms = ["TRUE"]
    for (name, column), value in zip(columns.items(), image, strict=False):
        is_sure = not (column.is_generated or column.type in ROUNDED or name in unlogged)
        if is_sure and 0 < len(value) <= _LITERAL_CHARACTERS_MAX:
            values[name] = value
    for name, value in values.items():
        column = columns[name]
        terms.append(f"{column.exact(column.quoted)} <=> {column.exact(value)}")
    found = f"EXISTS (SELECT 1 FROM {in_sql(shape.table)} WHERE {' AND '.join(terms)})"  # noqa: S608
    return found if image else f"NOT {found}"


def _set_by_keys(shape: Shape) -> set[str]:
    """The columns that foreign keys may set."""
    setting = (
        key for key in shape.parents if key.on_update or key.on_delete not in {"", "CASCADE"}
    )
    return {name for key in setting for name in key.columns}
