"""The effect of changed users and revoked certificates on clients that are logged in.

Rights apply from the next statement on. A client whose user was dropped, or whose password has
changed since the login, is refused then. A dump continues after a change of the password, so that
this does not interrupt replicas; it ends if its user may no longer replicate. A client whose
certificate was revoked is treated like one whose user was dropped.

A session keeps the tables and the source account of its login, and is refused once they change. A
dump whose tables change ends in a way that makes a replica connect again.
"""

from kingbus.accounts.users import REPLICATION, ServerUser
from kingbus.mysql.errors import MySQLError, access_denied, internal_error, privilege_required
from kingbus.replicas.connections import Connection
from kingbus.replicas.server.context import ServerContext


def check_login(connection: Connection, server: ServerContext) -> None:
    """Refresh the session's rights before a statement. Raises MySQLError if the login is
    invalid.
    """
    session, login = connection.session, connection.account_at_login
    assert session is not None
    assert login is not None
    user = _current_user_account(connection, login, server)
    has_password = user is not None and (session.changed_password or user.has_password_of(login))
    if user is None or not has_password:
        raise access_denied(session.user, session.host, using_password=True)
    if (user.tables, user.query_forwarding_account) != (
        login.tables,
        login.query_forwarding_account,
    ):
        raise _user_changed_error(
            user, "--tables" if user.tables != login.tables else "--queries-as"
        )
    if session.changed_password:
        connection.account_at_login, session.changed_password = user, False
    session.rights, session.restricted_to_channel_id = user.rights, user.channel


def error_if_dump_not_allowed(connection: Connection, server: ServerContext) -> MySQLError | None:
    """Return the error that ends a dump whose user may no longer read this channel, or None."""
    assert connection.account_at_login is not None
    user = _current_user_account(connection, connection.account_at_login, server)
    if user is None:
        return access_denied(connection.user, connection.host, using_password=True)
    if REPLICATION not in user.rights:
        return privilege_required("REPLICATION SLAVE")
    return (
        _user_changed_error(user, "--tables")
        if user.tables != connection.account_at_login.tables
        else None
    )


def _user_changed_error(user: ServerUser, option: str) -> MySQLError:
    return internal_error(f"{option} of user {user.name} has changed; connect again")


def _current_user_account(
    connection: Connection, login: ServerUser, server: ServerContext
) -> ServerUser | None:
    """Return the user's current account, or None if the connection may no longer use it."""
    user = server.users.find_current_user_record(login)
    if user is None or user.channel not in {0, server.channel}:
        return None
    return None if server.revoked.is_certificate_revoked(connection.secured) else user
