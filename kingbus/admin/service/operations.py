"""Creates the objects whose decorated methods implement the admin API's routes, and collects those routes.
`common.operation` defines the decorators.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from kingbus.admin.api.errors import ConflictError, NotFoundError
from kingbus.admin.channels.ahead_readers import AheadReaderOperations
from kingbus.admin.channels.changes import ChannelOperations
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.command_reports import CommandReports
from kingbus.admin.channels.leader_status import LeaderSourceStatusReporter
from kingbus.admin.channels.newest_file import NewestFileReporter
from kingbus.admin.channels.servers import ListenerConfigStore, ReplicaPortOperations
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.channels.source_report import UnreceivedGtidReporter
from kingbus.admin.channels.source_status import SourceStatus
from kingbus.admin.channels.stored_source import StoredSourceSettings
from kingbus.admin.common.audit import AuditLogWriter, LeaderAuditLogAppender
from kingbus.admin.common.catch_up import catch_up
from kingbus.admin.common.operation import AdminOperation, operations_of_class, operations_of_objects
from kingbus.admin.files.binlog_files import BinlogFileRoutes
from kingbus.admin.files.member_storage import MemberStorageOperations
from kingbus.admin.files.purges import PurgeOperations
from kingbus.admin.files.storage import RaftLogInspectionOperations
from kingbus.admin.health.report import AdminPortProbes
from kingbus.admin.journal.reader import JournalReader
from kingbus.admin.keys.rotation import KeyRotationOperations
from kingbus.admin.members.changes import MemberOperations
from kingbus.admin.members.join_tokens import JoinTokenOperations
from kingbus.admin.members.listed_nodes import ListedNodeAdmission
from kingbus.admin.members.renewal import MemberReplacement
from kingbus.admin.members.stopping import StopTurns
from kingbus.admin.service.forwarding import LeaderRequestForwarder
from kingbus.admin.status.backlogs import BacklogMeter
from kingbus.admin.status.cluster_status import ClusterStatusCollector
from kingbus.admin.status.examiner import AdminPortProber, ClusterHealthChecker
from kingbus.admin.status.history import ThroughputHistory
from kingbus.admin.status.node_health import NodeHealthCallbacks
from kingbus.admin.status.node_status import NodeOperations
from kingbus.admin.users.capture_checks import CaptureChecker
from kingbus.admin.users.changes import LeaderUserStore, UserOperations
from kingbus.admin.users.login_watch import SourceLoginWatch
from kingbus.admin.users.logins import AdminApiAccountChecker
from kingbus.admin.users.source_logins import SourceLoginChecker
from kingbus.archive.node.backups import BackupOperations
from kingbus.archive.node.routes import ArchiveOperations
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.failover.node.guard_failures import GuardFailureOperations
from kingbus.failover.node.guards import GuardOperations
from kingbus.failover.node.instances import DatabaseServerOperations
from kingbus.failover.node.promotions import PromotionOperations
from kingbus.failover.node.proxies.census import ProxyCensus
from kingbus.failover.node.proxies.locations import list_moves
from kingbus.failover.node.proxies.primary_reads import PrimaryReads
from kingbus.failover.node.proxies.table import ProxyTable
from kingbus.failover.node.reviews import ReviewOperations
from kingbus.failover.node.suspects import PossibleRowLossOperations
from kingbus.recover.node.recoveries import RecoveryOperations, RecoveryUserStore
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.source.reach.monitor import SourceProbeRpc
from kingbus.relay.state.relay_state import RelayState
from kingbus.setup.node.site_revision import SiteRevisionOperations
from kingbus.transport.transport import Transport

if TYPE_CHECKING:
    from kingbus.archive.node.checks import ArchiveVerifier


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeServices:
    """The functions and services that the running node provides to the admin operations."""

    check_joiner_reachable: Callable[..., Awaitable[None]]
    """A function that connects back to a node which asks to join the cluster, and raises an error if the node is
    unreachable.
    """
    move_replicas_off_member: Callable[[int], Awaitable[None]]
    """A function that makes a cluster member send its connected replicas to the other members."""
    uses_peer_tls: bool = True
    """Whether this node uses TLS for its connections to the other cluster nodes."""
    wait_for_cluster_identity: Callable[[], Awaitable[bool]] | None = None
    """A function that waits briefly until a new cluster has generated its server id and UUID, and returns whether it
    has.
    """
    wait_for_current_accounts: Callable[[], Awaitable[bool]] | None = None
    """A function that waits briefly until this node has applied enough of the Raft log to know the current user
    accounts, and returns whether it has.
    """
    reload_password_files: Callable[[], Awaitable[Sequence[str]]] | None = None
    """A function that rereads this node's password files, and returns a warning for each password in them that does not
    take effect.
    """
    probe_admin_ports: AdminPortProber = lambda _members: AdminPortProbes({}, {})
    """A function that connects to the admin API ports of the members that Raft cannot reach, to find out whether their
    processes are still running.
    """
    storage: RaftLogInspectionOperations | None = None
    archive_checks: ArchiveVerifier | None = None
    copy_backup_list_to_archive: Callable[[], Awaitable[str]] | None = None
    """A function that copies the list of registered backups to the archive, and returns a warning if that fails."""


class AdminOperationRegistry:
    """Holds all objects that implement one node's admin API. Iterating over it yields all their operations.

    `channels` returns the channels that this node serves, by name. `election_timeout` is in seconds.
    """

    def __init__(
        self,
        *,
        name: str,
        version: str,
        node: RaftDriver,
        relays: RelayStateMachine,
        transport: Transport,
        channels: Callable[[], Mapping[str, Channel]],
        purger: BinlogPurger,
        rotation: KeyRotationOperations,
        election_timeout: float,
        health: NodeHealthCallbacks,
        services: NodeServices,
    ) -> None:
        self.name = name
        self._channels = channels
        self._services = services
        channel, keys = self.channel, rotation.keys
        files = BinlogFileRoutes(channel)
        self.forwarding = LeaderRequestForwarder(
            node=node,
            relays=relays,
            transport=transport,
            election_timeout=election_timeout,
            channel=channel,
            has_identity=services.wait_for_cluster_identity,
        )
        self.forward = forward = self.forwarding.forward_to_leader
        self.handle_call = self.forwarding.handle_forwarded_request
        self.node_ended = self.forwarding.node_ended
        self.catch_up = partial(catch_up, node)

        self.audit = AuditLogWriter(
            node=name,
            held=lambda: relays.state.audit,
            forward=forward,
            ended=self.node_ended,
            state_of=partial(_channel_state_by_name, relays),
        )
        self.journal = JournalReader(relays)
        self.proxies = ProxyTable(list_moves=lambda: list_moves(each.relay.state for each in channels().values()))
        self.proxy_census = ProxyCensus(self.proxies)
        self.members = MemberOperations(
            name=name,
            node=node,
            relays=relays,
            keys=keys,
            dial_back=services.check_joiner_reachable,
            drain=services.move_replicas_off_member,
            guards=lambda: [each.source.guards for each in channels().values()],
            forward=forward,
            audit=self.audit,
            source_problems=lambda: [
                problem for each in channels().values() for problem in each.source.receiver_status().problems
            ],
            renewal=MemberReplacement(
                node=node,
                relays=relays,
                transport=transport,
                states=lambda: [each.relay.state for each in channels().values()],
            ),
        )
        tokens = JoinTokenOperations(
            node=node, relays=relays, keys=keys, members=self.members, forward=forward, encrypts=services.uses_peer_tls
        )
        self.listed_nodes = ListedNodeAdmission(
            node=node, keys=keys, members=self.members, tokens=tokens, forward=forward, audit=self.audit
        )
        self.stop_turns = StopTurns(node=node, transport=transport)
        self.servers = ListenerConfigStore(node=node, relays=relays, forward=forward)
        user_records = LeaderUserStore(
            node=node, relays=relays, keys=keys, audit=self.audit, revoke_certificates=rotation.revoke_if_issued
        )
        rotation.resealers.append(user_records.reencrypt_source_passwords)
        self.users = UserOperations(
            node=node,
            states=lambda: {name: each.relay.state for name, each in channels().items()},
            checker=self.build_capture_checker,
            forward=forward,
            keys=keys,
            store_server=self.servers.store,
        )
        self.logins = AdminApiAccountChecker(
            users=lambda: relays.state.users,
            listener=lambda: relays.state.servers.get(node.member_id),
            channels=lambda: relays.state.channels,
            catch_up=self.catch_up,
            knows_accounts=services.wait_for_current_accounts,
        )
        self.channels = ChannelOperations(
            node=node, relays=relays, channels=channels, purger=purger, users=user_records
        )
        self.backlogs = BacklogMeter(node=node, transport=transport, channels=channels)
        self.cluster_status = ClusterStatusCollector(
            backlogs=self.backlogs,
            version=version,
            node=node,
            transport=transport,
            channels=channels,
            health=health,
            seen=purger.seen,
            proxies=self.proxy_census,
        )
        self.history = ThroughputHistory(node=node, transport=transport, channels=channels)
        self.primaries = PrimaryReads(
            channel=channel,
            forward=forward,
            leader_id=lambda: node.leader_id,
            is_leading=lambda: node.leadership.is_ready,
            changed=relays.source_changed.next_notification_event,
        )
        self.sources = SourceStatus(
            channel=channel,
            forward=forward,
            replica_addresses=self.cluster_status.replica_addresses,
            primaries=self.primaries,
        )
        self.reach = SourceProbeRpc(transport, lambda name: channel(name).source.reach)
        self.archive = ArchiveOperations(
            channel=channel, checks=services.archive_checks, attempt=self.forwarding.try_forward_once
        )
        self.examiner = ClusterHealthChecker(
            name=name,
            members=self.members.cluster,
            channels=channels,
            status=self.cluster_status,
            sources=self.sources,
            archive=self.archive,
            ask_ports=services.probe_admin_ports,
        )
        self.recoveries = RecoveryOperations(
            node=node,
            relays=relays,
            channel=channel,
            forward=forward,
            sources=self.sources,
            certificates=health.get_certificate_states,
        )
        self.node = NodeOperations(
            name=name,
            version=version,
            node=node,
            relays=relays,
            channel=channel,
            node_health=health,
            sources=self.sources,
            backlogs=self.backlogs,
            recoveries=self.recoveries,
            reload_passwords=services.reload_password_files,
        )
        self.member_storage = MemberStorageOperations(
            node=node,
            transport=transport,
            status=self.node.status,
            storage=partial(self._require_storage_operations, ""),
        )

        self._all = [
            *operations_of_objects(
                self.node,
                self.members,
                SiteRevisionOperations(node=node, relays=relays),
                self.cluster_status,
                self.stop_turns,
                tokens,
                self.listed_nodes,
                rotation,
                self.channels,
                self.users,
                user_records,
                SourceLoginChecker(state=lambda: relays.state, access=self._query_forwarder_for_channel),
                self.audit,
                LeaderAuditLogAppender(node=node, relays=relays),
                self.journal,
                BackupOperations(
                    node=node,
                    relays=relays,
                    checks=services.archive_checks,
                    backups_changed=services.copy_backup_list_to_archive,
                ),
                self.sources,
            ),
            *operations_of_class(SourceOperations, lambda name: channel(name).source, is_per_channel=True),
            *operations_of_class(
                CommandReports, lambda name: channel(name).source.command_reports, is_per_channel=True
            ),
            *operations_of_class(
                PromotionOperations, lambda name: channel(name).source.promotions, is_per_channel=True
            ),
            *operations_of_class(ReviewOperations, lambda name: channel(name).source.reviews, is_per_channel=True),
            *operations_of_class(
                DatabaseServerOperations, lambda name: channel(name).source.instances, is_per_channel=True
            ),
            *operations_of_class(
                PossibleRowLossOperations, lambda name: channel(name).source.suspects, is_per_channel=True
            ),
            *operations_of_class(AheadReaderOperations, lambda name: channel(name).source.ahead, is_per_channel=True),
            *operations_of_class(NewestFileReporter, lambda name: channel(name).file_reporter, is_per_channel=True),
            *operations_of_class(StoredSourceSettings, lambda name: channel(name).source.stored, is_per_channel=True),
            *operations_of_class(
                LeaderSourceStatusReporter, lambda name: channel(name).source.status, is_per_channel=True
            ),
            *operations_of_class(SourceLoginWatch, lambda name: channel(name).source.logins, is_per_channel=True),
            *operations_of_class(GuardOperations, lambda name: channel(name).source.guards, is_per_channel=True),
            *operations_of_class(
                GuardFailureOperations, lambda name: channel(name).source.failures, is_per_channel=True
            ),
            *operations_of_class(
                UnreceivedGtidReporter, lambda name: channel(name).source_reporter, is_per_channel=True
            ),
            *operations_of_objects(
                ReplicaPortOperations(node=node, relays=relays, channel=channel, users=self.users),
                self.servers,
                files,
                self.archive,
                PurgeOperations(channel=channel, purger=purger, files=files, forward=forward),
                self.recoveries,
                RecoveryUserStore(node=node, relays=relays),
                self.member_storage,
            ),
            *operations_of_class(RaftLogInspectionOperations, self._require_storage_operations),
        ]
        self.forwarding.register(self._all)

    def __iter__(self) -> Iterator[AdminOperation]:
        return iter(self._all)

    def channel(self, name: str) -> Channel:
        """Return the channel with this name; the default channel's name is empty. Raises NotFoundError."""
        channel = self._channels().get(name)
        if channel is None:
            raise NotFoundError(f"no such channel: {name}", hint="kingbus channel list")
        return channel

    def _query_forwarder_for_channel(self, name: str) -> SourceProxyConnector | None:
        channel = self._channels().get(name)
        return None if channel is None else channel.listener.source_access

    def build_capture_checker(self, name: str) -> CaptureChecker:
        channel = self.channel(name)
        folds = channel.properties.variable("lower_case_table_names") in {"1", "2"}
        return CaptureChecker(log=channel.relay, access=channel.listener.source_access, ignore_case=folds)

    def _require_storage_operations(self, _channel: str) -> RaftLogInspectionOperations:
        if self._services.storage is None:
            raise ConflictError("cannot inspect Raft entries, because the log of this node is not open")
        return self._services.storage


def _channel_state_by_name(relays: RelayStateMachine, channel: str) -> RelayState | None:
    """Return the state of the channel with this name; None if there is no such channel."""
    if not channel:
        return relays.state
    return relays.named[channel].state if channel in relays.state.channels else None
