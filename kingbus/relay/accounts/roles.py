"""Maps an account's rights to a role (read, replication, operate or admin), which decides what the account may do in
the admin API and in SQL.

Each role includes the lower roles. Each API route declares the lowest role that may call it.
"""

from collections.abc import Collection
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from kingbus.relay.accounts.users import ADMIN, OPERATE, REPLICATION, RIGHT_MONITOR


class AdminApiRole(IntEnum):
    """The access level of a caller of the admin API or the SQL prompt. Each level includes the lower ones."""

    NONE = 0
    READ = 1
    """An account with the `read` role may view the cluster's status, but not the row data in the binary log."""
    REPLICATION = 2
    """An account with the `replication` role may read the binary logs, and has all permissions of the `read` role."""
    OPERATE = 3
    """An account with the `operate` role may control replication from the source, the ports for replicas, binlog
    purges, backups and point-in-time recoveries, and may transfer Raft leadership. It also has the `replication` role's
    permissions.
    """
    ADMIN = 4
    """The `admin` role may change cluster members, replication channels and users, in addition to all that `operate`
    allows.
    """

    def __str__(self) -> str:
        return self.name.lower()


_RIGHT_BY_ROLE: Final = {
    AdminApiRole.ADMIN: ADMIN,
    AdminApiRole.OPERATE: OPERATE,
    AdminApiRole.REPLICATION: REPLICATION,
    AdminApiRole.READ: RIGHT_MONITOR,
}
"""For each admin API role, the account right that grants it, ordered from the highest role to the lowest."""


def highest_role_for_rights(rights: Collection[str]) -> AdminApiRole:
    """Return the highest admin API role (read, replication, operate or admin) that an account with these privileges
    has, or `AdminApiRole.NONE`.
    """
    return next((role for role, right in _RIGHT_BY_ROLE.items() if right in rights), AdminApiRole.NONE)


def right_required_for_role(role: AdminApiRole) -> str:
    """Return the name of the account privilege, such as `monitor`, that an account needs in order to have `role` in the
    admin API.
    """
    return _RIGHT_BY_ROLE[role]


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminApiCaller:
    """The authenticated sender of an admin API request, and the sender's role.

    `user_name` is the user name; it is empty if a token was used or no credentials are needed. `channel` is set if the
    account is restricted to one replication channel.
    """

    role: AdminApiRole
    user_name: str = ""
    by: str = ""
    """The label, such as `(token)`, that messages and the audit log show for a caller who has no account name."""
    channel: str = ""
    has_table_filter: bool = False
    """Whether the caller's account was restricted to certain tables with `--tables`."""

    @property
    def name(self) -> str:
        """The caller's name for messages and the audit log."""
        return self.user_name or self.by


CALLER_WITHOUT_AUTH: Final = AdminApiCaller(role=AdminApiRole.ADMIN, by="(no token is set)")
"""The identity, with the admin role, that every admin API request gets if no authentication is configured."""
ANONYMOUS_CALLER: Final = AdminApiCaller(role=AdminApiRole.NONE, by="(anybody)")
"""The caller that is assumed for a route which needs no credentials, such as a health check."""
ADMIN_TOKEN_CALLER: Final = AdminApiCaller(role=AdminApiRole.ADMIN, by="(token)")
READ_TOKEN_CALLER: Final = AdminApiCaller(role=AdminApiRole.REPLICATION, by="(read token)")
