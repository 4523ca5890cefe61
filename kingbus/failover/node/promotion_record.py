"""Pure functions that check and record the steps of promoting a replica to source.

Each function edits a copy of the `SourceChoice` (the cluster's record of the current source), which the leader then
writes to the Raft log.
"""

from typing import Final

from kingbus.admin.api.codes import OTHER_PROMOTION
from kingbus.admin.api.errors import ConflictError
from kingbus.admin.channels.stored_source import build_promotion_in_progress_error
from kingbus.base.pb.command_pb2 import FencedServer, Promotion, Schedule, ScheduledEvent, SourceChoice, SourceConfig
from kingbus.failover.fitness import PromotionObstacleKind, list_recorded_promotion_obstacles
from kingbus.failover.node import models
from kingbus.relay.source.monitor.safety import explain_no_automatic_failover
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.failover_obstacles import PAUSE_OBSTACLE
from kingbus.relay.state.guard_failures import expect_hook
from kingbus.relay.state.instances import DatabaseInstance, is_maintenance_in_effect, list_instances
from kingbus.relay.state.promotion import (
    PROMOTION_BEGUN,
    PROMOTION_CALLED_OFF,
    PROMOTION_CALLING_OFF,
    PROMOTION_DONE,
    PROMOTION_SOURCE_SWITCHED,
    get_last_failover_time,
    get_unfinished_promotion,
    is_phase_transition_allowed,
)
from kingbus.relay.state.suspects import describe_data_loss_risk, find_server_record

FENCED_SERVERS_MAX: Final = 8


def event_schedule_to_record(given: models.Schedule) -> Schedule:
    events = [ScheduledEvent(database=each.database, name=each.name) for each in given.events]
    return Schedule(is_on=given.is_on, events=events)


def needs_source_probe(choice: SourceChoice | None, request: models.BeginPromotion) -> bool:
    """Return whether the nodes must first check that the current source is dead before a replica's promotion may begin.
    That is required for automatic failover, and to replace another replica's unfinished promotion.
    """
    present = get_unfinished_promotion(choice)
    if present is not None and present.state == PROMOTION_SOURCE_SWITCHED:
        # The relay has already switched to a replica whose promotion is unfinished. If a different replica is now
        # requested, check whether the first one has died, so that its promotion cannot block failover forever.
        return present.candidate != request.candidate
    return request.by_guard


def begin_promotion(
    choice: SourceChoice, config: SourceConfig | None, request: models.BeginPromotion, *, is_lost: bool, now: float
) -> None:
    """Record in `choice` that a replica's promotion to source has begun, or resume the unfinished promotion of the same
    replica. Raises ConflictError if the promotion is not allowed.

    `is_lost` means that the nodes cannot reach the source, or that the source's own promotion failed to make it
    writable.
    """
    if request.by_guard and is_maintenance_in_effect(choice, now):
        raise ConflictError(PAUSE_OBSTACLE.text)
    present = get_unfinished_promotion(choice)
    is_own = present is not None and present.candidate == request.candidate
    if present is not None:
        if present.state == PROMOTION_SOURCE_SWITCHED and is_own:
            return
        is_free = is_own if present.state == PROMOTION_BEGUN else present.state == PROMOTION_SOURCE_SWITCHED and is_lost
        if not is_free:
            raise build_promotion_in_progress_error(present)
    if choice.address != request.replaces:
        raise ConflictError(
            f"the promotion was refused: the relay has changed to {choice.address} as its source "
            "since the request was prepared",
            hint="kingbus source status",
            code=OTHER_PROMOTION,
        )
    if request.by_guard and not is_lost:
        raise ConflictError(
            "the cluster's nodes have not confirmed that the source is down, so a guard may not replace it"
        )
    if request.by_guard and (obstacle := explain_no_automatic_failover(choice, config)):
        raise ConflictError(obstacle.text)
    _check_candidate_data_complete(choice, request)
    if not is_own:
        choice.promotion.ClearField("unfinished")
        choice.promotion.CopyFrom(
            Promotion(
                id=choice.number + 1,
                state=PROMOTION_BEGUN,
                replaces=choice.address,
                candidate=request.candidate,
                time=int(now),
                had_semi_sync=request.had_semi_sync,
                schedule=_last_known_event_schedule(choice, by_guard=request.by_guard),
                failed_over_at=get_last_failover_time(choice),
                unfinished=present,
            )
        )
    choice.promotion.by_guard |= request.by_guard
    choice.promotion.is_cut_off |= choice.is_safe and (is_lost or request.is_lost)


def advance(choice: SourceChoice, request: models.AdvancePromotion, *, now: float) -> None:
    """Move the promotion of a replica to the state in `request`, such as `switched` or `done`, by editing
    `choice.promotion`. Raises ConflictError if the promotion's id differs or the transition is not allowed.
    """
    record = choice.promotion
    is_possible = request.state != PROMOTION_SOURCE_SWITCHED or choice.address == record.candidate
    if record.id != request.id or not (is_possible and is_phase_transition_allowed(record.state, request.state)):
        raise ConflictError(
            f"cannot record this step, because the promotion of {record.candidate} is {record.state}"
            if record.id
            else "cannot record this step, because no promotion has begun",
            hint="kingbus source status",
            code=OTHER_PROMOTION,
        )
    if request.state != record.state and request.state in {PROMOTION_DONE, PROMOTION_CALLED_OFF}:
        record.time = int(now)
        if request.state == PROMOTION_DONE and record.by_guard:
            expect_hook(choice, now)
    record.state = request.state
    if request.state == PROMOTION_DONE:
        # The promoted server is writable now. Clear its replica flag here, because the server might die before the
        # relay can observe the change.
        choice.is_replica = False
    if request.state == PROMOTION_CALLED_OFF and record.HasField("unfinished"):
        # The called-off promotion had replaced an earlier, unfinished promotion. Reinstate the earlier one, because its
        # server is the source again and still has to be made writable.
        record.CopyFrom(copy_protobuf_message(record.unfinished))
    if request.state in {PROMOTION_CALLING_OFF, PROMOTION_CALLED_OFF}:
        return
    fenced = request.fenced
    # Save a server's original read-only settings only the first time. A repeated promotion command would find the
    # server already read-only and overwrite them with the wrong values.
    if fenced is not None and all(each.address != fenced.address for each in record.fenced):
        if len(record.fenced) >= FENCED_SERVERS_MAX:
            raise ConflictError(
                "cannot make another database server read-only: a promotion makes at most "
                f"{FENCED_SERVERS_MAX} servers read-only"
            )
        record.fenced.append(FencedServer(**fenced.model_dump()))
        # Save the old source's scheduled events (CREATE EVENT), so that they can be enabled on the new source. Skip an
        # old source whose own promotion never finished, because no events ever ran there.
        if request.schedule is not None and not record.HasField("unfinished"):
            record.schedule.CopyFrom(event_schedule_to_record(request.schedule))


def _check_candidate_data_complete(choice: SourceChoice, request: models.BeginPromotion) -> None:
    """Raise ConflictError if the replica that is to be promoted may lack rows despite a complete GTID set, for example
    because it crashed or replicated only some tables.
    """
    address = request.candidate
    identity = find_server_record(choice, "", address).identity
    entries = [each for each in list_instances(choice, None) if each.address == address]
    unrecorded = DatabaseInstance(address=address, identity=identity, suspect=describe_data_loss_risk(choice, identity))
    refused = {PromotionObstacleKind.INCOMPLETE, PromotionObstacleKind.SUSPECT} | (
        {PromotionObstacleKind.RESTORED} if request.by_guard else set()
    )
    for entry in (*entries, unrecorded):
        for flaw, reason, hint, _ in list_recorded_promotion_obstacles(entry):
            if flaw in refused:
                raise ConflictError(reason, hint=hint)


def _last_known_event_schedule(choice: SourceChoice, *, by_guard: bool) -> Schedule | None:
    """Return the scheduled events (CREATE EVENT) that were last known to be enabled on the source, or None.

    If the source died before a guard could query them, use the events that were enabled when that server was promoted.
    """
    if choice.HasField("schedule"):
        # Without a guard, nobody keeps the list up to date.
        return choice.schedule if choice.is_guarded or by_guard else None
    last = choice.promotion
    is_recent = last.state == PROMOTION_SOURCE_SWITCHED or (last.state == PROMOTION_DONE and choice.is_guarded)
    is_known = is_recent and last.candidate == choice.address and last.HasField("schedule")
    return last.schedule if is_known else None
