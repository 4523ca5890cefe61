"""Applies changes of user accounts and revoked certificates to clients that are already logged in.

New privileges apply from the next statement. That statement is refused if the account was dropped, the certificate was
revoked, or the password, `--tables` or `--queries-as` has changed.

A replica's running binlog stream survives a password change, but an administrator's does not. A stream also ends if the
account may no longer replicate, and a change of `--tables` makes the replica reconnect. A library's stream goes on with
the new list.
"""

from kingbus.mysql.protocol.errors import MySQLError, access_denied_error, internal_error, privilege_required_error
from kingbus.relay.accounts.users import ADMIN, REPLICATION, RelayUserAccount
from kingbus.relay.replicas.connections import Connection
from kingbus.relay.replicas.server.context import ServerContext


def revalidate_session_account(connection: Connection, server: ServerContext) -> None:
    """Before a client's statement runs, update its session's privileges from its current user account. Raises
    MySQLError if the account was dropped, or its password, table filter or query forwarding has changed since the
    login.
    """
    session, login = connection.session, connection.account_at_login
    assert session is not None
    assert login is not None
    user = _current_user_account(connection, login, server)
    has_password = user is not None and (session.has_changed_own_password or user.shares_any_password_with(login))
    if user is None or not has_password:
        raise access_denied_error(session.user, session.host, using_password=True)
    if (user.tables, user.query_forwarding_account) != (login.tables, login.query_forwarding_account):
        raise _account_option_changed_error(user, "--tables" if user.tables != login.tables else "--queries-as")
    if session.has_changed_own_password:
        connection.account_at_login, session.has_changed_own_password = user, False
    session.rights, session.restricted_to_channel_id = user.rights, user.channel


def error_if_dump_not_allowed(connection: Connection, server: ServerContext) -> MySQLError | None:
    """Return the error with which a replica's running binlog stream must end because its account was dropped, lost
    REPLICATION SLAVE, or has a different table filter that the stream cannot adopt. Otherwise return None.
    """
    assert connection.account_at_login is not None
    user = _current_user_account(connection, connection.account_at_login, server)
    if user is None or (ADMIN in user.rights and not user.shares_any_password_with(connection.account_at_login)):
        return access_denied_error(connection.user, connection.host, using_password=True)
    if REPLICATION not in user.rights:
        return privilege_required_error("REPLICATION SLAVE")
    is_library = connection.dump is not None and connection.dump.request.is_library
    if user.tables != connection.account_at_login.tables and not is_library:
        return _account_option_changed_error(user, "--tables")
    return None


def pass_table_list_to_dump(connection: Connection, server: ServerContext) -> None:
    """Let a library's running binlog stream adopt its user's present `--tables`."""
    dump, login = connection.dump, connection.account_at_login
    if dump is None or login is None or not dump.request.is_library:
        return
    if (user := _current_user_account(connection, login, server)) is not None:
        folds = server.properties.variable("lower_case_table_names") not in {None, "0"}
        dump.request.list_change.offer(user.tables, at_login=login.tables, ignore_case=folds)


def _account_option_changed_error(user: RelayUserAccount, option: str) -> MySQLError:
    return internal_error(f"the option {option} of user {user.name} has changed since this login; connect again")


def _current_user_account(
    connection: Connection, login: RelayUserAccount, server: ServerContext
) -> RelayUserAccount | None:
    """Return the current version of the account with which the client logged in. Return None if the account was dropped
    or restricted to another replication channel, or the client's certificate was revoked.
    """
    user = server.users.find_current_user_record(login)
    if user is None or user.channel not in {0, server.channel}:
        return None
    return None if server.revoked.is_certificate_revoked(connection.secured) else user
