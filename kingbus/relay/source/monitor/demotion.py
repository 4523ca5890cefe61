"""Builds the problem of a source that has become read-only or a replica. This module does no I/O."""

from dataclasses import replace
from typing import Final

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.texts import add_channel_option_to_commands, format_promotion_command
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, FailoverObstacle, FailoverObstacleKind
from kingbus.relay.state.instances import is_maintenance_in_effect
from kingbus.relay.state.suspects import describe_data_loss_risk

_OPEN_BY_HAND: Final = "at the source: `SET GLOBAL read_only = OFF`"
_AWAIT_SUCCESSOR: Final = (
    "If a new server is taking over this address, as in a blue/green switch, wait: the relay follows the address. "
    "If the new primary has another address: `kingbus source failover --to HOST:PORT`. "
    "Leave this server read-only, unless you know that no other has replaced it"
)


def build_demotion_problem(
    choice: SourceChoice,
    now: float,
    *,
    is_replica: bool = False,
    is_loop: bool = False,
    may_be_retired: bool = False,
) -> Problem:
    """Say how the source becomes the primary again. With `is_loop`, it replicates from the relay.

    With `may_be_retired`, another server may be taking over its address, so the advice does not make it writable.
    """
    state = "a replica of the relay" if is_loop else "read-only"
    found = Problem(
        code=ProblemCode.DEMOTED, subject=choice.address, text=f"the source {choice.address} is {state} now"
    )
    if may_be_retired and not choice.is_guarded:
        return replace(found, action=_AWAIT_SUCCESSOR)
    if is_replica:
        promote = f"`{format_promotion_command(choice.address)}`"
        return replace(found, action=_advise_choice(promote))
    if describe_data_loss_risk(choice, choice.server_uuid):
        action = "it may have lost rows, so do not make it writable: see `kingbus doctor`"
        return replace(found, action=action, effect=Effect.NONE)
    if not choice.is_guarded:
        return replace(found, action=_advise_choice(_OPEN_BY_HAND))
    # Unlike SET read_only = OFF, a guard enables semi-sync before it allows writes.
    step = "wait for a guard to make it writable"
    if is_maintenance_in_effect(choice, now):
        step = f"run `{END_MAINTENANCE_COMMAND}` and {step}"
    return replace(found, action=_advise_reopening(step), awaits_guard=True)


def name_reopening_obstacle(found: Problem, obstacle: FailoverObstacle | None, channel: str = "") -> Problem:
    """Replace the advice to wait for a guard with what keeps the guard from its work."""
    if not found.awaits_guard or obstacle is None or obstacle.kind is not FailoverObstacleKind.NOT_REOPENED:
        return found
    step = f"mend this, and a guard makes it writable: {obstacle.cause}"
    return replace(found, action=add_channel_option_to_commands(_advise_reopening(step), channel), awaits_guard=False)


def _advise_reopening(step: str) -> str:
    return f"If only a restart has made it read-only, {step}. {_advise_choice(_OPEN_BY_HAND)}"


def _advise_choice(way_back: str) -> str:
    return (
        "If another server has been promoted: `kingbus source failover --to HOST:PORT`. "
        f"Otherwise make this one the primary again, {way_back}"
    )
