"""The leader's side of a promotion: its record in the log, and which server is the primary.

Nodes never write to a server. A command or a guard does, and has each step recorded here first.
"""

import time
from typing import Any, Final

from kingbus.accounts.roles import Role
from kingbus.admin.api import replies, schema
from kingbus.admin.api.codes import OTHER_PROMOTION
from kingbus.admin.api.errors import ConflictError, UnavailableError, no_leader
from kingbus.admin.channels.reach import Reach, SourceReach
from kingbus.admin.common import views
from kingbus.admin.common.operation import LeaderCall, LeaderRoute
from kingbus.errors import KingbusError
from kingbus.node.raft_driver import RaftDriver
from kingbus.pb.command_pb2 import FencedServer, Promotion, Schedule, ScheduledEvent, SourceChoice
from kingbus.relay.channel_log import ChannelLog
from kingbus.source.choice.fitness import Flaw, on_record
from kingbus.source.choice.records import SourceRecords
from kingbus.source.monitor.safety import guard_obstacle
from kingbus.source.receiver import Receiver
from kingbus.state.contents import copy_of
from kingbus.state.instances import in_maintenance, instances_of
from kingbus.state.promotion import (
    BEGUN,
    CALLED_OFF,
    CALLING_OFF,
    DONE,
    SWITCHED,
    last_failover,
    may_follow,
    open_promotion,
)
from kingbus.texts import shell_word

PROMOTION: Final = "/binlog/syncer/promotion"
PRIMARY: Final = "/internal/source/primary"
MAINTENANCE: Final = "maintenance is on (`kingbus source maintenance off`)"
FENCED_MAX: Final = 8
REACH_SECONDS: Final = 4.0
"""How long to wait for the members' probes: enough for one round with a frozen source."""
OPEN_SECONDS: Final = 10
PRIMARY_SECONDS: Final = 1.0
UNCERTAIN: Final = "may or may not take writes"
"""Sent between members in place of a reason, so that those of 0.3.0 still answer 503."""


def under_way(record: Promotion) -> ConflictError:
    """The refusal of whatever would cross an open promotion."""
    finish = f"kingbus source failover --to {shell_word(record.candidate)} --promote USER"
    call_off = "kingbus source call-off --as USER"
    ways = {BEGUN: f"finish it: {finish}; or call it off: {call_off}", SWITCHED: finish}
    return ConflictError(
        f"the promotion of {record.candidate} is under way",
        hint=f"if nobody is at it any more, {ways.get(record.state, call_off)}",
        code=OTHER_PROMOTION,
    )


def schedule_of(given: schema.Schedule) -> Schedule:
    events = [ScheduledEvent(database=each.database, name=each.name) for each in given.events]
    return Schedule(is_on=given.is_on, events=events)


def check_kept(records: SourceRecords) -> None:
    """Raise UnavailableError unless the log can hold a promotion."""
    if not records.keeps_promotions:
        raise UnavailableError(
            "the relay has not pulled from a source yet, or a member is too old for this",
            hint="kingbus cluster upgrade-check",
        )


class Promotions:
    """Records the promotions of one channel, and says which server is its primary."""

    TAG = "source"

    def __init__(
        self, *, node: RaftDriver, relay: ChannelLog, receiver: Receiver, reach: SourceReach
    ) -> None:
        self._node = node
        self._relay = relay
        self._receiver = receiver
        self._reach = reach
        self._doubted = (0, 0.0)
        """The promotion that somebody wants to abandon, and since when."""

    @LeaderRoute(
        "POST",
        PROMOTION,
        name="begin_promotion",
        role=Role.OPERATE,
        summary="Begin a promotion",
        description="Refused if the source is no longer the one that it `replaces`, or another "
        "candidate is being promoted. An open promotion of the same candidate is returned.",
        reply=replies.PromotionData,
    )
    async def begin(self, request: schema.BeginPromotion) -> dict[str, Any]:
        check_kept(self._receiver.records)
        present = open_promotion(self._relay.state.choice)
        is_own = present is not None and present.candidate == request.candidate
        is_switched = present is not None and present.state == SWITCHED
        is_lost = False
        # A candidate that died after the switch must not block the next one for ever.
        if not is_own if is_switched else request.by_guard:
            is_lost = (await self._reach.now(seconds=REACH_SECONDS)).state == "lost"
        stored = await self._receiver.records.amend(
            lambda choice: self._begin(choice, request, is_lost=is_lost)
        )
        return views.promotion(stored.promotion).model_dump()

    def _is_abandoned(self, present: Promotion, request: schema.BeginPromotion) -> bool:
        """Whether the request may replace a promotion that switched but did not finish.

        A sender that cannot ask the candidate must leave others the time to open it.
        """
        if present.state != SWITCHED or request.abandons != present.id:
            return False
        if self._doubted[0] != present.id:
            self._doubted = present.id, time.monotonic()
        return not request.is_lost or time.monotonic() - self._doubted[1] >= OPEN_SECONDS

    def _begin(
        self, choice: SourceChoice, request: schema.BeginPromotion, *, is_lost: bool
    ) -> None:
        if request.by_guard and in_maintenance(choice, time.time()):
            raise ConflictError(MAINTENANCE)
        present, config = open_promotion(choice), self._relay.state.source_config
        is_own = present is not None and present.candidate == request.candidate
        if present is not None:
            if present.state == SWITCHED and is_own:
                return
            is_lost = is_lost or self._is_abandoned(present, request)
            is_free = is_own if present.state == BEGUN else present.state == SWITCHED and is_lost
            if not is_free:
                raise under_way(present)
        if choice.address != request.replaces:
            raise ConflictError(
                f"the relay has changed to {choice.address} meanwhile",
                hint="kingbus source status",
                code=OTHER_PROMOTION,
            )
        if request.by_guard and not is_lost:
            raise ConflictError("the members reach the source")
        if request.by_guard and (obstacle := guard_obstacle(choice, config)):
            raise ConflictError(obstacle)
        _check_entry(choice, request)
        if not is_own:
            choice.promotion.ClearField("unfinished")
            choice.promotion.CopyFrom(
                Promotion(
                    id=choice.number + 1,
                    state=BEGUN,
                    replaces=choice.address,
                    candidate=request.candidate,
                    time=int(time.time()),
                    had_semi_sync=request.had_semi_sync,
                    schedule=_last_schedule(choice),
                    failed_over_at=last_failover(choice),
                    unfinished=present,
                )
            )
        choice.promotion.by_guard |= request.by_guard
        choice.promotion.is_cut_off |= choice.is_safe and (is_lost or request.is_lost)

    @LeaderRoute(
        "PUT",
        PROMOTION,
        name="advance_promotion",
        role=Role.OPERATE,
        summary="Record a step of a promotion",
        description="A promotion that is `switched` can no longer be called off.",
        reply=replies.PromotionData,
    )
    async def advance(self, request: schema.AdvancePromotion) -> dict[str, Any]:
        check_kept(self._receiver.records)
        stored = await self._receiver.records.amend(lambda choice: _advance(choice, request))
        if request.state == DONE:
            self._receiver.note_opened(stored.address)
        return views.promotion(stored.promotion).model_dump()

    @LeaderRoute(
        "DELETE",
        "/binlog/syncer/incident",
        role=Role.OPERATE,
        summary="Stop reporting the source's last INCIDENT event",
        body_is_optional=True,
    )
    async def clear_incident(self, request: schema.OfChannel) -> str:
        del request  # it only names the channel
        if self._receiver.records.keeps_promotions:
            await self._receiver.records.amend(lambda choice: choice.ClearField("incident"))
        return ""

    async def chosen(self) -> str:
        """The source's address, by a quorum read on any member. Raises UnavailableError."""
        try:
            await self._node.wait_applied(await self._node.read_index())
        except KingbusError as error:
            raise no_leader() from error
        config = self._relay.state.source_config
        if config is None or not config.addresses:
            return ""
        return self._receiver.records.choice(config).address

    @LeaderCall("GET", PRIMARY)
    async def primary(self) -> dict[str, str]:
        """The chosen source, and why it takes no writes; confirmed by a majority."""
        config = self._relay.state.source_config
        if config is None or not config.addresses:
            return {"address": "", "closed": "no source is stored"}
        asked = self._receiver.records.choice(config).address
        reach = await self._reach.now(seconds=PRIMARY_SECONDS)
        await self._node.wait_applied(await self._node.read_index())
        choice = self._receiver.records.choice(self._relay.state.source_config or config)
        closed = _closed(choice, reach) if choice.address == asked else "has just been chosen"
        return {"address": choice.address, "closed": closed}


def _check_entry(choice: SourceChoice, request: schema.BeginPromotion) -> None:
    """Raise ConflictError for a candidate whose data is incomplete, whatever its GTIDs say."""
    for entry in instances_of(choice, None):
        for flaw, reason, hint in on_record(entry):
            if entry.address == request.candidate and flaw is Flaw.INCOMPLETE:
                raise ConflictError(reason, hint=hint)


def _last_schedule(choice: SourceChoice) -> Schedule | None:
    """The source's events. One that dies before a guard has asked it has those it was given."""
    if choice.HasField("schedule"):
        return choice.schedule
    last = choice.promotion
    is_recent = last.state == SWITCHED or (last.state == DONE and choice.is_guarded)
    is_known = is_recent and last.candidate == choice.address and last.HasField("schedule")
    return last.schedule if is_known else None


def _closed(choice: SourceChoice, reach: Reach) -> str:
    record = choice.promotion
    if record.state == SWITCHED:
        return "is still being promoted"
    if reach.state == "lost":
        return reach.lacks or "does not answer"
    if reach.is_unverified:
        return "is not verified since its restart"
    if reach.is_read_only:
        return "is read-only"
    is_promoted = record.state == DONE and record.candidate == choice.address
    if choice.is_replica and not is_promoted:
        return "is a replica"
    return UNCERTAIN if reach.state == "unknown" or reach.is_unidentified else ""


def _advance(choice: SourceChoice, request: schema.AdvancePromotion) -> None:
    record = choice.promotion
    is_possible = request.state != SWITCHED or choice.address == record.candidate
    if record.id != request.id or not (is_possible and may_follow(record.state, request.state)):
        raise ConflictError(
            f"the promotion of {record.candidate} is {record.state}"
            if record.id
            else "no promotion has begun",
            hint="kingbus source status",
            code=OTHER_PROMOTION,
        )
    if request.state != record.state and request.state in {DONE, CALLED_OFF}:
        record.time = int(time.time())
    record.state = request.state
    if request.state == DONE:
        choice.is_replica = False  # it has been made writable, even if it dies at once
    if request.state == CALLED_OFF and record.HasField("unfinished"):
        record.CopyFrom(copy_of(record.unfinished))  # its candidate has yet to be opened
    if request.state in {CALLING_OFF, CALLED_OFF}:
        return
    fenced = request.fenced
    # The first note counts: a repeated command finds the server read-only already.
    if fenced is not None and all(each.address != fenced.address for each in record.fenced):
        if len(record.fenced) >= FENCED_MAX:
            raise ConflictError(f"a promotion makes at most {FENCED_MAX} servers read-only")
        record.fenced.append(FencedServer(**fenced.model_dump()))
        # Events never ran at a candidate that was not opened.
        if request.schedule is not None and not record.HasField("unfinished"):
            record.schedule.CopyFrom(schedule_of(request.schedule))
