"""Decides who answers a statement of a user whose statements pass through. Pure.

The relay answers what is about the log, its own connections and its administration, and all that a
dump needs. The source answers the rest, and whatever the relay does not understand.
"""

import re
from dataclasses import dataclass
from enum import Enum, auto
from itertools import pairwise
from typing import Final

from kingbus.mysql.errors import MySQLError
from kingbus.sql.statements import Assignment, Kill, Set, Show, Statement, parse
from kingbus.sql.syntax_tree import Literal, Select, Word
from kingbus.sql.tokens import Kind, tokens_of


class Route(Enum):
    """Who answers."""

    RELAY = auto()
    SOURCE = auto()
    EITHER = auto()
    """The source if the session is connected to it already."""
    SETTING = auto()
    """The same, but the source is told of it when the session connects."""
    BOTH = auto()
    """One SET with variables for the dump and others."""
    PREVIOUS = auto()
    """Whoever answered the statement before."""
    POSITION = auto()
    """The source, with the relay's file names."""
    VARIABLES = auto()
    """The source, with the relay's values of `LOG_VARIABLES`."""
    FILES = auto()
    """The relay, with what the source has written beyond its end."""


@dataclass(frozen=True, slots=True)
class Routed:
    """A route, and the parsed statement if the route depends on it."""

    route: Route
    statement: Statement | None = None


LOG_VARIABLES: Final = frozenset(
    {
        "binlog_checksum",
        "gtid_domain_id",
        "gtid_mode",
        "gtid_purged",
        "rpl_semi_sync_master_enabled",
        "rpl_semi_sync_source_enabled",
        "server_id",
        "server_uuid",
    }
)
"""They describe the server that sends the dump."""

_KNOWN_VARIABLES: Final = frozenset(
    {
        "binlog_format",
        "binlog_row_image",
        "binlog_row_metadata",
        "log_bin",
        "version",
        "version_comment",
    }
)
"""Clients read them before a dump, and the relay knows them."""

DUMP_VARIABLE: Final = re.compile(
    r"(master|source)_(binlog_checksum|heartbeat_period)|(slave|replica)_uuid"
    r"|rpl_semi_sync_(slave|replica)|mariadb_slave_capability"
    r"|slave_(connect_state|until_gtid|gtid_strict_mode|gtid_ignore_duplicates)",
    re.IGNORECASE,
)
_SETTING: Final = re.compile(r"\w+_timeout|autocommit|character_set_\w+|collation_connection")
_KNOWN_WORDS: Final = frozenset({"SELECT", "FROM", "DUAL", "LIMIT", "UNIX_TIMESTAMP", "VERSION"})

_PARSED_CHARS_MAX: Final = 16 << 10
_SHORT_CHARS: Final = 64
_GAP: Final = r"(?:\s++|\#[^\n]*+|--\s[^\n]*+|/\*M?!\d*+|\*/|/\*.*?\*/)*+"
_FIRST_WORDS: Final = re.compile(rf"{_GAP}(\w*+){_GAP}(\w*+)", re.DOTALL)
_OF_RELAY: Final = re.compile(
    r"(KILL|PURGE|CHANGE|STOP|RESET|GRANT|REVOKE|SHUTDOWN|RESTART) \w*|START (?!TRANSACTION)\w*"
    r"|(CREATE|ALTER|DROP|RENAME) USER|SET PASSWORD|SHOW (RELAYLOG|SLAVE|REPLICA|ALL)"
)
"""Whoever sends these means the server that they have logged in to."""
_NOTABLE: Final = re.compile(r"@|connection_id|binlog_|processlist", re.IGNORECASE)
_SHOWS: Final = {
    "binary log status": Route.POSITION,
    "status": Route.POSITION,
    "binary logs": Route.FILES,
    "binlog events": Route.RELAY,
    "replicas": Route.RELAY,
    "replica status": Route.RELAY,
    "processlist": Route.RELAY,
    "full processlist": Route.RELAY,
    "warnings": Route.PREVIOUS,
    "errors": Route.PREVIOUS,
}

_OF_ROWS: Final = re.compile(
    r"\s*+(?:/\*(?!M?!)[^*]*+\*/\s*+)?"
    r"(?:select|insert|update|delete|replace|use|lock|flush|desc|describe"
    r"|show (?:create|full|table|tables|columns|fields|index|keys))\s",
    re.IGNORECASE,
)
_WAY_TO_EVENTS: Final = re.compile(
    r"(?<![a-z_])(?:(?:binlog|relaylog)(?=\s*+(?:events|[/*#-]|[^ -~]))"
    r"|(?:execute|call)(?![a-z_]))",
    re.IGNORECASE,
)


def may_show_events(sql: str) -> bool:
    """Whether the source could answer with the content of its log.

    Not by the parser: which comments count depends on the source's version, and EXECUTE and CALL
    run text that is put together there.
    """
    if _OF_ROWS.match(sql):
        return False
    return len(sql) > 16 * _PARSED_CHARS_MAX or _WAY_TO_EVENTS.search(sql) is not None


def first_words(sql: str) -> tuple[str, str]:
    """The first two words in upper case; empty where something else comes first."""
    found = _FIRST_WORDS.match(sql, 0, _PARSED_CHARS_MAX)
    assert found is not None, "every part may be empty"
    return found[1].upper(), found[2].upper()


def route_of(sql: str, *, is_server: bool = False) -> Routed:
    """`is_server`: the client may be a replica, which asks for the cluster's nodes as a group."""
    first, second = first_words(sql)
    if _OF_RELAY.fullmatch(f"{first} {second}"):
        return Routed(Route.RELAY)
    if first != "SET" and (first not in {"SELECT", "SHOW"} or len(sql) > _PARSED_CHARS_MAX):
        return Routed(Route.SOURCE)
    if is_server and ("group_replication" in sql or "replication_group_members" in sql):
        return Routed(Route.RELAY)
    if first == "SELECT" and len(sql) > _SHORT_CHARS and not _NOTABLE.search(sql):
        return Routed(Route.SOURCE)
    match statement := _parsed(sql):
        case Select():
            return Routed(_of_select(statement, sql), statement)
        case Show():
            return Routed(_of_show(statement), statement)
        case Set():
            return Routed(_of_set(statement), statement)
        case Kill():
            return Routed(Route.RELAY, statement)
        case _:
            return Routed(Route.SOURCE)


def _parsed(sql: str) -> Statement | None:
    try:
        return parse(sql)
    except MySQLError:
        return None


def _of_show(show: Show) -> Route:
    if show.what != "variables":
        return _SHOWS.get(show.what, Route.SOURCE)
    name = (show.pattern or "").lower().replace("\\_", "_")
    if name in LOG_VARIABLES or name.startswith("rpl_semi_sync_"):
        return Route.RELAY
    return Route.EITHER if name in _KNOWN_VARIABLES else Route.VARIABLES


def _of_select(select: Select, sql: str) -> Route:
    tables = {(table.database.lower(), table.name.lower()) for table in select.tables}
    if tables and tables <= _system_tables("processlist"):
        return Route.RELAY  # these are the ids that KILL takes
    if tables and tables <= _system_tables("global_status", "session_status"):
        return Route.POSITION
    tokens = tokens_of(sql)
    if any(one.is_word("FROM") and not after.is_word("DUAL") for one, after in pairwise(tokens)):
        return Route.SOURCE
    labels = {label for _, label in select.items}
    of_relay = of_source = False
    for token in tokens:
        if token.kind is Kind.SYSTEM_VARIABLE:
            of_relay |= token.text in LOG_VARIABLES
            of_source |= token.text not in LOG_VARIABLES | _KNOWN_VARIABLES
        elif token.is_word("CONNECTION_ID", "BINLOG_GTID_POS") or (
            token.kind is Kind.USER_VARIABLE and DUMP_VARIABLE.fullmatch(token.text)
        ):
            of_relay = True
        elif token.kind is Kind.USER_VARIABLE:
            of_source = True
        elif token.kind is Kind.WORD and not token.is_word("AS", *_KNOWN_WORDS):
            of_source |= token.text not in labels or not of_relay
    if of_relay:
        return Route.VARIABLES if of_source else Route.RELAY
    # How the source reads a text, or calculates, depends on its settings.
    is_plain = all(
        token.kind is not Kind.STRING and token.text not in "+-*/%" for token in tokens[:-1]
    )
    return Route.EITHER if is_plain and not of_source else Route.SOURCE


def _system_tables(*names: str) -> set[tuple[str, str]]:
    return {(each, name) for each in ("information_schema", "performance_schema") for name in names}


def _of_set(statement: Set) -> Route:
    assignments = statement.assignments
    others = [
        each
        for each in assignments
        if each.scope != "user" or not DUMP_VARIABLE.fullmatch(each.name)
    ]
    if len(others) < len(assignments):
        return Route.BOTH if others else Route.RELAY
    return Route.SETTING if others and all(map(_can_wait, others)) else Route.SOURCE


def _can_wait(assignment: Assignment) -> bool:
    """Whether it has the same effect later, and the source is unlikely to refuse it."""
    if not isinstance(assignment.value, Literal | Word):
        return False
    if assignment.scope == "session":
        return _SETTING.fullmatch(assignment.name) is not None
    return assignment.scope != "global"
