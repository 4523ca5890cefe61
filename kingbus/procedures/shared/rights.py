"""The privileges that a promotion needs, so that it does not fail half way for lack of one."""

from typing import Final

from kingbus.procedures.shared.observations import PromotionError
from kingbus.servers.facts import Facts
from kingbus.servers.privileges import (
    EXPLAIN_WORKERS,
    INSTALL_PLUGIN,
    PROMOTE,
    SEE_GROUP,
    SEE_REPLICATION,
    SET_VARIABLES,
    Need,
    Needs,
)

_LOCK: Final = Need(
    purpose="hold up the writes of administrators",
    mariadb=("RELOAD", "PROCESS", "CONNECTION ADMIN"),
)

SWITCH: Final[Needs] = (SET_VARIABLES,)
"""Needed at a source whose semi-sync is switched."""
FENCE: Final[Needs] = (*SEE_REPLICATION, SET_VARIABLES, _LOCK)
"""Needed at a server that is made read-only."""
INSTALL: Final = INSTALL_PLUGIN
END_SESSIONS: Final[Needs] = (
    Need(purpose="end sessions that hold up read-only", mysql=("PROCESS", "CONNECTION_ADMIN")),
    Need(purpose="end those of administrators", mysql=("SYSTEM_USER",)),
)
"""Needed to end sessions. Not checked beforehand: without them the promotion waits."""
END_COMMITS: Final[Needs] = (
    Need(
        purpose="end the commits that wait",
        both=("PROCESS",),
        mysql=("CONNECTION_ADMIN",),
        mariadb=("CONNECTION ADMIN",),
    ),
)
MOVE_EVENTS: Final[Needs] = (
    Need(
        purpose="move scheduled events",
        both=("EVENT",),
        mysql=("SET_ANY_DEFINER", "SYSTEM_USER"),
        mariadb=("SET USER", "BINLOG ADMIN"),
    ),
)
"""Needed if the old source has scheduled events.

Without `EVENT` those are unseen, and a note says so.
"""

ALWAYS: Final = PROMOTE + FENCE
SOMETIMES: Final = END_SESSIONS + MOVE_EVENTS + INSTALL + SEE_GROUP + EXPLAIN_WORKERS


def check(server: Facts, needs: Needs) -> None:
    """Raise PromotionError if the user lacks one of them at this server."""
    server.require(needs, error=PromotionError)


def sees_all_sessions(server: Facts) -> bool:
    """Whether the user's process list is complete."""
    return server.grants.allow("PROCESS")
