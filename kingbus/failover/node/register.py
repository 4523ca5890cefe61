"""How failover joins a node, and each of its channels."""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

import trio

from kingbus.admin.api.schema import time_text
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.models import ChangeApprovals, Failover, SyncerStatusData
from kingbus.admin.channels.part import ChannelPart
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.common.views import describe_problems
from kingbus.admin.journal.change_detector import JournalObservation
from kingbus.admin.journal.writer import Observations
from kingbus.admin.service.additions import Additions
from kingbus.admin.status.models import ProxyData, ProxyReport
from kingbus.base.feature_problems import register_problems
from kingbus.base.membership.member import Member
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.daemon.features import Feature, Node
from kingbus.failover.node.approvals import with_address_approvals
from kingbus.failover.node.departures import ListenerDepartures
from kingbus.failover.node.events import PromotionJournalObserver
from kingbus.failover.node.guard_failures import GuardFailureOperations
from kingbus.failover.node.guards import GuardOperations
from kingbus.failover.node.instance_watch import DatabaseServerMonitor
from kingbus.failover.node.instances import DatabaseServerOperations
from kingbus.failover.node.promotion_evidence import PromotionObservations
from kingbus.failover.node.promotions import PromotionOperations
from kingbus.failover.node.proxies.census import ProxyCensus, describe_proxies
from kingbus.failover.node.proxies.locations import list_moves
from kingbus.failover.node.proxies.primary_reads import PrimaryReads
from kingbus.failover.node.proxies.primary_watch import PrimaryWatch
from kingbus.failover.node.proxies.questions import ProxyQuestions
from kingbus.failover.node.proxies.table import ProxyTable
from kingbus.failover.node.reviews import ReviewOperations, list_leftover_problems
from kingbus.failover.node.server_routes import ServerRoutes
from kingbus.failover.node.suspects import PossibleRowLossOperations
from kingbus.relay.source.monitor.monitor import name_reopening_obstacle
from kingbus.relay.source.status import ReceiverStatus
from kingbus.relay.state import leftovers
from kingbus.relay.state.instances import is_maintenance_in_effect, list_instances


def register() -> Feature:
    register_problems("kingbus.failover.problems")
    return Feature(join=_join)


def _join(node: Node, add: Additions) -> None:
    api = node.api
    table = ProxyTable(list_moves=lambda: list_moves(each.relay.state for each in api.channels_by_name().values()))
    census = ProxyCensus(table)
    primaries = PrimaryReads(
        channel=api.channel,
        forward=api.forward,
        read_as_leader=lambda name: (
            api.channel(name).source.get_subject(PromotionOperations).read_current_source_address()
        ),
        node=node.raft,
        changed=node.relays.source_changed.next_notification_event,
    )
    watch, replicas = PrimaryWatch(primaries), api.cluster_status.replica_addresses
    add.subjects.append(ServerRoutes(forward=api.forward, replica_addresses=replicas, primaries=primaries))
    add.channel_parts.append(partial(ChannelFailover, node, census))
    add.status.report_proxies = table.report
    add.status.describe_proxies = partial(_describe_proxies, node, census)
    add.http_tasks["primary-watch"] = watch.run
    add.around_metrics_port = lambda others: ProxyQuestions(
        others, table, primaries, watch, waiting_max=PortConnectionLimits.for_current_process().waiting_questions
    )
    add.around_request = partial(with_address_approvals, api.forward)
    add.tell_source_story = partial(_tell_source_story, node)


class ChannelFailover(ChannelPart):
    """One channel's database servers, promotions and guards."""

    def __init__(self, node: Node, census: ProxyCensus, source: SourceOperations) -> None:
        log, receiver, records = source.relay, source.receiver, source.receiver.records
        self._source, self._records = source, records
        self._clock = clock = partial(read_voters_time, node.raft)
        suspects = PossibleRowLossOperations(relay=log, receiver=receiver, stored=source.stored, ahead=source.ahead)
        self.watch = DatabaseServerMonitor(
            relay=log,
            receiver=receiver,
            identity=source.identity,
            suspects=suspects,
            clock=clock,
            count_proxies_lacking=partial(census.count_lacking, source.name),
        )
        promotions = PromotionOperations(
            node=node.raft,
            relay=log,
            receiver=receiver,
            reach=source.reach,
            evidence=PromotionObservations(relay=log, receiver=receiver, clock=clock),
            doubt_commits=source.status.doubt_commits,
        )
        self.instances = DatabaseServerOperations(
            relay=log,
            records=records,
            stored=source.stored,
            watch=self.watch,
            failover=source.failover,
            note_made_writable=receiver.note_made_writable,
            clock=clock,
        )
        self._departures = ListenerDepartures(node=node.raft, relays=node.relays, relay=log, watch=self.watch)
        self.guards = GuardOperations(
            relay=log,
            instances=self.instances,
            records=records,
            reach=source.reach,
            departures=self._departures,
            clock=clock,
        )
        self.subjects = [
            promotions,
            ReviewOperations(relay=log, records=records),
            self.instances,
            suspects,
            self.guards,
            GuardFailureOperations(records=records, list_guards=self.guards.list_guards),
        ]

    def list_tasks(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {"instances": self.watch.run}

    def refine_receiver_status(self, status: ReceiverStatus) -> ReceiverStatus:
        (_, obstacle), channel = self.guards.failover_readiness(), self._source.stored.channel_name()
        return replace(status, problems=tuple(name_reopening_obstacle(e, obstacle, channel) for e in status.problems))

    def complete_source_status(self, found: SyncerStatusData, address: str) -> None:
        state = self._source.relay.state
        found.failover, obstacle = self.guards.failover_readiness()
        found.has_guard_lost_sight = bool(found.safety_doubt) and self.guards.has_guard_lost_sight()
        found.failover.has_source_restarted = self._has_restarted(address)
        if state.choice and is_maintenance_in_effect(state.choice, self._clock()):
            found.failover.maintenance_until = time_text(state.choice.maintenance_until)
        elif self.watch.is_restart_recent():
            found.failover.has_source_restarted = True
        if state.choice is not None:
            found.changed_settings = leftovers.list_changed_settings(state.choice)
            found.holder_of_accounts = leftovers.get_holder_of_accounts(state.choice)
            found.uncompared_source = state.choice.review.unread
            found.problems += describe_problems(list_leftover_problems(state.choice))
        # List the database servers' problems before the problems of automatic failover, because an unhealthy
        # replica may be the reason why no failover is possible.
        found.problems += describe_problems(list(self.watch.problems()))
        found.problems += describe_problems(self.guards.problems(address, obstacle))
        found.problems += describe_problems(self.guards.start_problems())
        found.instances = self.instances.describe_database_servers()

    def _has_restarted(self, address: str) -> bool:
        facts = self.watch.recent_guard_observation(address)
        if facts is None or facts.guards & facts.set_by_hand:
            return False  # An operator's read-only may prepare the next shutdown.
        return any(
            each.address == address and each.started not in {0, facts.started}
            for each in self._records.list_recorded_servers()
        )

    def has_watched_outage(self) -> bool:
        return self.guards.have_watched_outage()

    def find_binlog_filters(self, address: str, /) -> Mapping[str, str] | None:
        facts = self.watch.recent_guard_observation(address)
        return None if facts is None else facts.binlog_filters

    def check_switch(self, request: Failover) -> None:
        self.guards.refuse_outdated_switch(request)

    async def note_configured_addresses(self, addresses: Sequence[str]) -> None:
        """If the Raft log already has a list of servers that automatic failover may log in to, add the addresses."""
        if self._source.relay.state.choice is not None:
            await self.instances.change_approvals(ChangeApprovals(add=list(addresses)))

    async def prepare_removal(self, member_id: int, removal: ExitStack) -> None:
        removal.enter_context(self._departures.announcing(member_id))
        await self._departures.wait_for_moves(self.guards.are_awaited)

    async def note_removal(self, member: Member) -> None:
        await self._departures.keep_address(member)


async def _describe_proxies(node: Node, census: ProxyCensus, reports: Mapping[str, ProxyReport]) -> list[ProxyData]:
    census.remember(list(reports.values()))
    if not any(each.sightings for each in reports.values()):
        return []
    states = {name: each.relay.state for name, each in node.api.channels_by_name().items()}
    instances = {name: list_instances(e.choice, e.source_config) if e.choice else [] for name, e in states.items()}
    return await trio.to_thread.run_sync(describe_proxies, reports, node.raft.cluster, instances)


def _tell_source_story(
    node: Node, name: str, channel: Channel, pulling: Observations, commits: Observations, now: float
) -> Iterator[JournalObservation]:
    """Add the steps of a channel's recent failovers, and the state of the replaced source servers."""
    source, state = channel.source, channel.relay.state
    story = PromotionJournalObserver(name, node.relays.state.journal, now)
    evidence = source.get_subject(PromotionOperations).evidence
    promotions = evidence.recent_promotions()
    yield from story.observe_promotion_steps(promotions, pulling, source.receiver.status().address)
    yield from commits
    yield from story.observe_undone_transactions(evidence.recent_undo_reports)
    if state.choice and promotions and not story.awaits_guard_explanation(promotions[-1]):
        entries = list_instances(state.choice, state.source_config)
        presence = source.get_subject(GuardOperations).former_source_states()
        yield from story.observe_old_sources(state.choice.promotion, entries, presence)
