"""The privileges that seeding needs besides those of a rejoin.

The copy brings the donor's accounts, so they are needed at both servers.
"""

from typing import Final

from kingbus.servers.privileges import Need, Needs

ALWAYS: Final[Needs] = (Need(purpose="see all tables and sessions", both=("SELECT", "PROCESS")),)
CLONE: Final[Needs] = (
    Need(purpose="clone", mysql=("CLONE_ADMIN", "BACKUP_ADMIN", "INSERT", "CONNECTION_ADMIN")),
)
"""The last two install the plugin while `read_only` is on."""
END_PREPARED: Final[Needs] = (
    Need(purpose="roll back prepared XA transactions", mysql=("XA_RECOVER_ADMIN",)),
)
"""Needed to end prepared XA transactions. Not checked: without it, they hold up the copy."""
BACK_UP: Final[Needs] = (
    Need(purpose="run conf/seed-mariadb.sh", mariadb=("BINLOG MONITOR", "LOCK TABLES")),
)
SOMETIMES: Final = END_PREPARED + CLONE + BACK_UP
