"""Keeps in memory what the leader has observed of the latest promotions, for the journal.

The promotion routes only leave notes here, so they never wait for the journal. A new leader begins
without notes, and relies on the promotion's record and on the journal entries written so far.
"""

import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.admin.api import schema
from kingbus.admin.failover.instance_watch import InstanceWatch
from kingbus.admin.failover.reach import SourceReachability
from kingbus.pb.command_pb2 import Promotion
from kingbus.relay.channel_log import ChannelLog
from kingbus.source.choice.reasons import explain_candidate_choice
from kingbus.source.receiver import Receiver
from kingbus.state.contents import copy_protobuf_message
from kingbus.state.instances import ROLE_SOURCE
from kingbus.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLED_OFF, PROMOTION_DONE

REMEMBERED_PROMOTIONS_MAX: Final = 8
"""How many promotions, guards' explanations and rewinds are remembered."""
GUARD_EXPLANATION_VALID_SECONDS: Final = 5.0
"""For how long a guard's (automatic failover process's) explanation of its candidate applies. The
guard repeats it while it promotes, so an older one belongs to another attempt.
"""
REWIND_REPORT_KEEP_SECONDS: Final = 600.0
_SOURCE_UNREACHABLE_TEXT: Final = "a majority of the members cannot reach it"


@dataclass(slots=True, kw_only=True)
class ObservedPromotion:
    """What this leader knows about one promotion. Times are Unix times, and 0 if unknown."""

    record: Promotion
    noticed_at: float
    is_witnessed: bool = False
    """Whether this leader itself recorded the start of the promotion."""
    loss: str = ""
    """Why the old source counts as lost; empty in a switchover."""
    alive_at: float = 0.0
    """The Unix time of the last known sign of life of the old source while it was writable, or 0 if
    unknown.
    """
    fenced_at: float = 0.0
    ended_at: float = 0.0
    guards_reasons: Sequence[str] = ()
    leaders_reasons: Sequence[str] = ()
    """The leader's own reasons why the candidate was chosen. The journal shows them if the failover
    process runs kingbus 0.4.0, which sends no reasons.
    """


class PromotionEvidence:
    """Collects the leader's observations of one channel's promotions. No method blocks."""

    def __init__(self, *, relay: ChannelLog, receiver: Receiver, watch: InstanceWatch) -> None:
        self._relay = relay
        self._receiver = receiver
        self._watch = watch
        self._promotions: deque[ObservedPromotion] = deque(maxlen=REMEMBERED_PROMOTIONS_MAX)
        self._explanations: deque[tuple[float, schema.ExplainChoice]] = deque(
            maxlen=REMEMBERED_PROMOTIONS_MAX
        )
        self._heard = "", 0.0
        """The source's address, and when the receiver is last known to have heard that source."""
        self._rewinds: deque[tuple[float, schema.Rewound]] = deque(maxlen=REMEMBERED_PROMOTIONS_MAX)

    def note_rewind(self, report: schema.Rewound) -> None:
        """Keep the report that transactions were undone on a former source, until the cluster's
        journal has had time to record it.
        """
        self._rewinds.append((time.time(), report))

    @property
    def rewinds(self) -> list[schema.Rewound]:
        """The recent reports that transactions were undone on a server. Older reports are left out,
        because they would be recorded again once their entries have left the journal.
        """
        return [
            report for at, report in self._rewinds if time.time() - at < REWIND_REPORT_KEEP_SECONDS
        ]

    def latest(self) -> Sequence[ObservedPromotion]:
        """Return what the leader has observed of the latest promotions, oldest first. Call this
        every second, because it also notes that the source is alive.
        """
        self._note_sign_of_life()
        choice = self._relay.state.choice
        if choice is not None and choice.promotion.id:
            self._evidence_for(choice.promotion)
        return self._promotions

    def note_promotion_begun(
        self, record: Promotion, reach: SourceReachability | None, *, is_lost: bool
    ) -> None:
        """Note why a promotion has begun. `is_lost` means that the requester cannot reach the
        source.
        """
        self._note_sign_of_life()
        found = self._evidence_for(record)
        if found.is_witnessed or record.state != PROMOTION_BEGUN:
            return
        found.is_witnessed = True
        if reach is not None and reach.state == "lost":
            found.loss = f"it {reach.lacks}" if reach.lacks else _SOURCE_UNREACHABLE_TEXT
        elif is_lost and not found.loss:
            found.loss = "it does not answer the operator's command"
        if record.by_guard:
            entries = [
                each for each in self._receiver.records.instances() if each.role != ROLE_SOURCE
            ]
            judgements = map(self._watch.judged, entries)
            found.leaders_reasons = explain_candidate_choice(record.candidate, judgements, {})

    def record_progress(self, record: Promotion, request: schema.AdvancePromotion) -> None:
        """Note the time at which the old source was fenced, or at which the promotion ended.

        A fence is recorded just before the server is actually made read-only.
        """
        self._evidence_for(record)
        for found in self._promotions:
            if found.record.id != request.id:
                continue
            # Take the state from the request, because calling off a promotion may have replaced the
            # stored record with that of an earlier promotion.
            found.record.state = request.state
            if request.fenced is not None and len(record.fenced) == 1:
                found.fenced_at = found.fenced_at or time.time()
            if request.state in {PROMOTION_DONE, PROMOTION_CALLED_OFF}:
                found.ended_at = found.ended_at or time.time()

    def note_explanation(self, request: schema.ExplainChoice) -> None:
        """Keep the reasons why a guard (the automatic failover process) chose its candidate. They
        may arrive before or after the promotion has begun.
        """
        self._explanations.append((time.time(), request))

    def _evidence_for(self, record: Promotion) -> ObservedPromotion:
        """Return the leader's observations of a promotion, creating them if necessary, and update
        them with the promotion's current record.
        """
        now = time.time()
        found = next((each for each in self._promotions if each.record.id == record.id), None)
        if found is None:
            found = ObservedPromotion(
                record=record, noticed_at=now, loss=_loss_reason_from_record(record)
            )
            # Note when the old source was last alive only at the start of the promotion, because
            # later the relay's last events already come from the new source.
            if record.state == PROMOTION_BEGUN:
                found.alive_at = self._last_sign_of_life_time(record.replaces)
            self._promotions.append(found)
        found.record = copy_protobuf_message(record)
        for at, sent in self._explanations:
            is_same = (sent.replaces, sent.candidate) == (record.replaces, record.candidate)
            if is_same and at > found.noticed_at - GUARD_EXPLANATION_VALID_SECONDS:
                found.guards_reasons = sent.reasons
        return found

    def _note_sign_of_life(self) -> None:
        link, choice = self._receiver.link(), self._relay.state.choice
        if link.is_running and choice is not None:
            self._heard = choice.address, time.time() - link.silent_seconds

    def _last_sign_of_life_time(self, address: str) -> float:
        if self._receiver.link().read_only:
            return 0.0  # A read-only source stopped accepting writes at some unknown earlier time.
        files = self._relay.state.files
        received_at = max((each.last_received for each in files[-2:]), default=0)
        return max(received_at, self._heard[1] if self._heard[0] == address else 0.0)


def _loss_reason_from_record(record: Promotion) -> str:
    """Say why the old source was lost, as far as the record of the promotion shows."""
    if record.HasField("unfinished"):
        return "its own promotion could not be finished"
    return "it no longer served as the source" if record.by_guard or record.is_cut_off else ""
