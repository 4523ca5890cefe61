"""Statements get the relay's values, and their columns keep their names."""

import pytest

from kingbus.relay.replicas.proxy.source_statements import rewrite_statement_for_source


def words(sql: bytes) -> bytes:
    found = rewrite_statement_for_source(
        sql, variable=lambda _: "V", source_names={"a.102000001": "a.000001"}, may_replicate=True
    )
    return b" ".join(found.split())


@pytest.mark.parametrize(
    ("sql", "wanted"),
    [
        (b"SELECT @@gtid_purged", b"SELECT V AS `@@gtid_purged`"),
        (b"SELECT @@gtid_mode m, @@gtid_mode AS `n`", b"SELECT V m, V AS `n`"),
        (b"SELECT ALL f(1, @@gtid_mode);", b"SELECT ALL f(1, V ) AS `f(1, @@gtid_mode)` ;"),
        (b"SELECT @@gtid_mode LIKE 'O%'", b"SELECT V LIKE 'O%' AS `@@gtid_mode LIKE 'O%'`"),
        (b"SELECT '\xff', a FROM t WHERE @@gtid_mode", b"SELECT '\xff', a FROM t WHERE V"),
        (b"SET @@gtid_mode = 1, @a = @@gtid_mode", b"SET @@gtid_mode = 1, @a = V"),
        (b"DO BINLOG_GTID_POS('a.102000001', 4)", b"DO BINLOG_GTID_POS( CONVERT('a.000001' USING ascii) , 4)"),
    ],
)
def test_forwarded_statements_that_match_a_rewrite_rule_are_rewritten(sql: bytes, wanted: bytes) -> None:
    assert words(sql) == wanted


@pytest.mark.parametrize(
    "sql",
    [
        b"SELECT '@@gtid_purged' /* @@gtid_mode */",
        b"SELECT @@gtid_mode, 'unclosed",
        b"CREATE PROCEDURE p() SELECT @@gtid_purged",
        b"SELECT information_schema, user_privileges FROM t",
        b"SET STATEMENT a = 1 FOR CREATE VIEW v AS SELECT @@gtid_mode",
        b"SELECT * FROM shop.user_privileges",
    ],
)
def test_forwarded_statements_that_match_no_rewrite_rule_are_unchanged(sql: bytes) -> None:
    assert words(sql) == sql
