"""Lists the MySQL privileges that `kingbus recover undo` needs on the source server."""

from dataclasses import replace
from typing import Final

from kingbus.mysql.servers.privileges import SEE_REPLICATION, PrivilegeRequirement, PrivilegeRequirements

REQUIRED_UNDO_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="read the tables", both=("SELECT",), privilege_level=None),
    PrivilegeRequirement(
        task_description="compare rows",
        both=("CREATE TEMPORARY TABLES",),
        privilege_level=None,
        is_needed_per_schema=True,
    ),
    PrivilegeRequirement(task_description="change rows", both=("INSERT", "UPDATE", "DELETE"), privilege_level=None),
)
SEE_TRIGGERS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="see their triggers", both=("TRIGGER",), privilege_level=None),
)
"""The privilege that lets `kingbus recover undo` see a table's triggers. Without it, the undo assumes that there may be
triggers, and continues only with `--run-triggers`.
"""
REPLICA_STATUS_PRIVILEGES: Final[PrivilegeRequirements] = tuple(
    replace(
        need,
        task_description="check that the target is not a replica, if another server logged the transactions to undo",
    )
    for need in SEE_REPLICATION
)
SET_BINLOG_FORMAT_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="switch the undo's session to row logging if binlog_format is not ROW",
        mysql=("SESSION_VARIABLES_ADMIN",),
        mariadb=("BINLOG ADMIN",),
    ),
)

OPTIONAL_UNDO_PRIVILEGES: Final = SEE_TRIGGERS_PRIVILEGES + REPLICA_STATUS_PRIVILEGES + SET_BINLOG_FORMAT_PRIVILEGES
