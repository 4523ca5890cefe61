"""The grammar of what clients send."""

import time
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.conditions import LikePattern, apply_sql_operator
from kingbus.relay.sql.statements import (
    DoStatement,
    KillStatement,
    NoOpStatement,
    PurgeBinaryLogsStatement,
    SetStatement,
    ShowStatement,
    TransactionControlStatement,
    UnsupportedAdminStatement,
    UseStatement,
    parse_sql_statement,
)
from kingbus.relay.sql.syntax_tree import FunctionCall, Literal, SelectStatement, SystemVariable, UserVariable


def code(sql: str) -> int:
    with pytest.raises(MySQLError) as caught:
        parse_sql_statement(sql)
    return caught.value.code


def outcome(sql: str) -> int:
    """The error's number, or 0 for a statement."""
    try:
        parse_sql_statement(sql)
    except MySQLError as error:
        return error.code
    return 0


def test_select_columns_are_labelled_by_their_text_or_alias() -> None:
    """Names of columns are the text as written, or what AS says, or a bare alias."""
    statement = parse_sql_statement("SELECT @@GLOBAL.SERVER_ID, @a AS `b c`, 'x' 'y', version() v LIMIT 1;")

    assert isinstance(statement, SelectStatement)
    labels = [label for _, label in statement.items]
    assert labels == ["@@GLOBAL.SERVER_ID", "b c", "y", "v"]
    assert statement.items[0][0] == SystemVariable("global", "server_id")
    assert statement.items[1][0] == UserVariable("a")
    assert statement.limit == 1


@pytest.mark.parametrize(
    "sql",
    [
        "/* mysql-connector-j-9 */SELECT 1",
        "SELECT 1 -- to the end",
        "SELECT # to the end\n 1",
        "SELECT/**/1",
        "/*!40100 SELECT */ 1",
        "SELECT 1 FROM DUAL;",
        "select 0x1",
    ],
)
def test_comments_are_skipped_and_conditional_comments_are_parsed(sql: str) -> None:
    """Comments are skipped, conditional ones are read."""
    statement = parse_sql_statement(sql)

    assert isinstance(statement, SelectStatement)
    assert statement.items[0][0] == Literal(1)


@pytest.mark.parametrize(
    ("sql", "value"),
    [
        ("'it''s'", "it's"),
        (r"'it\'s'", "it's"),
        (r"'a\\'", "a\\"),
        (r"'\n\0'", "\n\0"),
        (r"'50\%'", r"50\%"),
        ('"a""b"', 'a"b'),
        ("_utf8mb4'ä'", "ä"),
        ("-5", -5),
        ("1.50", Decimal("1.50")),
        ("18446744073709551615", 2**64 - 1),
        ("NULL", None),
        ("TRUE", 1),
    ],
)
def test_string_number_null_and_boolean_literals_are_parsed(sql: str, value: object) -> None:
    """Strings with either quote and all escapes, numbers, NULL and truth."""
    assert parse_sql_statement(f"SELECT {sql}").items[0][0] == Literal(value)


@given(st.text(max_size=30))
def test_any_quoted_string_literal_is_parsed_unchanged(text: str) -> None:
    """A quoted text is read back as it was, whatever is in it."""
    quoted = text.replace("\\", "\\\\").replace("'", "''")

    assert parse_sql_statement(f"SET @a = '{quoted}'").assignments[0].value == Literal(text.replace("\\", "\\"))


def test_set_parses_user_session_and_global_assignments() -> None:
    """User, session and global variables, in one statement or several, by every spelling."""
    statement = parse_sql_statement("SET @a := 1, @@session.autocommit=0, SESSION sql_mode='', GLOBAL x=1, @@y=2, Z=3")

    assert isinstance(statement, SetStatement)
    assert [(found.scope, found.name) for found in statement.assignments] == [
        ("user", "a"),
        ("session", "autocommit"),
        ("session", "sql_mode"),
        ("global", "x"),
        ("session", "y"),
        ("session", "z"),
    ]
    assert parse_sql_statement("SET NAMES 'utf8mb4' COLLATE utf8mb4_bin").assignments[0].scope == "names"
    assert parse_sql_statement("SET CHARACTER SET utf8").assignments[0].scope == "names"
    assert parse_sql_statement("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED") == SetStatement(assignments=())


def test_mariadb_set_statement_prefix_is_parsed_and_ignored():
    """MariaDB's connectors send them with a query that has a timeout or a limit."""
    plain = parse_sql_statement("SELECT 1")
    assert parse_sql_statement("SET STATEMENT max_statement_time=1.5, SQL_SELECT_LIMIT=9 FOR SELECT 1") == plain
    for wrong, code in (("max_statement_time=1", 1064), ("a=1 FOR SET STATEMENT a=1 FOR DO 1", 1235)):
        with pytest.raises(MySQLError) as error:
            parse_sql_statement(f"SET STATEMENT {wrong}")
        assert error.value.code == code


@pytest.mark.parametrize(
    ("sql", "statement"),
    [
        ("SHOW MASTER STATUS", ShowStatement(show_kind="binary log status", uses_master_slave_terms=True)),
        ("SHOW BINARY LOG STATUS", ShowStatement(show_kind="binary log status")),
        ("show binlog status", ShowStatement(show_kind="binary log status")),
        ("SHOW BINARY LOGS", ShowStatement(show_kind="binary logs")),
        ("SHOW MASTER LOGS;", ShowStatement(show_kind="binary logs", uses_master_slave_terms=True)),
        ("SHOW SLAVE HOSTS", ShowStatement(show_kind="replicas", uses_master_slave_terms=True)),
        ("SHOW REPLICA STATUS FOR CHANNEL 'x'", ShowStatement(show_kind="replica status", channel="x")),
        ("SHOW FULL PROCESSLIST", ShowStatement(show_kind="full processlist")),
        ("SHOW GRANTS FOR CURRENT_USER()", ShowStatement(show_kind="grants")),
        ("SHOW GRANTS FOR 'repl'@'%'", ShowStatement(show_kind="grants", user="repl")),
        ("SHOW WARNINGS LIMIT 5", ShowStatement(show_kind="warnings", limit=5)),
        ("SHOW ERRORS", ShowStatement(show_kind="errors")),
        ("SHOW COLLATION LIKE 'utf8%'", ShowStatement(show_kind="collation", pattern="utf8%")),
        ("SHOW CHARACTER SET", ShowStatement(show_kind="character set")),
        ("SHOW CHARSET LIKE 'x'", ShowStatement(show_kind="character set", pattern="x")),
        ("SHOW STORAGE ENGINES", ShowStatement(show_kind="engines")),
        ("SHOW PLUGINS", ShowStatement(show_kind="plugins")),
        ("SHOW TABLES", ShowStatement(show_kind="tables")),
        ("SHOW FULL TABLES IN `a b` LIKE 't%'", ShowStatement(show_kind="full tables", database="a b", pattern="t%")),
        ("DO 1, @@version AS x", DoStatement(expressions=(Literal(1), SystemVariable("", "version")))),
        (
            "SHOW BINLOG EVENTS IN 'f' FROM 120 LIMIT 2, 3",
            ShowStatement(show_kind="binlog events", file="f", position=120, offset=2, limit=3),
        ),
        (
            "SHOW GLOBAL VARIABLES LIKE 'BINLOG_CHECKSUM'",
            ShowStatement(show_kind="variables", scope="global", pattern="BINLOG_CHECKSUM"),
        ),
        ("SHOW SESSION STATUS", ShowStatement(show_kind="status", scope="session")),
        ("KILL 16", KillStatement(thread_id=16, query_only=False)),
        ("KILL CONNECTION 16", KillStatement(thread_id=16, query_only=False)),
        ("KILL QUERY 16;", KillStatement(thread_id=16, query_only=True)),
        ("USE `mysql`", UseStatement(database="mysql")),
        ("BEGIN", TransactionControlStatement(leaves_transaction_open=True)),
        ("START TRANSACTION READ ONLY", TransactionControlStatement(leaves_transaction_open=True)),
        ("COMMIT WORK AND NO CHAIN", TransactionControlStatement(leaves_transaction_open=False)),
        ("ROLLBACK AND CHAIN", TransactionControlStatement(leaves_transaction_open=True)),
        ("ROLLBACK TO SAVEPOINT x", NoOpStatement()),
        ("RELEASE SAVEPOINT x", NoOpStatement()),
        ("UNLOCK TABLES", NoOpStatement()),
        ("PURGE BINARY LOGS TO './bin.000002'", PurgeBinaryLogsStatement(to="./bin.000002")),
        ("purge master logs to 'x';", PurgeBinaryLogsStatement(to="x")),
        (
            "PURGE BINARY LOGS BEFORE '2026-11-21 16:00:00'",
            PurgeBinaryLogsStatement(before_time=Literal("2026-11-21 16:00:00")),
        ),
        (
            "PURGE BINARY LOGS BEFORE NOW() - INTERVAL 3 DAY",
            PurgeBinaryLogsStatement(before_time=FunctionCall("now", ()), interval_seconds=3 * 86400),
        ),
        (
            "PURGE BINARY LOGS BEFORE DATE_SUB(NOW(), INTERVAL 90 MINUTE)",
            PurgeBinaryLogsStatement(before_time=FunctionCall("now", ()), interval_seconds=5400),
        ),
        ("RESET MASTER", UnsupportedAdminStatement(name="RESET MASTER", required_privilege="RELOAD")),
    ],
)
def test_statements_are_parsed_in_old_and_new_syntax(sql: str, statement: object) -> None:
    """Each form, the old words and the new."""
    assert parse_sql_statement(sql) == statement


@pytest.mark.parametrize(
    ("sql", "near"),
    [
        ("PURGE LOGS TO 'x'", "LOGS TO 'x'"),
        ("PURGE BINARY LOGS", ""),
        ("PURGE BINARY LOGS TO x", "x"),
        ("PURGE BINARY LOGS TO 'x' 'y'", "'y'"),
        ("PURGE BINARY LOGS BEFORE NOW() - 3", "3"),
        ("PURGE BINARY LOGS BEFORE NOW() - INTERVAL 3 MONTH", "MONTH"),
    ],
)
def test_a_malformed_purge_is_a_syntax_error(sql: str, near: str) -> None:
    """1064 with the place, never another purge than the one meant."""
    with pytest.raises(MySQLError) as caught:
        parse_sql_statement(sql)
    assert caught.value.code == 1064
    assert f"near '{near}'" in caught.value.message


@pytest.mark.parametrize(
    "sql",
    [
        "CHANGE REPLICATION SOURCE TO SOURCE_USER='u', SOURCE_PASSWORD='hunter2'",
        "CHANGE MASTER TO MASTER_PASSWORD='hunter2' FOR CHANNEL ''",
        "CREATE USER u IDENTIFIED BY 'hunter2'",
        "ALTER USER u IDENTIFIED WITH caching_sha2_password BY 'hunter2'",
        "SET PASSWORD FOR u = 'hunter2'",
        "SET @password = 'hunter2'",
    ],
)
def test_parsed_statement_repr_hides_the_password(sql: str) -> None:
    """It is in the value that the parser gives, and no repr of that tells it."""
    assert "hunter2" not in repr(parse_sql_statement(sql))


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("", 1065),
        (";", 1065),
        ("  -- nothing", 1065),
        ("hello", 1064),
        ("SELECT", 1064),
        ("SELECT 1,", 1064),
        ("SELECT 1; SELECT 2", 1064),
        ("SELECT 'open", 1064),
        ("SELECT /* open", 1064),
        ("SELECT 1 */", 1064),
        ("SHOW NOTHING", 1064),
        ("SET a", 1064),
        ("SET = 1", 1064),
        ("KILL me", 1064),
        ("42", 1064),
        ("SELECT " + "(" * 100 + "1" + ")" * 100, 3170),
        ("SELECT " + "1," * 5000 + "1", 3170),
        ("SELECT " + "1+" * 1000 + "1", 3170),
        ("SELECT 1" + " = NOT 1" * 1000, 3170),
        ("SELECT " + "BINARY -" * 1000 + "1", 3170),
        ("SELECT " + "INTERVAL " * 1000 + "1", 3170),
        ("SELECT * FROM " + "(SELECT * FROM " * 800, 3170),
        ("SELECT " + "(" * 20 + "1" + f"{'+1' * 60})" * 20, 3170),
        ("SELECT 1" + "#\n" * 20_000, 3170),
        ("SELECT '" + "\\n" * 40_000 + "'", 3170),
        ("SELECT 1" + " " * (4 << 20), 3170),
        ("INSERT INTO t VALUES (1)", 1235),
        ("SELECT FROM t", 1064),
        ("SELECT 1 FROM", 1064),
        ("SELECT 1 FROM t WHERE", 1064),
        ("SELECT 1 INTO @a", 1235),
        ("SELECT @a := 1", 1235),
        ("(SELECT 1) UNION (SELECT 2)", 1235),
        ("SELECT a REGEXP 'b'", 1235),
        ("SELECT SUM(a) OVER () FROM t", 1235),
        ("SHOW COLUMNS FROM t", 1235),
        ("DO", 1064),
        ("DO 1,", 1064),
        ("SHOW PLUGINS LIKE 'x'", 1064),
    ],
)
def test_unparsable_statements_are_refused(sql: str, expected: int) -> None:
    """One error each; 1064 names the place."""
    assert code(sql) == expected


def test_a_syntax_error_quotes_the_remaining_text_and_its_line() -> None:
    """The rest of the statement from the word that was not understood, and its line."""
    with pytest.raises(MySQLError, match="near 'FORM dual' at line 2"):
        parse_sql_statement("SELECT 1 x\nFORM dual")


@given(st.text(max_size=60))
def test_parsing_random_text_raises_only_mysql_error(sql: str) -> None:
    """Nothing but MySQLError comes out of the parser."""
    assert outcome(sql) in {0, 1064, 1065, 1235}


words = st.sampled_from(
    [
        "SELECT",
        "SET",
        "SHOW",
        "@a",
        "@@x",
        "@@global.x",
        "'x'",
        "(",
        ")",
        ",",
        "=",
        "LIKE",
        "IN",
        "NOT",
        "AND",
        "OR",
        "WHERE",
        "VARIABLES",
        "1",
        "-1",
        "VERSION",
        "(",
        ")",
        "AS",
        "x",
        ";",
        "LIMIT",
        "KILL",
        "GRANTS",
        "FOR",
        "NAMES",
        "TRANSACTION",
        "/*!40101",
        "*/",
        "`",
        '"',
        "'",
    ]
)


@given(st.lists(words, max_size=14))
def test_parsing_random_sql_keywords_raises_only_mysql_error(found: list[str]) -> None:
    """Nor out of words that it knows, in any order."""
    assert outcome(" ".join(found)) in {0, 1064, 1065, 1235}


@pytest.mark.parametrize(
    "sql", ["SELECT " + "/*" * 1_000_000, "SELECT '" + "\\" * 4_000_000, "@" * 4_000_000, "-" * 4_000_000]
)
def test_pathological_sql_input_parses_within_two_seconds(sql: str) -> None:
    """The work is bounded by the length of the text, not by its square."""
    started = time.monotonic()
    code(sql)

    assert time.monotonic() - started < 2


def matches_like(pattern: str, text: str) -> bool:
    like = LikePattern(pattern)
    return like.has_reached_pattern_end(like.advance_match(text))


def naive_like(pattern: str, text: str) -> bool:
    if not pattern:
        return not text
    if pattern[0] == "%":
        return any(naive_like(pattern[1:], text[index:]) for index in range(len(text) + 1))
    return bool(text) and pattern[0] in {"_", text[0]} and naive_like(pattern[1:], text[1:])


@given(st.text("ab%_", max_size=8), st.text("ab_", max_size=8))
def test_like_matching_agrees_with_a_reference_implementation(pattern: str, text: str) -> None:
    """The fast match and the plain one agree."""
    assert naive_like(pattern, text) == matches_like(pattern, text)


def test_like_escapes_and_ignores_case() -> None:
    """A backslash makes a wildcard a letter; case does not count."""
    assert matches_like(r"rds\_%", "RDS_x")
    assert not matches_like(r"rds\_%", "rdsxx")


@pytest.mark.parametrize(
    ("operator", "values", "result"),
    [
        ("=", ["on", "ON"], 1),
        ("=", [1, "1"], 1),
        ("=", [None, 1], None),
        ("<=>", [None, None], 1),
        ("in", ["b", "A", "B"], 1),
        ("in", ["c", "A", "B"], 0),
        ("not", [0], 1),
        ("not", [None], None),
        ("in", ["c", "A", None], None),
        ("in", ["a", "A", None], 1),
        ("or", [0, None, "2"], 1),
        ("or", [0, None], None),
        ("or", [0, 0], 0),
        ("and", [1, 0], 0),
        ("and", [1, None], None),
        ("and", [0, None], 0),
        ("and", [1, 2, "3"], 1),
        ("xor", [1, 1], 0),
        ("xor", [1, 0, 0], 1),
        ("xor", [1, 1, 1], 1),
        ("xor", [1, None], None),
        ("<", [2, "10"], 1),
        ("<", ["2", "10"], 0),
        (">=", [3, 3], 1),
    ],
)
def test_values_are_compared_as_in_mysql(operator: str, values: list, result: object) -> None:
    """As MySQL compares: text without case, numbers as numbers, NULL with nothing."""
    assert apply_sql_operator(operator, values) == result
