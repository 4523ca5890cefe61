"""Builds the operations of the admin API, their authentication, HTTP servers and event journal."""

from functools import partial

from kingbus import __version__
from kingbus.admin.api.schema import member_id_text
from kingbus.admin.failover.reach import PROBE_RPC_METHOD as REACH_METHOD
from kingbus.admin.files.storage import StorageOperations
from kingbus.admin.journal.webhook import Webhook
from kingbus.admin.journal.writer import JournalWriter
from kingbus.admin.keys.cluster_key import KeyDistribution
from kingbus.admin.members.join_tokens import JOIN_RPC_METHOD as JOIN_METHOD
from kingbus.admin.members.join_tokens import JoinCallHandler
from kingbus.admin.service.forwarding import FORWARD_RPC_METHOD as ADMIN_METHOD
from kingbus.admin.service.operations import NodeServices, Operations
from kingbus.admin.status.admin_ports import probe_down_members
from kingbus.admin.status.backlogs import BACKLOG_RPC_METHOD as BACKLOG_METHOD
from kingbus.admin.status.cluster_status import EXIT_REPORT_RPC_METHOD
from kingbus.admin.status.cluster_status import STATUS_RPC_METHOD as STATUS_METHOD
from kingbus.admin.status.history import HISTORY_RPC_METHOD as HISTORY_METHOD
from kingbus.admin.status.node_health import NodeHealth
from kingbus.config.credentials import Credentials
from kingbus.daemon.authentication import AUTH_CALL_METHOD as AUTHENTICATION_METHOD
from kingbus.daemon.authentication import ClusterAuthentication
from kingbus.daemon.channel_view import ChannelView
from kingbus.daemon.configured.initial import ConfiguredChannels
from kingbus.daemon.configured.reload import PasswordReloader
from kingbus.daemon.endpoints import Endpoints
from kingbus.daemon.gauges import Gauges
from kingbus.daemon.identity import IdentityDraw
from kingbus.daemon.node_problems import NodeProblems
from kingbus.daemon.problem_gauge import ProblemGauge
from kingbus.daemon.side_tasks import SideTasks
from kingbus.daemon.startup.sockets import Sockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.peer_tls import PeerTls
from kingbus.daemon.wiring.consensus import Consensus
from kingbus.daemon.wiring.retention import Retention
from kingbus.daemon.wiring.security import Security
from kingbus.node.dial_back import dial_back
from kingbus.threads import Threads
from kingbus.transport.transport import Transport


class ControlPlane:
    """Builds and holds a node's components for operators: the admin API, the Prometheus metrics,
    the journal of cluster events and the webhook for those events.
    """

    def __init__(
        self,
        opened: OpenedNode,
        runner: Threads,
        *,
        sockets: Sockets,
        consensus: Consensus,
        retention: Retention,
        security: Security,
        identity: IdentityDraw,
        channels: ChannelView,
        configured_channels: ConfiguredChannels,
    ) -> None:
        config, relays, node = opened.options.config, opened.relays, consensus.node
        self.authentication = _build_authentication(opened, consensus)
        self.side_tasks = SideTasks()
        self.webhook = _build_webhook(opened, consensus)
        self.reloading = PasswordReloader(
            config,
            take=partial(_apply_reloaded_credentials, security.keys, channels),
            runner=runner,
        )
        problems = NodeProblems(
            opened=opened,
            view=consensus.view,
            reopening=consensus.reopening,
            authentication=self.authentication,
            security=(security.peer_trust, security.certificates, security.rotation),
            side_tasks=self.side_tasks,
            webhook=self.webhook,
            capacity=retention.capacity,
            archiving=retention.archiving,
            configured_channels=configured_channels,
            channels=channels,
        )
        archiving = retention.archiving
        self.operations = Operations(
            name=opened.prepared.identity.name,
            version=__version__,
            node=node,
            relays=relays,
            transport=consensus.transport,
            channels=channels.by_name,
            purger=retention.purger,
            rotation=security.rotation,
            election_timeout=config.election_timeout,
            health=NodeHealth(
                problems=problems.all,
                certificates=security.certificates.states,
                copying=consensus.recipient.progress,
                measures=retention.measures.now,
                attempts=channels.attempts,
                disk_fault=retention.capacity.disk_fault,
                damage=lambda: opened.store.damage or opened.database.damage,
                at_rest=opened.store.at_rest_status,
            ),
            services=NodeServices(
                dial_back=partial(dial_back, dial=PeerTls(None).dial),
                drain=retention.neighbours.drain,
                encrypts=consensus.encrypts,
                has_identity=identity.wait,
                knows_accounts=consensus.freshness.wait,
                reload=self.reloading.reload,
                ask_ports=probe_down_members,
                storage=StorageOperations(
                    log=opened.store,
                    applied=consensus.view.applied,
                    digest_at=relays.digest_at,
                    runner=runner,
                ),
                archive_checks=archiving.checks if archiving is not None else None,
                backups_changed=archiving.backups.changed if archiving is not None else None,
            ),
        )
        self.journal = JournalWriter(
            node=node,
            relays=relays,
            channels=channels.by_name,
            seen=retention.purger.seen,
            repairs=retention.repairs.take,
            examiner=self.operations.examiner,
        )
        self.problem_gauge = ProblemGauge(self.operations.examiner)
        self.gauges = Gauges(
            store=opened.store,
            operations=self.operations,
            certificates=security.certificates,
            purger=retention.purger,
            channels=channels,
        )
        self.endpoints = Endpoints(
            opened.options, sockets, security.admin_tls, self.authentication.required
        )
        self._register_peer_methods(consensus.transport, security.keys)

    async def refresh_metrics(self) -> None:
        """Set the metrics that are computed when they are scraped."""
        await self.problem_gauge.refresh()
        self.gauges.refresh()

    def _register_peer_methods(self, transport: Transport, keys: KeyDistribution) -> None:
        operations = self.operations
        transport.register(ADMIN_METHOD, operations.handle_call)
        transport.register(STATUS_METHOD, operations.cluster_status.handle_call)
        transport.register(BACKLOG_METHOD, operations.backlogs.handle_call)
        transport.register(EXIT_REPORT_RPC_METHOD, operations.cluster_status.handle_exit_report)
        transport.register(REACH_METHOD, operations.reach.handle_call)
        transport.register(HISTORY_METHOD, operations.history.handle_call)
        reception = JoinCallHandler(forward=operations.forward, keys=keys, audit=operations.audit)
        transport.register(JOIN_METHOD, reception.handle_call, strangers=True, only_encrypted=True)
        transport.register(AUTHENTICATION_METHOD, self.authentication.handle_call, newcomers=True)


def _build_authentication(opened: OpenedNode, consensus: Consensus) -> ClusterAuthentication:
    prepared = opened.prepared
    return ClusterAuthentication(
        consensus.view,
        member_id=prepared.identity.member_id,
        is_open=opened.options.config.auth.is_open,
        has_joined=prepared.path != "start" and prepared.foreseen is not None,
        foreseen=prepared.foreseen,
        call=consensus.transport.call,
        is_far_behind=consensus.freshness.is_far_behind,
    )


def _build_webhook(opened: OpenedNode, consensus: Consensus) -> Webhook | None:
    events = opened.options.config.events
    if events is None:
        return None
    return Webhook(
        events.webhook,
        token=opened.options.credentials.events_token,
        cluster_id=member_id_text(opened.prepared.identity.cluster_id),
        leadership=consensus.node.leadership,
        state=consensus.view.state,
    )


async def _apply_reloaded_credentials(
    keys: KeyDistribution, channels: ChannelView, credentials: Credentials
) -> list[str]:
    """Apply reloaded keys and passwords, and return a warning for each unused password."""
    await keys.reload_key_file()
    return await channels.apply_reloaded_passwords(credentials)
