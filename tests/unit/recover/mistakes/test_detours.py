"""Later statements that may reach the mistake's table without naming it count as unread."""

import io
from collections.abc import Sequence
from typing import Any

import pytest

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.mistakes import UnwantedTableChanges, UnwantedTransactions
from kingbus.recover.mistakes.table_structures import SchemaReader
from tests.support.changes import query

OWN = QualifiedTableName("shop", "t")
GRANTS = Grants(lines=("GRANT SELECT, TRIGGER ON `shop`.* TO u", "GRANT SELECT ON `crm`.* TO u"))
TYPES = {"vw": "VIEW", **dict.fromkeys(("o", "fires", "stamps"), "BASE TABLE")}
TRIGGERS = {"fires": "DELETE FROM t", "stamps": "SET NEW.a = NOW()"}
FUNCTIONS = {"writes": "BEGIN DELETE FROM t; RETURN 1; END", "adds": "RETURN a + 1", "shut": None}


def ask(text: str, names: Sequence[Any]) -> list[tuple[Any, ...]]:
    if not names or names[0] == "hidden":
        return []
    name = names[1]
    if "information_schema.triggers" in text:
        return [("g", "UPDATE", TRIGGERS[name], 0)] if name in TRIGGERS else []
    if "information_schema.routines" in text:
        return [(FUNCTIONS[name],)] if name in FUNCTIONS else []
    return [(*names, TYPES[name])] if name in TYPES else []


def unread_after(log: str, *, turn: int = 1) -> str:
    mistake = UnwantedTransactions(io.BytesIO())
    mistake.uses[OWN] = UnwantedTableChanges(turn=turn)
    later = LaterChangeCollector(mistake, ())
    later.cutter.has_checksums = False
    for text in log.split("; "):
        body = query(text)
        size = EVENT_HEADER_BYTES + len(body)
        head = EventHeader(timestamp=0, type=EventType.QUERY, server_id=1, size=size, log_pos=0, flags=0)
        later.cutter.feed(head.encode() + body)
    later.mark_indirectly_written_tables(SchemaReader(ask, GRANTS, is_mariadb=True))
    return later.unread.get(OWN, "")


@pytest.mark.parametrize(
    ("log", "reason"),
    [
        ("DELETE FROM vw", "writes to shop.vw, which is a view"),
        ("INSERT o SELECT * FROM vw", "reads shop.vw, which is a view"),
        ("UPDATE fires SET a = 1", "trigger g"),
        ("UPDATE o SET a = writes()", "calls shop.writes"),
        ("UPDATE o SET a = shut()", "calls shop.shut"),
        ("UPDATE o SET a = hidden.adds(1)", "calls hidden.adds"),
        ("UPDATE crm.o SET a = 1", "without TRIGGER ON `crm`.`o`"),
        ("UPDATE hidden.o SET a = 1", "without SELECT"),
        ("DELETE FROM gone; DROP VIEW gone", "dropped"),
        ("DELETE FROM o; RENAME TABLE o TO fires, n TO o", "renamed"),
        ("DELETE FROM o; DROP TRIGGER g", "lost a trigger"),
        ("UPDATE o SET a = adds(1); DROP FUNCTION adds", "dropped"),
        (
            (
                "CREATE TABLE n (a INT); CREATE TRIGGER g AFTER DELETE ON n FOR EACH ROW CALL p; "
                "DELETE FROM n; DROP TABLE n"
            ),
            "dropped",
        ),
        ("UPDATE\xa0t\xa0SET a = 9", "logged as statements"),
    ],
)
def test_undo_reports_later_statements_that_may_have_changed_the_table_indirectly(log: str, reason: str) -> None:
    assert reason in unread_after(log)
    assert not unread_after(log, turn=2)  # before the mistake came to this table


@pytest.mark.parametrize(
    "log",
    [
        "INSERT INTO o (a) VALUES (NOW()); ALTER TABLE o ADD b INT; TRUNCATE o",
        "INSERT INTO o SELECT EXTRACT(DAY FROM a) FROM t JOIN fires",
        "UPDATE stamps SET a = adds(1)",
        "DROP TRIGGER g; DROP VIEW o; DELETE FROM o",
        "CREATE TEMPORARY TABLE n (a INT); DELETE FROM n; DROP TEMPORARY TABLE n",
        "CREATE TABLE hidden.n (a INT); DELETE FROM hidden.n; DROP TABLE hidden.n",
    ],
)
def test_undo_ignores_later_statements_on_unrelated_tables(log: str) -> None:
    assert not unread_after(log)
