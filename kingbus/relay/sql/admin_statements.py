"""Parses the statements that administer a relay's receiver and users.

These are CHANGE REPLICATION SOURCE, START, STOP and RESET REPLICA, CREATE, ALTER and DROP USER, GRANT, REVOKE, SET
PASSWORD and FLUSH, with their new and old keywords. `administration` executes them. Syntax that a relay cannot support
raises error 1235, and is never silently ignored. Passwords are kept in fields that `repr` does not show.
"""

from dataclasses import dataclass, field, replace
from typing import Final, Literal

from kingbus.base.security.requirement import REQUIRE_NONE, AccountTlsRequirement
from kingbus.mysql.protocol.errors import (
    MySQLError,
    account_host_too_long_error,
    duplicate_option_error,
    empty_require_option_error,
    invalid_account_host_error,
    not_supported_error,
    relay_has_no_tables_error,
    user_name_too_long_error,
)
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.accounts.hosts import ACCOUNT_HOST_CHARS_MAX, InvalidAccountHostError, parse_account_host
from kingbus.relay.accounts.users import rights_from_privileges
from kingbus.relay.sql.tokens import TokenKind, TokenReader, parse_integer_token
from kingbus.relay.state.accounts import ANY_HOST

USER_NAME_CHARS_MAX: Final = 32
"""The maximum length of a user name, as in MySQL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeSourceStatement:
    """A parsed CHANGE REPLICATION SOURCE TO. The options keep their order, and MASTER_* names are converted to
    SOURCE_*.
    """

    options: tuple[tuple[str, CellValue], ...] = field(repr=False)
    channel: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaControlStatement:
    """A parsed START, STOP or RESET REPLICA. `is_reset_all` is True for RESET REPLICA ALL."""

    action: Literal["START", "STOP", "RESET"]
    is_reset_all: bool = False
    channel: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountSpecification:
    """An account named in a statement, with its new password.

    A `user` of None means the current user, and a `password` of None keeps the old password. `native` says whether the
    account may use `mysql_native_password`; None leaves that unchanged.
    """

    user: str | None
    password: str | None = field(default=None, repr=False)
    native: bool | None = None
    host: str = ANY_HOST
    retain: bool = False
    """Whether the current password stays valid as the secondary password (RETAIN CURRENT PASSWORD)."""
    discard: bool = False
    """Whether the secondary password is removed (DISCARD OLD PASSWORD)."""

    def __str__(self) -> str:
        return f"'{self.user}'@'{self.host}'"


UserStatementKind = Literal["create", "password", "drop", "grant", "revoke"]


@dataclass(frozen=True, slots=True, kw_only=True)
class UserStatement:
    """A parsed CREATE USER, ALTER USER, DROP USER, SET PASSWORD, GRANT or REVOKE, which is executed atomically.

    `rights` are the relay permissions to grant or revoke. `require` is the new REQUIRE clause, or None to keep the old
    clause. `within` is the id of the only replication channel whose users may be changed, or 0 for all channels.
    `lenient` is set by IF EXISTS and IF NOT EXISTS.
    """

    action: UserStatementKind
    users: tuple[AccountSpecification, ...]
    rights: frozenset[str] = frozenset()
    lenient: bool = False
    require: AccountTlsRequirement | None = None
    within: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class FlushStatement:
    """A parsed FLUSH statement, which has no effect on a relay."""

    flush_targets: str


AdminStatement = ChangeSourceStatement | ReplicaControlStatement | UserStatement | FlushStatement

_REPLICA_KEYWORDS: Final = ("REPLICA", "SLAVE")

CHANGE_SOURCE_OPTION_NAMES: Final = frozenset(
    {
        "ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS",
        "GET_SOURCE_PUBLIC_KEY",
        "GTID_ONLY",
        "IGNORE_SERVER_IDS",
        "NETWORK_NAMESPACE",
        "PRIVILEGE_CHECKS_USER",
        "RELAY_LOG_FILE",
        "RELAY_LOG_POS",
        "REQUIRE_ROW_FORMAT",
        "REQUIRE_TABLE_PRIMARY_KEY_CHECK",
        "SOURCE_AUTO_POSITION",
        "SOURCE_BIND",
        "SOURCE_COMPRESSION_ALGORITHMS",
        "SOURCE_CONNECTION_AUTO_FAILOVER",
        "SOURCE_CONNECT_RETRY",
        "SOURCE_DELAY",
        "SOURCE_HEARTBEAT_PERIOD",
        "SOURCE_HOST",
        "SOURCE_LOG_FILE",
        "SOURCE_LOG_POS",
        "SOURCE_PASSWORD",
        "SOURCE_PORT",
        "SOURCE_PUBLIC_KEY_PATH",
        "SOURCE_RETRY_COUNT",
        "SOURCE_SSL",
        "SOURCE_SSL_CA",
        "SOURCE_SSL_CAPATH",
        "SOURCE_SSL_CERT",
        "SOURCE_SSL_CIPHER",
        "SOURCE_SSL_CRL",
        "SOURCE_SSL_CRLPATH",
        "SOURCE_SSL_KEY",
        "SOURCE_SSL_VERIFY_SERVER_CERT",
        "SOURCE_TLS_CIPHERSUITES",
        "SOURCE_TLS_VERSION",
        "SOURCE_USER",
        "SOURCE_ZSTD_COMPRESSION_LEVEL",
    }
)
"""All options of CHANGE REPLICATION SOURCE in MySQL 8.4 and 9."""

PRIVILEGES: Final = frozenset(
    {
        # Granting one of these MySQL privileges lets a relay user do something, such as replicate or administer users;
        # `relay.accounts.users` has the mapping.
        "ALL",
        "BINLOG_ADMIN",
        "CONNECTION_ADMIN",
        "CREATE USER",
        "PROCESS",
        "REPLICATION CLIENT",
        "REPLICATION SLAVE",
        "REPLICATION_SLAVE_ADMIN",
        "SUPER",
        # These privileges are accepted because programs request them. They have no effect, because a relay has no
        # tables.
        "LOCK TABLES",
        "RELOAD",
        "SELECT",
        "SHOW DATABASES",
        "USAGE",
    }
)


# The following functions parse CHANGE REPLICATION SOURCE, START, STOP and RESET REPLICA, and FLUSH.


def parse_change_source(reader: TokenReader) -> ChangeSourceStatement:
    """Parse the rest of CHANGE REPLICATION SOURCE or CHANGE MASTER, after the keyword CHANGE."""
    if reader.accept_word_sequence("REPLICATION", "FILTER"):
        raise not_supported_error("CHANGE REPLICATION FILTER: a relay filters nothing")
    if not reader.accept_word("MASTER"):
        reader.expect_keyword_sequence("REPLICATION", "SOURCE")
    reader.expect_any_keyword("TO")
    options = reader.expect_list(lambda: _parse_source_option(reader))
    return ChangeSourceStatement(options=options, channel=parse_channel(reader))


def _parse_source_option(reader: TokenReader) -> tuple[str, CellValue]:
    token = reader.next_token
    name = token.text.upper().replace("MASTER", "SOURCE")
    if token.kind is not TokenKind.WORD or name not in CHANGE_SOURCE_OPTION_NAMES:
        raise reader.syntax_error_at_next_token()
    reader.consume_token()
    reader.expect_operator("=")
    if name == "IGNORE_SERVER_IDS":
        return name, _parse_server_id_list(reader)
    value = reader.next_token
    if value.kind is TokenKind.NUMBER:
        return name, parse_integer_token(reader.consume_token().text)
    if reader.accept_word("NULL"):
        return name, None
    return name, reader.expect_identifier_or_string()


def _parse_server_id_list(reader: TokenReader) -> str:
    """Parse a list of server ids such as (1, 2), and return it as the text "1,2"."""
    reader.expect_operator("(")
    if reader.accept_operator(")"):
        return ""
    found = reader.expect_list(reader.expect_integer)
    reader.expect_operator(")")
    return ",".join(map(str, found))


def parse_channel(reader: TokenReader) -> str:
    """Parse an optional FOR CHANNEL 'name', and return the name or ""."""
    if not reader.accept_word("FOR"):
        return ""
    reader.expect_any_keyword("CHANNEL")
    return reader.expect_string_literal()


def parse_start_or_stop_replica(reader: TokenReader, action: Literal["START", "STOP"]) -> ReplicaControlStatement:
    """Parse the rest of START REPLICA or STOP REPLICA, after the first keyword."""
    reader.expect_any_keyword(*_REPLICA_KEYWORDS)
    threads = _parse_thread_types(reader)
    if threads == {"SQL_THREAD"}:
        raise not_supported_error(f"{action} REPLICA SQL_THREAD: a relay applies nothing")
    for word in ("UNTIL", "USER", "PASSWORD", "DEFAULT_AUTH", "PLUGIN_DIR"):
        if reader.next_token.is_any_keyword(word):
            raise not_supported_error(f"{action} REPLICA {word}")
    return ReplicaControlStatement(action=action, channel=parse_channel(reader))


def _parse_thread_types(reader: TokenReader) -> set[str]:
    """Parse an optional list of thread types, and return the set of IO_THREAD and SQL_THREAD that it names."""
    found: set[str] = set()
    while thread := reader.accept_word("IO_THREAD", "RELAY_THREAD", "SQL_THREAD"):
        found.add("SQL_THREAD" if thread == "SQL_THREAD" else "IO_THREAD")
        if not reader.accept_operator(","):
            return found
    if found:
        # The list ends with a comma, which is a syntax error.
        raise reader.syntax_error_at_next_token()
    return found


def parse_reset_replica(reader: TokenReader) -> ReplicaControlStatement:
    """Parse the rest of RESET REPLICA, after the keyword RESET."""
    reader.expect_any_keyword(*_REPLICA_KEYWORDS)
    everything = bool(reader.accept_word("ALL"))
    return ReplicaControlStatement(action="RESET", is_reset_all=everything, channel=parse_channel(reader))


_IGNORED_FLUSH_TARGETS: Final = ("LOGS", "PRIVILEGES", "STATUS", "HOSTS")
_FLUSH_LOG_KINDS: Final = ("BINARY", "ENGINE", "ERROR", "GENERAL", "RELAY", "SLOW")


def parse_flush(reader: TokenReader) -> FlushStatement:
    """Parse the rest of a FLUSH statement, after the keyword FLUSH."""
    reader.accept_word("LOCAL", "NO_WRITE_TO_BINLOG")
    found = reader.expect_list(lambda: _parse_flush_target(reader))
    return FlushStatement(flush_targets=", ".join(found))


def _parse_flush_target(reader: TokenReader) -> str:
    kind = reader.accept_word(*_FLUSH_LOG_KINDS)
    if kind:
        reader.expect_any_keyword("LOGS")
        return f"{kind} LOGS"
    what = reader.accept_word(*_IGNORED_FLUSH_TARGETS)
    if what:
        return what
    if reader.next_token.is_any_keyword("TABLES", "TABLE"):
        raise relay_has_no_tables_error("FLUSH TABLES")
    if reader.next_token.is_any_keyword("OPTIMIZER_COSTS", "USER_RESOURCES"):
        raise not_supported_error(f"FLUSH {reader.next_token.text.upper()}")
    raise reader.syntax_error_at_next_token()


# The following functions parse CREATE, ALTER and DROP USER, SET PASSWORD, GRANT and REVOKE.


def parse_create_user(reader: TokenReader) -> UserStatement:
    """Parse the rest of a statement that begins with CREATE USER."""
    lenient = bool(reader.accept_word_sequence("IF", "NOT", "EXISTS"))
    users = reader.expect_list(lambda: _parse_account_and_password(reader))
    require = _parse_require_clause(reader)
    _reject_unsupported_user_options(reader)
    return UserStatement(action="create", users=users, lenient=lenient, require=require)


def parse_alter_user(reader: TokenReader) -> UserStatement:
    """Parse the rest of a statement that begins with ALTER USER."""
    lenient = bool(reader.accept_word_sequence("IF", "EXISTS"))
    users = reader.expect_list(lambda: _parse_altered_account(reader))
    require = _parse_require_clause(reader)
    _reject_unsupported_user_options(reader)
    if require is None and any(user.password is None and not user.discard for user in users):
        raise not_supported_error("ALTER USER with neither IDENTIFIED nor REQUIRE")
    return UserStatement(action="password", users=users, lenient=lenient, require=require)


def parse_drop_user(reader: TokenReader) -> UserStatement:
    """Parse the rest of a statement that begins with DROP USER."""
    lenient = bool(reader.accept_word_sequence("IF", "EXISTS"))
    return UserStatement(action="drop", users=reader.expect_list(lambda: parse_account(reader)), lenient=lenient)


def parse_set_password(reader: TokenReader) -> UserStatement:
    """Parse the rest of a statement that begins with SET PASSWORD."""
    account = parse_account(reader) if reader.accept_word("FOR") else AccountSpecification(user=None)
    if reader.accept_word("TO"):
        raise not_supported_error("SET PASSWORD TO RANDOM")
    reader.expect_operator("=")
    account = _parse_retain_clause(reader, replace(account, password=reader.expect_string_literal()))
    _reject_unsupported_user_options(reader)
    return UserStatement(action="password", users=(account,))


def parse_grant(reader: TokenReader) -> UserStatement:
    """Parse the rest of a statement that begins with GRANT."""
    rights = rights_from_privileges(_parse_privilege_list(reader))
    _expect_global_privilege_level(reader)
    reader.expect_any_keyword("TO")
    users = reader.expect_list(lambda: parse_account(reader))
    if reader.accept_word("WITH"):
        raise not_supported_error("GRANT ... WITH GRANT OPTION: on a relay, only administrators may grant")
    if reader.accept_word("AS"):
        raise not_supported_error("GRANT ... AS")
    if reader.accept_word("IDENTIFIED"):
        raise not_supported_error("GRANT ... IDENTIFIED: use CREATE USER to set a password")
    return UserStatement(action="grant", users=users, rights=rights)


def parse_revoke(reader: TokenReader) -> UserStatement:
    """Parse the rest of a statement that begins with REVOKE."""
    if reader.accept_word_sequence("IF", "EXISTS"):
        raise not_supported_error("REVOKE IF EXISTS")
    rights = rights_from_privileges(_parse_privilege_list(reader))
    if reader.accept_operator(","):
        # A comma can only follow ALL here. "ALL PRIVILEGES, GRANT OPTION" is an older form of "ALL ON *.*".
        reader.expect_keyword_sequence("GRANT", "OPTION")
    else:
        _expect_global_privilege_level(reader)
    reader.expect_any_keyword("FROM")
    return UserStatement(action="revoke", users=reader.expect_list(lambda: parse_account(reader)), rights=rights)


def parse_account(reader: TokenReader) -> AccountSpecification:
    """Parse 'user'[@'host'] or CURRENT_USER. Raises error 1210 for a host that no client can connect from."""
    if reader.next_token.kind is TokenKind.WORD and reader.next_token.text.upper() in {"CURRENT_USER", "USER"}:
        word = reader.consume_token().text.upper()
        if reader.accept_operator("("):
            reader.expect_operator(")")
            return AccountSpecification(user=None)
        if word == "CURRENT_USER":
            return AccountSpecification(user=None)
        reader.index -= 1
    name = reader.expect_identifier_or_string()
    if "\0" in name:
        raise not_supported_error("a user account with a NUL character in its name")
    if len(name) > USER_NAME_CHARS_MAX:
        raise user_name_too_long_error(name)
    # The tokenizer reads the @'host' part of an account as a user variable.
    if reader.next_token.kind is not TokenKind.USER_VARIABLE:
        return AccountSpecification(user=name)
    host = reader.consume_token().text
    if len(host) > ACCOUNT_HOST_CHARS_MAX:
        raise account_host_too_long_error(host)
    try:
        return AccountSpecification(user=name, host=parse_account_host(host).text)
    except InvalidAccountHostError as error:
        raise invalid_account_host_error(str(error)) from None


def _parse_account_and_password(reader: TokenReader) -> AccountSpecification:
    account = parse_account(reader)
    if not reader.accept_word("IDENTIFIED"):
        return account
    native: bool | None = None
    if reader.accept_word("WITH"):
        plugin = reader.expect_identifier_or_string().lower()
        if plugin not in {"caching_sha2_password", "mysql_native_password"}:
            raise _unknown_plugin_error(plugin)
        native = plugin == "mysql_native_password"
        if reader.next_token.is_any_keyword("AS"):
            raise not_supported_error("IDENTIFIED ... AS with a hash: a relay needs the password itself")
    reader.expect_any_keyword("BY")
    if reader.accept_word("RANDOM"):
        raise not_supported_error("IDENTIFIED BY RANDOM PASSWORD")
    if reader.accept_word("PASSWORD"):
        raise not_supported_error("IDENTIFIED BY PASSWORD with a hash: a relay needs the password itself")
    return replace(account, password=reader.expect_string_literal(), native=native)


def _parse_altered_account(reader: TokenReader) -> AccountSpecification:
    """Parse one account of ALTER USER, with its new password and any RETAIN CURRENT PASSWORD or DISCARD OLD
    PASSWORD.
    """
    account = _parse_account_and_password(reader)
    if account.password is not None:
        return _parse_retain_clause(reader, account)
    if reader.accept_word("DISCARD"):
        reader.expect_keyword_sequence("OLD", "PASSWORD")
        return replace(account, discard=True)
    return account


def _parse_retain_clause(reader: TokenReader, account: AccountSpecification) -> AccountSpecification:
    if not reader.accept_word("RETAIN"):
        return account
    reader.expect_keyword_sequence("CURRENT", "PASSWORD")
    return replace(account, retain=True)


def _unknown_plugin_error(plugin: str) -> MySQLError:
    return MySQLError(1524, "HY000", f"Plugin '{plugin[:64]}' is not loaded")


_UNSUPPORTED_USER_OPTIONS: Final = (
    "ACCOUNT",
    "ADD",
    "AND",
    "ATTRIBUTE",
    "COMMENT",
    "DEFAULT",
    "DISCARD",
    "DROP",
    "FAILED_LOGIN_ATTEMPTS",
    "MODIFY",
    "PASSWORD",
    "PASSWORD_LOCK_TIME",
    "REPLACE",
    "RETAIN",
    "WITH",
)


def _parse_require_clause(reader: TokenReader) -> AccountTlsRequirement | None:
    """Parse an optional REQUIRE clause; return None if there is none."""
    if not reader.accept_word("REQUIRE"):
        return None
    if reader.accept_word("NONE"):
        return REQUIRE_NONE
    if reader.accept_word("SSL"):
        return AccountTlsRequirement(kind="ANY")
    if reader.accept_word("X509"):
        return AccountTlsRequirement(kind="X509")
    said: dict[str, str] = {}
    option = reader.expect_any_keyword(*_CERTIFICATE_OPTIONS)
    while option:
        if option in said:
            raise duplicate_option_error(option)
        said[option] = reader.expect_string_literal()
        if not said[option]:
            raise empty_require_option_error(option)
        is_more = reader.accept_word("AND")
        option = reader.accept_word(*_CERTIFICATE_OPTIONS)
        if is_more and not option:
            raise reader.syntax_error_at_next_token()
    return AccountTlsRequirement(kind="SPECIFIED", **{option.lower(): text for option, text in said.items()})


_CERTIFICATE_OPTIONS: Final = ("SUBJECT", "ISSUER", "CIPHER")


def _reject_unsupported_user_options(reader: TokenReader) -> None:
    for word in _UNSUPPORTED_USER_OPTIONS:
        if reader.next_token.is_any_keyword(word):
            raise not_supported_error(f"a user with {word}")


def _parse_privilege_list(reader: TokenReader) -> tuple[str, ...]:
    found = [_parse_privilege_name(reader)]
    # Stop after ALL, because the caller parses the comma in "REVOKE ALL PRIVILEGES, GRANT OPTION".
    while found != ["ALL"] and reader.accept_operator(","):
        found.append(_parse_privilege_name(reader))
    return tuple(found)


def _parse_privilege_name(reader: TokenReader) -> str:
    """Parse the name of one privilege, which has one or two words."""
    first = reader.next_token
    if first.kind is not TokenKind.WORD:
        raise reader.syntax_error_at_next_token()
    reader.consume_token()
    name = first.text.upper()
    if name == "ALL":
        reader.accept_word("PRIVILEGES")
        return name
    if reader.next_token.kind is TokenKind.WORD and not reader.next_token.is_any_keyword("ON", "TO", "FROM"):
        name = f"{name} {reader.consume_token().text.upper()}"
    if reader.next_token.kind is TokenKind.OPERATOR and reader.next_token.text == "(":
        raise not_supported_error("privileges on columns")
    if name not in PRIVILEGES:
        raise not_supported_error(f"privilege {name}")
    return name


def _expect_global_privilege_level(reader: TokenReader) -> None:
    """Parse ON *.*, and raise error 1235 for any other target, or for a grant of roles, which has no ON."""
    if reader.next_token.is_any_keyword("TO", "FROM"):
        raise not_supported_error("roles")
    reader.expect_any_keyword("ON")
    if not (reader.accept_operator("*") and reader.accept_operator(".")):
        raise not_supported_error("privileges on a database or table: a relay accepts only ON *.*")
    reader.expect_operator("*")
