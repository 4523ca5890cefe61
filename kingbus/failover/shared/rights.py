"""Lists the MySQL privileges needed to promote a replica to source, so that they can be checked before any server is
changed.
"""

from typing import Final

from kingbus.failover.shared.observations import PromotionError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import (
    GROUP_MEMBERS_PRIVILEGES,
    INSTALL_PLUGIN,
    PROMOTION_PRIVILEGES,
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


def check(server: DatabaseServerFacts, needs: PrivilegeRequirements) -> None:
    """Raise PromotionError if the user lacks one of the privileges in `needs` at this server."""
    server.require_privileges(needs, error=PromotionError)


def sees_all_sessions(server: DatabaseServerFacts) -> bool:
    """Return whether the user sees the sessions of all users in the process list."""
    return server.grants.has_privilege("PROCESS")
