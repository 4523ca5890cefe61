"""What is taken for harmless must be harmless."""

from kingbus.procedures.undo.shapes import may_write


def test_triggers() -> None:
    assert all(map(may_write, (None, "CALL p", "SET NEW.a = next_id ()", "DO mine.now()")))
    assert not may_write("SET NEW.updated = NOW()")
