"""Constructs a node's operator-facing components at startup: the admin API with its authentication, the HTTP servers,
the journal of cluster events, and what watches the node's files and applies their changes.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus import __version__
from kingbus.admin.api.schema import member_id_text
from kingbus.admin.files.storage import STORAGE_RPC_METHOD, RaftLogInspectionOperations
from kingbus.admin.health.member_warnings import warn_if_redundancy_lost, warn_if_reserve_size_too_small
from kingbus.admin.journal.webhook import ClusterEventWebhook
from kingbus.admin.journal.writer import JournalWriter
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.members.join_tokens import JOIN_RPC_METHOD as JOIN_METHOD
from kingbus.admin.members.join_tokens import LISTED_JOIN_RPC_METHOD, JoinCallHandler
from kingbus.admin.members.stopping import STOP_RPC_METHOD
from kingbus.admin.service.additions import Additions
from kingbus.admin.service.forwarding import FORWARD_RPC_METHOD as ADMIN_METHOD
from kingbus.admin.service.operations import AdminOperationRegistry, NodeServices
from kingbus.admin.status.admin_ports import probe_down_members
from kingbus.admin.status.backlogs import BACKLOG_RPC_METHOD as BACKLOG_METHOD
from kingbus.admin.status.cluster_status import EXIT_REPORT_RPC_METHOD, STARVATION_RPC_METHOD
from kingbus.admin.status.cluster_status import STATUS_RPC_METHOD as STATUS_METHOD
from kingbus.admin.status.history import HISTORY_RPC_METHOD as HISTORY_METHOD
from kingbus.admin.status.node_health import NodeHealthCallbacks
from kingbus.admin.status.postponed_tls import end_postponements
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import format_and_n_more_suffix
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.cluster.node.dial_back import dial_back
from kingbus.daemon.authentication import AUTH_CALL_METHOD as AUTHENTICATION_METHOD
from kingbus.daemon.authentication import ClusterAuthRequirementTracker
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.config.credentials import Credentials
from kingbus.daemon.config.shared_keys import digest_shared_keys
from kingbus.daemon.configured.file_offers import FileOffers, Topic
from kingbus.daemon.configured.given_password import PasswordDigestStore
from kingbus.daemon.configured.initial import ConfiguredChannelCreator
from kingbus.daemon.configured.node_files import FileWatcher, NodeFiles
from kingbus.daemon.configured.reload import PasswordReloader
from kingbus.daemon.configured.source_topic import SourcePasswordTopic, SourceTopic, password_subject
from kingbus.daemon.configured.user_topic import UserTopic
from kingbus.daemon.cpu import CpuReporter
from kingbus.daemon.endpoints import HttpEndpoints
from kingbus.daemon.features import Node
from kingbus.daemon.gauges import HealthMetricsExporter, refresh_gauges
from kingbus.daemon.host_names import HostNames
from kingbus.daemon.identity import ServerIdentityGenerator
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.daemon.wiring.retention import RetentionComponents
from kingbus.daemon.wiring.security import SecurityComponents
from kingbus.relay.source.reach.monitor import PROBE_RPC_METHOD as REACH_METHOD
from kingbus.relay.state.source_variables import SecureTransport, get_secure_transport
from kingbus.transport.transport import Transport

_READERS_NAMED_MAX: Final = 5


class FileComponents:
    """Builds the topics that the files describe, and keeps the channels' password trackers up to date."""

    def __init__(
        self,
        opened: OpenedNode,
        runner: BlockingCallRunner,
        *,
        consensus: ConsensusComponents,
        security: SecurityComponents,
        channels: ChannelManager,
        reloading: PasswordReloader,
        operations: AdminOperationRegistry,
    ) -> None:
        self._options = opened.options
        self._channels = channels
        self._reloading = reloading
        self._taken: NodeFiles | None = None
        self._sources = SourceTopic(channels.channels_by_name)
        topics: list[Topic] = [
            self._sources,
            UserTopic(state=consensus.view.state, users=lambda: operations.users),
            SourcePasswordTopic(channels.channels_by_name),
        ]
        self.offers = FileOffers(
            FileWatcher(opened.options),
            topics,
            on_look=self._update_passwords,
            node=consensus.node,
            relays=opened.relay_state_machine,
            keys=security.cluster_key_distributor,
            transport=consensus.transport,
            runner=runner,
        )
        security.rotation.resealers.append(self.offers.changes.reseal_notes)

    def problems(self) -> Iterator[Problem]:
        """Yield the sources in which a command has overruled the files."""
        return self._sources.find_differences(self.offers.is_settled)

    def _update_passwords(self, files: NodeFiles) -> None:
        for channel in self._channels.list_channels():
            channel.source_password.set_noted(self.offers.is_settled(password_subject(channel.name)))
        if files is not self._taken:
            self._taken = files
            options = replace(self._options, config=files.config, credentials=self._reloading.follow(files))
            for channel in self._channels.list_channels():
                channel.notice_files(options)


class ControlPlane:
    """Builds and holds a node's components for operators: the admin API, the Prometheus metrics, the journal of cluster
    events and the webhook for those events. Also collects the problems that the node's components report, for
    `kingbus status`.
    """

    def __init__(
        self,
        opened: OpenedNode,
        runner: BlockingCallRunner,
        *,
        sockets: BoundNodeSockets,
        consensus: ConsensusComponents,
        retention: RetentionComponents,
        security: SecurityComponents,
        identity: ServerIdentityGenerator,
        channels: ChannelManager,
        passwords: PasswordDigestStore,
        added: Additions,
    ) -> None:
        config, relays, node = opened.options.config, opened.relay_state_machine, consensus.node
        self._opened, self._consensus, self._security = opened, consensus, security
        self._channels, self._retention = channels, retention
        self.authentication = _build_authentication(opened, consensus)
        self.side_tasks = BackgroundTaskSupervisor()
        self.webhook = _build_webhook(opened, consensus)
        self.reloading = PasswordReloader(config, take=self._apply_reloaded_credentials, runner=runner)
        self.host_names = HostNames(config, consensus.view)
        self.cpu = CpuReporter(consensus.transport, consensus.view.other_members, runner)
        self.operations: AdminOperationRegistry = AdminOperationRegistry(
            name=opened.bootstrap_result.identity.name,
            version=__version__,
            node=node,
            relays=relays,
            transport=consensus.transport,
            channels=channels.channels_by_name,
            purger=retention.purger,
            rotation=security.rotation,
            election_timeout=config.election_timeout,
            health=NodeHealthCallbacks(
                problems=self._collect_problems,
                get_certificate_states=security.certificates.states,
                get_data_copy_progress=consensus.recipient.download_progress,
                measures=retention.measures.latest_measurements,
                get_replica_login_attempts=channels.recent_connection_attempts,
                get_disk_write_error=retention.capacity.describe_disk_fault,
                get_log_damage=lambda: opened.store.corruption_message or opened.database.corruption_message,
                get_shared_keys=digest_shared_keys(config).copy,
                get_storage_encoding=opened.store.get_encoding_status,
            ),
            services=NodeServices(
                check_joiner_reachable=partial(dial_back, dial=PeerTlsConnector(None).dial),
                move_replicas_off_member=retention.neighbours.drain_member_replicas,
                uses_peer_tls=consensus.encrypts,
                wait_for_cluster_identity=identity.wait,
                wait_for_current_accounts=consensus.freshness.wait,
                reload_password_files=self.reloading.reload,
                probe_admin_ports=probe_down_members,
                storage=RaftLogInspectionOperations(
                    log=opened.store,
                    applied=consensus.view.applied,
                    digest_at=relays.wait_for_state_hash_at_index,
                    runner=runner,
                ),
            ),
            added=added,
        )
        self.files = FileComponents(
            opened,
            runner,
            consensus=consensus,
            security=security,
            channels=channels,
            reloading=self.reloading,
            operations=self.operations,
        )
        self.configured_channels = ConfiguredChannelCreator(
            config, node=node, relays=relays, operations=self.operations, passwords=passwords, runner=runner
        )
        joined = Node(
            raft=node,
            relays=relays,
            view=consensus.view,
            transport=consensus.transport,
            api=self.operations,
            proven_time=retention.timekeeper.now,
            certificates=security.certificates.states,
        )
        for join in opened.features:
            join(joined, added)
        self.journal = JournalWriter(
            node=node,
            relays=relays,
            channels=channels.channels_by_name,
            seen=retention.purger.seen,
            repairs=retention.repairs.pop_reported_repairs,
            examiner=self.operations.examiner,
            tell_source_story=added.tell_source_story,
            clock=partial(read_voters_time, node),
        )
        self.end_postponed_tls = partial(
            end_postponements,
            node,
            lambda: {name: each.relay.state for name, each in channels.channels_by_name().items()},
            self.operations.cluster_status.ask,
        )
        self.problem_gauge = HealthMetricsExporter(self.operations.examiner)
        self.endpoints = HttpEndpoints(
            opened.options, sockets, security.admin_tls, self.authentication.wait_for_required_credentials
        )
        self._register_peer_methods(consensus.transport, security.cluster_key_distributor)

    async def refresh_metrics(self) -> None:
        """Update the Prometheus gauges that are computed on demand. Called for each scrape of the metrics endpoint."""
        await self.problem_gauge.refresh()
        refresh_gauges(self._opened.store, self.operations, self._security.certificates, self._retention.purger)

    async def _apply_reloaded_credentials(self, credentials: Credentials) -> list[str]:
        """Re-read the cluster key file, and pass the reloaded passwords to all replication channels.
        Return a warning for each password that was not put into use.
        """
        await self._security.cluster_key_distributor.reload_key_file()
        return await self._channels.apply_reloaded_passwords(credentials)

    def _register_peer_methods(self, transport: Transport, keys: ClusterKeyDistributor) -> None:
        operations = self.operations
        transport.register(ADMIN_METHOD, operations.forwarding.handle_forwarded_request)
        transport.register(STATUS_METHOD, operations.cluster_status.handle_status_request)
        transport.register(BACKLOG_METHOD, operations.backlogs.handle_backlog_request)
        transport.register(EXIT_REPORT_RPC_METHOD, operations.cluster_status.handle_exit_report)
        transport.register(STARVATION_RPC_METHOD, operations.cluster_status.handle_starvation_note)
        transport.register(REACH_METHOD, operations.reach.handle_probe_request)
        transport.register(HISTORY_METHOD, operations.history.handle_history_request)
        transport.register(STORAGE_RPC_METHOD, operations.member_storage.handle_storage_request, other_logs=True)
        reception = JoinCallHandler(forward=operations.forward, keys=keys, audit=operations.audit)
        transport.register(JOIN_METHOD, reception.handle_join_request, strangers=True, only_encrypted=True)
        listed = operations.listed_nodes.handle_join_request
        transport.register(LISTED_JOIN_RPC_METHOD, listed, strangers=True, only_encrypted=True)
        transport.register(STOP_RPC_METHOD, operations.stop_turns.handle_intent_request)
        transport.register(AUTHENTICATION_METHOD, self.authentication.answer_peer_auth_query, newcomers=True)

    # --- problems -------------------------------------------------------------------------------

    def _collect_problems(self) -> Iterator[Problem]:
        """Yield this node's problems, in the order in which the status shows them."""
        is_protected = self.authentication.latest_required_credentials()[1].required
        yield from self._opened.options.config.problems(is_protected=is_protected)
        yield from self._find_lone_founder()
        yield from self._consensus.comparer.problems()
        yield from self._opened.store.problems
        if damage := self._opened.store.corruption_message:
            yield Problem(code=ProblemCode.LOG_DAMAGED, text=damage)
        if damage := self._opened.database.corruption_message or self._consensus.reopening.damage:
            yield Problem(
                code=ProblemCode.LOG_DAMAGED,
                text=f"the member's index database is damaged and its index is being replaced: {damage}",
            )
        yield from self._security.certificates.problems()
        yield from self._security.rotation.problems()
        yield from self._clear_text_reader_problems()
        for source in (self.host_names, self.side_tasks, self.cpu, self.webhook):
            if source is not None:
                yield from source.problems()
        yield from self._find_disk_space_problems()
        is_forced = bool(self._opened.bootstrap_result.identity.former_ids)
        if is_forced and (too_few := warn_if_redundancy_lost(self._consensus.view.cluster())):
            yield Problem(code=ProblemCode.NO_REDUNDANCY, text=too_few)
        for problems in self.operations.added.problems:
            yield from problems()
        yield from self.files.offers.problems()
        yield from self.files.problems()
        yield from self._channel_problems()
        yield from self.operations.stop_turns.problems()

    def _find_lone_founder(self) -> Iterator[Problem]:
        """Warn of a file that would found a second cluster. Without a source there, that cluster would pull nothing."""
        options, watched = self._opened.options, self.files.offers.watcher.files
        config = watched.config if watched is not None else options.config
        has_source = any(each and each.addresses for each in (config.source, *(e.source for e in config.channels)))
        if config.founds_alone and has_source and not options.is_standalone and len(self._consensus.view.cluster()) > 1:
            text = (
                "its initial-cluster names no other member, so without its data volume it would found a second "
                "cluster, and pull from the source"
            )
            yield Problem(code=ProblemCode.FOUNDS_ALONE, text=text)

    def _clear_text_reader_problems(self) -> Iterator[Problem]:
        readers = {
            f"{each.user}@{each.host}"
            for channel in self._channels.list_channels()
            if channel.server.ssl_context is not None
            and get_secure_transport(channel.relay.state.source) in {SecureTransport.ON, SecureTransport.POSTPONED}
            for each in channel.server.connections
            if each.dump is not None and not each.secured.tls_version
        }
        if readers:
            names = ", ".join(sorted(readers)[:_READERS_NAMED_MAX])
            more = format_and_n_more_suffix(len(readers) - _READERS_NAMED_MAX)
            text = f"the source demands TLS, but these readers use clear text: {names}{more}"
            yield Problem(code=ProblemCode.READERS_CLEAR_TEXT, text=text)

    def _find_disk_space_problems(self) -> Iterator[Problem]:
        if fault := self._retention.capacity.describe_disk_fault():
            code = ProblemCode.DISK_FULL if self._retention.capacity.is_disk_full else ProblemCode.DISK_STALLS
            yield Problem(code=code, text=fault)
        receivers = [each.receiver for each in self._channels.list_channels()]
        is_full = any(each.status().error_code == ProblemCode.RESERVE_FULL for each in receivers)
        if is_full and not self._retention.capacity.is_disk_full:
            text = "reserve-data-size is used up: the receiver is paused"
            yield Problem(code=ProblemCode.RESERVE_FULL, text=text)
        largest = max(each.source_max_binlog_size for each in receivers)
        if too_small := warn_if_reserve_size_too_small(
            self._consensus.view.cluster(), self._consensus.view.state().members, largest
        ):
            yield Problem(code=ProblemCode.RESERVE_SMALL, text=too_small)

    def _channel_problems(self) -> Iterator[Problem]:
        for text in self.configured_channels.removed_channel_warnings():
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text)
        channels = self._channels.list_channels()
        for channel in channels:
            yield from channel.problems()
        # Remove duplicates, because named channels share their connection limits and each would report the same
        # problem.
        yield from dict.fromkeys(each for channel in channels for each in channel.server.problems())


def _build_authentication(opened: OpenedNode, consensus: ConsensusComponents) -> ClusterAuthRequirementTracker:
    prepared = opened.bootstrap_result
    return ClusterAuthRequirementTracker(
        consensus.view,
        member_id=prepared.identity.member_id,
        is_open=opened.options.config.auth.allows_anonymous_access,
        has_joined=prepared.path != "start" and prepared.expected_membership is not None,
        foreseen=prepared.expected_membership,
        call=consensus.transport.call,
        is_far_behind=consensus.freshness.is_far_behind_leader,
        next_change=consensus.view.next_raft_change,
    )


def _build_webhook(opened: OpenedNode, consensus: ConsensusComponents) -> ClusterEventWebhook | None:
    events = opened.options.config.events
    if events is None:
        return None
    return ClusterEventWebhook(
        events.webhook,
        token=opened.options.credentials.events_token,
        cluster_id=member_id_text(opened.bootstrap_result.identity.cluster_id),
        leadership=consensus.node.leadership,
        state=consensus.view.state,
        clock=partial(read_voters_time, consensus.node),
    )
