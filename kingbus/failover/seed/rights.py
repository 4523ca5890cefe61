"""Lists the MySQL privileges that `kingbus instance seed` needs to copy a server, beyond those for making it a replica.

The copy inherits the accounts of the server that it is copied from, so the privileges are needed on both servers.
"""

from typing import Final

from kingbus.mysql.servers.privileges import PrivilegeRequirement, PrivilegeRequirements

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
