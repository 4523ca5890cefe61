"""Keeps in the leader's memory the timings and reasons of recent promotions of a replica to source, for the cluster's
event journal (`kingbus events`).

The promotion routes only update this memory, so they never wait for the journal to be written. A new leader starts with
none of it, and relies on the promotion's stored record and the journal entries written so far.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.pb.command_pb2 import Promotion
from kingbus.failover.node import models
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.reach.monitor import SourceReachability
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLED_OFF, PROMOTION_DONE

REMEMBERED_PROMOTIONS_MAX: Final = 8
"""How many recent items the leader keeps in memory for the event journal, of each kind: promotions, explanations of a
failover candidate's choice, and reports of undone transactions.
"""
GUARD_EXPLANATION_VALID_SECONDS: Final = 5.0
"""A guard's explanation of why it chose a replica is attached to a promotion only if it arrived at most this long
before the promotion began. Guards repeat the explanation while promoting, so an older explanation belongs to an earlier
attempt.
"""
UNDO_REPORT_RETENTION_SECONDS: Final = 600.0
_SOURCE_UNREACHABLE_TEXT: Final = "a majority of the members cannot reach it"


@dataclass(slots=True, kw_only=True)
class ObservedPromotion:
    """The timings and reasons that the current Raft leader has observed for one promotion of a replica to source. Times
    are Unix times, and 0 if unknown.
    """

    promotion_record: Promotion
    first_noticed_at: float
    was_begun_on_this_leader: bool = False
    """Whether the promotion of the replica began while this node was the Raft leader, rather than under an earlier
    leader.
    """
    source_loss_reason: str = ""
    """Why the old source server was considered dead, or empty for a planned switchover from a working source."""
    old_source_last_alive_at: float = 0.0
    """The Unix time of the last known sign of life of the old source while it was writable, or 0 if unknown."""
    old_source_fenced_at: float = 0.0
    ended_at: float = 0.0
    guard_candidate_reasons: Sequence[str] = ()


class PromotionObservations:
    """Collects in memory when and why replicas were promoted to source on one replication channel, for the event
    journal. No method blocks.
    """

    def __init__(self, *, relay: ChannelBinlogReader, receiver: BinlogReceiver, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._relay = relay
        self._receiver = receiver
        self._promotions: deque[ObservedPromotion] = deque(maxlen=REMEMBERED_PROMOTIONS_MAX)
        self._explanations: deque[tuple[float, models.ExplainChoice]] = deque(maxlen=REMEMBERED_PROMOTIONS_MAX)
        self._heard = "", 0.0
        """The source server's address, and the Unix time at which the relay is last known to have received an event or
        heartbeat from it.
        """
        self._rewinds: deque[tuple[float, models.Rewound]] = deque(maxlen=REMEMBERED_PROMOTIONS_MAX)

    def remember_undo_report(self, report: models.Rewound) -> None:
        """Remember a report from `kingbus source rejoin --rewind`, which undid transactions on a former source, so that
        the event journal can record it.
        """
        self._rewinds.append((self._clock(), report))

    @property
    def recent_undo_reports(self) -> list[models.Rewound]:
        """The recent reports of transactions that were undone on a former source, for the event journal. Old reports
        are omitted, or else the journal would record them a second time after its first entry has expired.
        """
        return [report for at, report in self._rewinds if self._clock() - at < UNDO_REPORT_RETENTION_SECONDS]

    def recent_promotions(self) -> Sequence[ObservedPromotion]:
        """Return the timings and reasons of the latest promotions of a replica to source, oldest first. Call this every
        second, because it also records when the source was last seen alive.
        """
        self._record_source_last_alive_time()
        choice = self._relay.state.choice
        if choice is not None and choice.promotion.id:
            self._get_observed_promotion(choice.promotion)
        return self._promotions

    def record_promotion_start(self, record: Promotion, reach: SourceReachability | None, *, is_lost: bool) -> None:
        """Remember that a replica's promotion has begun, and why the old source was considered dead. `is_lost` means
        that the requesting client cannot reach the old source.
        """
        self._record_source_last_alive_time()
        found = self._get_observed_promotion(record)
        if found.was_begun_on_this_leader or record.state != PROMOTION_BEGUN:
            return
        found.was_begun_on_this_leader = True
        if reach is not None and reach.state == "lost":
            found.source_loss_reason = f"it {reach.lacks}" if reach.lacks else _SOURCE_UNREACHABLE_TEXT
        elif is_lost and not found.source_loss_reason:
            found.source_loss_reason = "it does not answer the operator's command"

    def record_promotion_timing(self, record: Promotion, request: models.AdvancePromotion) -> None:
        """Remember when a promotion made the old source read-only, or when the promotion ended, so that the event
        journal can report how long writes paused.

        The first time is taken just before the server is actually made read-only.
        """
        self._get_observed_promotion(record)
        for found in self._promotions:
            if found.promotion_record.id != request.id:
                continue
            # Take the promotion's new state from the request, not from `record`. After a call-off, `record` may already
            # describe an earlier, unfinished promotion.
            found.promotion_record.state = request.state
            if request.fenced is not None and len(record.fenced) == 1:
                found.old_source_fenced_at = found.old_source_fenced_at or self._clock()
            if request.state in {PROMOTION_DONE, PROMOTION_CALLED_OFF}:
                found.ended_at = found.ended_at or self._clock()

    def record_candidate_explanation(self, request: models.ExplainChoice) -> None:
        """Store the guard's explanation of why it chose a replica as the new source, for the event journal. The
        explanation may arrive before or after the promotion begins.
        """
        self._explanations.append((self._clock(), request))

    def _get_observed_promotion(self, record: Promotion) -> ObservedPromotion:
        """Find or create the in-memory timings and reasons for the promotion of a replica that `record` describes, and
        refresh them from `record`.
        """
        now = self._clock()
        found = next((each for each in self._promotions if each.promotion_record.id == record.id), None)
        if found is None:
            found = ObservedPromotion(
                promotion_record=record,
                first_noticed_at=now,
                source_loss_reason=_describe_why_source_was_replaced(record),
            )
            # Note when the old source was last alive only at the start of the promotion, because later the relay's last
            # events already come from the new source.
            if record.state == PROMOTION_BEGUN:
                found.old_source_last_alive_at = self._source_last_alive_time(record.replaces)
            self._promotions.append(found)
        found.promotion_record = copy_protobuf_message(record)
        for at, sent in self._explanations:
            is_same = (sent.replaces, sent.candidate) == (record.replaces, record.candidate)
            if is_same and at > found.first_noticed_at - GUARD_EXPLANATION_VALID_SECONDS:
                found.guard_candidate_reasons = sent.reasons
        return found

    def _record_source_last_alive_time(self) -> None:
        link, choice = self._receiver.get_session_state(), self._relay.state.choice
        if link.is_running and choice is not None:
            self._heard = choice.address, self._clock() - self._receiver.seconds_source_ran_unseen()

    def _source_last_alive_time(self, address: str) -> float:
        if self._receiver.get_session_state().read_only:
            return 0.0  # A read-only source stopped accepting writes at some unknown earlier time.
        files = self._relay.state.files
        received_at = max((each.last_received for each in files[-2:]), default=0)
        return max(received_at, self._heard[1] if self._heard[0] == address else 0.0)


def _describe_why_source_was_replaced(record: Promotion) -> str:
    """Derive from a promotion's stored record why the old source server was replaced, for the event journal. Return an
    empty string if the record shows no failure.
    """
    if record.HasField("unfinished"):
        return "its own promotion to source could not be finished"
    return "it no longer served as the source of the relay" if record.by_guard or record.is_cut_off else ""
