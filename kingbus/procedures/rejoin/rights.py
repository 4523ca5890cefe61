"""Lists the MySQL privileges that `kingbus source rejoin` needs to make a former source a
replica.
"""

from typing import Final

from kingbus.procedures.shared import rights
from kingbus.servers.privileges import REPLICATION_ADMIN_PRIVILEGES, PrivilegeNeed, PrivilegeNeeds

REQUIRED_PRIVILEGES: Final[PrivilegeNeeds] = (
    *rights.SET_READ_ONLY_PRIVILEGES,
    *REPLICATION_ADMIN_PRIVILEGES,
    PrivilegeNeed(purpose="read the former source's binary log", both=("REPLICATION SLAVE",)),
)
REWIND_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(
        purpose="take transactions back",
        both=(
            *("SELECT", "INSERT", "UPDATE", "DELETE", "TRIGGER"),
            *("CREATE", "DROP", "CREATE TEMPORARY TABLES"),
        ),
        mysql=("CONNECTION_ADMIN",),  # MySQL needs this privilege to write while `read_only` is on.
        mariadb=("BINLOG ADMIN",),
    ),
    PrivilegeNeed(purpose="end the other sessions during a rewind", both=("PROCESS",)),
)
OPTIONAL_PRIVILEGES: Final = (
    REWIND_PRIVILEGES + rights.KILL_SESSIONS_PRIVILEGES + rights.MOVE_EVENTS_PRIVILEGES
)
