"""Writes the journal of cluster events while this node is the leader."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio

from kingbus.admin.channels.channel import Channel
from kingbus.admin.common.proposals import propose
from kingbus.admin.health.summary import ReplicaDisplayNames
from kingbus.admin.journal import observations
from kingbus.admin.journal.change_detector import (
    JOURNAL_KIND_LEADER,
    JOURNAL_KIND_MEMBER,
    JOURNAL_KIND_PURGE,
    JOURNAL_KIND_REPLICA,
    JOURNAL_KIND_SOURCE,
    JOURNAL_KIND_WARNING,
    JournalChangeDetector,
    JournalObservation,
    build_journal_lines,
    make_source_event,
)
from kingbus.admin.journal.endings import SETTLE_SECONDS, Evidence
from kingbus.admin.journal.observations import CommitObserver
from kingbus.admin.status.examiner import ClusterHealthChecker
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Command, JournalLines
from kingbus.base.problems import ProblemCode
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.instances import list_instances
from kingbus.relay.state.suspects import find_server_record

if TYPE_CHECKING:
    from kingbus.relay.retention.purger import ReplicaPurgeForecast

CLUSTER_POLL_SECONDS: Final = 1.0
REPLICA_CHECK_INTERVAL_SECONDS: Final = 5.0
WARNING_CHECK_INTERVAL_SECONDS: Final = 30.0
"""How often the Raft leader checks the cluster's health for warnings to record in the event journal. The interval is
long because each check queries all nodes.
"""
NEW_LEADER_WARNING_DELAY_SECONDS: Final = 5.0
"""A newly elected Raft leader records no warnings in the event journal for this long, because its connections to the
source and the guards are still being set up.
"""

_log = get_logger("journal")

type Observations = Sequence[JournalObservation]
type SourceStory = Callable[[str, Channel, Observations, Observations, float], Iterable[JournalObservation]]
"""Puts what happens to a channel's source in chronological order, and may add to it. Gets the channel's name, the
channel, what is observed of its replication and of the source's commits, and the time.
"""


def tell_plain_story(
    _name: str, _channel: Channel, pulling: Observations, commits: Observations, _now: float
) -> Observations:
    return [*pulling, *commits]


@dataclass(eq=False, repr=False, kw_only=True)
class JournalWriter:
    """While this node is the leader, polls the state of nodes, sources and replicas, and appends each change to the
    event journal (`kingbus events`).

    `channels` returns all replication channels by name, and `seen` returns the replicas that have connected to any
    node.
    """

    node: RaftDriver
    relays: RelayStateMachine
    channels: Callable[[], Mapping[str, Channel]]
    seen: Callable[[], Sequence[ReplicaPurgeForecast]]
    examiner: ClusterHealthChecker
    tell_source_story: SourceStory
    repairs: Callable[[], Sequence[JournalObservation]] = tuple
    clock: Callable[[], float] = time.time
    _commits: dict[str, CommitObserver] = field(default_factory=dict, init=False)
    _waiting: set[str] = field(default_factory=set, init=False)
    """The channels at whose source commits wait."""

    async def run(self) -> None:
        """While this node is the Raft leader, poll the cluster's state every second and append changes to the event
        journal. Runs until cancelled.
        """
        leadership = self.node.leadership
        while True:
            term = await leadership.wait_ready()
            news = JournalChangeDetector(self.relays.state.journal)
            self._commits.clear()
            led_since = next_replicas = trio.current_time()
            next_warnings = next_replicas + NEW_LEADER_WARNING_DELAY_SECONDS
            unmet: set[tuple[str, str]] = set()
            while leadership.term == term:
                now = trio.current_time()
                waiting, self._waiting = self._waiting, set()
                found = [*self._of_cluster(news), *self.repairs()]
                if now >= next_replicas:
                    next_replicas = now + REPLICA_CHECK_INTERVAL_SECONDS
                    found += await self._find_replica_changes(news)
                    before, unmet = unmet, self._list_unmet_reader_needs()
                    if unmet - before:
                        # A connector loses changes from now on, and the setting may last only briefly.
                        next_warnings = max(now, led_since + NEW_LEADER_WARNING_DELAY_SECONDS)
                if now >= next_warnings:
                    next_warnings = now + WARNING_CHECK_INTERVAL_SECONDS
                    found += await self._find_warning_changes(news, now - led_since)
                if waiting != self._waiting:
                    # Commits may hang for less than the interval between two checks.
                    next_warnings = now
                if found and not await self._replicate_journal_lines(news, found):
                    break
                with trio.move_on_at(next_aligned_wakeup_time(CLUSTER_POLL_SECONDS)):
                    await leadership.wait_lost(term)

    def _list_unmet_reader_needs(self) -> set[tuple[str, str]]:
        return {(name, it.code) for name, each in self.channels().items() for it in each.source.readers.problems()}

    def _of_cluster(self, news: JournalChangeDetector) -> Iterator[JournalObservation]:
        cluster, status, now = self.node.cluster, self.node.status(), self.clock()
        channels = self.channels().items()
        yield from news.find_changed_states(
            JOURNAL_KIND_LEADER, list(observations.observe_leader(cluster, status)), now
        )
        yield from news.find_changed_states(
            JOURNAL_KIND_MEMBER, list(observations.members(cluster, status, self.relays.state.members)), now
        )
        for name, each in channels:
            for report in each.source.command_reports.take():
                yield make_source_event(name, *report)
        sources = [found for name, each in channels for found in self._observe_channel_source(name, each, now)]
        yield from news.find_changed_states(JOURNAL_KIND_SOURCE, sources, now)
        purges = [observation for name, each in channels for observation in observations.purged(name, each.relay.state)]
        yield from news.find_changed_states(JOURNAL_KIND_PURGE, purges, now)

    def _observe_channel_source(self, name: str, channel: Channel, now: float) -> Iterable[JournalObservation]:
        """Return, for the event journal, the state of one channel's replication and of its source's commits."""
        state, receiver = channel.relay.state, channel.source.receiver.status()
        pulling = list(observations.observe_replication_state(name, state, receiver))
        if any(each.code == ProblemCode.COMMITS_WAIT for each in receiver.problems):
            self._waiting.add(name)
        commits: list[JournalObservation] = []
        if state.choice:
            commits += self._commits.setdefault(name, CommitObserver(name)).observe(state.choice, receiver, now)
        commits.append(observations.observe_unacknowledged_commits(name, receiver))
        commits.append(observations.observe_harmless_given_up(name, state))
        return self.tell_source_story(name, channel, pulling, commits, now)

    async def _find_replica_changes(self, news: JournalChangeDetector) -> list[JournalObservation]:
        seen = self.seen()
        needs_archive = any(replica.needs_purged_file for replica in seen)
        archive = await self.examiner.archive() if needs_archive else None
        names = {each.relay.state.channel: name for name, each in self.channels().items()}
        return news.find_changed_states(
            JOURNAL_KIND_REPLICA, list(observations.replicas(seen, names, archive, self._addresses())), self.clock()
        )

    def _addresses(self) -> dict[tuple[str, str], str]:
        """Return the addresses of the recorded servers, by channel and identity."""
        return {
            (name, identity): each.address
            for name, channel in self.channels().items()
            if (choice := channel.relay.state.choice)
            for each in list_instances(choice, channel.relay.state.source_config)
            if (identity := find_server_record(choice, each.identity, each.address).identity)
        }

    async def _find_warning_changes(self, news: JournalChangeDetector, led_seconds: float) -> list[JournalObservation]:
        examination = await self.examiner.examine()
        status, now = examination.report["cluster_status"], self.clock()
        assert status is not None, "a node always has its own view"
        names = observations.map_replica_names(status, self._addresses())
        away = map(ReplicaDisplayNames.from_cluster_status(status).subject_of, status["away"])
        findings = [observations.rename_replica(each, names) for each in examination.findings]
        evidence = Evidence(
            report=examination.report,
            findings=findings,
            is_settled=led_seconds >= SETTLE_SECONDS,
            steady={name for name, each in self._commits.items() if now - each.pulls_since >= SETTLE_SECONDS},
            away=[names.get(each, each).full_name for each in away],
        )
        found = observations.problems(evidence.known_findings())
        return news.find_changed_states(JOURNAL_KIND_WARNING, found, now, judge=evidence.judge)

    async def _replicate_journal_lines(self, news: JournalChangeDetector, found: Sequence[JournalObservation]) -> bool:
        """Append event journal entries for the changes in `found` to the Raft log. Return False if that fails; the next
        poll then finds the same changes again.
        """
        state, now = self.relays.state, self.clock()
        last = state.journal[-1].time if state.journal else 0
        lines = build_journal_lines(found, last, now)
        try:
            await propose(self.node, state, Command(journal=JournalLines(lines=lines)))
        except KingbusError as error:
            _log.debug("the journal is not replicated now", reason=str(error))
            await trio.sleep(CLUSTER_POLL_SECONDS)
            return False
        news.mark_as_recorded(found, now)
        return True
