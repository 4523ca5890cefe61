"""What would keep an undo from being exact: triggers, cascading keys, and the later log."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.procedures.undo.shapes import Shape, in_sql
from kingbus.servers.foreign_keys import ForeignKey
from kingbus.statements.statement import ALL_TABLES, DELETE, UPDATE, Statement, Table

RUN_TRIGGERS: Final = "--run-triggers"
ACCEPT_CASCADES: Final = "--accept-cascades"
ASSUME_UNALTERED: Final = "--assume-unaltered"
VALUES_ONLY: Final = "--values-only"


@dataclass(frozen=True, slots=True)
class Hazard:
    """A reason to refuse, unless the operator accepts it with `option`, which then `does` this."""

    text: str
    option: str
    does: str


REWRITTEN: Final = Hazard(
    "only the log shows that for some", VALUES_ONLY, "undoes those that look unchanged"
)


def of_unread(unread: Mapping[Table, str]) -> Iterator[Hazard]:
    """For `LoggedTable.unread`."""
    for table, why in unread.items():
        text = f"later changes of {table} cannot be followed: {why}"
        yield Hazard(text, VALUES_ONLY, "judges rows by their present values alone")


def of_triggers(shape: Shape, kinds: Collection[str]) -> Iterator[Hazard]:
    """`kinds` are the changes that the undo makes."""
    does = "lets triggers run, and keeps what they write to other rows"
    if kinds and not shape.shows_triggers:
        grant = f"GRANT TRIGGER ON {in_sql(shape.table)}"
        text = f"this user cannot see whether {shape.table} has triggers, which takes {grant}"
        yield Hazard(text, RUN_TRIGGERS, does)
    for each in shape.triggers:
        if each.kind in kinds and each.may_write:
            text = f"trigger {each.name} on {shape.table} would run, and may change other rows"
            yield Hazard(text, RUN_TRIGGERS, does)


def moved_keys(shape: Shape, kinds: Collection[str], updated: Collection[str]) -> list[ForeignKey]:
    """The keys that have passed an update of these columns on to their children."""
    return [
        key
        for key in shape.children
        if UPDATE in kinds and key.on_update and set(key.referenced) & set(updated)
    ]


def of_cascades(
    shape: Shape, kinds: Collection[str], updated: Mapping[str, bool], tables: Collection[Table]
) -> Iterator[Hazard]:
    """`kinds` and `updated` are as in `LoggedTable`; `tables` are all that the mistake changed.

    An update cascades back if each child still has exactly one parent, and is not itself put back.
    """
    lossy = [key for key in shape.children if DELETE in kinds and key.on_delete]
    for key in moved_keys(shape, kinds, updated):
        is_unique = any(set(each) <= set(key.referenced) for each in shape.unique)
        if not is_unique or any(map(updated.get, key.referenced)):
            lossy.append(key)
        reached = _reached(key, shape.descendants)
        lossy += [each for each in reached if each.on_update != "CASCADE" or each.child in tables]
    for key in dict.fromkeys(lossy):
        yield _unlogged(f"{key} may have changed rows of {key.child} that are not in the log")


def of_later_ddl(gtid: str, statement: Statement, schemas: Collection[str]) -> Iterator[Hazard]:
    """Nothing shows any more what a dropped key did. Rows were deleted in these `schemas`."""
    is_near = any(statement.may_name(Table(schema, ALL_TABLES)) for schema in schemas)
    if is_near and statement.may_drop_constraint:
        yield _unlogged(
            f"{gtid} has dropped a constraint, which may have changed rows that are not in the log"
        )


def _unlogged(text: str) -> Hazard:
    return Hazard(text, ACCEPT_CASCADES, "undoes the logged rows only")


def _reached(first: ForeignKey, keys: Collection[ForeignKey]) -> list[ForeignKey]:
    """The keys that pass an update on, from this one down."""
    reached: list[ForeignKey] = []
    ahead = [first]
    while ahead:
        if (key := ahead.pop()).on_update and key not in reached:
            reached.append(key)
            below = (each for each in keys if each.parent == key.child)
            ahead += [each for each in below if set(each.referenced) & set(key.columns)]
    return reached
