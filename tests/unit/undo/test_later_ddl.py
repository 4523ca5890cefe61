"""Only DDL that leaves columns and rows alone lets an undo go on."""

import pytest

from kingbus.undo.hazards import may_alter


@pytest.mark.parametrize(
    ("clauses", "alters"),
    [
        ("ADD INDEX (a)", False),
        ("add unique key `k 1` (a(10), b), DROP INDEX old, LOCK=NONE", False),
        ("ADD PARTITION (PARTITION p VALUES LESS THAN ('2030-01-01'))", False),
        ("ADD INDEX (a), MODIFY b INT AFTER c", True),
        ("ADD INDEX (a) /*!50700 , DROP b */", True),
        ("ADD keyword VARCHAR(9)", True),
        ("DROP PARTITION p", True),
    ],
)
def test_alter_table(clauses: str, alters: bool) -> None:
    assert may_alter(f"ALTER TABLE shop.`t` {clauses}") == alters
