"""Parses the statements that replicas, tools and connectors send to a source.

This is a recursive-descent parser for SET, DO, SHOW, KILL, USE, PURGE and transaction control. `admin_statements`
parses the administrative statements, `selects` parses SELECT, and `tokens` is the tokenizer. Anything else raises
MySQLError 1064 (syntax error) or 1235 (not supported by a relay). A statement may contain a password, so its text is
quoted only in the error 1064 that goes to the client.
"""

from dataclasses import dataclass, field, fields, is_dataclass, replace
from functools import lru_cache
from itertools import chain
from typing import Final

from kingbus.mysql.protocol.errors import (
    MySQLError,
    evaluation_step_limit_error,
    not_supported_error,
    relay_has_no_tables_error,
)
from kingbus.relay.sql import admin_statements
from kingbus.relay.sql.admin_statements import AdminStatement, UserStatement
from kingbus.relay.sql.expressions import SUM_OPERAND_PRECEDENCE
from kingbus.relay.sql.selects import SelectStatementParser
from kingbus.relay.sql.syntax_tree import Expression, Literal, SelectStatement
from kingbus.relay.sql.tokens import TokenKind, syntax_error_near
from kingbus.relay.state.accounts import ANY_HOST


@dataclass(frozen=True, slots=True, kw_only=True)
class VariableAssignment:
    """One assignment of SET; scope is "user", "session", "global" or "names"."""

    scope: str
    name: str
    value: Expression = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class SetStatement:
    """A parsed SET statement, with its assignments in order."""

    assignments: tuple[VariableAssignment, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ShowStatement:
    """A parsed SHOW statement. `show_kind` names its kind (see `_SHOW_KINDS_BY_KEYWORDS`), and `pattern` or
    `where_condition` filters its rows.

    `user` and `host` are for SHOW GRANTS, where a `user` of None means the current user. `database` is for SHOW TABLES,
    where None means the current database.
    """

    show_kind: str
    scope: str = ""
    pattern: str | None = None
    where_condition: Expression | None = None
    file: str = ""
    position: int = 4
    offset: int = 0
    limit: int | None = None
    uses_master_slave_terms: bool = False
    channel: str = ""
    user: str | None = None
    host: str = ANY_HOST
    database: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DoStatement:
    """A parsed DO statement, whose expressions are evaluated without returning a result set."""

    expressions: tuple[Expression, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class KillStatement:
    """A parsed KILL [CONNECTION | QUERY] statement."""

    thread_id: int
    query_only: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class UseStatement:
    """A parsed USE statement."""

    database: str


@dataclass(frozen=True, slots=True)
class NoOpStatement:
    """A statement that is accepted but has no effect, such as UNLOCK TABLES or SAVEPOINT."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionControlStatement:
    """A parsed BEGIN, COMMIT or ROLLBACK. A relay has no real transactions, so the statement only sets the "in
    transaction" status flag of the MySQL protocol to `leaves_transaction_open`.
    """

    leaves_transaction_open: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class PurgeBinaryLogsStatement:
    """A parsed PURGE BINARY LOGS. `to` is the file name of the TO form. For the BEFORE form, the cut-off time is the
    value of `before_time` minus `interval_seconds`.
    """

    to: str = ""
    before_time: Expression | None = None
    interval_seconds: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class UnsupportedAdminStatement:
    """An administrative statement that a relay does not support, such as RESET MASTER. Only the leading keywords and
    the required privilege are kept, for the error message.
    """

    name: str
    required_privilege: str


Statement = (
    SelectStatement
    | SetStatement
    | ShowStatement
    | DoStatement
    | KillStatement
    | UseStatement
    | NoOpStatement
    | TransactionControlStatement
    | PurgeBinaryLogsStatement
    | UnsupportedAdminStatement
    | AdminStatement
)


# The code below parses SQL text into the statement classes defined above.

_SECONDS_BY_INTERVAL_UNIT = {"SECOND": 1, "MINUTE": 60, "HOUR": 3600, "DAY": 86400, "WEEK": 604800}
"""The length in seconds of each supported unit of an SQL INTERVAL. Units of varying length, such as MONTH, are not
supported.
"""

_UNSUPPORTED_STATEMENT_KEYWORDS = frozenset(
    [
        "ALTER",
        "ANALYZE",
        "CALL",
        "CHECK",
        "CHECKSUM",
        "CREATE",
        "DELETE",
        "DROP",
        "EXECUTE",
        "EXPLAIN",
        "GRANT",
        "IMPORT",
        "INSERT",
        "INSTALL",
        "LOAD",
        "MERGE",
        "OPTIMIZE",
        "PREPARE",
        "RENAME",
        "REPAIR",
        "REPLACE",
        "REVOKE",
        "SHUTDOWN",
        "TRUNCATE",
        "UNINSTALL",
        "UPDATE",
        "VALUES",
        "WITH",
        "XA",
        "DEALLOCATE",
        "CACHE",
        "BINLOG",
        "RESTART",
        "HELP",
    ]
)
"""The first keywords of SQL statements that MySQL supports but a relay does not. These statements raise error 1235 (not
supported) instead of 1064 (syntax error).
"""


class _SqlStatementParser(SelectStatementParser):
    # Each method below parses one kind of SQL statement or clause from the token stream.

    def parse_statement(self) -> Statement:
        if self.next_token.kind is TokenKind.END or self.accept_operator(";"):
            raise MySQLError(1065, "42000", "Query was empty")
        parsed = self._parse_statement_body()
        self.end()
        return parsed

    def _parse_statement_body(self) -> Statement:
        token = self.consume_token()
        first = token.text.upper() if token.kind is TokenKind.WORD else ""
        if token.kind is TokenKind.OPERATOR and token.text == "(" and self.next_token.is_any_keyword("SELECT"):
            raise not_supported_error("a query in parentheses")
        match first:
            case "SELECT":
                return self.parse_select()
            case "SET" if self.accept_word("STATEMENT"):
                return self._parse_mariadb_set_statement()
            case "SET":
                return self._parse_set()
            case "SHOW":
                return self._parse_show()
            case "DO":
                return self._parse_do_statement()
            case "KILL":
                return self._parse_kill()
            case "USE":
                return self._parse_use()
            case "BEGIN" | "COMMIT" | "ROLLBACK" | "SAVEPOINT" | "RELEASE":
                return self._parse_transaction_control(first)
            case "START" if self.next_token.is_any_keyword("TRANSACTION"):
                return self._parse_transaction_control(first)
            case "LOCK" | "BACKUP" | "CLONE" | "TABLE" | "HANDLER" | "DESC" | "DESCRIBE":
                raise relay_has_no_tables_error(first)
            case "UNLOCK":
                return self._parse_unlock()
            case "PURGE":
                return self._parse_purge_logs()
            case "START" | "STOP" | "RESET" | "CHANGE" | "FLUSH":
                return self._parse_server_control_statement(first)
            case "CREATE" if self.accept_word("USER"):
                return admin_statements.parse_create_user(self)
            case "ALTER" if self.accept_word("USER"):
                return admin_statements.parse_alter_user(self)
            case "DROP" if self.accept_word("USER"):
                return admin_statements.parse_drop_user(self)
            case "GRANT":
                return admin_statements.parse_grant(self)
            case "REVOKE":
                return admin_statements.parse_revoke(self)
            case _ if first in _UNSUPPORTED_STATEMENT_KEYWORDS:
                raise not_supported_error(first)
            case _:
                raise syntax_error_near(self.sql, token.start)

    def _parse_server_control_statement(self, first: str) -> Statement:
        match first:
            case "CHANGE":
                return admin_statements.parse_change_source(self)
            case "FLUSH":
                return admin_statements.parse_flush(self)
            case _ if self.next_token.is_any_keyword("GROUP_REPLICATION"):
                return self._skip_unsupported_statement(first, "GROUP_REPLICATION_ADMIN")
            case "START" | "STOP":
                return admin_statements.parse_start_or_stop_replica(self, "START" if first == "START" else "STOP")
            case _ if self.next_token.is_any_keyword("MASTER", "BINARY", "QUERY", "PERSIST"):
                return self._skip_unsupported_statement(first, "RELOAD")
            case _:
                return admin_statements.parse_reset_replica(self)

    def _parse_mariadb_set_statement(self) -> Statement:
        """Parse MariaDB's `SET STATEMENT max_statement_time=30 FOR SELECT 1`, and return the inner statement.

        Connectors use this form to limit a query. The settings are ignored, because the relay applies its own limits to
        every query.
        """
        self.expect_list(self._parse_assignment)
        self.expect_any_keyword("FOR")
        if self.next_token.is_any_keyword("SET"):
            raise not_supported_error("SET in SET STATEMENT")
        return self._parse_statement_body()

    def _parse_set(self) -> SetStatement | UserStatement:
        if self.accept_word("PASSWORD"):
            return admin_statements.parse_set_password(self)
        return SetStatement(assignments=tuple(chain(*self.expect_list(self._parse_assignment))))

    def _parse_assignment(self) -> list[VariableAssignment]:
        if self.accept_word("NAMES") or self.accept_word_sequence("CHARACTER", "SET") or self.accept_word("CHARSET"):
            value = Literal("utf8mb4" if self.accept_word("DEFAULT") else self.expect_identifier_or_string())
            if self.accept_word("COLLATE"):
                self.expect_identifier_or_string()
            return [VariableAssignment(scope="names", name="", value=value)]
        for word in ("ROLE", "RESOURCE"):
            if self.next_token.is_any_keyword(word):
                raise not_supported_error(f"SET {word}")
        scope = self.accept_word("GLOBAL", "PERSIST", "PERSIST_ONLY", "SESSION", "LOCAL")
        if self.accept_word("TRANSACTION"):
            # Parse and ignore the options of SET TRANSACTION, such as the isolation level, because a relay runs no
            # transactions.
            self._parse_transaction_options()
            return []
        token = self.consume_token()
        if token.kind is TokenKind.USER_VARIABLE and not scope:
            kind = "user"
        elif token.kind is TokenKind.SYSTEM_VARIABLE and not scope:
            kind = "global" if token.scope == "global" else "session"
        elif token.kind in {TokenKind.WORD, TokenKind.QUOTED}:
            kind = "session" if scope in {"", "SESSION", "LOCAL"} else "global"
        else:
            self.index -= 1
            raise self.syntax_error_at_next_token()
        if not self.accept_operator("=", ":="):
            raise self.syntax_error_at_next_token()
        name = token.text if kind == "user" else token.text.lower()
        if kind != "user" and name.startswith("character_set_") and self.accept_word("BINARY"):
            return [VariableAssignment(scope=kind, name=name, value=Literal("binary"))]
        return [VariableAssignment(scope=kind, name=name, value=self.parse_expression())]

    def _parse_show(self) -> ShowStatement:
        old_words = self.next_token.is_any_keyword("MASTER", "SLAVE")
        for words, what in _SHOW_KINDS_BY_KEYWORDS:
            if self.accept_word_sequence(*words):
                return self._parse_show_arguments(what, old_words=old_words or words[-1] == "HOSTS")
        scope = self.accept_word("GLOBAL", "SESSION", "LOCAL")
        what = self.accept_word("VARIABLES", "STATUS")
        if what:
            show_scope = "global" if scope == "GLOBAL" else "session"
            return self._parse_like_or_where(what.lower(), scope=show_scope)
        if not scope and self.next_token.is_any_keyword(*_TABLE_SPECIFIC_SHOW_KEYWORDS):
            raise relay_has_no_tables_error(f"SHOW {self.next_token.text.upper()}")
        if not scope and self.next_token.is_any_keyword(*_UNSUPPORTED_SHOW_KEYWORDS):
            raise not_supported_error(f"SHOW {self.next_token.text.upper()}")
        raise self.syntax_error_at_next_token()

    def _parse_show_arguments(self, what: str, *, old_words: bool) -> ShowStatement:
        match what:
            case "binlog events":
                file = self.expect_identifier_or_string() if self.accept_word("IN") else ""
                position = self.expect_integer() if self.accept_word("FROM") else 4
                offset, limit = self.parse_limit_clause()
                return ShowStatement(show_kind=what, file=file, position=position, offset=offset, limit=limit)
            case "replica status":
                channel = admin_statements.parse_channel(self)
                self.accept_word("NONBLOCKING")
                return ShowStatement(show_kind=what, uses_master_slave_terms=old_words, channel=channel)
            case "grants":
                if not self.accept_word("FOR"):
                    return ShowStatement(show_kind=what)
                return self._parse_show_for_account(what)
            case "create user":
                return self._parse_show_for_account(what)
            case "warnings" | "errors":
                offset, limit = self.parse_limit_clause()
                return ShowStatement(show_kind=what, offset=offset, limit=limit)
            case "databases" | "collation" | "character set" | "function status" | "procedure status":
                return self._parse_like_or_where(what)
            case "tables" | "full tables" | "table status" | "triggers" | "events" | "open tables":
                database = self.expect_identifier_or_string() if self.accept_word("FROM", "IN") else None
                return replace(self._parse_like_or_where(what), database=database)
            case _:
                return ShowStatement(show_kind=what, uses_master_slave_terms=old_words)

    def _parse_show_for_account(self, what: str) -> ShowStatement:
        account = admin_statements.parse_account(self)
        return ShowStatement(show_kind=what, user=account.user, host=account.host)

    def _parse_like_or_where(self, what: str, *, scope: str = "") -> ShowStatement:
        if self.accept_word("LIKE"):
            return ShowStatement(show_kind=what, scope=scope, pattern=self.expect_string_literal())
        if self.accept_word("WHERE"):
            return ShowStatement(show_kind=what, scope=scope, where_condition=self.parse_expression())
        return ShowStatement(show_kind=what, scope=scope)

    def _parse_unlock(self) -> NoOpStatement:
        """Parse UNLOCK, which is accepted without effect because clients send it when they clean up."""
        self.expect_any_keyword("TABLES", "TABLE", "INSTANCE", "BINLOG")
        return NoOpStatement()

    def _parse_do_statement(self) -> DoStatement:
        return DoStatement(expressions=tuple(each for each, _ in self.expect_list(self.parse_select_item)))

    def _parse_kill(self) -> KillStatement:
        kind = self.accept_word("CONNECTION", "QUERY", "HARD", "SOFT")
        return KillStatement(thread_id=self.expect_integer(), query_only=kind == "QUERY")

    def _parse_use(self) -> UseStatement:
        return UseStatement(database=self.expect_identifier_or_string())

    def _parse_transaction_control(self, first: str) -> NoOpStatement | TransactionControlStatement:
        rest = self._parse_transaction_options()
        if first in {"SAVEPOINT", "RELEASE"} or "TO" in rest:
            return NoOpStatement()
        is_chained = "CHAIN" in rest and "NO CHAIN" not in " ".join(rest)
        return TransactionControlStatement(leaves_transaction_open=first in {"BEGIN", "START"} or is_chained)

    def _parse_transaction_options(self) -> list[str]:
        """Consume and return the words that follow BEGIN, COMMIT, ROLLBACK or a similar keyword, such as WORK, READ
        ONLY, AND NO CHAIN or TO SAVEPOINT x.
        """
        words: list[str] = []
        while self.next_token.kind in {TokenKind.WORD, TokenKind.QUOTED} or self.accept_operator(","):
            if self.next_token.is_any_keyword("CONSISTENT"):
                # Refuse WITH CONSISTENT SNAPSHOT. A backup or CDC client uses it to copy tables, and would wrongly
                # conclude that the database is empty, because a relay has no tables.
                raise relay_has_no_tables_error("START TRANSACTION WITH CONSISTENT SNAPSHOT")
            if self.next_token.kind in {TokenKind.WORD, TokenKind.QUOTED}:
                words.append(self.consume_token().text.upper())
        return words

    def _parse_purge_logs(self) -> PurgeBinaryLogsStatement:
        self.expect_any_keyword("BINARY", "MASTER")
        self.expect_any_keyword("LOGS")
        if self.accept_word("TO"):
            return PurgeBinaryLogsStatement(to=self.expect_string_literal())
        self.expect_any_keyword("BEFORE")
        if self.accept_word("DATE_SUB", "SUBDATE"):
            self.expect_operator("(")
            before = self.parse_expression(SUM_OPERAND_PRECEDENCE)
            self.expect_operator(",")
            seconds = self._parse_interval_seconds()
            self.expect_operator(")")
            return PurgeBinaryLogsStatement(before_time=before, interval_seconds=seconds)
        before = self.parse_expression(SUM_OPERAND_PRECEDENCE)
        return PurgeBinaryLogsStatement(
            before_time=before, interval_seconds=self._parse_interval_seconds() if self.accept_operator("-") else 0
        )

    def _parse_interval_seconds(self) -> int:
        """Parse `INTERVAL n unit`, and return its length in seconds."""
        self.expect_any_keyword("INTERVAL")
        number = self.expect_integer()
        return number * _SECONDS_BY_INTERVAL_UNIT[self.expect_any_keyword(*_SECONDS_BY_INTERVAL_UNIT)]

    def _skip_unsupported_statement(self, first: str, privilege: str) -> UnsupportedAdminStatement:
        """Skip over an unsupported administrative statement. Only its first words are kept, because the rest may
        contain passwords.
        """
        name = [first]
        while self.next_token.kind is TokenKind.WORD and len(name) < 3:
            name.append(self.consume_token().text.upper())
        while self.next_token.kind is not TokenKind.END:
            self.consume_token()
        return UnsupportedAdminStatement(name=" ".join(name), required_privilege=privilege)


_SHOW_KINDS_BY_KEYWORDS: Final[tuple[tuple[tuple[str, ...], str], ...]] = (
    (("MASTER", "STATUS"), "binary log status"),
    (("BINARY", "LOG", "STATUS"), "binary log status"),
    (("BINLOG", "STATUS"), "binary log status"),
    (("BINARY", "LOGS"), "binary logs"),
    (("MASTER", "LOGS"), "binary logs"),
    (("BINLOG", "EVENTS"), "binlog events"),
    (("SLAVE", "HOSTS"), "replicas"),
    (("REPLICA", "HOSTS"), "replicas"),
    (("REPLICAS",), "replicas"),
    (("SLAVE", "STATUS"), "replica status"),
    (("REPLICA", "STATUS"), "replica status"),
    (("GRANTS",), "grants"),
    (("CREATE", "USER"), "create user"),
    (("WARNINGS",), "warnings"),
    (("ERRORS",), "errors"),
    (("PROCESSLIST",), "processlist"),
    (("FULL", "PROCESSLIST"), "full processlist"),
    (("DATABASES",), "databases"),
    (("SCHEMAS",), "databases"),
    (("COLLATION",), "collation"),
    (("CHARACTER", "SET"), "character set"),
    (("CHARSET",), "character set"),
    (("CHAR", "SET"), "character set"),
    (("ENGINES",), "engines"),
    (("STORAGE", "ENGINES"), "engines"),
    (("PLUGINS",), "plugins"),
    (("TABLES",), "tables"),
    (("FULL", "TABLES"), "full tables"),
    (("EXTENDED", "TABLES"), "tables"),
    (("EXTENDED", "FULL", "TABLES"), "full tables"),
    (("TABLE", "STATUS"), "table status"),
    (("OPEN", "TABLES"), "open tables"),
    (("TRIGGERS",), "triggers"),
    (("FULL", "TRIGGERS"), "triggers"),
    (("EVENTS",), "events"),
    (("FUNCTION", "STATUS"), "function status"),
    (("PROCEDURE", "STATUS"), "procedure status"),
    (("PRIVILEGES",), "privileges"),
)

_TABLE_SPECIFIC_SHOW_KEYWORDS: Final = ("COLUMNS", "CREATE", "FIELDS", "INDEX", "INDEXES", "KEYS", "FULL", "EXTENDED")
"""The words after SHOW that ask about a specific table. These statements are refused, because a relay has no tables."""

_UNSUPPORTED_SHOW_KEYWORDS: Final = (
    "ENGINE",
    "PROFILE",
    "PROFILES",
    "PROCEDURE",
    "FUNCTION",
    "PARSE_TREE",
    "RELAYLOG",
    "ALL",
    "TABLE",
    "OPEN",
    "COUNT",
)


SYNTAX_TREE_DEPTH_MAX: Final = 200
"""The maximum depth of an SQL statement's syntax tree. Evaluating one level takes up to four nested Python calls, and
Python's recursion limit is 1000.
"""
_CACHED_SELECT_CHARS_MAX = 2048


def parse_sql_statement(sql: str) -> Statement:
    """Parse one SQL statement.

    Raises MySQLError 1064 (syntax error), 1065 (empty), 1235 (not supported) or 3170 (too long or too deeply nested).
    """
    is_cached = len(sql) <= _CACHED_SELECT_CHARS_MAX and sql.startswith("SELECT ")
    return _parse_cached_select(sql) if is_cached else _parse(sql)


@lru_cache(maxsize=16)
def _parse_cached_select(sql: str) -> Statement:
    """Parse a SELECT once, because each replica repeats the same long ones every few seconds."""
    return _parse(sql)


def _parse(sql: str) -> Statement:
    parser = _SqlStatementParser(sql)
    statement = parser.parse_statement()
    # Check the depth only for a long statement, because a syntax tree cannot have more levels than tokens.
    if len(parser.tokens) > SYNTAX_TREE_DEPTH_MAX:
        _reject_too_deep_syntax_tree(statement)
    return statement


def _reject_too_deep_syntax_tree(statement: Statement) -> None:
    """Raise error 3170 if a statement's syntax tree is too deep. Even `1+1+1` adds one level per operator."""
    left: list[tuple[object, int]] = [(statement, 1)]
    while left:
        part, level = left.pop()
        if level > SYNTAX_TREE_DEPTH_MAX:
            raise evaluation_step_limit_error("levels of nested operators", SYNTAX_TREE_DEPTH_MAX)
        if isinstance(part, tuple):
            left += ((each, level) for each in part)
        elif is_dataclass(part):
            left += ((getattr(part, each.name), level + 1) for each in fields(part))
