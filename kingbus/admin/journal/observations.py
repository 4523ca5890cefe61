"""Pure functions that describe the current state of nodes, sources, binlog files and replicas, so that changes can be
recorded in the event journal (`kingbus events`). `CommitObserver` tells when a source's commits hung, and when
semi-sync went off or on.
"""

import math
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from kingbus.admin.health import replica_states
from kingbus.admin.health.checks.finding import Finding, condense_findings_for_display
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.health.summary import ReplicaDisplayNames
from kingbus.admin.journal.change_detector import (
    JOURNAL_KIND_LEADER,
    JOURNAL_KIND_MEMBER,
    JOURNAL_KIND_PURGE,
    JOURNAL_KIND_REPLICA,
    JOURNAL_KIND_SOURCE,
    JOURNAL_KIND_WARNING,
    JournalObservation,
    JournalSubjectKey,
    make_source_event,
)
from kingbus.base.api_types import ArchiveData, ClusterStatusData
from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.node.status import NodeStatus
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.state.relay_state import RelayState

if TYPE_CHECKING:
    from kingbus.relay.retention.purger import ReplicaPurgeForecast
    from kingbus.relay.source.status import ReceiverStatus


REPLICA_DISCONNECTED_AFTER_SECONDS: Final = 15.0
"""A replica counts as disconnected once no node has reported it for this long. This must be longer than the 5 s between
the nodes' reports of their replicas.
"""
_REPLICA_STATE_EXPLANATIONS: Final = {"refused": " with error 1236", "cut off": ": a file that it needs was purged"}


def observe_leader(cluster: Cluster, status: NodeStatus) -> Iterator[JournalObservation]:
    """Yield, for the event journal, the fact that this node is the Raft leader in the current term."""
    own = cluster.get(status.member_id)
    if own is not None:
        text = f"{own.name} leads in term {status.term}"
        state = f"{own.name}, term {status.term}"
        yield JournalObservation(kind=JOURNAL_KIND_LEADER, subject="", state=state, text=text, is_normal_state=False)


def members(cluster: Cluster, status: NodeStatus, announced: Container[int]) -> Iterator[JournalObservation]:
    """Yield, for the event journal, whether each cluster member is up or down as seen from the leader.

    A newly added Raft learner that has never started is not reported as down. `announced` holds the ids of the members
    that have started at least once.
    """
    for member in cluster:
        is_up = member.id in status.up
        is_awaited = member.learner and not is_up and member.id not in announced
        yield JournalObservation(
            kind=JOURNAL_KIND_MEMBER,
            subject=member.name,
            state="" if is_awaited else "up" if is_up else "down",
            text=f"{member.name} is {'up' if is_up else 'down'}",
            is_normal_state=is_up,
            code="" if is_up else ProblemCode.MEMBER_DOWN,
        )


def observe_replication_state(
    channel: str, state: RelayState, receiver: ReceiverStatus
) -> Iterator[JournalObservation]:
    """Yield, for the event journal, whether replication from this channel's source is running, stopped or failing."""
    if state.source_config is None or not state.source_config.addresses:
        return
    if receiver.status == "running":
        found, text = f"running, {receiver.address}", f"pulling from {receiver.address}"
    elif receiver.status == "stopped":
        # Record `stopped` only if an operator stopped replication. Just after a Raft election the new leader has not
        # started replicating yet, which is not worth a journal entry.
        found, text = "" if state.source_config.started else "stopped", "the receiver is stopped"
    elif receiver.error:
        # Remove the address with which most error texts begin, so that it does not appear twice.
        reason = receiver.error.removeprefix(f"{receiver.address}: ")
        found, text = "error", f"{receiver.address}: {reason}".removeprefix(": ")
    else:
        found, text = "", ""
    text = _channel_prefix(channel) + text
    code = {"stopped": ProblemCode.SOURCE_STOPPED, "error": receiver.error_code}.get(found, "")
    yield JournalObservation(
        kind=JOURNAL_KIND_SOURCE, subject=channel, state=found, text=text, is_normal_state=found != "error", code=code
    )


def observe_unacknowledged_commits(channel: str, receiver: ReceiverStatus) -> JournalObservation:
    """Build the event journal entry for commits that the source completed without a semi-sync acknowledgement, for
    example after a timeout.

    The entry's state includes the source's total count of such commits, so that a new leader writes another entry only
    if that count has changed.
    """
    last = receiver.unacknowledged_commits
    return JournalObservation(
        kind=JOURNAL_KIND_SOURCE,
        subject=f"semi-sync {channel}".rstrip(),
        state=f"{last.total_commit_count} unacknowledged, {last.address}" if last else "",
        text=f"{_channel_prefix(channel)}{last}" if last else "",
        is_normal_state=False,
        code=ProblemCode.SEMI_SYNC_TIMED_OUT,
    )


def observe_harmless_given_up(channel: str, state: RelayState) -> JournalObservation:
    """Build the entry for an old source's harmless transactions, without which the relay went on at a new source."""
    gtids = state.harmless_given_up_gtids.subtract(state.waived_gtids)
    text = (
        f"{_channel_prefix(channel)}the relay went on with a source that lacks {escape_and_truncate(str(gtids), 300)}. "
        "These transactions are a provider's bookkeeping, or change no data"
    )
    return JournalObservation(
        kind=JOURNAL_KIND_SOURCE,
        subject=f"harmless {channel}".rstrip(),
        state=f"{gtids.count()} given up" if gtids else "",
        text=text if gtids else "",
        is_normal_state=False,
    )


def purged(channel: str, state: RelayState) -> Iterator[JournalObservation]:
    """Yield the name of a replication channel's oldest binlog file as a state for the event journal. When the name
    changes, the journal records a purge.
    """
    if state.files:
        first = state.files[0].served_name
        text = f"{_channel_prefix(channel)}binlog files before {first} were purged"
        yield JournalObservation(kind=JOURNAL_KIND_PURGE, subject=channel, state=first, text=text)


def _channel_prefix(channel: str) -> str:
    return f"channel {channel}: " if channel else ""


def replicas(
    seen: Sequence[ReplicaPurgeForecast],
    names: dict[int, str],
    archive: ArchiveData | None,
    addresses: Mapping[tuple[str, str], str],
) -> Iterator[JournalObservation]:
    """Yield each known replica's state, such as connected or disconnected, for the event journal.
    `names` maps replication channel numbers to channel names. `addresses` has the recorded servers by channel and
    identity.
    """
    shown = ReplicaDisplayNames(
        {"host": each.retention_need.host, "uuid": each.retention_need.shown_name} for each in seen
    )
    for replica in seen:
        need = replica.retention_need
        channel = names.get(need.channel)
        if channel is None:
            continue
        host = addresses.get((channel, need.replica.lower()), need.host)
        name = shown.build_subject(host, need.shown_name, channel).full_name
        is_purged = replica.needs_purged_file and not replica_states.does_archive_serve_channel(channel, archive)
        state = replica_states.state_from_disconnect_cause(need.dump_refusal_reason, is_purged=is_purged)
        if state == "away" and (need.is_polling or need.seen_seconds_ago <= REPLICA_DISCONNECTED_AFTER_SECONDS):
            state = "attached"
        yield JournalObservation(
            kind=JOURNAL_KIND_REPLICA,
            subject=f"{need.replica} {channel}".rstrip(),
            name=name,
            state=state,
            text=f"replica {name} is {state}{_REPLICA_STATE_EXPLANATIONS.get(state, '')}",
            is_normal_state=state not in _REPLICA_STATE_EXPLANATIONS,
            code=replica_states.PROBLEM_CODE_BY_REPLICA_STATE.get(state, ""),
        )


def map_replica_names(status: ClusterStatusData, addresses: Mapping[tuple[str, str], str]) -> dict[Subject, Subject]:
    """Map the name that the health checks give a recorded replica to a name with its address."""
    shown, names = ReplicaDisplayNames.from_cluster_status(status), {}
    known = [
        (shown.subject_of(each), each["channel"], derive_server_identity(each["uuid"], each["server_id"]))
        for each in status["replicas"]
    ]
    known += [(shown.subject_of(each), each.get("channel", ""), each["uuid"]) for each in status["away"]]
    for name, channel, identity in known:
        if address := addresses.get((channel, identity)):
            names[name] = shown.build_subject(address, identity, channel)
    return names


def rename_replica(found: Finding, names: Mapping[Subject, Subject]) -> Finding:
    """Call the replica of a finding by its name in `names`. Other findings stay as they are."""
    if (subject := names.get(found.subject)) is None:
        return found
    return replace(found, subject=subject, text=found.text.replace(str(found.subject), str(subject), 1))


def problems(findings: Sequence[Finding]) -> list[JournalObservation]:
    """Convert problems to warnings for the event journal. Skip problems such as `member-down`, which the journal
    already records as state changes. Replicas with the same problem share one warning.
    """
    found: dict[JournalSubjectKey, JournalObservation] = {}
    shared = str(Subject(SubjectKind.REPLICAS))
    for each in condense_findings_for_display(each for each in findings if each.plural):
        if not each.kind.is_journaled_as_state:
            names = tuple(e.subject.full_name for e in findings if e.plural and e.code == each.code)
            observation = replace(_problem_to_observation(each), subject=shared, replicas=names)
            found.setdefault(observation.key, observation)
    for each in findings:
        if not each.plural and not each.kind.is_journaled_as_state:
            found.setdefault(_problem_to_observation(each).key, _problem_to_observation(each))
    return list(found.values())


def _problem_to_observation(found: Finding) -> JournalObservation:
    return JournalObservation(
        kind=JOURNAL_KIND_WARNING,
        subject=str(found.subject),
        state="on",
        text=found.text,
        is_normal_state=False,
        code=found.code,
    )


class CommitObserver:
    """Follows the source of one channel for one term.

    The first call of `observe` sees what the last leader has stored. So a change that was made while the relay was down
    is noticed as soon as the new leader has polled the source.
    """

    def __init__(self, channel: str) -> None:
        self._channel = channel
        self._address = self._enabled = self._unsafe = ""
        self._was_awaited = False
        self._hang: object = None
        self._events: dict[str, JournalObservation] = {}
        self.pulls_since = math.inf

    def observe(self, choice: SourceChoice, receiver: ReceiverStatus, now: float) -> list[JournalObservation]:
        """Return the latest event of each subject."""
        is_running, address = receiver.status == "running", choice.address
        enabled = choice.semi_sync.get("enabled", "")
        if (hang := receiver.hung_commits) and hang is not self._hang:
            self._hang = hang
            # A hang that is known at the first call was told in an earlier term.
            if self._address:
                self._note("commits", "hung", str(hang), now)
        if address != self._address:
            self.pulls_since = math.inf
        elif (self._enabled, enabled) == ("ON", "OFF"):
            self._note("protection", "unprotected", self._describe_switch_off(), now)
        elif (self._enabled, enabled) == ("OFF", "ON"):
            self._note("protection", "enabled", f"semi-sync was switched on at {address}", now)
        elif enabled == "ON" and choice.unsafe and not self._unsafe and receiver.error:
            text = f"{address} may have confirmed commits that the relay lacks: {choice.unsafe}"
            self._note("protection", "doubted", text, now)
        self._address, self._enabled = address, enabled
        # A guard may report its doubt before the receiver has found that the source is gone.
        if is_running or receiver.error or not choice.unsafe:
            self._unsafe = choice.unsafe
        self._was_awaited = is_running and (self._was_awaited or receiver.semi_sync_active)
        self.pulls_since = min(self.pulls_since, now) if is_running else math.inf
        return list(self._events.values())

    def _describe_switch_off(self) -> str:
        effect = "commits no longer wait for an acknowledgement, and a failover may lose them"
        if self._was_awaited:
            return f"semi-sync is off at {self._address}: {effect}"
        return (
            f"semi-sync was switched off at {self._address} while the relay was not "
            f"acknowledging, by the emergency exit, by hand or by a restart: {effect}. "
            "Until then it was set to wait, so commits may have hung while the relay was away"
        )

    def _note(self, subject: str, state: str, text: str, now: float) -> None:
        self._events[subject] = make_source_event(self._channel, subject, state, text, now)
