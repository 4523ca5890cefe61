"""What is taken for harmless must be harmless."""

from kingbus.recover.mistakes.programs import find_tables_in_program_writes, may_program_body_change_rows


def test_trigger_bodies_that_may_write_are_recognized() -> None:
    assert all(map(may_program_body_change_rows, (None, "CALL p", "SET NEW.a = next_id ()", "DO mine.now()")))
    assert may_program_body_change_rows("SET NEW.a = next_id /* why */ ()")
    assert may_program_body_change_rows("BEGIN SET @a = 'it's'; DELETE FROM t WHERE b = 'it's'; END")
    assert not may_program_body_change_rows("SET NEW.`update` = 1 /* delete */")
    assert not may_program_body_change_rows("SET NEW.updated = NOW()")


def test_trigger_analysis_returns_all_referenced_tables_or_none_if_uncertain() -> None:
    body = """BEGIN -- update a
        IF (OLD.x != NEW.x) THEN INSERT INTO b (x) VALUES (NOW()) ON DUPLICATE KEY UPDATE x = 1;
        ELSE DELETE FROM o.c WHERE x IN (SELECT x FROM d); END IF; END"""
    assert sorted(map(str, find_tables_in_program_writes(body, "s"))) == ["o.c", "s.b", "s.d"]
    for body in ("", "CALL p", "SET @a = f()", "UPDATE b SET x = f(1)", "DO NEXT VALUE FOR q"):
        assert find_tables_in_program_writes(body, "s") is None, body


def test_sequence_calls_and_ambiguously_quoted_statements_count_as_writes() -> None:
    assert may_program_body_change_rows("SET NEW.no = NEXT VALUE FOR s") and may_program_body_change_rows(
        "SET NEW.no = s.nextval"
    )
    hidden = "BEGIN INSERT INTO a VALUES ('it's -- x'); INSERT INTO b VALUES (1); END"
    assert find_tables_in_program_writes(hidden, "s") is None


def test_trigger_analysis_gives_up_on_a_statement_with_thousands_of_keywords():
    assert find_tables_in_program_writes("UPDATE a SET b = '" + "UPDATE a " * 5000 + "'", "s") is None
    assert find_tables_in_program_writes("UPDATE a " * 5000, "s") is None
    assert find_tables_in_program_writes("UPDATE a SET b = 1; " * 100, "s")
