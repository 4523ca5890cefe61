"""A statement explains other columns at a new server only if it is shown to have caused them."""

import pytest

from kingbus.mysql.rows.table_maps import TableMapColumn
from kingbus.mysql.statements.redefinitions import list_redefinitions
from kingbus.mysql.statements.statement import parse_statement_text
from kingbus.relay.source.choice.columns import ColumnDifference, may_have_caused, select_unexplained

TYPES = {"int": (3, 0, None), "big": (8, 0, None), "latin": (15, 20, 8), "utf": (15, 80, 45)}


def build_columns(text: str, *, has_names: bool) -> list[TableMapColumn]:
    return [
        TableMapColumn(
            type=TYPES[kind][0],
            type_metadata=TYPES[kind][1],
            collation=TYPES[kind][2],
            name=name if has_names else f"@{number}",
            has_logged_name=has_names,
        )
        for number, (name, kind) in enumerate(map(str.split, text.split(",")), 1)
    ]


WIDE, ADDED = "a big, s latin", "a int, s latin, c int"


@pytest.mark.parametrize(
    ("after", "statements", "with_names", "without_names"),
    [
        (WIDE, "ALTER TABLE T MODIFY A BIGINT", True, False),
        (WIDE, "ALTER TABLE t MODIFY s VARCHAR(20) NOT NULL", False, False),
        (WIDE, "ALTER TABLE u MODIFY a BIGINT", False, False),
        (WIDE, "CREATE INDEX i ON t (a)", False, False),
        (WIDE, "ALTER TABLE t ADD INDEX (a), COMMENT 'a', ENGINE=InnoDB, ALTER a SET DEFAULT 1", False, False),
        (WIDE, "ALTER TABLE t RENAME INDEX a TO b, DEFAULT CHARSET utf8mb4", False, False),
        (WIDE, "TRUNCATE TABLE t", False, False),
        (WIDE, "CREATE TABLE IF NOT EXISTS t (a BIGINT)", False, False),
        (WIDE, "CREATE TEMPORARY TABLE t (a BIGINT)", False, False),
        (WIDE, "CREATE TABLE u LIKE t", False, False),
        (WIDE, "CREATE TABLE t (a BIGINT)", True, True),
        (WIDE, "DROP TABLE u, t", True, True),
        (WIDE, "RENAME TABLE u TO v, _new TO t", True, True),
        (WIDE, "ALTER TABLE _new RENAME TO t", True, True),
        (WIDE, "ALTER TABLE t CONVERT TO CHARSET utf8mb4", False, False),
        ("a int, s utf", "ALTER TABLE t CONVERT TO CHARSET utf8mb4", True, True),
        (ADDED, "ALTER TABLE t ADD c INT", True, True),
        (ADDED, "ALTER TABLE t MODIFY a INT", False, False),
        (f"{ADDED}, d int", "ALTER TABLE t ADD c INT", False, False),
        ("c big, a int, s latin", "ALTER TABLE t ADD c BIGINT FIRST", True, False),
        (f"{WIDE}, c int", "ALTER TABLE t ADD c INT", False, False),
        (f"{WIDE}, c int", "ALTER TABLE t ADD c INT; ALTER TABLE t MODIFY a BIGINT", True, False),
        ("s latin, a int", "ALTER TABLE t MODIFY a INT AFTER s", True, False),
        ("b int, s latin", "ALTER TABLE t RENAME COLUMN a TO b", True, True),
        ("a int, b big, s latin", "ALTER TABLE t ADD b BIGINT AFTER a", True, False),
        ("s latin", "ALTER TABLE t DROP a", True, False),
    ],
)
def test_only_a_proven_cause_explains(after: str, statements: str, with_names: bool, without_names: bool) -> None:
    found = [each for text in statements.split(";") for each in list_redefinitions(parse_statement_text(text, "shop"))]
    for has_names, is_explained in ((True, with_names), (False, without_names)):
        old, new = (build_columns(each, has_names=has_names) for each in ("a int, s latin", after))
        assert bool(select_unexplained({"shop.t": ColumnDifference("", old, new)}, found)) != is_explained


@pytest.mark.parametrize(
    ("after", "statement", "with_names", "without_names"),
    [
        (WIDE, "ALTER TABLE t MODIFY a BIGINT", True, True),
        (WIDE, "ALTER TABLE t MODIFY s VARCHAR(20) NOT NULL", False, False),
        ("a big, s utf", "ALTER TABLE t MODIFY a BIGINT", False, False),
        (ADDED, "ALTER TABLE t MODIFY a INT COMMENT 'x'", False, False),
        ("s latin, a int", "ALTER TABLE t MODIFY a INT AFTER s", True, True),
        ("s latin, b big", "ALTER TABLE t DROP a, ADD b SERIAL", True, True),
        ("s utf", "ALTER TABLE t DROP a", False, False),
        ("s utf", "ALTER TABLE t DROP a, CONVERT TO CHARSET utf8mb4", True, True),
        (WIDE, "CREATE INDEX i ON t (a)", False, False),
        (ADDED, "CREATE INDEX i ON t (a)", False, False),
        ("c big, a int, s latin", "ALTER TABLE t ADD c BIGINT FIRST", True, True),
        (f"{WIDE}, c int", "ALTER TABLE t ADD c INT", False, False),
        (f"{WIDE}, c big", "ALTER TABLE t ADD c BIGINT", False, False),
        ("s latin", "ALTER TABLE t DROP a", True, True),
    ],
)
def test_a_relayed_statement_outdates_an_earlier_map(
    after: str, statement: str, with_names: bool, without_names: bool
) -> None:
    found = list_redefinitions(parse_statement_text(statement, "shop"))
    for has_names, is_possible in ((True, with_names), (False, without_names)):
        old, new = (build_columns(each, has_names=has_names) for each in ("a int, s latin", after))
        assert may_have_caused(found, ColumnDifference("", old, new), is_mariadb=False) == is_possible


@pytest.mark.parametrize("has_names", [True, False])
@pytest.mark.parametrize(
    ("statement", "is_mariadb", "is_possible"),
    [
        ("ALTER TABLE t ADD UNIQUE (s) USING HASH", True, True),
        ("CREATE UNIQUE INDEX i ON t (s)", True, True),
        ("DROP INDEX i ON t", True, True),
        ("CREATE INDEX i ON t (s)", True, False),
        ("ALTER TABLE t ADD UNIQUE (s) USING HASH", False, False),
    ],
)
def test_a_unique_key_explains_the_hidden_column_of_mariadb(
    statement: str, is_mariadb: bool, is_possible: bool, has_names: bool
) -> None:
    found = list_redefinitions(parse_statement_text(statement, "shop"))
    plain, hashed, wider = (
        build_columns(f"a int, s latin{more}", has_names=has_names) for more in ("", ", DB_ROW_HASH_1 big", ", c int")
    )
    for old, new in (plain, hashed), (hashed, plain):
        assert may_have_caused(found, ColumnDifference("", old, new), is_mariadb=is_mariadb) == is_possible
    assert not may_have_caused(found, ColumnDifference("", plain, wider), is_mariadb=is_mariadb)
