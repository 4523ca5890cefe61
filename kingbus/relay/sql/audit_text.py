"""Describes what a statement changes, for the audit log, without passwords.

The line is built from the parsed statement, not from its text, so it contains only what this module adds.
"""

from collections.abc import Mapping
from typing import Final

from kingbus.base.inputs.logins import mask_password_in_name, mask_passwords_in_text
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.accounts.hosts import ACCOUNT_HOST_CHARS_MAX
from kingbus.relay.sql.admin_statements import (
    AccountSpecification,
    ChangeSourceStatement,
    ReplicaControlStatement,
    UserStatement,
    UserStatementKind,
)
from kingbus.relay.sql.statements import PurgeBinaryLogsStatement, Statement
from kingbus.relay.state.accounts import ANY_HOST

_USER_ACTION_KEYWORDS: Final[Mapping[UserStatementKind, str]] = {
    "create": "CREATE USER",
    "password": "ALTER USER",
    "drop": "DROP USER",
    "grant": "GRANT",
    "revoke": "REVOKE",
}
_AUDITED_VALUE_CHARS_MAX: Final = 100
_SOURCE_USER_OPTION: Final = "SOURCE_USER"
_SOURCE_ADDRESS_OPTIONS: Final = ("SOURCE_HOST", "SOURCE_PORT")


def has_for_channel_clause(statement: Statement) -> bool:
    """Return whether the statement has a FOR CHANNEL clause, so that its audit line already names a channel."""
    return isinstance(statement, ReplicaControlStatement | ChangeSourceStatement) and bool(statement.channel)


def describe_change_for_audit(statement: Statement) -> str:
    """Describe a statement for the audit log. Return "" for a statement that changes nothing in the cluster."""
    match statement:
        case PurgeBinaryLogsStatement(to=file, before_time=None):
            return f"PURGE BINARY LOGS TO {_quote_and_truncate_value(file)}"
        case PurgeBinaryLogsStatement():
            return "PURGE BINARY LOGS BEFORE a time"
        case ReplicaControlStatement(action=action, is_reset_all=everything, channel=channel):
            return f"{action} REPLICA{' ALL' if everything else ''}{_format_channel_clause(channel)}"
        case ChangeSourceStatement(options=options, channel=channel):
            # List SOURCE_HOST and SOURCE_PORT before the other options, so that they survive if the audit log truncates
            # a long line.
            ordered = sorted(dict(options).items(), key=lambda each: each[0] not in _SOURCE_ADDRESS_OPTIONS)
            listed = ", ".join(f"{name}={_format_option_masking_secrets(name, value)}" for name, value in ordered)
            return f"CHANGE REPLICATION SOURCE TO {listed}{_format_channel_clause(channel)}"
        case UserStatement(action=action, users=users, rights=rights, require=require):
            names = ", ".join(map(_format_account, users))
            what = f" {', '.join(sorted(rights)) or 'nothing'}" if action in {"grant", "revoke"} else ""
            between = {"grant": " TO", "revoke": " FROM"}.get(action, "")
            needs = "" if require is None else f" REQUIRE {escape_and_truncate(str(require))}"
            return f"{_USER_ACTION_KEYWORDS[action]}{what}{between} {names}{needs}"
    return ""


def describe_refusal_for_audit(statement: Statement, error: MySQLError) -> str:
    """Format the MySQL error with which `statement` was refused, for the audit log. User names in the message are
    masked if they may contain a password typed by mistake.
    """
    names: list[str] = []
    match statement:
        case UserStatement(users=users):
            names = [each.user or "" for each in users]
        case ChangeSourceStatement(options=options):
            names = [str(value) for name, value in options if name == _SOURCE_USER_OPTION]
    return mask_passwords_in_text(f"{error.code}: {error.message}", names)


def describe_kill_for_audit(thread_id: int, user: str, host: str) -> str:
    """Describe a KILL that ended another user's connection, for the audit log."""
    return f"KILL {thread_id} ({_quote_and_truncate_value(user)} from {host})"


def _format_account(user: AccountSpecification) -> str:
    if user.user is None:
        return "USER()"
    host = "" if user.host == ANY_HOST else f"@{_quote_and_truncate_value(user.host)}"
    former = " RETAIN CURRENT PASSWORD" if user.retain else ""
    return (
        f"{_quote_and_truncate_value(mask_password_in_name(user.user))}{host}"
        f"{' DISCARD OLD PASSWORD' if user.discard else former}"
    )


def _format_option_masking_secrets(name: str, value: CellValue) -> str:
    if "PASSWORD" in name:
        return "***"
    if name == _SOURCE_USER_OPTION and isinstance(value, str):
        return _quote_and_truncate_value(mask_password_in_name(value))
    return (
        _quote_and_truncate_value(value, ACCOUNT_HOST_CHARS_MAX)
        if name in _SOURCE_ADDRESS_OPTIONS
        else _quote_and_truncate_value(value)
    )


def _quote_and_truncate_value(value: CellValue, longest: int = _AUDITED_VALUE_CHARS_MAX) -> str:
    text = escape_and_truncate(str(value), longest)
    return f"'{text}'" if isinstance(value, str) else text


def _format_channel_clause(name: str) -> str:
    return f" FOR CHANNEL {_quote_and_truncate_value(name)}" if name else ""
