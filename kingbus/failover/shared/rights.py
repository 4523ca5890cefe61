"""Lists the MySQL privileges needed to promote a replica to source, to make a former source a replica, and to seed a
server, so that they can be checked before any server is changed.

A seed needs its privileges beyond those for making the server a replica. The copy inherits the accounts of the server
that it is copied from, so they are needed on both servers.
"""

from typing import Final

from kingbus.failover.shared.observations import PromotionError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import (
    GROUP_MEMBERS_PRIVILEGES,
    INSTALL_PLUGIN,
    PROMOTION_PRIVILEGES,
    REPLICATION_ADMIN_PRIVILEGES,
    SEE_REPLICATION,
    SET_VARIABLES_PRIVILEGE,
    WORKER_STATUS_PRIVILEGES,
    PrivilegeRequirement,
    PrivilegeRequirements,
)

_GLOBAL_READ_LOCK_PRIVILEGE: Final = PrivilegeRequirement(
    task_description="block the writes of administrators, which read_only allows on MariaDB",
    mariadb=("RELOAD", "PROCESS", "CONNECTION ADMIN"),
)
SEMI_SYNC_SWITCH_PRIVILEGES: Final[PrivilegeRequirements] = (SET_VARIABLES_PRIVILEGE,)
"""The privileges needed to switch semi-sync on or off at a source."""
SET_READ_ONLY_PRIVILEGES: Final[PrivilegeRequirements] = (
    *SEE_REPLICATION,
    SET_VARIABLES_PRIVILEGE,
    _GLOBAL_READ_LOCK_PRIVILEGE,
)
"""The privileges needed to make a server read-only."""
INSTALL_PLUGIN_PRIVILEGES: Final = INSTALL_PLUGIN
KILL_SESSIONS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="kill sessions that block switching on read_only", mysql=("PROCESS", "CONNECTION_ADMIN")
    ),
    PrivilegeRequirement(task_description="end the sessions of administrators", mysql=("SYSTEM_USER",)),
)
"""The MySQL privileges needed to kill sessions that block SET read_only on the old source. They are not checked in
advance; without them, a promotion waits for those sessions to end.
"""
KILL_COMMITS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="kill the sessions of the commits that wait for semi-sync",
        both=("PROCESS",),
        mysql=("CONNECTION_ADMIN",),
        mariadb=("CONNECTION ADMIN",),
    ),
)
MOVE_EVENTS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="move scheduled events",
        both=("EVENT",),
        mysql=("SET_ANY_DEFINER", "SYSTEM_USER"),
        mariadb=("SET USER", "BINLOG ADMIN"),
    ),
)
"""The MySQL privileges needed to move scheduled events (CREATE EVENT) from the old source to the promoted replica.

Without `EVENT`, a promotion cannot see the events, and tells the operator so.
"""

REQUIRED_PROMOTION_PRIVILEGES: Final = PROMOTION_PRIVILEGES + SET_READ_ONLY_PRIVILEGES
OPTIONAL_PROMOTION_PRIVILEGES: Final = (
    KILL_SESSIONS_PRIVILEGES
    + MOVE_EVENTS_PRIVILEGES
    + INSTALL_PLUGIN_PRIVILEGES
    + GROUP_MEMBERS_PRIVILEGES
    + WORKER_STATUS_PRIVILEGES
)
REQUIRED_REJOIN_PRIVILEGES: Final[PrivilegeRequirements] = (
    *SET_READ_ONLY_PRIVILEGES,
    *REPLICATION_ADMIN_PRIVILEGES,
    PrivilegeRequirement(task_description="read the former source's binary log", both=("REPLICATION SLAVE",)),
)
REWIND_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="take transactions back",
        both=(*("SELECT", "INSERT", "UPDATE", "DELETE", "TRIGGER"), *("CREATE", "DROP", "CREATE TEMPORARY TABLES")),
        mysql=("CONNECTION_ADMIN",),  # MySQL needs this privilege to write while `read_only` is on.
        mariadb=("BINLOG ADMIN",),
    ),
    PrivilegeRequirement(task_description="end the other sessions during a rewind", both=("PROCESS",)),
)
OPTIONAL_REJOIN_PRIVILEGES: Final = REWIND_PRIVILEGES + KILL_SESSIONS_PRIVILEGES + MOVE_EVENTS_PRIVILEGES
REQUIRED_SEED_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="see all tables and sessions", both=("SELECT", "PROCESS")),
)
CLONE_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="clone", mysql=("CLONE_ADMIN", "BACKUP_ADMIN", "INSERT", "CONNECTION_ADMIN")),
)
"""The privileges needed to clone. INSERT and CONNECTION_ADMIN allow installing the plugin while `read_only` is on."""
XA_ROLLBACK_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="roll back prepared XA transactions", mysql=("XA_RECOVER_ADMIN",)),
)
"""The privilege needed to roll back prepared XA transactions on the server that `kingbus instance seed` overwrites. It
is not checked in advance; without it, the locks of such transactions block the copy.
"""
BACKUP_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="run conf/seed-mariadb.sh", mariadb=("BINLOG MONITOR", "LOCK TABLES")),
)
OPTIONAL_SEED_PRIVILEGES: Final = XA_ROLLBACK_PRIVILEGES + CLONE_PRIVILEGES + BACKUP_PRIVILEGES


def check(server: DatabaseServerFacts, needs: PrivilegeRequirements) -> None:
    """Raise PromotionError if the user lacks one of the privileges in `needs` at this server."""
    server.require_privileges(needs, error=PromotionError)


def may_set_variables(server: DatabaseServerFacts) -> bool:
    return server.grants.has_required_privileges((SET_VARIABLES_PRIVILEGE,), server.dialect)


def sees_all_sessions(server: DatabaseServerFacts) -> bool:
    """Return whether the user sees the sessions of all users in the process list."""
    return server.grants.has_privilege("PROCESS")
