"""Chooses what the operator should do about the obstacle to an automatic failover. No I/O."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, assert_never

from kingbus.admin.api.schema import time_text
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.failover.problems import (
    AWAIT_COOL_DOWN_ACTION,
    LIST_INSTANCES_COMMAND,
    FailoverProblem,
    with_promotion_by_hand,
)
from kingbus.mysql.servers.semi_sync import ENABLE_SEMI_SYNC_COMMAND
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, FailoverObstacle
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind as Kind
from kingbus.relay.state.instances import format_approve_address_command

_AWAIT_REPORT_ACTION: Final = "wait a few seconds; if this stays, read the guard's output"
_START_GUARD_ACTION: Final = (
    "start kingbus source guard --as USER, or restart the service kingbus-guard. To do without guards from now on, "
    "start one and stop it with Ctrl-C"
)
_NOT_REPLACED_TEXT: Final = "a dead source would not be replaced"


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
