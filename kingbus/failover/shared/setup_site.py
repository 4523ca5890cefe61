"""Recognizes the site that `kingbus setup` builds, by the accounts that it creates at the servers."""

from typing import Final

from kingbus.base.api_types import SyncerStatusData
from kingbus.relay.state import hosting

RELAY_USER: Final = hosting.RELAY_USER
GUARD_USER: Final = "kingbus_guard"
_INTERIM_SUFFIX: Final = "_temp"
_USER_CHARACTERS_MAX: Final = 32


class UnguardedSiteNote(str):
    """A note for the operator that the guards and option files of such a site make unnecessary."""

    __slots__ = ()


def has_option_files(status: SyncerStatusData) -> bool:
    """Tell whether the servers were given options for every role: they start read-only, and guards do the rest."""
    failover = status.get("failover")
    return status.get("mysql_user") == RELAY_USER and bool(failover and failover["is_guarded"])


def name_interim(user: str) -> str:
    """Name the account that stands in for `user` while its password changes."""
    return user[: _USER_CHARACTERS_MAX - len(_INTERIM_SUFFIX)] + _INTERIM_SUFFIX


OWN_USERS: Final = frozenset(name for user in (RELAY_USER, GUARD_USER) for name in (user, name_interim(user)))
"""These are created at each server, with its own salt and privileges, so no comparison reports them."""
