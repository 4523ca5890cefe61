"""Only one pass over nearly all rows is evidence of a data migration."""

import pytest

from kingbus.recover.mistakes.data_migrations import Writes, is_throughout, may_be_traffic, words_of


@pytest.mark.parametrize(
    ("transactions", "older", "damaged", "expected"),
    [
        pytest.param([range(100)], 100, 0, True, id="one statement"),
        pytest.param([range(n, n + 5) for n in range(0, 95, 5)], 100, 0, True, id="batches"),
        pytest.param([[n] for n in range(100)], 100, 0, True, id="row by row"),
        pytest.param([range(60)], 100, 40, True, id="all undamaged rows"),
        pytest.param([range(60)], 100, 0, False, id="some rows"),
        pytest.param([range(12)], 100, 100, False, id="some rows when all are damaged"),
        pytest.param([[n] for n in range(12)], 12, 0, False, id="tiny table"),
        pytest.param([[n // 3] for n in range(300)], 100, 0, False, id="busy counter"),
        pytest.param([range(100)], None, 0, False, id="unknown size"),
    ],
)
def test_which_writes_count_as_throughout(transactions, older, damaged, expected) -> None:
    writes = Writes()
    for rows in transactions:
        writes.add("0-1-1", "", set(rows))

    is_whole = is_throughout(writes, older, damaged, is_new=False)
    assert (is_whole and not may_be_traffic(writes, is_in_use=False)) == expected


@pytest.mark.parametrize(("size", "passes", "expected"), [(1, 1, True), (2, 3, True), (5, 1, False), (100, 2, False)])
def test_an_application_may_write_every_row_of_a_column_in_use(size, passes, expected) -> None:
    writes = Writes()
    for first in [*range(0, 100, size)] * passes:
        writes.add("0-1-1", "", range(first, first + size))

    assert may_be_traffic(writes, is_in_use=True) == expected


def test_a_small_share_of_a_huge_table_is_no_rewrite() -> None:
    assert not is_throughout(Writes(swept=1_500_000, largest=1), 10**8, 0, is_new=False)


@pytest.mark.parametrize(
    ("statement", "words"),
    [
        (r"REPLACE t VALUES ('it\'s an update'), ('a''s note')", "replace t values"),
        ("/* it's where */ UPDATE t SET a = 'no limit' -- join", "update t set a"),
        ("UPDATE `t#` SET a = '/*' WHERE \"b\"", "update t set a where b"),
        ("/*!80000 ALTER TABLE t COMMENT 'cut o", "80000 alter table t comment"),
    ],
)
def test_strings_and_comments_are_no_evidence(statement: str, words: str) -> None:
    assert words_of(statement) == set(words.split())
