"""Pure code that compares the current state of nodes, sources and replicas with the event journal (`kingbus events`),
and decides which changes get a new entry.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final

from kingbus.base.pb.command_pb2 import JournalLine
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import escape_and_truncate
from kingbus.relay.state.old_records import derive_journal_warning_code

JOURNAL_KIND_LEADER: Final = "leader"
JOURNAL_KIND_MEMBER: Final = "member"
JOURNAL_KIND_SOURCE: Final = "source"
JOURNAL_KIND_REPLICA: Final = "replica"
JOURNAL_KIND_PURGE: Final = "purge"
KIND_DATA_REPAIR: Final = "repair"
JOURNAL_KIND_WARNING: Final = "warning"

OVER: Final = "over"
"""The state of a warning whose subject was seen to be well."""
OBSOLETE: Final = "obsolete"
"""The state of a warning that no longer applies, as when its server was replaced or removed."""

SUBJECT_LINES_PER_MINUTE_MAX: Final = 4
"""The maximum number of event journal entries per minute about one node, source or replica, so that a server which
keeps going up and down cannot flood the journal.
"""
PURGE_ENTRY_INTERVAL_SECONDS: Final = 600.0
"""The minimum interval between event journal entries about binlog purges. Once the disk quota (`reserve-data-size`) is
full, every new binlog file causes a purge, which would flood the journal.
"""
FORGET_SUBJECT_AFTER_SECONDS: Final = 3600.0
"""How long the event journal remembers the last state of a replica or warning that has disappeared.
After that, a reappearance is reported as new.
"""
REPLICAS_NAMED_PER_ENTRY_MAX: Final = 5
"""The maximum number of replicas that get separate event journal entries when they enter the same state at once. If
there are more, one combined entry names only this many.
"""
JOURNAL_TEXT_CHARACTERS_MAX: Final = 500
_STATE_REMOVED: Final = "removed"
_DIGITS_PATTERN: Final = re.compile(r"\d+")

JournalSubjectKey = tuple[str, str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalObservation:
    """The current state of something that the event journal tracks, such as a node being up or a replica being
    connected. An entry is written when the state changes.

    `state` is empty while it is unknown. `name` is the display name, if it differs from `subject`. `is_normal_state`
    marks a normal state, which a new leader does not record when it first sees it. The oldest binlog file is likewise
    recorded only when a purge changes it.
    """

    kind: str
    subject: str
    state: str
    text: str
    name: str = ""
    is_normal_state: bool = True
    code: str = ""
    """The machine-readable code of the problem that this state indicates, such as `member-down`, or empty."""
    replicas: tuple[str, ...] = ()
    """The names of the replicas that share a warning. Empty if the warning was read from the journal."""

    @property
    def key(self) -> JournalSubjectKey:
        """The (kind, subject, warning code) tuple that identifies the tracked item in the event journal. The warning
        code keeps different warnings about one server apart, even when their texts change.
        """
        code = self.code if self.kind == JOURNAL_KIND_WARNING else ""
        # Unrelated warnings of one node can share the generic problem code `member-warns`. Tell them apart by
        # their text, with digits masked so that a changing number does not count as a new warning.
        detail = _DIGITS_PATTERN.sub("#", self.text) if code == ProblemCode.MEMBER_WARNS else code
        return self.kind, self.subject, detail


def make_source_event(channel: str, subject: str, state: str, text: str, now: float) -> JournalObservation:
    """Build an event of a source. Its state has the time, so that a repetition counts as new."""
    return JournalObservation(
        kind=JOURNAL_KIND_SOURCE,
        subject=f"{subject} {channel}".rstrip(),
        state=f"{state}, {datetime.fromtimestamp(now, UTC):%Y-%m-%dT%H:%M:%SZ}",
        text=f"channel {channel}: {text}" if channel else text,
        is_normal_state=False,
    )


@dataclass(frozen=True, slots=True)
class _LastJournaledState:
    """The last state that the event journal recorded for a node, source or replica, with the times of its recent
    entries for rate limiting.
    """

    observation: JournalObservation
    recent_entry_times: tuple[float, ...] = ()

    def rate_limit_allows_entry(self, now: float) -> bool:
        if self.observation.kind == JOURNAL_KIND_LEADER:
            return True
        if self.observation.kind == JOURNAL_KIND_PURGE:
            return not any(0 <= now - time < PURGE_ENTRY_INTERVAL_SECONDS for time in self.recent_entry_times)
        return sum(0 <= now - time < 60 for time in self.recent_entry_times) < SUBJECT_LINES_PER_MINUTE_MAX


class JournalChangeDetector:
    """Remembers the last state that the event journal recorded for each node, source, replica and warning, and detects
    which states have changed since.

    `lines` holds the journal's existing entries at the time when this node becomes the leader.
    """

    def __init__(self, lines: Iterable[JournalLine]) -> None:
        self._reported: dict[JournalSubjectKey, _LastJournaledState] = {}
        self._kinds_seen: set[str] = set()
        for line in lines:
            code = line.code
            if line.kind == JOURNAL_KIND_WARNING and not code:
                code = derive_journal_warning_code(line.subject, line.text)
            observation = JournalObservation(
                kind=line.kind, subject=line.subject, state=line.state, text=line.text, code=code
            )
            self._remember_reported_state(observation, line.time / 1e6)

    def find_changed_states(
        self,
        kind: str,
        observations: Sequence[JournalObservation],
        now: float,
        *,
        judge: Callable[[JournalObservation], str] = lambda _: OVER,
    ) -> list[JournalObservation]:
        """Return the observations, all of one `kind` such as nodes or replicas, whose state differs from the last state
        in the event journal and needs a new entry.

        A subject that is missing from `observations` counts as gone. For a warning, `judge` returns the state in which
        it ends, or "" to keep it open.
        """
        is_first = kind not in self._kinds_seen
        self._kinds_seen.add(kind)
        found = []
        for observation in (*observations, *self._observe_ended_subjects(kind, observations, now, judge)):
            last = self._reported.get(observation.key)
            if not observation.state:
                continue
            if last is None and (kind == JOURNAL_KIND_PURGE or (is_first and observation.is_normal_state)):
                self._reported[observation.key] = _LastJournaledState(observation)
            elif last is None or (last.observation.state != observation.state and last.rate_limit_allows_entry(now)):
                is_new = kind == JOURNAL_KIND_MEMBER and (last is None or last.observation.state == _STATE_REMOVED)
                joined = f"{observation.subject} has joined the cluster"
                found.append(
                    replace(observation, text=joined) if is_new and observation.is_normal_state else observation
                )
        return found

    def mark_as_recorded(self, observations: Iterable[JournalObservation], now: float) -> None:
        """Remember these states as the latest ones in the event journal, so that they are not reported again."""
        for observation in observations:
            self._remember_reported_state(observation, now)

    def _remember_reported_state(self, observation: JournalObservation, time: float) -> None:
        last = self._reported.get(observation.key)
        times = (*(last.recent_entry_times if last is not None else ()), time)
        self._reported[observation.key] = _LastJournaledState(observation, times[-SUBJECT_LINES_PER_MINUTE_MAX:])

    def _observe_ended_subjects(
        self,
        kind: str,
        observations: Sequence[JournalObservation],
        now: float,
        judge: Callable[[JournalObservation], str],
    ) -> Iterator[JournalObservation]:
        """Yield a closing journal entry for each warning that has ended and each cluster member that was removed, which
        are recognized by their absence from `observations`.
        """
        present = {observation.key for observation in observations}
        for key, last in list(self._reported.items()):
            told = last.observation
            if key in present or told.kind != kind:
                continue
            if kind == JOURNAL_KIND_WARNING and told.state not in {OVER, OBSOLETE}:
                member = self._reported.get((JOURNAL_KIND_MEMBER, told.subject, ""))
                is_removed = member is not None and member.observation.state == _STATE_REMOVED
                yield replace(told, state=OBSOLETE if is_removed else judge(told))
            elif kind == JOURNAL_KIND_MEMBER and told.state != _STATE_REMOVED:
                text = f"{told.subject} was removed from the cluster"
                yield replace(told, state=_STATE_REMOVED, text=text, code="")
            elif not last.recent_entry_times or now - last.recent_entry_times[-1] > FORGET_SUBJECT_AFTER_SECONDS:
                del self._reported[key]


def build_journal_lines(observations: Iterable[JournalObservation], after: int, now: float) -> list[JournalLine]:
    """Convert observed state changes into event journal entries. Timestamps also serve as ids, so each entry's time is
    made later than `after`, the previous entry's time in microseconds.
    """
    lines = []
    for observation in _merge_same_state_replica_entries(observations):
        after = max(after + 1, int(now * 1e6))
        lines.append(
            JournalLine(
                time=after,
                kind=observation.kind,
                subject=escape_and_truncate(observation.subject, JOURNAL_TEXT_CHARACTERS_MAX),
                state=observation.state,
                text=escape_and_truncate(observation.text, JOURNAL_TEXT_CHARACTERS_MAX),
                code=escape_and_truncate(observation.code),
            )
        )
    return lines


def _merge_same_state_replica_entries(observations: Iterable[JournalObservation]) -> Iterator[JournalObservation]:
    """Merge the event journal entries of many replicas that enter the same state at once into a single entry. Other
    entries pass through unchanged.
    """
    alike: defaultdict[str, list[JournalObservation]] = defaultdict(list)
    for observation in observations:
        if observation.kind == JOURNAL_KIND_REPLICA:
            alike[observation.state].append(observation)
        else:
            yield observation
    for state, some in alike.items():
        if len(some) <= REPLICAS_NAMED_PER_ENTRY_MAX:
            yield from some
            continue
        names = ", ".join(each.name or each.subject for each in some[:REPLICAS_NAMED_PER_ENTRY_MAX])
        text = f"{len(some)} replicas are {state}: {names} and {len(some) - REPLICAS_NAMED_PER_ENTRY_MAX} more"
        yield JournalObservation(kind=JOURNAL_KIND_REPLICA, subject="", state=state, text=text, code=some[0].code)
