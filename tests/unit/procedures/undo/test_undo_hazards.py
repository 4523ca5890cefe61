"""What is taken for harmless must be harmless."""

from kingbus.procedures.undo.shapes import is_granted, may_write
from kingbus.statements.statement import Table


def test_triggers() -> None:
    assert all(map(may_write, (None, "CALL p", "SET NEW.a = next_id ()", "DO mine.now()")))
    assert not may_write("SET NEW.updated = NOW()")


def test_grants() -> None:
    def allow(*lines: str) -> bool:
        return is_granted(lines, "TRIGGER", Table("my_shop", "t"))

    everything = "GRANT ALL PRIVILEGES ON *.* TO u"
    assert allow(everything)
    assert allow(r"GRANT SELECT, TRIGGER ON `my\_%`.* TO u")
    assert not allow("GRANT SELECT ON *.* TO u", "GRANT TRIGGER ON `my_shop`.`other` TO u")
    assert not allow(everything, "REVOKE TRIGGER ON `my_shop`.* FROM u")
