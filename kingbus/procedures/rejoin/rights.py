"""The privileges that a rejoin needs at the former source."""

from typing import Final

from kingbus.procedures.shared import rights
from kingbus.servers.privileges import CONTROL_REPLICATION, Needs, PrivilegeNeed

ALWAYS: Final[Needs] = (
    *rights.FENCE,
    *CONTROL_REPLICATION,
    PrivilegeNeed(purpose="read its binary log", both=("REPLICATION SLAVE",)),
)
REWIND: Final[Needs] = (
    PrivilegeNeed(
        purpose="take transactions back",
        both=(
            *("SELECT", "INSERT", "UPDATE", "DELETE", "TRIGGER"),
            *("CREATE", "DROP", "CREATE TEMPORARY TABLES"),
        ),
        mysql=("CONNECTION_ADMIN",),  # MySQL needs this privilege to write while `read_only` is on.
        mariadb=("BINLOG ADMIN",),
    ),
    PrivilegeNeed(purpose="end the other sessions meanwhile", both=("PROCESS",)),
)
SOMETIMES: Final = REWIND + rights.END_SESSIONS + rights.MOVE_EVENTS
