"""Creates the objects whose decorated methods implement the admin API's routes, and collects those routes.
`common.operation` defines the decorators.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from kingbus.admin.api.errors import NotFoundError
from kingbus.admin.channels.changes import ChannelOperations
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.servers import ListenerConfigStore, ReplicaPortOperations
from kingbus.admin.channels.source_status import SourceStatus
from kingbus.admin.common.audit import AuditLogWriter, LeaderAuditLogAppender
from kingbus.admin.common.operation import AdminOperation, operations_of_class, operations_of_objects
from kingbus.admin.common.proposals import catch_up
from kingbus.admin.files.binlog_files import BinlogFileRoutes
from kingbus.admin.files.purges import PurgeOperations
from kingbus.admin.files.storage import MemberStorageOperations, RaftLogInspectionOperations
from kingbus.admin.journal.reader import JournalReader
from kingbus.admin.keys.rotation import KeyRotationOperations
from kingbus.admin.members.changes import MemberOperations, MemberReplacement
from kingbus.admin.members.join_tokens import JoinTokenOperations, ListedNodeAdmission
from kingbus.admin.members.stopping import StopTurns
from kingbus.admin.service.additions import Additions
from kingbus.admin.service.forwarding import LeaderRequestForwarder
from kingbus.admin.status.backlogs import BacklogMeter
from kingbus.admin.status.cluster_status import ClusterStatusCollector
from kingbus.admin.status.examiner import AdminPortProber, ClusterHealthChecker
from kingbus.admin.status.history import ThroughputHistory
from kingbus.admin.status.node_health import NodeHealthCallbacks
from kingbus.admin.status.node_status import NodeOperations
from kingbus.admin.users.capture_checks import CaptureChecker
from kingbus.admin.users.changes import LeaderUserStore, UserOperations
from kingbus.admin.users.logins import AdminApiAccountChecker
from kingbus.admin.users.source_logins import SourceLoginChecker
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.source.reach.monitor import SourceProbeRpc
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.transport import Transport


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeServices:
    """The functions and services that the running node provides to the admin operations."""

    check_joiner_reachable: Callable[..., Awaitable[None]]
    """A function that connects back to a node which asks to join the cluster, and raises an error if the node is
    unreachable.
    """
    move_replicas_off_member: Callable[[int], Awaitable[None]]
    """A function that makes a cluster member send its connected replicas to the other members."""
    uses_peer_tls: bool
    """Whether this node uses TLS for its connections to the other cluster nodes."""
    wait_for_cluster_identity: Callable[[], Awaitable[bool]]
    """A function that waits briefly until a new cluster has generated its server id and UUID, and returns whether it
    has.
    """
    wait_for_current_accounts: Callable[[], Awaitable[bool]]
    """A function that waits briefly until this node has applied enough of the Raft log to know the current user
    accounts, and returns whether it has.
    """
    reload_password_files: Callable[[], Awaitable[Sequence[str]]]
    """A function that rereads this node's password files, and returns a warning for each password in them that does not
    take effect.
    """
    probe_admin_ports: AdminPortProber
    """A function that connects to the admin API ports of the members that Raft cannot reach, to find out whether their
    processes are still running.
    """
    storage: RaftLogInspectionOperations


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
        added: Additions,
    ) -> None:
        self.name = name
        self.added = added
        self.channels_by_name = channels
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
        self.members = MemberOperations(
            name=name,
            node=node,
            relays=relays,
            keys=keys,
            dial_back=services.check_joiner_reachable,
            drain=services.move_replicas_off_member,
            channel_parts=lambda: [part for each in channels().values() for part in each.source.parts],
            forward=forward,
            audit=self.audit,
            source_problems=lambda: [
                problem for each in channels().values() for problem in each.source.receiver.status().problems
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
            added=added.status,
        )
        self.history = ThroughputHistory(node=node, transport=transport, channels=channels)
        self.sources = SourceStatus(channel=channel, forward=forward)
        self.reach = SourceProbeRpc(transport, lambda name: channel(name).source.reach)
        self.examiner = ClusterHealthChecker(
            name=name,
            members=self.members.cluster,
            channels=channels,
            status=self.cluster_status,
            sources=self.sources,
            added=added.status,
            ask_ports=services.probe_admin_ports,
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
            added=added.status,
            reload_passwords=services.reload_password_files,
        )
        self.member_storage = MemberStorageOperations(
            node=node,
            transport=transport,
            status=self.node.status,
            storage=services.storage,
        )

        self._subjects = [
            self.node,
            self.members,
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
            self.sources,
            ReplicaPortOperations(node=node, relays=relays, channel=channel, users=self.users),
            self.servers,
            files,
            PurgeOperations(channel=channel, purger=purger, files=files, forward=forward),
            self.member_storage,
            services.storage,
        ]
        self._all: list[AdminOperation] = []

    def collect_operations(self) -> None:
        """Collect the operations of the node and its channels. Call this once, after the features have joined."""
        self._all += operations_of_objects(*self._subjects)
        for kind in self.channel("").source.subjects:
            self._all += operations_of_class(kind, partial(self._get_channel_subject, kind), is_per_channel=True)
        self._all += operations_of_objects(*self.added.subjects)
        self.forwarding.register(self._all)

    def _get_channel_subject(self, kind: type, name: str) -> object:
        return self.channel(name).source.subjects[kind]

    def __iter__(self) -> Iterator[AdminOperation]:
        return iter(self._all)

    def channel(self, name: str) -> Channel:
        """Return the channel with this name; the default channel's name is empty. Raises NotFoundError."""
        channel = self.channels_by_name().get(name)
        if channel is None:
            raise NotFoundError(f"no such channel: {name}", hint="kingbus channel list")
        return channel

    def _query_forwarder_for_channel(self, name: str) -> SourceProxyConnector | None:
        channel = self.channels_by_name().get(name)
        return None if channel is None else channel.listener.source_access

    def build_capture_checker(self, name: str) -> CaptureChecker:
        channel = self.channel(name)
        folds = channel.properties.variable("lower_case_table_names") in {"1", "2"}
        return CaptureChecker(
            log=channel.relay,
            access=channel.listener.source_access,
            ignore_case=folds,
            find_tables=self.added.find_tables,
        )


def _channel_state_by_name(relays: RelayStateMachine, channel: str) -> RelayState | None:
    """Return the state of the channel with this name; None if there is no such channel."""
    if not channel:
        return relays.state
    return relays.named[channel].state if channel in relays.state.channels else None
