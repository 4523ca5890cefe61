"""What is taken for harmless must be harmless."""

from kingbus.statements.statement import Table
from kingbus.undo.hazards import may_alter
from kingbus.undo.shapes import is_granted, may_write


def test_later_ddl() -> None:
    for text in ("/* create */ ALTER TABLE t FORCE", "CREATE OR REPLACE TABLE t", "TRUNCATE t", ""):
        assert may_alter(text)
    for text in ("analyze table t", "CREATE INDEX i ON t (a)", "/*!50003 DROP TRIGGER g */"):
        assert not may_alter(text)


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
