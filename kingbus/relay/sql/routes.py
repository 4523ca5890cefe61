"""Decides whether the source or the relay answers an SQL statement, for users whose queries the relay forwards to the
source. This module does no I/O.

Such a user sees the source's data, but must see the relay's binary log. Each `StatementRoute` says how one kind of
statement is answered to achieve that.
"""

import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.mysql.protocol.errors import MySQLError, not_supported_error
from kingbus.relay.sql.statements import (
    KillStatement,
    SetStatement,
    ShowStatement,
    Statement,
    VariableAssignment,
    parse_sql_statement,
)
from kingbus.relay.sql.syntax_tree import BareIdentifier, Literal, SelectStatement
from kingbus.relay.sql.tokens import TokenKind, tokenize_sql


class StatementRoute(Enum):
    """Which server answers a statement of a user whose queries are forwarded to the source, and how the relay amends
    the answer.
    """

    SOURCE = auto()
    RELAY = auto()
    BOTH = auto()
    """Both the source and the relay execute the statement. It is a SET of user variables that affect a later binlog
    dump, such as `@master_heartbeat_period`.
    """
    PREVIOUS = auto()
    """The statement goes to whichever server, source or relay, answered the client's previous statement. SHOW WARNINGS
    needs this.
    """
    KILL = auto()
    """A KILL statement. The relay executes it if the id is a connection id that the relay gave out in its handshake,
    and otherwise forwards it to the source.
    """
    FILES = auto()
    """SHOW BINARY LOGS. The relay lists its own binlog files, and adds the part of the source's binary log that it has
    not received yet.
    """
    GTID_POSITION = auto()
    """A call of MariaDB's BINLOG_GTID_POS. The source answers if the file position is one that the source has just
    reported to this client; otherwise the relay answers from its own files.
    """
    SOURCE_NAMES = auto()
    """A statement that involves binlog file names in a way that the relay cannot translate. It is forwarded to the
    source only if the source and the relay use the same file names.
    """

    # Statements with the following routes are forwarded to the source, and the relay then replaces the values in the
    # result that concern its own binary log or accounts.
    POSITION = auto()
    LOG_TABLE = auto()
    STATUS = auto()
    VARIABLES = auto()
    GRANTS = auto()
    SLAVE_STATUS = auto()


@dataclass(frozen=True, slots=True)
class RoutedStatement:
    """The decision whether the source or the relay answers a client's SQL statement (`route`), with the parsed
    statement if the relay can parse it.
    """

    route: StatementRoute
    statement: Statement | None = None
    is_answerable_without_source: bool = False
    """Whether the relay can answer this statement itself while the source is down, instead of forwarding it.
    Replication clients send such statements before they request the binlog.
    """


SEMI_SYNC_ENABLED_VARIABLES: Final = frozenset({"rpl_semi_sync_master_enabled", "rpl_semi_sync_source_enabled"})
RELAY_BINLOG_VARIABLES: Final = SEMI_SYNC_ENABLED_VARIABLES | {"binlog_checksum", "gtid_mode", "gtid_purged"}
"""The system variables that describe the binlog stream which a client gets from the relay. They show the relay's values
even when the client's query is forwarded to the source.
"""
SYSTEM_SCHEMAS: Final = frozenset({"information_schema", "performance_schema"})

_RELAY_ANSWERED_VARIABLES: Final = RELAY_BINLOG_VARIABLES | {
    "binlog_format",
    "binlog_row_image",
    "binlog_row_metadata",
    "gtid_domain_id",
    "log_bin",
    "server_id",
    "server_uuid",
    "version",
    "version_comment",
}
_RELAY_ANSWERED_SELECT_KEYWORDS: Final = frozenset(
    {"SELECT", "AS", "FROM", "DUAL", "LIMIT", "CONNECTION_ID", "UNIX_TIMESTAMP", "VERSION"}
)
_DEFERRABLE_SETTING_PATTERN: Final = re.compile(r"\w+_timeout|autocommit|character_set_\w+|collation_connection")

_BINLOG_DUMP_VARIABLE_PATTERN: Final = re.compile(
    r"(master|source)_(binlog_checksum|heartbeat_period)|(slave|replica)_uuid"
    r"|rpl_semi_sync_(slave|replica)|mariadb_slave_capability"
    r"|slave_(connect_state|until_gtid|gtid_strict_mode|gtid_ignore_duplicates)",
    re.IGNORECASE,
)
_REPLICA_HANDSHAKE_QUERY_PATTERN: Final = re.compile(
    r"SELECT (UNIX_TIMESTAMP\(\)|@\w+_binlog_checksum"
    r"|@@GLOBAL\.(SERVER_ID|SERVER_UUID|GTID_MODE|gtid_domain_id))"
    r"|SHOW VARIABLES LIKE 'SERVER_(ID|UUID)'"
)
"""Matches the exact queries that a MySQL replica sends before it requests the binlog. The relay answers them instead of
forwarding them, because the replica must learn the relay's identity, and the source is spared the load.
"""
_MAXWELL_SERVER_ID_QUERY: Final = "SELECT @@server_id as server_id"
"""The query with which Maxwell (a change-data-capture tool) reads the server id under which it stores its position. The
relay answers it, because Maxwell would skip to the end of the binlog if the id changed.
"""

_PARSED_STATEMENT_CHARS_MAX: Final = 16 << 10
_SHORT_QUERY_CHARS: Final = 64
_SPACE_OR_COMMENT: Final = r"(?:\s++|\#[^\n]*+|--\s[^\n]*+|/\*M?!\d*+|\*/|/\*.*?\*/)*+"
_FIRST_WORDS_PATTERN: Final = re.compile(
    rf"{_SPACE_OR_COMMENT}(?:SET\s++STATEMENT\b.{{1,1024}}?\bFOR\b{_SPACE_OR_COMMENT})?"
    rf"(\w*+){_SPACE_OR_COMMENT}(?:OR\s++REPLACE\b{_SPACE_OR_COMMENT})?(\w*+){_SPACE_OR_COMMENT}(\w*+)",
    re.DOTALL | re.IGNORECASE,
)
_NEVER_FORWARDED_STATEMENT_PATTERN: Final = re.compile(
    r"(PURGE|CHANGE|STOP|RESET|GRANT|REVOKE|SHUTDOWN|RESTART) \w*|START (?!TRANSACTION)\w*"
    r"|(CREATE|ALTER|DROP|RENAME) USER|SET PASSWORD"
)
"""The first words of statements that would change the source's binary log or accounts. The relay executes or refuses
these statements itself.
"""
_BINLOG_CHANGE_PATTERN: Final = re.compile(
    r"(?<![a-z_])(?:(?:reset|purge)[\W\d]{1,64}+(?:master\b|binary\W{1,64}+logs)|delete_domain_id"
    r"|flush\b[\w\s,]{0,256}\bmaster\b)",
    re.IGNORECASE,
)
"""Matches RESET MASTER, PURGE BINARY LOGS and MariaDB's FLUSH variants that change the binary log, anywhere in an SQL
text, for example inside a PREPARE.
"""
_SQL_NESTING_KEYWORD_PATTERN: Final = re.compile(
    r"PREPARE|EXECUTE|CALL|FLUSH|BEGIN|DECLARE|IF|CASE|LOOP|REPEAT|WHILE|FOR|"
)
_SET_GTID_STATE_PATTERN: Final = re.compile(r"global[\s.]++gtid_(?:purged|binlog_state)\s*+:?=", re.IGNORECASE)

_ROUTES_BY_SYSTEM_TABLE: Final = {
    "global_status": StatementRoute.STATUS,
    "session_status": StatementRoute.STATUS,
    "global_variables": StatementRoute.VARIABLES,
    "session_variables": StatementRoute.VARIABLES,
    "log_status": StatementRoute.LOG_TABLE,
}
_SCHEMA_PREFIX_REGEX: Final = r"[\s`]*+(?:(\w++)[\s`]*+\.[\s`]*+)?"
_SPECIAL_SYSTEM_TABLE_PATTERN: Final = re.compile(
    rf"(?:\b(?:from|join|table)\b|,){_SCHEMA_PREFIX_REGEX}({'|'.join(_ROUTES_BY_SYSTEM_TABLE)})\b", re.IGNORECASE
)
_TABLE_REFERENCE_PATTERN: Final = re.compile(rf"\b(?:from|join)\b{_SCHEMA_PREFIX_REGEX}\w", re.IGNORECASE)
_BINLOG_POSITION_PATTERN: Final = re.compile(
    r"show\s++(?:master|binlog|binary\s++log)\s++status|binlog_snapshot|binlog_gtid_pos"
    r"|performance_schema\W{1,3}log_status",
    re.IGNORECASE,
)
_INTO_VARIABLE_PATTERN: Final = re.compile(r"\binto\s*+@", re.IGNORECASE)
_GTID_POS_OF_VARIABLE_PATTERN: Final = re.compile(r"binlog_gtid_pos\s*+\(\s*+@", re.IGNORECASE)
_VARIABLE_OR_GTID_POS_PATTERN: Final = re.compile(r"@|binlog_gtid_pos", re.IGNORECASE)
_ROUTES_BY_SHOW_KIND: Final = {
    "binary log status": StatementRoute.POSITION,
    "status": StatementRoute.STATUS,
    "variables": StatementRoute.VARIABLES,
    "grants": StatementRoute.GRANTS,
    "create user": StatementRoute.GRANTS,
    "binary logs": StatementRoute.FILES,
    "binlog events": StatementRoute.RELAY,
    "replicas": StatementRoute.RELAY,
    "warnings": StatementRoute.PREVIOUS,
    "errors": StatementRoute.PREVIOUS,
}

_ORDINARY_STATEMENT_PATTERN: Final = re.compile(
    r"\s*+(?:/\*(?!M?!)[^*]*+\*/\s*+)?"
    r"(?:select|insert|update|delete|replace|use|lock|flush\s++tables?|desc|describe"
    r"|show (?:create|full|table|tables|columns|fields|index|keys))\s",
    re.IGNORECASE,
)
_MAY_REVEAL_EVENTS_PATTERN: Final = re.compile(
    r"(?<![a-z_])(?:(?:binlog|relaylog)(?=\s*+(?:events|[/*#-]|[^ -~]))"
    r"|(?:execute|call)(?![a-z_]))",
    re.IGNORECASE,
)


def may_reveal_binlog_events(sql: str) -> bool:
    """Return whether the source's answer to this statement could reveal the content of its binary log.

    The check uses patterns rather than the parser. Which conditional comments are executed depends on the source's
    version, and EXECUTE and CALL run text that is assembled on the source.
    """
    if _ORDINARY_STATEMENT_PATTERN.match(sql):
        return False
    return len(sql) > 16 * _PARSED_STATEMENT_CHARS_MAX or _MAY_REVEAL_EVENTS_PATTERN.search(sql) is not None


def first_three_keywords(sql: str) -> tuple[str, str, str]:
    """Return a statement's first three words in upper case, with "" for each that is missing or not a word.

    Comments and MariaDB's SET STATEMENT … FOR and OR REPLACE are skipped.
    """
    found = _FIRST_WORDS_PATTERN.match(sql, 0, _PARSED_STATEMENT_CHARS_MAX)
    assert found is not None, "every part may be empty"
    return found[1].upper(), found[2].upper(), found[3].upper()


def choose_statement_route(sql: str, *, is_server: bool = False, database: str = "") -> RoutedStatement:
    """Decide whether a client's SQL statement is answered by the relay or forwarded to the source, and how the answer
    is amended.

    `is_server` says that the client may be a replica, and `database` is the session's current database. Raises MySQL
    error 1235 for a statement that could change the source's binary log.
    """
    first, second, third = first_three_keywords(sql)
    if _NEVER_FORWARDED_STATEMENT_PATTERN.fullmatch(f"{first} {second}") or sql == _MAXWELL_SERVER_ID_QUERY:
        return RoutedStatement(StatementRoute.RELAY)
    if _may_change_source_binlog(sql, first):
        raise not_supported_error("a statement that could change the source's log, sent through a relay")
    if first in {"PREPARE", "EXECUTE"} and _BINLOG_POSITION_PATTERN.search(sql, 0, _PARSED_STATEMENT_CHARS_MAX):
        return RoutedStatement(StatementRoute.SOURCE_NAMES)
    if first not in {"SET", "SELECT", "TABLE", "SHOW", "KILL"}:
        return RoutedStatement(StatementRoute.SOURCE)
    if first != "SET" and len(sql) > _PARSED_STATEMENT_CHARS_MAX:
        return RoutedStatement(StatementRoute.SOURCE)
    # Detect queries about Group Replication members. The relay answers these itself, because a replica uses them to
    # discover the relay's nodes for connection failover.
    is_of_group = "group_replication" in sql or "replication_group_members" in sql
    if is_server and (is_of_group or _REPLICA_HANDSHAKE_QUERY_PATTERN.fullmatch(sql)):
        return RoutedStatement(StatementRoute.RELAY)
    if first in {"SELECT", "TABLE"}:
        route = _route_system_table_query(sql, database)
        if (
            route and _INTO_VARIABLE_PATTERN.search(sql) and _BINLOG_POSITION_PATTERN.search(sql)
        ) or _GTID_POS_OF_VARIABLE_PATTERN.search(sql):
            return RoutedStatement(StatementRoute.SOURCE_NAMES)
        if route:
            return RoutedStatement(route)
        if len(sql) > _SHORT_QUERY_CHARS and not _VARIABLE_OR_GTID_POS_PATTERN.search(sql):
            return RoutedStatement(StatementRoute.SOURCE)
    match statement := _parse_statement_or_none(sql):
        case SelectStatement():
            return _route_select_statement(statement, sql)
        case ShowStatement():
            return _route_show_statement(statement)
        case SetStatement():
            return _route_set_statement(statement, is_server=is_server)
        case KillStatement():
            return RoutedStatement(StatementRoute.KILL, statement, is_answerable_without_source=True)
        # The relay cannot parse this SHOW statement, so decide by its first keywords whether the source or the relay
        # answers it.
        case None if first == "SHOW":
            what = third if second in {"GLOBAL", "SESSION", "LOCAL"} else second
            route = _ROUTES_BY_SHOW_KIND.get(what.lower()) or _ROUTES_BY_SHOW_KIND.get(f"{second} {third}".lower())
            return RoutedStatement(route or StatementRoute.SOURCE)
        case _:
            return RoutedStatement(StatementRoute.SOURCE)


def _may_change_source_binlog(sql: str, first: str) -> bool:
    beginning = sql[:_PARSED_STATEMENT_CHARS_MAX]
    if not first and len(sql) > len(beginning) and not beginning.lstrip().startswith("("):
        # The statement's first keyword lies beyond the examined characters, so assume that the statement could change
        # the source's binary log.
        return True
    if first == "SET" and _SET_GTID_STATE_PATTERN.search(beginning):
        return True
    # If the first word is inside a conditional comment, the source may skip it and execute something else.
    is_unsure = "!" in beginning.upper().partition(first or " ")[0]
    return bool(
        (is_unsure or _SQL_NESTING_KEYWORD_PATTERN.fullmatch(first)) and _BINLOG_CHANGE_PATTERN.search(beginning)
    )


def _parse_statement_or_none(sql: str) -> Statement | None:
    try:
        return parse_sql_statement(sql)
    except MySQLError:
        return None


def _route_system_table_query(sql: str, database: str) -> StatementRoute | None:
    """Return how to answer a query of the system tables for status, variables or `log_status`, in whose results the
    relay replaces the source's binlog values with its own.

    Return None for other queries, including those that also read user tables, because only small results can be
    rewritten.
    """

    def is_system(schema: str) -> bool:
        return (schema or database).lower() in SYSTEM_SCHEMAS

    found = [table for schema, table in _SPECIAL_SYSTEM_TABLE_PATTERN.findall(sql) if is_system(schema)]
    if found and all(map(is_system, _TABLE_REFERENCE_PATTERN.findall(sql))):
        return _ROUTES_BY_SYSTEM_TABLE[found[0].lower()]
    return None


def _route_show_statement(show: ShowStatement) -> RoutedStatement:
    if show.show_kind == "replica status" and show.uses_master_slave_terms:
        return RoutedStatement(StatementRoute.SLAVE_STATUS, show)
    name = (show.pattern or "").lower().replace("\\_", "_") if show.show_kind == "variables" else ""
    if name in SEMI_SYNC_ENABLED_VARIABLES:
        # The relay itself answers whether semi-sync is enabled, because the client will replicate from the relay. The
        # source may lack the plugin, or know the variable only under its other name (`master` or `source`).
        return RoutedStatement(StatementRoute.RELAY, show)
    is_known = name in _RELAY_ANSWERED_VARIABLES or name.startswith("rpl_semi_sync_")
    return RoutedStatement(_ROUTES_BY_SHOW_KIND.get(show.show_kind, StatementRoute.SOURCE), show, is_known)


def _route_select_statement(select: SelectStatement, sql: str) -> RoutedStatement:
    tokens = tokenize_sql(sql)
    if not select.tables and any(token.is_any_keyword("BINLOG_GTID_POS") for token in tokens):
        return RoutedStatement(StatementRoute.GTID_POSITION, select)
    may_be_label = False
    for token in tokens:
        match token.kind:
            case TokenKind.SYSTEM_VARIABLE:
                is_known = token.text in _RELAY_ANSWERED_VARIABLES
            case TokenKind.USER_VARIABLE:
                is_known = _BINLOG_DUMP_VARIABLE_PATTERN.fullmatch(token.text) is not None
            case TokenKind.WORD | TokenKind.QUOTED | TokenKind.STRING:
                is_known = may_be_label or token.is_any_keyword(*_RELAY_ANSWERED_SELECT_KEYWORDS)
            # Leave arithmetic to the source, because the result depends on the source's settings.
            case _:
                is_known = token.text not in {"+", "-", "*", "/", "%"}
        if not is_known:
            return RoutedStatement(StatementRoute.SOURCE, select)
        may_be_label = token.is_any_keyword("AS") or token.kind is TokenKind.SYSTEM_VARIABLE
    return RoutedStatement(StatementRoute.SOURCE, select, is_answerable_without_source=True)


def _route_set_statement(statement: SetStatement, *, is_server: bool) -> RoutedStatement:
    assignments = statement.assignments
    others = [
        assignment
        for assignment in assignments
        if assignment.scope != "user" or not _BINLOG_DUMP_VARIABLE_PATTERN.fullmatch(assignment.name)
    ]
    if len(others) < len(assignments):
        route = StatementRoute.RELAY if is_server and not others else StatementRoute.BOTH
        return RoutedStatement(route, statement, is_answerable_without_source=True)
    return RoutedStatement(
        StatementRoute.SOURCE,
        statement,
        is_answerable_without_source=bool(others) and all(map(_can_forward_assignment_later, others)),
    )


def _can_forward_assignment_later(assignment: VariableAssignment) -> bool:
    """Return whether a SET assignment can be accepted while the source is down and forwarded later.
    That is so if it will have the same effect then, and the source is unlikely to refuse it.
    """
    if not isinstance(assignment.value, Literal | BareIdentifier):
        return False
    if assignment.scope == "session":
        return _DEFERRABLE_SETTING_PATTERN.fullmatch(assignment.name) is not None
    return assignment.scope != "global"
