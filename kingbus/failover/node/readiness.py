"""Combines the guards' reports with the relay's own state into "ready" or an obstacle. No I/O."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kingbus.admin.channels.models import FailoverReadinessData
from kingbus.failover.node.models import GuardReport
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.state.failover_obstacles import (
    NO_GTIDS_OBSTACLE,
    FailoverObstacle,
    FailoverObstacleKind,
    describe_obstacle,
    not_reopened_obstacle,
    read_obstacle,
)

_NO_GUARD_RUNNING_TEXT: Final = "no guard runs (`kingbus source guard --as USER`)"
FIRST_REPORT_SECONDS_MAX: Final = 10.0
"""How long a guard may need to give up on a dead leader and report to the new one."""
SILENT_PROMOTION_SECONDS_MAX: Final = 30.0
"""How long a promotion excuses silence."""


def explain_silence(*, unheard_seconds: float | None, promoting_seconds: float | None) -> str:
    """Return why a guard may be running although none reports, or "" if none runs.

    `unheard_seconds` is how long the leader has led, if no guard has reported to it yet. `promoting_seconds` is the age
    of an open promotion that a guard has begun.
    """
    if promoting_seconds is not None and abs(promoting_seconds) < SILENT_PROMOTION_SECONDS_MAX:
        return "a guard has begun a promotion, and may be too busy to report"
    if unheard_seconds is not None and unheard_seconds < FIRST_REPORT_SECONDS_MAX:
        return "the new leader has not heard from the guards yet"
    return ""


def combine_reports(
    source: str,
    reports: Sequence[GuardReport],
    contact: SourceContact,
    *,
    obstacle: FailoverObstacle | None,
    silence: str = "",
) -> tuple[str, FailoverObstacle | None]:
    """Return the candidate of a guard that is ready and None, or "" and the obstacle.

    `obstacle` is the reason, if any, for which the relay would refuse every automatic failover. `silence` is the result
    of `explain_silence`.
    """
    if not reports and silence:
        return "", obstacle or FailoverObstacle(FailoverObstacleKind.GUARDS_UNKNOWN, silence)
    if not reports:
        return "", _no_guard_obstacle(obstacle)
    if obstacle := obstacle or contact.obstacle(source):
        return "", obstacle
    current = [each for each in reports if each.source == source]
    for each in current:
        # A guard that last heard of a lost source names a candidate although its login there fails.
        if each.candidate and (contact.is_lost or each.facts.get(source, {}) is not None):
            return each.candidate, None
    if not current:
        return "", FailoverObstacle(FailoverObstacleKind.CANDIDATES_UNCHECKED, "the candidates are being checked")
    obstacles = [read_obstacle(dict(each)) for each in current]
    reported = min(obstacles, key=_rank_ignorance)
    if reported is not None:
        return "", replace(reported, is_from_guard=True)
    return "", not_reopened_obstacle(f"the guard cannot log in at {source}")


def _rank_ignorance(obstacle: FailoverObstacle | None) -> int:
    """Put a guard that has watched through an outage first, then one with a gap, and then one without a record."""
    if obstacle is None or obstacle.kind is not FailoverObstacleKind.SAFETY_UNKNOWN:
        return 0
    return 1 if obstacle.seconds else 2


def _no_guard_obstacle(further: FailoverObstacle | None) -> FailoverObstacle:
    if further == NO_GTIDS_OBSTACLE:
        return NO_GTIDS_OBSTACLE  # Starting a guard would not help.
    if further is None:
        return FailoverObstacle(FailoverObstacleKind.NO_GUARD, _NO_GUARD_RUNNING_TEXT)
    return FailoverObstacle(
        FailoverObstacleKind.NO_GUARD,
        f"{_NO_GUARD_RUNNING_TEXT}; {further.text}",
        paused_text=further.paused_text and f"{_NO_GUARD_RUNNING_TEXT}; {further.paused_text}",
    )


def describe_readiness(
    candidate: str, obstacle: FailoverObstacle | None, *, guards: Sequence[str], is_guarded: bool, silence: str = ""
) -> FailoverReadinessData:
    """Convert the result of `combine_reports` for the admin API."""
    return FailoverReadinessData(
        is_guarded=is_guarded,
        guards=sorted(guards),
        candidate=None if obstacle else candidate,
        **describe_obstacle(obstacle),
        obstacle_seconds=obstacle.seconds if obstacle else 0,
        obstacle_paused_text=obstacle.paused_text if obstacle else "",
        guards_unknown=silence,
    )
