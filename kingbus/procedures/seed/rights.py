"""The privileges that seeding needs in addition to those of a rejoin.

The copy gets the donor's accounts, so the privileges are needed at both servers.
"""

from typing import Final

from kingbus.servers.privileges import PrivilegeNeed, PrivilegeNeeds

REQUIRED_SEED_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(purpose="see all tables and sessions", both=("SELECT", "PROCESS")),
)
CLONE_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(
        purpose="clone", mysql=("CLONE_ADMIN", "BACKUP_ADMIN", "INSERT", "CONNECTION_ADMIN")
    ),
)
"""The privileges needed to clone. INSERT and CONNECTION_ADMIN allow installing the plugin while
`read_only` is on.
"""
XA_ROLLBACK_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(purpose="roll back prepared XA transactions", mysql=("XA_RECOVER_ADMIN",)),
)
"""The privilege needed to roll back prepared XA transactions. It is not checked beforehand; without
it, such transactions block the copy.
"""
BACKUP_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(purpose="run conf/seed-mariadb.sh", mariadb=("BINLOG MONITOR", "LOCK TABLES")),
)
OPTIONAL_SEED_PRIVILEGES: Final = XA_ROLLBACK_PRIVILEGES + CLONE_PRIVILEGES + BACKUP_PRIVILEGES
