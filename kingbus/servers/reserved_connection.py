"""The privilege with which the relay logs in at a source that has no free connection. Pure.

Commits that wait for semi-sync keep their connections, so they can use up `max_connections` while
the relay is away. A server admits one more connection for an account with this privilege.
"""

from dataclasses import replace
from typing import Final

from kingbus.problems import LOCKOUT, Problem
from kingbus.servers.dialect import Dialect
from kingbus.servers.privileges import Grants, PrivilegeNeed
from kingbus.texts import sql_string

POOL_OPTIONS: Final = {"extra_port": "3307", "extra_max_connections": "5"}
"""The options that let the relay bypass MariaDB's thread pool."""

_UNUSED_PASSWORD: Final = "Unused-While-Locked-1"
_CONNECTION_ADMIN: Final = PrivilegeNeed(
    purpose="use the reserved connection",
    mysql=("CONNECTION_ADMIN",),
    mariadb=("CONNECTION ADMIN",),
)


def least_privilege(dialect: Dialect) -> str:
    """Return the weakest privilege that lets an account log in when this server has reached
    `max_connections`.
    """
    if not dialect.is_mariadb and dialect.version >= (8, 0, 14):
        return "SERVICE_CONNECTION_ADMIN"
    return _CONNECTION_ADMIN.names(dialect)[0]


def is_admitted(grants: Grants, dialect: Dialect) -> bool:
    """Return whether an account with these privileges may use the one extra connection that the
    server allows beyond `max_connections`.
    """
    if dialect.is_mariadb:
        # Ignore the privileges of roles, which cannot be relied on here. Their lines name a grantee
        # without a host.
        grants = replace(grants, lines=[line for line in grants.lines if "@" in line])
    return grants.allow(least_privilege(dialect)) or grants.meet((_CONNECTION_ADMIN,), dialect)


def protects_replicas(dialect: Dialect) -> bool:
    """Return whether the privilege for the extra connection beyond `max_connections` can be granted
    without stopping a replica that lacks the account.

    That is not possible on MySQL 5.7, which does not log a CREATE USER IF NOT EXISTS for an account
    that exists.
    """
    return dialect.version >= ((10, 4, 2) if dialect.is_mariadb else (8,))


def granting(account: str, dialect: Dialect) -> list[str]:
    """List the statements that let an account, written `user@host`, log in when the server has
    reached `max_connections`.

    The statements are logged, so that a promoted replica has the privilege too. A GRANT would stop
    a replica that lacks the account, so such a replica first gets a locked account of that name.
    """
    user, _, host = account.rpartition("@")
    name = f"{sql_string(user)}@{sql_string(host)}"
    grant = f"GRANT {least_privilege(dialect)} ON *.* TO {name}"
    # Give the locked account a dummy password, because a replica that validates passwords would
    # refuse an empty one.
    creating = [f"CREATE USER IF NOT EXISTS {name} IDENTIFIED BY '{_UNUSED_PASSWORD}' ACCOUNT LOCK"]
    return [*creating, grant] if protects_replicas(dialect) else [grant]


def lockout(address: str, grants: Grants, dialect: Dialect) -> Problem | None:
    """Return a health problem if the relay's account could not log in once the source has reached
    `max_connections`, and otherwise None.
    """
    if is_admitted(grants, dialect):
        return None
    statements = "; ".join(granting(grants.account, dialect))
    caution = (
        "The first statement changes nothing there, and keeps a replica without the account running"
        if protects_replicas(dialect)
        else "First make sure that every replica has this account, or the statement stops it"
    )
    return Problem(
        code=LOCKOUT,
        subject=address,
        text="after a restart of the source or a network fault, waiting commits can take every "
        f"connection and lock the relay out: its account lacks {least_privilege(dialect)}",
        action=f"at the source: {statements}",
        advice=f"at the source, as an administrator: `{statements}`. {caution}",
    )


def pool_lockout(address: str) -> Problem:
    """Report a source with a thread pool that the relay cannot bypass.

    Each waiting commit blocks a worker, and the pool adds only a few workers a second. The relay's
    login then queues behind the applications for longer than it waits.
    """
    settings = " and ".join(f"`{name} = {value}`" for name, value in POOL_OPTIONS.items())
    action = (
        f"at the source and every candidate: put {settings} into the configuration, and restart. "
        "The nodes must reach both ports directly"
    )
    return Problem(
        code=LOCKOUT,
        subject=address,
        text="after a restart of the source or a network fault, waiting commits can block its "
        "thread pool and keep the relay out: there is no extra_port that the relay can use",
        action=action.replace("`", ""),
        advice=action,
    )
