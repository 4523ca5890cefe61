"""One corpus of statements, on which search, filter, recovery and undo must agree.

Each statement is about `shop.NAME` or leaves it alone, however it is spelled.
"""

import io
import itertools
from collections.abc import Iterator
from struct import pack
from typing import NamedTuple

import pytest

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.statements.reader import ANSI_QUOTES, MSSQL_SQL_MODE, NO_BACKSLASH_ESCAPES, UTF8MB4_COLLATION_ID
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.mistakes import UnwantedTableChanges, UnwantedTransactions
from kingbus.recover.mistakes.log.timeline import DdlStatementReader, DdlTimeline
from kingbus.recover.plan.dependence import DependencyTracer
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.descriptions import TableMapCache, TransactionSummary
from kingbus.relay.filtering.statements import FilterAction, decide_on_statement
from tests.support.spelling import KEYWORDS, SPELLINGS

# {t} is the table, {u} another one, and {s} a string that ends only in the statement's mode.
CHANGES = """\
INSERT INTO {t} VALUES ({s})
REPLACE {t} SET a = {s}
UPDATE {t} SET a = {s}
UPDATE {u} JOIN {t} ON b = {s} SET a = 1
UPDATE {u} JOIN v ON returning = {s} JOIN {t} SET a = 1
UPDATE {u}, ((SELECT {s}) UNION (SELECT 2) LIMIT 1) d, {t} SET a = 1
DELETE FROM {t} WHERE a = {s}
TRUNCATE {t}
DROP TABLE IF EXISTS {u}, shop.{t}
RENAME TABLE {u} TO x, {t} TO {u}
ALTER TABLE {t} {long}DROP a
ALTER TABLE {u} COMMENT {s}, {long}RENAME {t}
ALTER TABLE other.{u} EXCHANGE PARTITION p WITH TABLE shop.{t}
CREATE OR REPLACE TABLE {t} (a INT COMMENT {s})
CREATE OR REPLACE SEQUENCE {t}
DROP DATABASE shop
SET STATEMENT lock_wait_timeout = 1 FOR TRUNCATE TABLE {t}"""
MAY_CHANGE = """\
SELECT `shop`.`f`({s})
DO f()
CALL p()
ALTER TABLE other.{u} COMMENT 'cut off
TRUNCATE TABLE \xa0shop.{t}
TRUNCATE shop.\xa0{t}
UPDATE\xa0{t}\xa0SET a = 9
CREATE NOVELTY {u}
NOVELTY {u}"""
LEAVES_ALONE = """\
TRUNCATE other.{t}
DROP TABLE {u}
ALTER TABLE {u} {long}ADD {t} INT COMMENT {s}
ALTER TABLE {u} RENAME COLUMN a TO {t}
DROP DATABASE {t}
DROP USER {t}
GRANT SELECT ON {u} TO {t}
DROP EVENT {t}"""
LONG = "ADD INDEX (a), " * 70


class Mode(NamedTuple):
    sql_mode: int
    quoted: str
    string: str


MODES = (
    Mode(0, "{}", r'''"a\", DROP b"'''),
    Mode(0, "`{}`", r"'a\', DROP b'"),
    Mode(ANSI_QUOTES, '"{}"', "'a\"'"),
    Mode(NO_BACKSLASH_ESCAPES, "{}", r"'c:\'"),
    Mode(MSSQL_SQL_MODE | ANSI_QUOTES, "[{}]", "'['"),
)


def query(text: str, sql_mode: int = 0) -> bytes:
    status = pack("<BQBHHH", 1, sql_mode, 4, UTF8MB4_COLLATION_ID, UTF8MB4_COLLATION_ID, UTF8MB4_COLLATION_ID)
    body = pack("<IIBHH", 1, 0, 4, 0, len(status)) + status + b"shop\0" + text.encode()
    size = 19 + len(body)
    head = EventHeader(timestamp=0, type=EventType.QUERY, server_id=1, size=size, log_pos=0, flags=0)
    return head.encode() + body


def search_finds(table: QualifiedTableName, event: bytes) -> bool:
    description = TransactionSummary(TableMapCache(), SearchCriteria(tables=(table,)))
    description.add_event(event)
    return description.matches_search_criteria


def filter_heeds(table: QualifiedTableName, text: str, sql_mode: int) -> bool:
    patterns = TablePatterns.parse(str(table))
    ruling = decide_on_statement(
        text.encode(), database="shop", patterns=patterns, sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID
    )
    return ruling.action is not FilterAction.DROP


def recovery_warns(table: QualifiedTableName, event: bytes) -> bool:
    tracer = DependencyTracer()
    tracer.begin_transaction(left_out="0-1-1")
    tracer.trace_event(query(f"DROP TABLE `{table.name}`"))
    later = tracer.begin_transaction()
    tracer.trace_event(event)
    return bool(later.certainty)


def undo_heeds(table: QualifiedTableName, event: bytes) -> bool:
    mistake, ddl = UnwantedTransactions(io.BytesIO()), DdlStatementReader([{"gtid": "0-1-2"}])
    mistake.uses[table] = UnwantedTableChanges(turn=1)
    later = LaterChangeCollector(mistake, ())
    later.cutter.has_checksums = False
    later.cutter.feed(event)
    ddl.begin_transaction("0-1-2", has_checksums=False)
    ddl.feed(event)
    history = DdlTimeline(ddl.logged).schema_history(table, 0)
    return table in later.unread or bool(history.steps)


def spelled(template: str) -> Iterator[tuple[QualifiedTableName, str, int]]:
    """Yield the statement in each mode and spelling, with the table's name going round."""
    names = itertools.cycle(KEYWORDS)
    for mode, spell in itertools.product(MODES, SPELLINGS):
        name = next(names)
        own, other = mode.quoted.format(name), mode.quoted.format("u")
        text = template.format(t=own, u=other, s=mode.string, long=LONG)
        yield QualifiedTableName("shop", name), spell(text), mode.sql_mode


@pytest.mark.parametrize(
    ("template", "matters"),
    [
        *((line, True) for line in f"{CHANGES}\n{MAY_CHANGE}".splitlines()),
        *((line, False) for line in LEAVES_ALONE.splitlines()),
    ],
)
def test_search_filter_recovery_and_undo_agree_on_which_statements_affect_a_table(template: str, matters: bool) -> None:
    for table, text, sql_mode in spelled(template):
        event = query(text, sql_mode)
        answers = {
            "search": search_finds(table, event),
            "filter": filter_heeds(table, text, sql_mode),
            "recovery": recovery_warns(table, event),
            "undo": undo_heeds(table, event),
        }
        assert answers == dict.fromkeys(answers, matters), (text, sql_mode)
