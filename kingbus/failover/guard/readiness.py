"""Decides whether a guard could do all that the source's next fault asks of it. No I/O.

A guard replaces a source that dies, and reopens a source that restarts. That answer is only reported. A guard that is
not ready still does whatever `rule` allows.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.api_types import GuardViewData
from kingbus.base.errors import KingbusError
from kingbus.failover.guard.rule import is_source_a_read_only_replica, rank_promotable_replicas
from kingbus.failover.shared import rights
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.relay.source.choice.ranking import READY_BACKLOG_SECONDS_MAX, PromotionAssessment
from kingbus.relay.state.failover_obstacles import FailoverObstacle, FailoverObstacleKind, not_reopened_obstacle
from kingbus.relay.state.promotion import OPEN

_READ_ONLY: Final = frozenset({"read_only"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    """A guard's latest new login at a server: its `facts`, its `error`, or neither if untried."""

    facts: DatabaseServerFacts | None = None
    error: str = ""


def assess_failover_readiness(
    view: GuardViewData, judgements: Sequence[PromotionAssessment], source: Login, *, cool_down: float
) -> tuple[str, FailoverObstacle | None]:
    """Return the replica that could replace the source at once and None, or "" and the obstacle."""
    fit, obstacle = rank_promotable_replicas(view, judgements, cool_down=cool_down)
    if not fit:
        return "", obstacle
    if view["reach"] != "lost" and (why := _why_not_reopened(view, source)):
        return "", not_reopened_obstacle(why)
    best = next(each for each in judgements if each.address == fit[0])
    if best.verdict == "behind" and best.seconds_behind is None:
        text = f"{best.address} receives nothing from the relay, so its lag is unknown"
        return "", FailoverObstacle(FailoverObstacleKind.NO_CANDIDATE, text)
    if (best.seconds_behind or 0) > READY_BACKLOG_SECONDS_MAX:
        return "", FailoverObstacle(
            FailoverObstacleKind.NO_CANDIDATE,
            f"{best.address} would first need over {READY_BACKLOG_SECONDS_MAX} s for its backlog "
            "of unapplied transactions" + (f"; {best.reason} ({best.hint})" if best.trouble and best.hint else ""),
        )
    return best.address, None


def seems_replica(view: GuardViewData, facts: DatabaseServerFacts) -> bool:
    """Tell whether a guard would take the source for a replica, once it restarts read-only."""
    return is_source_a_read_only_replica(view, replace(facts, guards=_READ_ONLY))


def is_login_outdated(view: GuardViewData, login: Login) -> bool:
    """Tell whether a login is untried, has failed, or shows a channel that may be gone by now."""
    return login.facts is None or (bool(login.facts.links) and seems_replica(view, login.facts))


def _why_not_reopened(view: GuardViewData, login: Login) -> str:
    source = view["source"]
    if login.error:
        why = login.error.removeprefix(f"{source}: ")
        return f"the guard cannot log in{'' if source in why else f' at {source}'}: {why}"
    if login.facts is None:
        return f"the guard has not checked its login at {source} yet"
    try:
        login.facts.require_privileges(rights.SET_READ_ONLY_PRIVILEGES)
    except KingbusError as error:
        return f"for the guard, {error.explain()}"
    if seems_replica(view, login.facts):
        record = view["promotion"]
        if record is not None and record["state"] in OPEN:
            return f"the promotion of {record['candidate']} must end first"
        return f"a guard would take {source} for a replica of another server"
    return ""
