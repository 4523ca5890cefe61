"""Combines the guards' reports with the relay's own state into "ready" or an obstacle to an automatic failover, and
chooses what the operator should do about that obstacle. No I/O.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, assert_never

from kingbus.admin.api.schema import time_text
from kingbus.admin.channels.models import FailoverReadinessData
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.failover.node.models import GuardReport
from kingbus.failover.problems import (
    AWAIT_COOL_DOWN_ACTION,
    LIST_INSTANCES_COMMAND,
    FailoverProblem,
    with_promotion_by_hand,
)
from kingbus.mysql.servers.semi_sync import ENABLE_SEMI_SYNC_COMMAND
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.state.failover_obstacles import (
    END_MAINTENANCE_COMMAND,
    NO_GTIDS_OBSTACLE,
    FailoverObstacle,
    FailoverObstacleKind,
    describe_obstacle,
    not_reopened_obstacle,
    read_obstacle,
)
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind as Kind
from kingbus.relay.state.instances import format_approve_address_command

_NO_GUARD_RUNNING_TEXT: Final = "no guard runs (`kingbus source guard --as USER`)"
FIRST_REPORT_SECONDS_MAX: Final = 10.0
"""How long a guard may need to give up on a dead leader and report to the new one."""
SILENT_PROMOTION_SECONDS_MAX: Final = 30.0
"""How long a promotion excuses silence."""

_AWAIT_REPORT_ACTION: Final = "wait a few seconds; if this stays, read the guard's output"
_START_GUARD_ACTION: Final = (
    "start kingbus source guard --as USER, or restart the service kingbus-guard. To do without guards from now on, "
    "start one and stop it with Ctrl-C"
)
_NOT_REPLACED_TEXT: Final = "a dead source would not be replaced"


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


def list_obstacle_problems(source: str, obstacle: FailoverObstacle, *, failed_over_at: int) -> Iterator[Problem]:
    """Yield the problems of a guarded `source` that would not be replaced now."""
    found = Problem(
        code=ProblemCode.FAILOVER_UNREADY,
        subject=source,
        text=f"{_NOT_REPLACED_TEXT}: {obstacle.text}",
        shown_text=obstacle.paused_text and f"{_NOT_REPLACED_TEXT}: {obstacle.paused_text}",
    )
    match obstacle.kind:
        case Kind.GUARDS_UNKNOWN:
            text = f"it is not known whether a dead source would be replaced: {obstacle.text}"
            yield replace(found, text=text, action=_AWAIT_REPORT_ACTION, effect=Effect.WAITS)
        case Kind.CANDIDATES_UNCHECKED | Kind.PATIENCE:
            yield replace(found, action=_AWAIT_REPORT_ACTION, effect=Effect.WAITS)
        case Kind.NO_GUARD:
            yield replace(found, action=_START_GUARD_ACTION)
        case Kind.PAUSED:
            yield replace(found, action=END_MAINTENANCE_COMMAND, effect=Effect.CHANGES_ROLE)
        case Kind.UNAPPROVED:
            yield replace(found, action=format_approve_address_command(source))
        case Kind.SEMI_SYNC_OFF:
            yield replace(found, action=ENABLE_SEMI_SYNC_COMMAND)
        case Kind.NOT_REOPENED:
            action = "remove that obstacle; until then, a restart leaves the source read-only"
            yield replace(found, text=obstacle.text, action=action)
        case Kind.SAFETY_UNKNOWN:
            yield replace(found, action="let the relay catch up with the source; if that is gone, promote by hand")
        case Kind.COOL_DOWN:
            text = f"the cool-down after the last failover ends at {time_text(failed_over_at + obstacle.seconds)}"
            yield Problem(code=FailoverProblem.COOL_DOWN, subject=source, text=text)
            yield _offer_promotion(replace(found, effect=Effect.WAITS), AWAIT_COOL_DOWN_ACTION)
        case Kind.NO_CANDIDATE | Kind.OTHER:
            yield replace(found, action=LIST_INSTANCES_COMMAND)
        case (
            Kind.UNSUPPORTED
            | Kind.RECEIVER_STOPPED
            | Kind.NO_CONTACT
            | Kind.PROMOTION_OPEN
            | Kind.COMMITS_UNSAFE
            | Kind.SAFETY_UNPROVEN
        ):
            if obstacle.is_from_guard:  # The leader may still believe that commits are safe.
                yield replace(found, action=LIST_INSTANCES_COMMAND)
            else:
                yield _offer_promotion(found, "remove that obstacle")
        case _:
            assert_never(obstacle.kind)


def _offer_promotion(found: Problem, action: str) -> Problem:
    return replace(found, action=with_promotion_by_hand(action), action_if_unsafe=action)
