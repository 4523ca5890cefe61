"""What is taken for harmless must be harmless."""

from kingbus.statements.programs import may_write, tables_used


def test_trigger_bodies_that_may_write_are_recognized() -> None:
    assert all(map(may_write, (None, "CALL p", "SET NEW.a = next_id ()", "DO mine.now()")))
    assert may_write("SET NEW.a = next_id /* why */ ()")
    assert may_write("BEGIN SET @a = 'it's'; DELETE FROM t WHERE b = 'it's'; END")
    assert not may_write("SET NEW.`update` = 1 /* delete */")
    assert not may_write("SET NEW.updated = NOW()")


def test_trigger_analysis_returns_all_referenced_tables_or_none_if_uncertain() -> None:
    body = """BEGIN -- update a
        IF (OLD.x != NEW.x) THEN INSERT INTO b (x) VALUES (NOW()) ON DUPLICATE KEY UPDATE x = 1;
        ELSE DELETE FROM o.c WHERE x IN (SELECT x FROM d); END IF; END"""
    assert sorted(map(str, tables_used(body, "s"))) == ["o.c", "s.b", "s.d"]
    for body in ("", "CALL p", "SET @a = f()", "UPDATE b SET x = f(1)", "DO NEXT VALUE FOR q"):
        assert tables_used(body, "s") is None, body


def test_sequence_calls_and_ambiguously_quoted_statements_count_as_writes() -> None:
    assert may_write("SET NEW.no = NEXT VALUE FOR s") and may_write("SET NEW.no = s.nextval")
    hidden = "BEGIN INSERT INTO a VALUES ('it's -- x'); INSERT INTO b VALUES (1); END"
    assert tables_used(hidden, "s") is None


def test_trigger_analysis_gives_up_on_a_statement_with_thousands_of_keywords():
    assert tables_used("UPDATE a SET b = '" + "UPDATE a " * 5000 + "'", "s") is None
    assert tables_used("UPDATE a " * 5000, "s") is None
    assert tables_used("UPDATE a SET b = 1; " * 100, "s")
