"""Checks for the privilege that lets the relay log in at a source which has reached `max_connections`. This module does
no I/O.

Commits that wait for a semi-sync acknowledgement keep their connections, so they can use up `max_connections` while the
relay is disconnected. The server admits one more connection for an account with this privilege.
"""

from dataclasses import replace
from typing import Final

from kingbus.base.problems import Problem, ProblemCode
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.privileges import Grants, PrivilegeRequirement, quote_account, surround_as_unlogged

THREAD_POOL_BYPASS_OPTIONS: Final = {"extra_port": "3307", "extra_max_connections": "5"}
"""The my.cnf options that give MariaDB a second port, on which the relay can log in while the thread pool
is blocked.
"""

_RESERVED_CONNECTION_PRIVILEGE: Final = PrivilegeRequirement(
    task_description="log in when the server has reached max_connections",
    mysql=("CONNECTION_ADMIN",),
    mariadb=("CONNECTION ADMIN",),
)


def reserved_connection_privilege(dialect: ReplicationSqlDialect) -> str:
    """Return the weakest privilege that lets an account log in when this server has reached `max_connections`."""
    if not dialect.is_mariadb and dialect.version >= (8, 0, 14):
        return "SERVICE_CONNECTION_ADMIN"
    return _RESERVED_CONNECTION_PRIVILEGE.privilege_names_for(dialect)[0]


def may_use_reserved_connection(grants: Grants, dialect: ReplicationSqlDialect) -> bool:
    """Return whether an account with these privileges may use the one extra connection that the server allows beyond
    `max_connections`.
    """
    if dialect.is_mariadb:
        # On MariaDB, count only privileges granted directly to the account, because a role's privileges cannot be
        # relied on for a login beyond `max_connections`. In SHOW GRANTS, a role's lines have no `@host`.
        grants = replace(grants, lines=[line for line in grants.lines if "@" in line])
    return grants.has_privilege(reserved_connection_privilege(dialect)) or grants.has_required_privileges(
        (_RESERVED_CONNECTION_PRIVILEGE,), dialect
    )


def build_grant(account: str, dialect: ReplicationSqlDialect) -> str:
    """Build the GRANT that gives `account` (`user@host`) the reserved connection."""
    return f"GRANT {reserved_connection_privilege(dialect)} ON *.* TO {quote_account(account)}"


def build_reserved_connection_grants(
    account: str, dialect: ReplicationSqlDialect, *, is_super_read_only: bool = False
) -> list[str]:
    """Build the statements with which an administrator grants the privilege at one server.

    They are not logged, because the GRANT would stop a replica that lacks the account.
    """
    return surround_as_unlogged([build_grant(account, dialect)], is_super_read_only=is_super_read_only)


def max_connections_lockout_problem(address: str, grants: Grants, dialect: ReplicationSqlDialect) -> Problem | None:
    """Return a problem if the relay's account could not log in once the source has reached `max_connections`, and
    otherwise None.
    """
    if may_use_reserved_connection(grants, dialect):
        return None
    statements = "; ".join(build_reserved_connection_grants(grants.account, dialect))
    return Problem(
        code=ProblemCode.LOCKOUT_RISK,
        subject=address,
        text="after a restart of the source or a network fault, commits waiting for semi-sync can take every "
        f"connection and lock the relay out: its account lacks {reserved_connection_privilege(dialect)}",
        action=f"at the source: {statements}",
        advice=f"run at the source, as an administrator: `{statements}`. "
        "This is not replicated; kingbus doctor --as USER prints the statements for each candidate",
        statements=statements,
    )


def build_thread_pool_lockout_warning(address: str) -> Problem:
    """Build the warning for a MariaDB source that uses a thread pool but has no `extra_port` that the relay can use.

    Each commit that waits for semi-sync blocks a pool thread, and the pool grows slowly. The relay's login can then
    time out in the queue, so the commits are never acknowledged.
    """
    settings = " and ".join(f"`{name} = {value}`" for name, value in THREAD_POOL_BYPASS_OPTIONS.items())
    action = (
        f"at the source and every candidate: put {settings} into the configuration, and restart. "
        "The nodes must reach both ports directly"
    )
    return Problem(
        code=ProblemCode.LOCKOUT_RISK,
        subject=address,
        text="after a restart of the source or a network fault, commits waiting for semi-sync can block the source's "
        "thread pool and keep the relay out: there is no extra_port that the relay can use",
        action=action.replace("`", ""),
        advice=action,
    )
