"""Constructs a node's operator-facing components at startup: the admin API with its authentication, the HTTP servers,
and the journal of cluster events.
"""

from functools import partial
from itertools import chain

from kingbus import __version__
from kingbus.admin.api.schema import member_id_text
from kingbus.admin.files.storage import STORAGE_RPC_METHOD, RaftLogInspectionOperations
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
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.cluster.node.dial_back import dial_back
from kingbus.daemon.authentication import AUTH_CALL_METHOD as AUTHENTICATION_METHOD
from kingbus.daemon.authentication import ClusterAuthRequirementTracker
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.config.credentials import Credentials
from kingbus.daemon.config.shared_keys import digest_shared_keys
from kingbus.daemon.configured.given_password import PasswordDigestStore
from kingbus.daemon.configured.initial import ConfiguredChannelCreator
from kingbus.daemon.configured.reload import PasswordReloader
from kingbus.daemon.cpu import CpuReporter
from kingbus.daemon.endpoints import HttpEndpoints
from kingbus.daemon.features import Node
from kingbus.daemon.gauges import HealthMetricsExporter, ScrapeTimeGauges
from kingbus.daemon.host_names import HostNames
from kingbus.daemon.identity import ServerIdentityGenerator
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.daemon.wiring.files import FileComponents
from kingbus.daemon.wiring.problems import NodeProblemCollector
from kingbus.daemon.wiring.retention import RetentionComponents
from kingbus.daemon.wiring.security import SecurityComponents
from kingbus.relay.source.reach.monitor import PROBE_RPC_METHOD as REACH_METHOD
from kingbus.transport.transport import Transport


class ControlPlane:
    """Builds and holds a node's components for operators: the admin API, the Prometheus metrics, the journal of cluster
    events and the webhook for those events.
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
        self.authentication = _build_authentication(opened, consensus)
        self.side_tasks = BackgroundTaskSupervisor()
        self.webhook = _build_webhook(opened, consensus)
        self.reloading = PasswordReloader(
            config, take=partial(_apply_reloaded_credentials, security.cluster_key_distributor, channels), runner=runner
        )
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
                problems=lambda: chain(self._problems.collect_problems(), self.operations.stop_turns.problems()),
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
        webhooks = [self.webhook] if self.webhook is not None else []
        self._problems: NodeProblemCollector = NodeProblemCollector(
            opened_node=opened,
            consensus=consensus,
            auth_requirement_tracker=self.authentication,
            of_security=(security.certificates, security.rotation),
            of_process=(self.host_names, self.side_tasks, self.cpu, *webhooks),
            of_features=added.problems,
            storage_capacity=retention.capacity,
            configured_channels=self.configured_channels,
            files=self.files,
            channels=channels,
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
        self.gauges = ScrapeTimeGauges(
            store=opened.store,
            admin_operations=self.operations,
            certificates=security.certificates,
            binlog_purger=retention.purger,
            channels=channels,
        )
        self.endpoints = HttpEndpoints(
            opened.options, sockets, security.admin_tls, self.authentication.wait_for_required_credentials
        )
        self._register_peer_methods(consensus.transport, security.cluster_key_distributor)

    async def refresh_metrics(self) -> None:
        """Update the Prometheus gauges that are computed on demand. Called for each scrape of the metrics endpoint."""
        await self.problem_gauge.refresh()
        self.gauges.refresh()

    def _register_peer_methods(self, transport: Transport, keys: ClusterKeyDistributor) -> None:
        operations = self.operations
        transport.register(ADMIN_METHOD, operations.handle_call)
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


async def _apply_reloaded_credentials(
    keys: ClusterKeyDistributor, channels: ChannelManager, credentials: Credentials
) -> list[str]:
    """Re-read the cluster key file, and pass the reloaded passwords to all replication channels.
    Return a warning for each password that was not put into use.
    """
    await keys.reload_key_file()
    return await channels.apply_reloaded_passwords(credentials)
