"""The privileges that a recovery needs at the restored server."""

from typing import Final

from kingbus.servers.privileges import CONTROL_REPLICATION, SEE_REPLICATION, Need, Needs

INSPECT: Final[Needs] = (
    Need(purpose="see all binlog readers", both=("PROCESS",)),
    Need(purpose="see all tables, events and triggers", both=("SELECT", "EVENT", "TRIGGER")),
    *SEE_REPLICATION,
)
"""The privileges for the checks before a recovery, which change nothing."""
ALWAYS: Final[Needs] = (
    *INSPECT,
    *CONTROL_REPLICATION,
    Need(
        purpose="set GTIDs and workers",
        mysql=("SYSTEM_VARIABLES_ADMIN",),
        mariadb=("REPLICATION SLAVE ADMIN",),
    ),
    Need(purpose="read the server's binary log", mysql=("REPLICATION SLAVE",)),
    Need(purpose="see prepared XA transactions", mysql=("XA_RECOVER_ADMIN",)),
)
LEAVE_OUT_TAGGED: Final[Needs] = (
    Need(purpose="leave out a GTID with a tag", mysql=("TRANSACTION_GTID_TAG",)),
)
SOMETIMES: Final = LEAVE_OUT_TAGGED
