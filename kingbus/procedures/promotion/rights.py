"""The privileges that a promotion needs, so that it does not fail half way for lack of one."""

from collections.abc import Iterable
from typing import Final

from kingbus.procedures.promotion.observations import PromotionError, ServerState
from kingbus.servers.privileges import ALL, PLUGINS

_OF_MYSQL_8: Final = ("SYSTEM_VARIABLES_ADMIN", "REPLICATION_SLAVE_ADMIN", "REPLICATION CLIENT")
_OF_MARIADB: Final = (
    "READ_ONLY ADMIN",
    "REPLICATION MASTER ADMIN",
    "REPLICATION SLAVE ADMIN",
    "SLAVE MONITOR",
)


def check_candidate(server: ServerState, *, installs: bool) -> None:
    """Raises PromotionError if the user may not promote it."""
    needed = [*_parts_of_super(server), "RELOAD"]
    _check(server, [*needed, PLUGINS] if installs else needed)


def check_old_source(server: ServerState) -> None:
    """Raises PromotionError if the user may not make it read-only."""
    locking = ["RELOAD", "PROCESS", "CONNECTION ADMIN"] if server.dialect.is_mariadb else []
    _check(server, [_parts_of_super(server)[0], *locking])


def sees_all_sessions(server: ServerState) -> bool:
    """Whether the user's process list is complete."""
    return not server.privileges.isdisjoint((ALL, "PROCESS"))


def _parts_of_super(server: ServerState) -> tuple[str, ...]:
    """The first is that for `read_only`."""
    if server.dialect.is_mariadb:
        return _OF_MARIADB if server.dialect.version >= (10, 5, 9) else ("SUPER",)
    return _OF_MYSQL_8 if server.dialect.version >= (8,) else ("SUPER",)


def _check(server: ServerState, needed: Iterable[str]) -> None:
    had = set(server.privileges)
    if ALL in had:
        return
    if "SUPER" in had:
        had |= _implied_by_super(server)
    lacked = [each for each in needed if each not in had]
    if not lacked:
        return
    everywhere = ", ".join(each for each in lacked if each != PLUGINS)
    grants = [f"{everywhere} ON *.*"] if everywhere else []
    grants += [PLUGINS] if PLUGINS in lacked else []
    raise PromotionError(
        f"the user lacks privileges at {server.address}: {' and '.join(grants)}",
        hint="grant them, or name another user with --promote",
    )


def _implied_by_super(server: ServerState) -> set[str]:
    if not server.dialect.is_mariadb:
        return set(_OF_MYSQL_8)
    if server.dialect.version >= (11,):
        return set()
    implied = {*_OF_MARIADB, "CONNECTION ADMIN"}
    return implied - {"READ_ONLY ADMIN"} if server.dialect.version >= (10, 11) else implied
