"""Pure code that describes the steps of promoting a replica to source, and what then happens to the old source, as
entries of the event journal (`kingbus events`).

Each step is recorded once, under its own subject such as `promotion 7/lost`. A new Raft leader can therefore see from
the journal which steps are still missing. An entry's state also holds the time at which writes stopped, so that a new
leader can report the length of the pause.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from typing import Final

from kingbus.admin.journal.change_detector import FORGET_SUBJECT_AFTER_SECONDS, JOURNAL_KIND_SOURCE, JournalObservation
from kingbus.base.pb.command_pb2 import JournalLine, Promotion
from kingbus.base.texts import escape_and_truncate, format_count_with_noun
from kingbus.failover.node import models
from kingbus.failover.node.guards import FormerSourceState
from kingbus.failover.node.promotion_evidence import ObservedPromotion
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, ROLE_REPLICA, ROLE_SEEDING, DatabaseInstance
from kingbus.relay.state.promotion import OPEN, PROMOTION_CALLED_OFF, PROMOTION_DONE, PROMOTION_SOURCE_SWITCHED

GUARD_REASONS_WAIT_SECONDS: Final = 2.0
"""How long the event journal delays its entries about an automatic failover, so that the guard can first report why it
chose the new source.
"""
LOGGED_CALLED_OFF_PROMOTIONS_MAX: Final = 3
CALLED_OFF_PROMOTION_WINDOW_SECONDS: Final = 600.0
"""The time window in which called-off promotions are counted. Once `LOGGED_CALLED_OFF_PROMOTIONS_MAX` of them are in
the event journal, further automatic failover attempts are recorded only if they change the source, so that repeated
failures cannot flood the journal.
"""
_STEP_SOURCE_LOST: Final = "lost"
_STEP_OLD_SOURCE_MADE_READ_ONLY: Final = "fenced"
_STATE_REJOINED: Final = "rejoined"
_FINAL_OLD_SOURCE_STATES: Final = frozenset({_STATE_REJOINED, "removed"})


class PromotionJournalObserver:
    """Works out which steps of recent promotions of a replica to source, on one replication channel, are not in the
    event journal yet.
    """

    def __init__(self, channel: str, journal: Sequence[JournalLine], now: float) -> None:
        self._channel = channel
        self._now = now
        self._journal = journal

    @cached_property
    def _latest_entry_by_subject(self) -> Mapping[str, JournalLine]:
        """The latest event journal entry for each subject that concerns the source server, such as `promotion 7/lost`,
        keyed by subject.
        """
        return {line.subject: line for line in self._journal if line.kind == JOURNAL_KIND_SOURCE}

    def observe_promotion_steps(
        self, promotions: Sequence[ObservedPromotion], pulling: Sequence[JournalObservation], address: str
    ) -> Iterator[JournalObservation]:
        """Yield event journal entries for the steps of recent promotions and for the relay's replication state, in
        chronological order.

        `pulling` holds the replication state, and `address` is the server from which the relay replicates. If that is
        the newly promoted server, the state is placed just before the end of its promotion.
        """
        is_changed = bool(promotions) and promotions[-1].promotion_record.candidate == address
        if not is_changed:
            yield from pulling
        for found in promotions:
            yield from self._observe_steps_before_switch(found)
            if is_changed and found is promotions[-1]:
                yield from pulling
            yield from self._steps_after_source_switch(found)

    def awaits_guard_explanation(self, found: ObservedPromotion) -> bool:
        """Return whether the event journal should delay its entries about an automatic failover, because the guard has
        not yet reported why it chose the new source.
        """
        record = found.promotion_record
        is_explained = (
            found.was_begun_on_this_leader
            or found.guard_candidate_reasons
            or self._latest_journal_entry_for_step(record, "choice")
        )
        is_early = 0 <= self._now - found.first_noticed_at < GUARD_REASONS_WAIT_SECONDS
        return record.by_guard and is_early and not is_explained

    def _observe_steps_before_switch(self, found: ObservedPromotion) -> Iterator[JournalObservation]:
        """Yield event journal entries for the first steps of promoting a replica: the old source was lost, a replica
        was chosen, and the old source was made read-only.
        """
        record = found.promotion_record
        if not self._should_record_promotion(found):
            return
        if self._latest_journal_entry_for_step(record, "choice") is None:
            if found.source_loss_reason and record.replaces != record.candidate:
                yield self._source_loss_observation(found)
            for number, text in enumerate(_candidate_choice_reasons(found)):
                step, state = (f"other-{number}", "not-chosen") if number else ("choice", "chosen")
                yield self._make_step_observation(record, step, state, text)
        if record.fenced and self._latest_journal_entry_for_step(record, _STEP_OLD_SOURCE_MADE_READ_ONLY) is None:
            text = f"the promotion makes {record.fenced[0].address} read-only"
            yield self._make_step_observation(
                record,
                _STEP_OLD_SOURCE_MADE_READ_ONLY,
                _append_time_to_state(_STEP_OLD_SOURCE_MADE_READ_ONLY, found.old_source_fenced_at),
                text,
            )

    def _steps_after_source_switch(self, found: ObservedPromotion) -> Iterator[JournalObservation]:
        """Yield the event journal entries for a finished promotion: either that it was called off, or which replica
        became the source and for how long writes were paused.
        """
        record = found.promotion_record
        if record.state in OPEN or not self._should_record_promotion(found):
            return
        if record.state == PROMOTION_CALLED_OFF:
            text = f"the promotion of {record.candidate} was called off"
            yield self._make_step_observation(record, PROMOTION_CALLED_OFF, PROMOTION_CALLED_OFF, text)
            return
        by = "a guard" if record.by_guard else "an operator"
        text = f"{by} promoted {record.candidate} in place of {record.replaces}"
        yield self._make_step_observation(record, "", f"promoted, {record.candidate}", text)
        yield self._make_step_observation(record, "pause", "resumed", self._describe_write_pause(found))

    def observe_undone_transactions(self, reports: Iterable[models.Rewound]) -> Iterator[JournalObservation]:
        """Yield an event journal entry for each `kingbus source rejoin --rewind`, which undoes transactions that only a
        former source had. The entry names the GTIDs and the file that holds their copy.
        """
        for each in reports:
            text = (
                f"{each.address} was rewound by {format_count_with_noun(each.transactions, 'transaction')} that no "
                f"other server has ({escape_and_truncate(each.gtids, 120)}); a copy is in {each.file}"
            )
            subject = f"rewind {each.address} {escape_and_truncate(each.gtids, 120)}"
            yield self._make_source_observation(subject, "rewound", text)

    def observe_old_sources(
        self, last: Promotion, entries: Iterable[DatabaseInstance], presence: Mapping[str, FormerSourceState]
    ) -> Iterator[JournalObservation]:
        """Yield an event journal entry for the current state (such as down, read-only or rejoined) of each server that
        a failover replaced as the source. A server is followed until it is a replica again or is removed.
        """
        recorded = {each.address: each for each in entries}
        followed = [each.address for each in recorded.values() if each.role == ROLE_FORMER_SOURCE]
        for subject, line in self._latest_entry_by_subject.items():
            address = subject.removeprefix("former-source ").partition(" ")[0]
            if (
                subject == self._append_channel_name(f"former-source {address}")
                and line.state not in _FINAL_OLD_SOURCE_STATES
            ):
                followed.append(address)
        is_new = last.state == PROMOTION_DONE and self._now - last.time <= FORGET_SUBJECT_AFTER_SECONDS
        if is_new and not self._has_old_source_entry_since(last):
            followed.append(last.replaces)
        for address in dict.fromkeys(followed):
            is_last = address == last.replaces
            if is_last and last.state == PROMOTION_SOURCE_SWITCHED:
                # Skip the replaced source until the promotion has finished, because its state may still change.
                continue
            is_fenced = any(each.address == address for each in last.fenced)
            is_fenced = is_fenced and is_last and is_new and not self._has_old_source_entry_since(last)
            seen = presence.get(address) or ("read-only" if is_fenced else "")
            state, text = _describe_old_source_state(recorded.get(address), seen)
            yield self._make_source_observation(f"former-source {address}", state, f"the old source {address} {text}")

    def _has_old_source_entry_since(self, last: Promotion) -> bool:
        """Return whether the event journal has an entry about the replaced source server that is newer than its entry
        about the promotion `last`.
        """
        line = self._latest_entry_by_subject.get(self._append_channel_name(f"former-source {last.replaces}"))
        promoted = self._latest_journal_entry_for_step(last, "")
        return line is not None and promoted is not None and line.time > promoted.time

    def _should_record_promotion(self, found: ObservedPromotion) -> bool:
        record = found.promotion_record
        if self._latest_journal_entry_for_step(record, "") or self._latest_journal_entry_for_step(
            record, PROMOTION_CALLED_OFF
        ):
            return False
        # Do not record a promotion that is more than an hour old. Either a later promotion has replaced it, or its
        # entries were already written and have since expired from the event journal.
        since = max(record.time, found.first_noticed_at) if record.state in OPEN else record.time
        if self._now - since > FORGET_SUBJECT_AFTER_SECONDS:
            return False
        if self._latest_journal_entry_for_step(record, "choice") or not record.by_guard:
            return True
        since = (self._now - CALLED_OFF_PROMOTION_WINDOW_SECONDS) * 1e6
        attempts = sum(
            line.state == PROMOTION_CALLED_OFF
            and line.time > since
            and line.subject.partition(f"/{PROMOTION_CALLED_OFF}")[2].strip() == self._channel
            for line in self._latest_entry_by_subject.values()
        )
        if attempts >= LOGGED_CALLED_OFF_PROMOTIONS_MAX and record.state not in {
            PROMOTION_SOURCE_SWITCHED,
            PROMOTION_DONE,
        }:
            return False
        return not self.awaits_guard_explanation(found)

    def _source_loss_observation(self, found: ObservedPromotion) -> JournalObservation:
        record = found.promotion_record
        text = f"the source {record.replaces} is lost: {found.source_loss_reason}"
        if found.old_source_last_alive_at:
            text += f". Its last known sign of life was at {_format_time_in_tenths(found.old_source_last_alive_at)}"
        return self._make_step_observation(
            record, _STEP_SOURCE_LOST, _append_time_to_state(_STEP_SOURCE_LOST, found.old_source_last_alive_at), text
        )

    def _describe_write_pause(self, found: ObservedPromotion) -> str:
        """Return a sentence that says for how long the database accepted no writes while a replica was promoted to
        source. The duration is an upper bound.
        """
        record = found.promotion_record
        ended_at = min(found.ended_at or math.inf, record.time + 1, self._now)
        end = f"the end of the promotion at {_format_time_in_tenths(ended_at)}"
        # If this promotion replaced an unfinished one, measure the write pause from that earlier promotion, because its
        # server never accepted writes.
        first = record.unfinished if record.HasField("unfinished") else record
        own = found if first is record else ObservedPromotion(promotion_record=first, first_noticed_at=0)
        if own.source_loss_reason or self._latest_journal_entry_for_step(first, _STEP_SOURCE_LOST):
            began_at = (
                _parse_time_from_state(self._latest_journal_entry_for_step(first, _STEP_SOURCE_LOST))
                or own.old_source_last_alive_at
            )
            start = f"the last known sign of life of {first.replaces}"
        else:
            began_at = (
                _parse_time_from_state(self._latest_journal_entry_for_step(first, _STEP_OLD_SOURCE_MADE_READ_ONLY))
                or own.old_source_fenced_at
            )
            start = "the fence of the old source"
            if any("read_only" in each.were_on for each in first.fenced[:1]):
                # The old source was already read-only before the promotion, so the time at which writes stopped is
                # unknown.
                began_at = 0
        if not 0 < began_at <= ended_at:
            return (
                f"the new source {record.candidate} takes writes since {end}; when writes stopped "
                "is not known, so the pause cannot be measured"
            )
        seconds = math.ceil((ended_at - began_at) * 10) / 10
        return (
            f"database writes paused for at most {seconds:.1f} s, from {start} at "
            f"{_format_time_in_tenths(began_at)} to {end}"
        )

    def _latest_journal_entry_for_step(self, record: Promotion, step: str) -> JournalLine | None:
        return self._latest_entry_by_subject.get(self._append_channel_name(_promotion_step_subject(record, step)))

    def _make_step_observation(self, record: Promotion, step: str, state: str, text: str) -> JournalObservation:
        return self._make_source_observation(_promotion_step_subject(record, step), state, text)

    def _make_source_observation(self, subject: str, state: str, text: str) -> JournalObservation:
        text = f"channel {self._channel}: {text}" if self._channel else text
        return JournalObservation(
            kind=JOURNAL_KIND_SOURCE,
            subject=self._append_channel_name(subject),
            state=state,
            text=text,
            is_normal_state=False,
        )

    def _append_channel_name(self, subject: str) -> str:
        return f"{subject} {self._channel}".rstrip()


def _promotion_step_subject(record: Promotion, step: str) -> str:
    return f"promotion {record.id}/{step}".removesuffix("/")


def _candidate_choice_reasons(found: ObservedPromotion) -> Sequence[str]:
    record = found.promotion_record
    if not record.by_guard:
        return [f"{record.candidate} is chosen by an operator as the new source"]
    if found.guard_candidate_reasons:
        return found.guard_candidate_reasons
    return [f"the new source {record.candidate} is chosen for reasons that only the guard's output shows"]


def _describe_old_source_state(entry: DatabaseInstance | None, seen: FormerSourceState) -> tuple[str, str]:
    """Return the state (such as `down` or `rejoined`) of a server that was the source before a failover, and the end of
    a sentence about it for the event journal. Both are empty if the state is unknown.
    """
    if entry is None:
        return "removed", "was removed from the list of database servers"
    if entry.role == ROLE_REPLICA:
        return _STATE_REJOINED, "has rejoined as a read-only replica"
    if entry.role == ROLE_SEEDING:
        return "seeding", "is being rebuilt from a copy of another database server"
    if entry.role != ROLE_FORMER_SOURCE:
        return "", ""
    if entry.is_wiped:
        return "wiped", "was wiped of its data, and the guards will not change it"
    if entry.held:
        return "held", f"cannot become a replica yet, and waits for an operator: {entry.held}"
    if seen == "down":
        return "down", "is down, and has not rejoined as a replica of the new source"
    return (_STEP_OLD_SOURCE_MADE_READ_ONLY, "is fenced: it is read-only, and no replica yet") if seen else ("", "")


def _format_time_in_tenths(seconds: float) -> str:
    """Format a Unix time in UTC, with tenths of a second."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-5] + "Z"


def _append_time_to_state(state: str, seconds: float) -> str:
    return f"{state}, {_format_time_in_tenths(seconds)}" if seconds else state


def _parse_time_from_state(line: JournalLine | None) -> float:
    """Parse the timestamp from an event journal entry whose state has the form `lost, 2025-01-01T12:00:00.0Z`, and
    return it as Unix time. Return 0 if there is no entry or no timestamp.
    """
    if line is not None:
        with suppress(ValueError):
            return datetime.fromisoformat(line.state.partition(", ")[2]).timestamp()
    return 0.0
