"""Lists the MySQL privileges that `kingbus source rejoin` needs to make a former source a replica."""

from typing import Final

from kingbus.failover.shared import rights
from kingbus.mysql.servers.privileges import REPLICATION_ADMIN_PRIVILEGES, PrivilegeRequirement, PrivilegeRequirements

REQUIRED_PRIVILEGES: Final[PrivilegeRequirements] = (
    *rights.SET_READ_ONLY_PRIVILEGES,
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
OPTIONAL_REJOIN_PRIVILEGES: Final = REWIND_PRIVILEGES + rights.KILL_SESSIONS_PRIVILEGES + rights.MOVE_EVENTS_PRIVILEGES
