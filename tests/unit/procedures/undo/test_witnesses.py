"""Rows that have lived through an ALTER TABLE show whether it converted a column."""

import sqlite3
from contextlib import closing

import pytest

from kingbus.procedures.undo.log.witnesses import Witnesses
from kingbus.procedures.undo.shapes import Shape
from kingbus.rows.comparisons import ExactColumn
from kingbus.rows.definitions import Definition
from kingbus.statements.statement import Table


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
    def images(values: list[int]) -> list[list[str]]:
        return [[str(key), str(value)] for key, value in enumerate(values)]

    witnesses = Witnesses(ExactColumn(Definition(name="c", type=type_)), 1, [0])
    witnesses.take([], images([9, 9]), is_former=True)
    witnesses.take(images([9, 9]), images(former), is_former=True)
    if is_logged_again:
        witnesses.take(images(now), images([7, 7]), is_former=False)
    shape = Shape(table=Table("main", "t"), key=("id",))
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE t (id, c)")
        db.executemany("INSERT INTO t VALUES (?, ?)", enumerate([7, 7] if is_logged_again else now))

        found = witnesses.show_conversion(shape, lambda query, _: db.execute(query).fetchall())

    assert found == is_converted
