"""What is taken for harmless must be harmless, whatever a statement's names, comments or length."""

import pytest

from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.reader import NO_BACKSLASH_ESCAPES, TOKENS_MAX
from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text, select_tables_read_by_statement

T = QualifiedTableName("shop", "t")
COLUMNS = "".join(f"ADD line_{number} VARCHAR(100), " for number in range(100))


@pytest.mark.parametrize(
    ("clauses", "alters"),
    [
        ("ADD INDEX (a)", False),
        ("add unique key `k 1` (a(10), b), DROP INDEX old, LOCK=NONE", False),
        ("ADD PARTITION (PARTITION p VALUES LESS THAN ('2030-01-01'))", False),
        pytest.param("ADD INDEX (a), " * 200 + "DROP KEY k", False, id="many indexes"),
        ("ADD INDEX (a) COMMENT ', DROP b' -- , DROP c", False),
        ("ADD INDEX (a), MODIFY b INT AFTER c", True),
        ("ADD INDEX (a) /*!50700 , DROP b */", True),
        ("ADD keyword VARCHAR(9)", True),
        ("DROP PARTITION p", True),
        ("REORGANIZE PARTITION p, q INTO (PARTITION `r` VALUES LESS THAN (9))", False),
        ("REORGANIZE PARTITION p INTO (PARTITION p VALUES IN (1))", True),
        ("FORCE", True),
    ],
)
def test_alter_table_clauses_are_classified_by_their_possible_effect_on_the_table(clauses: str, alters: bool) -> None:
    assert parse_statement_text(f"ALTER TABLE shop.`t` {clauses}", "").may_run_ddl_on_table(T) == alters


@pytest.mark.parametrize(
    ("text", "effect"),
    [
        ("UPDATE user SET mail = ''", StatementEffect.WRITES),
        ("insert role values (1)", StatementEffect.WRITES),
        ("TRUNCATE user", StatementEffect.EMPTIES),
        ("# why\nTRUNCATE t", StatementEffect.EMPTIES),
        ("SET STATEMENT a=1 FOR TRUNCATE t", StatementEffect.EMPTIES),
        ("DROP TABLE user", StatementEffect.ALTERS),
        ("/* create */ ALTER TABLE t FORCE", StatementEffect.ALTERS),
        ("ALTER IGNORE TABLE t ADD UNIQUE (a)", StatementEffect.ALTERS),
        ("CREATE OR REPLACE TABLE t (a INT)", StatementEffect.ALTERS),
        ("CREATE /* */ OR # \n REPLACE SCHEMA shop", StatementEffect.ALTERS),
        ("CREATE OR REPLACE SEQUENCE t", StatementEffect.ALTERS),
        ("CREATE INDEX i ON t (a)", StatementEffect.DEFINES),
        ("/*!50003 DROP TRIGGER g */", StatementEffect.DEFINES),
        ("DROP /*!40005 TEMPORARY */ TABLE t", StatementEffect.DEFINES),
        ("CREATE PROCEDURE p() BEGIN DROP TABLE t; DO 1; END", StatementEffect.DEFINES),
        ("analyze table t", StatementEffect.ADMINISTERS),
        ("ALTER USER a IDENTIFIED BY 'b'", StatementEffect.ADMINISTERS),
        ("SET PASSWORD FOR a = 'b'", StatementEffect.ADMINISTERS),
        ("GRANT SELECT ON t TO a", StatementEffect.ADMINISTERS),
        ("ROLLBACK TO a", StatementEffect.NONE),
        ("SELECT `shop`.`f`()", StatementEffect.CALLS),
        ("ALTER TABLE t ADD KEY (a) /*M! , DROP b */", StatementEffect.ALTERS),
        ("DROP TABLE", StatementEffect.UNREADABLE),
        ("UPDATE [t] SET a = 1", StatementEffect.UNREADABLE),
        ("ALTER TABLE u COMMENT 'cut off", StatementEffect.UNREADABLE),
    ],
)
def test_each_statement_is_classified_by_its_effect(text: str, effect: StatementEffect) -> None:
    assert parse_statement_text(text, "shop").effect is effect


def test_unparsable_statement_is_assumed_to_alter_any_table() -> None:
    statement = parse_statement_text("ALTER TABLE other.u COMMENT 'cut off", "")
    assert statement.may_run_ddl_on_table(T)
    assert statement.may_drop_constraint


def test_a_huge_truncated_insert_is_classified_by_its_beginning() -> None:
    found = parse_statement_text("INSERT INTO t VALUES " + "(1)," * TOKENS_MAX + "('cut", "shop")
    assert (found.effect, found.tables) == (StatementEffect.WRITES, (T,))


@pytest.mark.parametrize(
    ("clause", "drops"),
    [("DROP FOREIGN KEY k", True), ("DROP /* it */ CONSTRAINT k", True), ("COMMENT 'DROP FOREIGN KEY k'", False)],
)
def test_dropped_constraint_is_detected_at_the_end_of_a_long_alter_table(clause: str, drops: bool) -> None:
    assert parse_statement_text(f"ALTER TABLE t {COLUMNS}{clause}", "shop").may_drop_constraint == drops


def test_no_backslash_escapes_mode_changes_where_a_string_literal_ends() -> None:
    text = r"ALTER TABLE u COMMENT 'c:\', RENAME t -- '"
    assert not parse_statement_text(text, "shop").may_run_ddl_on_table(T)
    assert parse_statement_text(text, "shop", sql_mode=NO_BACKSLASH_ESCAPES).may_run_ddl_on_table(T)


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("INSERT INTO x SELECT * FROM shop.`a` JOIN b USING (c)", "a b"),
        ("INSERT INTO x SELECT c, 1 FROM /* */ A y, (SELECT 1) z, b ORDER BY 1, c", "a b"),
        ("UPDATE x SET c = (SELECT 1 FROM (a, b))", "a b"),
        ("INSERT INTO x SELECT 1 FROM a returning, b window, c", "a b c"),
        ("CREATE TABLE x LIKE c", "c"),
        ("CREATE TABLE other.a AS TABLE b", "b"),
        ("INSERT INTO x TABLE a", "a"),
        ("INSERT INTO x SELECT 1 FROM {OJ a LEFT JOIN b ON 1}", "a b"),
        ("INSERT INTO x VALUES (1), ((SELECT 1 FROM c))", "c"),
        ("CREATE PROCEDURE p() BEGIN DO 1; DELETE FROM a_log; DELETE FROM b; END", "b"),
        pytest.param("INSERT INTO x VALUES ('from a')" + ",(1)" * TOKENS_MAX, "", id="bulk"),
        ("INSERT INTO x VALUES ('from a') -- join b", ""),
        ("INSERT x SET y = 'from c", "c"),
    ],
)
def test_the_tables_that_a_statement_reads_are_found(text: str, names: str) -> None:
    assert select_tables_read_by_statement({"a", "b", "c"}, text) == set(names.split())


def test_statement_with_a_sql_mode_override_is_parsed_under_every_possible_mode() -> None:
    text = r"SET STATEMENT sql_mode='' FOR ALTER TABLE u COMMENT 'c:\', RENAME t -- '"
    assert parse_statement_text(text, "shop").may_run_ddl_on_table(T)
