"""Presents the relay's user accounts through mysql.user, information_schema.user_privileges, SHOW GRANTS and SHOW
CREATE USER. The output has MySQL's format, but omits stored passwords.
"""

from collections.abc import Collection, Sequence
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.protocol.errors import no_such_grant_error, select_denied_error, user_operation_failed_error
from kingbus.mysql.protocol.resultset import CellValue, Column, ResultSet
from kingbus.relay.accounts.users import (
    ADMIN,
    DYNAMIC_PRIVILEGES,
    RelayUserAccount,
    has_any_right,
    privileges_from_rights,
)
from kingbus.relay.sql.administration import require
from kingbus.relay.sql.session import Session

USER_TABLE_COLUMN_SPEC: Final = """
    Host:e1020! User:e128! Select_priv:e4! Insert_priv:e4! Update_priv:e4! Delete_priv:e4!
    Create_priv:e4! Drop_priv:e4! Reload_priv:e4! Shutdown_priv:e4! Process_priv:e4! File_priv:e4!
    Grant_priv:e4! References_priv:e4! Index_priv:e4! Alter_priv:e4! Show_db_priv:e4!
    Super_priv:e4! Create_tmp_table_priv:e4! Lock_tables_priv:e4! Execute_priv:e4!
    Repl_slave_priv:e4! Repl_client_priv:e4! Create_view_priv:e4! Show_view_priv:e4!
    Create_routine_priv:e4! Alter_routine_priv:e4! Create_user_priv:e4! Event_priv:e4!
    Trigger_priv:e4! Create_tablespace_priv:e4! ssl_type:e36! ssl_cipher:b! x509_issuer:b!
    x509_subject:b! max_questions:iu! max_updates:iu! max_connections:iu! max_user_connections:iu!
    plugin:e256! authentication_string:b password_expired:e4! password_last_changed:t
    password_lifetime:iu account_locked:e4! Create_role_priv:e4! Drop_role_priv:e4!
    Password_reuse_history:iu Password_reuse_time:iu Password_require_current:e4 User_attributes:j
"""
"""The column definitions of the mysql.user table in MySQL 8 and 9, as NAME:TYPE strings for `parse_column_specs`."""

_PRIVILEGES_BY_COLUMN: Final = {
    "Process_priv": "PROCESS",
    "Super_priv": "SUPER",
    "Repl_slave_priv": "REPLICATION SLAVE",
    "Repl_client_priv": "REPLICATION CLIENT",
    "Create_user_priv": "CREATE USER",
}
_DEFAULT_AUTH_PLUGIN: Final = "caching_sha2_password"
_DEFAULT_ACCOUNT_OPTIONS: Final = (
    "PASSWORD EXPIRE DEFAULT ACCOUNT UNLOCK PASSWORD HISTORY DEFAULT "
    "PASSWORD REUSE INTERVAL DEFAULT PASSWORD REQUIRE CURRENT DEFAULT"
)


def list_users_visible_to_session(session: Session) -> Sequence[RelayUserAccount]:
    """Return the relay's user accounts that the logged-in user may list. The list is empty unless the user is an
    administrator; an administrator of one replication channel sees only that channel's accounts.
    """
    if not has_any_right(session.rights, ADMIN):
        return []
    users = session.properties.administration.users()
    return [user for user in users if session.restricted_to_channel_id in {0, user.channel}]


def build_mysql_user_table_rows(session: Session, columns: Sequence[Column]) -> list[list[CellValue]]:
    """Return the rows of mysql.user. Raises error 1142 unless the session's user may administer users."""
    if not has_any_right(session.rights, ADMIN):
        raise select_denied_error(session.user, session.host, "user")
    return [_build_user_row(user, columns) for user in list_users_visible_to_session(session)]


def _build_user_row(user: RelayUserAccount, columns: Sequence[Column]) -> list[CellValue]:
    granted = privileges_from_rights(user.rights)
    known: dict[str, CellValue] = {
        "Host": user.host.text,
        "User": user.name,
        "ssl_type": user.require.kind,
        "ssl_cipher": user.require.cipher,
        "x509_issuer": user.require.issuer,
        "x509_subject": user.require.subject,
        "plugin": _DEFAULT_AUTH_PLUGIN,
        "authentication_string": "<secret>",
        "password_expired": "N",
        "account_locked": "N",
    }
    for column in columns:
        if column.name.endswith("_priv"):
            known[column.name] = "Y" if _PRIVILEGES_BY_COLUMN.get(column.name) in granted else "N"
        elif column.name.startswith("max_"):
            known[column.name] = 0
    return [known.get(column.name) for column in columns]


def build_user_privileges_rows(session: Session) -> list[list[CellValue]]:
    """Return the rows of information_schema.user_privileges.

    A user who is not an administrator sees only their own privileges.
    """
    seen = [
        (format_quoted_account(user.name, user.host.text), user.rights)
        for user in list_users_visible_to_session(session)
    ]
    own: list[tuple[str, Collection[str]]] = [
        (format_quoted_account(session.user, session.account_host), session.rights)
    ]
    return [[account, "def", name, "NO"] for account, rights in seen or own for name in privileges_from_rights(rights)]


def format_quoted_account(name: str, host: str) -> str:
    """Format an account as 'name'@'host', as MySQL's messages do."""
    return f"'{name}'@'{host}'"


def _format_backquoted_account(name: str, host: str) -> str:
    return "@".join(map(quote_sql_identifier, (name, host)))


def _find_visible_user(session: Session, name: str, host: str) -> RelayUserAccount | None:
    return next(
        (user for user in list_users_visible_to_session(session) if (user.name, user.host.text) == (name, host)), None
    )


def show_grants_result(session: Session, name: str | None, host: str) -> ResultSet:
    """Answer SHOW GRANTS. Raises error 1227 without the right to see another account, and 1141 if the account does not
    exist.
    """
    if session.is_own_account(name, host):
        name, host, rights = session.user, session.account_host, session.rights
    else:
        assert name is not None
        require(ADMIN, session, "CREATE USER")
        user = _find_visible_user(session, name, host)
        if user is None:
            raise no_such_grant_error(name, host)
        rights = user.rights
    account, names = _format_backquoted_account(name, host), privileges_from_rights(rights)
    usual = ", ".join(each for each in names if each not in DYNAMIC_PRIVILEGES) or "USAGE"
    dynamic = ",".join(each for each in names if each in DYNAMIC_PRIVILEGES)
    rows = [[f"GRANT {each} ON *.* TO {account}"] for each in (usual, dynamic) if each]
    return ResultSet(columns=[Column(name=f"Grants for {name}@{host}")], rows=rows)


def show_create_user_result(session: Session, name: str | None, host: str) -> ResultSet:
    """Answer SHOW CREATE USER. Raises error 1227 without the right to see another account, and 1396 if the account does
    not exist.
    """
    if session.is_own_account(name, host):
        name, host, requirement = session.user, session.account_host, session.tls_requirement
    else:
        assert name is not None
        require(ADMIN, session, "CREATE USER")
        user = _find_visible_user(session, name, host)
        if user is None:
            raise user_operation_failed_error("SHOW CREATE USER", format_quoted_account(name, host))
        requirement = user.require
    statement = (
        f"CREATE USER {_format_backquoted_account(name, host)} "
        f"IDENTIFIED WITH '{_DEFAULT_AUTH_PLUGIN}' AS <secret> "
        f"REQUIRE {requirement} {_DEFAULT_ACCOUNT_OPTIONS}"
    )
    return ResultSet(columns=[Column(name=f"CREATE USER for {name}@{host}")], rows=[[statement]])
