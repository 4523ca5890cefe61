"""The privileges that a recovery needs at the restored server."""

from typing import Final

from kingbus.servers.privileges import CONTROL_REPLICATION, SEE_REPLICATION, Needs, PrivilegeNeed

INSPECT: Final[Needs] = (
    PrivilegeNeed(purpose="see all binlog readers", both=("PROCESS",)),
    PrivilegeNeed(
        purpose="see all tables, events and triggers", both=("SELECT", "EVENT", "TRIGGER")
    ),
    *SEE_REPLICATION,
)
"""The privileges for the checks before a recovery, which change nothing."""
ALWAYS: Final[Needs] = (
    *INSPECT,
    *CONTROL_REPLICATION,
    PrivilegeNeed(
        purpose="set GTIDs and workers",
        mysql=("SYSTEM_VARIABLES_ADMIN",),
        mariadb=("REPLICATION SLAVE ADMIN",),
    ),
    PrivilegeNeed(purpose="read the server's binary log", mysql=("REPLICATION SLAVE",)),
    PrivilegeNeed(purpose="see prepared XA transactions", mysql=("XA_RECOVER_ADMIN",)),
)
LEAVE_OUT_TAGGED: Final[Needs] = (
    PrivilegeNeed(purpose="leave out a GTID with a tag", mysql=("TRANSACTION_GTID_TAG",)),
)
SOMETIMES: Final = LEAVE_OUT_TAGGED
