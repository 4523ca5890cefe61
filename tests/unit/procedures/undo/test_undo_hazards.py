"""What is taken for harmless must be harmless."""

from kingbus.statements.programs import may_write


def test_triggers() -> None:
    assert all(map(may_write, (None, "CALL p", "SET NEW.a = next_id ()", "DO mine.now()")))
    assert may_write("SET NEW.a = next_id /* why */ ()")
    assert may_write("BEGIN SET @a = 'it's'; DELETE FROM t WHERE b = 'it's'; END")
    assert not may_write("SET NEW.`update` = 1 /* delete */")
    assert not may_write("SET NEW.updated = NOW()")
