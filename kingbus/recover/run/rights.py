"""Lists the MySQL privileges that `kingbus recover run` needs on the server that was restored from a backup."""

from typing import Final

from kingbus.mysql.servers.privileges import (
    REPLICATION_ADMIN_PRIVILEGES,
    SEE_REPLICATION,
    PrivilegeRequirement,
    PrivilegeRequirements,
)

INSPECTION_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="see all binlog readers", both=("PROCESS",)),
    PrivilegeRequirement(task_description="see all tables, events and triggers", both=("SELECT", "EVENT", "TRIGGER")),
    *SEE_REPLICATION,
)
"""The MySQL privileges needed to inspect a restored server, without changing it, before a recovery starts."""
REQUIRED_RECOVERY_PRIVILEGES: Final[PrivilegeRequirements] = (
    *INSPECTION_PRIVILEGES,
    *REPLICATION_ADMIN_PRIVILEGES,
    PrivilegeRequirement(
        task_description="set GTIDs and workers for parallel replication",
        mysql=("SYSTEM_VARIABLES_ADMIN",),
        mariadb=("REPLICATION SLAVE ADMIN",),
    ),
    PrivilegeRequirement(task_description="read the server's binary log", mysql=("REPLICATION SLAVE",)),
    PrivilegeRequirement(task_description="see prepared XA transactions", mysql=("XA_RECOVER_ADMIN",)),
)
SKIP_TAGGED_GTID_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="leave out a GTID with a tag", mysql=("TRANSACTION_GTID_TAG",)),
)
OPTIONAL_RECOVERY_PRIVILEGES: Final = SKIP_TAGGED_GTID_PRIVILEGES
