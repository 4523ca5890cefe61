"""Roles: the rights of an account as levels, for the API and the SQL prompt.

Each role includes the previous ones. The record of each route names the role that it needs.
"""

from collections.abc import Collection
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from kingbus.accounts.users import ADMIN, MONITOR, OPERATE, REPLICATION


class Role(IntEnum):
    """What a caller may do."""

    NONE = 0
    READ = 1
    """See the cluster and its state, but no rows of the source."""
    REPLICATION = 2
    """Also read the binary logs."""
    OPERATE = 3
    """Also control sources, listeners, purges, backups and recoveries, and transfer leadership."""
    ADMIN = 4
    """Also change members, channels and users."""

    def __str__(self) -> str:
        return self.name.lower()


_RIGHTS: Final = {
    Role.ADMIN: ADMIN,
    Role.OPERATE: OPERATE,
    Role.REPLICATION: REPLICATION,
    Role.READ: MONITOR,
}
"""The right that gives each role, highest first."""


def role_of(rights: Collection[str]) -> Role:
    """The highest role that these rights give."""
    return next((role for role, right in _RIGHTS.items() if right in rights), Role.NONE)


def right_of(role: Role) -> str:
    """The right that gives this role."""
    return _RIGHTS[role]


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """Who sent a request. `account` is empty for the holder of a token, and if none is needed.

    With a `channel` the account is bound to it.
    """

    role: Role
    account: str = ""
    by: str = ""
    """How an unnamed caller got access."""
    channel: str = ""
    is_filtered: bool = False
    """Whether the account may see only some tables."""

    @property
    def name(self) -> str:
        """The name for messages."""
        return self.account or self.by


ANYONE: Final = Caller(role=Role.ADMIN, by="(no token is set)")
"""The caller if the API has no tokens."""
STRANGER: Final = Caller(role=Role.NONE, by="(anybody)")
"""The caller of a route that is open to everybody."""
ADMIN_TOKEN: Final = Caller(role=Role.ADMIN, by="(token)")
READ_TOKEN: Final = Caller(role=Role.REPLICATION, by="(read token)")
