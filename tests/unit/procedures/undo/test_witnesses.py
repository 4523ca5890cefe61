"""Rows that have lived through an ALTER TABLE show whether it converted a column."""

import sqlite3
from contextlib import closing

import pytest

from kingbus.procedures.mistakes.shapes import Shape
from kingbus.procedures.undo.witnesses import Witnesses
from kingbus.rows.column_map import Assumption
from kingbus.rows.definitions import Definition
from kingbus.rows.exact_rows import Rows
from kingbus.statements.course import Step
from kingbus.statements.statement import Table, read_statement


@pytest.mark.parametrize("is_logged_again", [False, True])
@pytest.mark.parametrize(
    ("type_", "former", "now", "is_converted"),
    [
        ("enum", [1, 2], [1, 2], False),
        ("enum", [1, 2], [1, 3], True),
        ("enum", [1, 1], [2, 1], False),  # one row was updated a moment ago
        ("int", [-6, 5], [-6, 5], False),
        ("int", [-6, 5], [65530, 5], True),
    ],
)
def test_other_numbers_show_a_conversion(
    type_: str, former: list[int], now: list[int], *, is_converted: bool, is_logged_again: bool
) -> None:
    def update(*sides: list[int]) -> Rows:
        before, after = ([[str(key), str(it)] for key, it in enumerate(side)] for side in sides)
        return Rows(kind="update", before=before, after=after)

    columns = Definition(name="id", type="int"), Definition(name="c", type=type_)
    step = Step(0, "", read_statement("ALTER TABLE t FORCE", "main"))
    witnesses = Witnesses(
        Assumption(then=columns[1], step=step, refusal="", is_likely=False),
        Shape(table=Table("main", "t"), columns=columns, key=("id",)),
    )
    witnesses.take(update([8, 8], [9, 9]), is_former=True)
    witnesses.take(update([9, 9], former), is_former=True)
    if is_logged_again:
        witnesses.take(update(now, [7, 7]), is_former=False)
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE t (id, c)")
        db.executemany("INSERT INTO t VALUES (?, ?)", enumerate([7, 7] if is_logged_again else now))

        witnesses.look_up(lambda query, _: db.execute(query.replace("<=>", "IS")).fetchall())

    assert bool(witnesses.contradicted - witnesses.confirmed) == is_converted
