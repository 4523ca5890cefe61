"""Saves the progress of promoting a replica to source in the cluster's Raft log, through the admin API, so that another
process can finish or call off the promotion.

Until the relay has chosen a source, the progress is kept only in the running command.
"""

from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final, cast

from kingbus.admin.api.client import AdminApiError
from kingbus.base import api_types
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import (
    ConcurrentPromotionError,
    EventSchedulerState,
    PromotionRecord,
    RelayState,
    SettingsBeforeFence,
)
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLING_OFF

_REPLY_SECONDS_MAX: Final = 5.0
"""Short, because writes wait meanwhile, and each request can be repeated at another node."""


class PromotionRecordStore:
    """Saves the progress of promoting a replica to source in the kingbus cluster, through the admin API.

    All methods block and raise AdminApiError. The error's code is OTHER_PROMOTION if another promotion was recorded
    first.
    """

    def __init__(self, member: ClusterConnection, channel: str) -> None:
        self._member = member
        self._channel = channel

    def begin_or_resume_promotion(
        self, relay: RelayState, candidate: str, *, by_guard: bool, is_lost: bool, has_semi_sync: bool, abandons: bool
    ) -> PromotionRecord:
        """Record in the cluster that the promotion of the replica `candidate` to source has begun, or resume an
        unfinished promotion of the same replica. Return the promotion's record.
        """
        if not relay.keeps_promotions:
            return PromotionRecord(
                state=PROMOTION_BEGUN, replaces=relay.source, candidate=candidate, had_semi_sync=has_semi_sync
            )
        body: api_types.BeginPromotion = {
            "candidate": candidate,
            "replaces": relay.source,
            "by_guard": by_guard,
            "is_lost": is_lost,
            "had_semi_sync": has_semi_sync,
        }
        if abandons and relay.promotion is not None:
            body["abandons"] = relay.promotion.id
        return parse_promotion_record(
            self._member.api.post_binlog_syncer_promotion(body, channel=self._channel, seconds=2 * _REPLY_SECONDS_MAX)
        )

    def record_promotion_state(self, record: PromotionRecord, state: str) -> PromotionRecord:
        return self._send_record_update(record, {"state": state}) if record.id else replace(record, state=state)

    def begin_call_off(self, record: PromotionRecord) -> PromotionRecord:
        """Record that the promotion is being called off, at another node if the present one fails."""
        try:
            return self.record_promotion_state(record, PROMOTION_CALLING_OFF)
        except AdminApiError as error:
            if not error.prepare_retry(self._member.switch_member):
                raise
        return self.record_promotion_state(record, PROMOTION_CALLING_OFF)

    def try_to_call_off(self, record: PromotionRecord) -> bool:
        """Begin the call-off, or return False if it is too late for that."""
        try:
            self.begin_call_off(record)
        except AdminApiError as error:
            if error.status != HTTPStatus.CONFLICT:
                raise
            return False
        return True

    def check_is_latest_promotion(self, record: PromotionRecord) -> None:
        """Raise ConcurrentPromotionError if another process has begun to promote a replica since the promotion `record`
        began.
        """
        if not record.id:
            return
        last = self._member.api.get_binlog_syncer_status(channel=self._channel, seconds=_REPLY_SECONDS_MAX).get(
            "promotion"
        )
        if last is not None and last["id"] != record.id:
            raise ConcurrentPromotionError(
                f"another command or guard has begun the promotion of {last['candidate']} meanwhile"
            )

    def store_settings_before_fence(
        self, record: PromotionRecord, before: SettingsBeforeFence, schedule: EventSchedulerState | None
    ) -> PromotionRecord:
        """Add a server's current read-only and event scheduler settings to the promotion's record before the server is
        made read-only, so that a call-off can restore them. Settings saved by an earlier attempt are kept.
        """
        if any(each.address == before.address for each in record.fenced):
            return record
        if not record.id:
            fenced = (*record.fenced, before)
            return replace(record, fenced=fenced, event_scheduler_state=schedule or record.event_scheduler_state)
        server = {"address": before.address, "were_on": sorted(before.were_on), "persisted": before.persisted}
        events = None if schedule is None else serialize_event_schedule(schedule)
        return self._send_record_update(record, {"state": record.state, "fenced": server, "schedule": events})

    def _send_record_update(self, record: PromotionRecord, fields: dict[str, Any]) -> PromotionRecord:
        body = cast("api_types.AdvancePromotion", {"id": record.id, **fields})
        return parse_promotion_record(
            self._member.api.put_binlog_syncer_promotion(body, channel=self._channel, seconds=_REPLY_SECONDS_MAX)
        )


def parse_promotion_record(data: api_types.PromotionData) -> PromotionRecord:
    return PromotionRecord(
        id=data["id"],
        state=data["state"],
        replaces=data["replaces"],
        candidate=data["candidate"],
        is_cut_off=data["is_cut_off"],
        had_semi_sync=data["had_semi_sync"],
        fenced=tuple(
            SettingsBeforeFence(
                address=each["address"], were_on=frozenset(each["were_on"]), persisted=each["persisted"]
            )
            for each in data["fenced"]
        ),
        event_scheduler_state=parse_event_schedule(data["schedule"]),
    )


def parse_event_schedule(data: api_types.ScheduleData | None) -> EventSchedulerState | None:
    if data is None:
        return None
    events = tuple(QualifiedTableName(each["database"], each["name"]) for each in data["events"])
    return EventSchedulerState(is_scheduler_on=data["is_on"], events=events)


def serialize_event_schedule(schedule: EventSchedulerState) -> api_types.Schedule:
    return {
        "is_on": schedule.is_scheduler_on,
        "events": [{"database": event.schema, "name": event.name} for event in schedule.events],
    }
