"""Every call that may be of a stored function is found, and ordinary SQL has none."""

import pytest

from kingbus.mysql.statements.reach import ReferencedObjects, find_referenced_objects
from kingbus.mysql.statements.reader import TOKENS_MAX
from kingbus.mysql.statements.statement import parse_statement_text
from tests.support.spelling import SPELLINGS

ROWS = "INSERT INTO o VALUES " + "(1,'a')," * (TOKENS_MAX // 5)


def reach(text: str) -> ReferencedObjects:
    return find_referenced_objects(parse_statement_text(text, "s"))


@pytest.mark.parametrize(
    ("text", "called"),
    [
        ("UPDATE o SET v=f()", "s.f"),
        ("INSERT INTO o VALUES(5,x.f())", "x.f"),
        ("INSERT o (a) VALUES (1), (CONCAT(`x` . `f` /* why */ (1)))", "x.f"),
        ("INSERT o VALUES (1) ON DUPLICATE KEY UPDATE a = f -- why,\n(1)", "s.f"),
        ("DELETE FROM o WHERE s.concat(a)", "s.concat"),
        ("DELETE FROM o WHERE a < now ()", "s.now"),
        ("REPLACE o SET a = nextval('o')", "s.nextval"),
        ("LOAD DATA INFILE 'x' INTO TABLE o (@a) SET a = f(@a)", "s.f"),
        ("CREATE TABLE n (a CHAR(1), KEY k (a)) SELECT f() a", "s.f"),
        ("CREATE TABLE n (a INT) AS VALUES (f())", "s.f"),
        ("INSERT INTO s.o(a, b) VALUE (NOW(), 'f()') /* g() */", ""),
        ("INSERT o PARTITION (p) (a) VALUES (1) AS new(b) ON DUPLICATE KEY UPDATE a = b", ""),
        ("UPDATE o USE INDEX (i) SET a = CAST(b AS DECIMAL(9, 2)) WHERE c IN (1) OR (d)", ""),
        ("UPDATE o SET a = NAME_CONST('a', 1) WHERE MATCH (b) AGAINST ('c')", ""),
        ("LOAD DATA INFILE 'x' INTO TABLE o CHARACTER SET utf8 (a, b)", ""),
        ("CREATE TABLE n (a INT, KEY k (a)) PARTITION BY LIST (a) (PARTITION p VALUES IN (1))", ""),
    ],
)
def test_function_calls_in_a_statement_are_found_in_any_spelling(text: str, called: str) -> None:
    for spell in SPELLINGS:
        found = reach(spell(text))
        assert (" ".join(map(str, found.possible_stored_functions)), found.is_incomplete) == (called, False)


def test_tables_that_a_statement_reads_are_qualified_with_their_schema() -> None:
    found = reach("INSERT o VALUES (1), (2,(SELECT a FROM x.v JOIN w))")
    assert list(map(str, found.tables_read)) == ["x.v", "s.w"]


def test_function_call_detection_is_accurate_in_very_long_inserts() -> None:
    assert reach(ROWS + "(2,'b')") == reach(ROWS + "(2,NOW())") == ReferencedObjects()
    assert reach(ROWS + "(2,f())").possible_stored_functions


def test_an_unparsable_statement_is_assumed_to_call_functions() -> None:
    assert reach("INSERT o VALUES ('cut off, f(").is_incomplete
