"""Lists the MySQL privileges that `kingbus recover undo` needs on the source server."""

from dataclasses import replace
from typing import Final

from kingbus.servers.privileges import SEE_REPLICATION, PrivilegeNeed, PrivilegeNeeds

REQUIRED_UNDO_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(purpose="read the tables", both=("SELECT",), on=None),
    PrivilegeNeed(
        purpose="compare rows", both=("CREATE TEMPORARY TABLES",), on=None, on_schemas=True
    ),
    PrivilegeNeed(purpose="change rows", both=("INSERT", "UPDATE", "DELETE"), on=None),
)
SEE_TRIGGERS_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(purpose="see their triggers", both=("TRIGGER",), on=None),
)
"""The privilege that lets `kingbus recover undo` see a table's triggers. Without it, the undo
assumes that there may be triggers, and continues only with `--run-triggers`.
"""
REPLICA_STATUS_PRIVILEGES: Final[PrivilegeNeeds] = tuple(
    replace(
        need,
        purpose="check that the target is not a replica, if another server logged the "
        "transactions to undo",
    )
    for need in SEE_REPLICATION
)
SET_BINLOG_FORMAT_PRIVILEGES: Final[PrivilegeNeeds] = (
    PrivilegeNeed(
        purpose="switch the undo's session to row logging if binlog_format is not ROW",
        mysql=("SESSION_VARIABLES_ADMIN",),
        mariadb=("BINLOG ADMIN",),
    ),
)

OPTIONAL_UNDO_PRIVILEGES: Final = (
    SEE_TRIGGERS_PRIVILEGES + REPLICA_STATUS_PRIVILEGES + SET_BINLOG_FORMAT_PRIVILEGES
)
