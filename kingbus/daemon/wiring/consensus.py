"""Constructs a node's Raft components at startup: the network transport to the other cluster members, and the
`RaftDriver` that runs the consensus algorithm.
"""

import random
from functools import partial

from kingbus.base.threads import BlockingCallRunner, RaftLogWriterThread
from kingbus.cluster.node.discovery import register_discovery_rpc_handlers
from kingbus.cluster.node.machine import FastPathComponents
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.node.status import NodeSettings
from kingbus.cluster.storage.snapshot_files import write_log_start_snapshot_file
from kingbus.daemon.cluster_view import ClusterView
from kingbus.daemon.comparison.comparer import LogComparer
from kingbus.daemon.config.exposure import needs_own_user_at_peer_port, needs_proven_members
from kingbus.daemon.copy.donating import DataFileDonorService
from kingbus.daemon.copy.recipient import Recipient
from kingbus.daemon.freshness import OutdatedAccountsLoginGate
from kingbus.daemon.full_disk import DiskSpaceMonitor
from kingbus.daemon.identity import LogId
from kingbus.daemon.reopening import NodeReopenController
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.peer_tls import PeerTlsConnector, certificate_identity, configured_peer_certificate_files
from kingbus.daemon.tls.peer_trust import PeerTlsPolicy
from kingbus.relay.log.snapshots import RelaySnapshots
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX, COMMAND_FORMAT_VERSION_MIN
from kingbus.transport.hello import OldestPeer
from kingbus.transport.transport import Transport
from kingbus.version import OLDEST_PEER_RELEASE


class ConsensusComponents:
    """Builds and holds the components that make this node a Raft cluster member: the network transport, the
    `RaftDriver`, and the services that copy data files to and from other members.
    """

    def __init__(
        self, opened: OpenedNode, runner: BlockingCallRunner, policy: PeerTlsPolicy, reopening: NodeReopenController
    ) -> None:
        config, prepared, relays = (opened.options.config, opened.bootstrap_result, opened.relay_state_machine)
        member_id, generator = prepared.identity.member_id, random.SystemRandom()
        self.encrypts = config.peer_tls.mode != "disabled"
        self.room = DiskSpaceMonitor(store=opened.store, ballast=opened.ballast_file, runner=runner)
        self.peer_tls = PeerTlsConnector(
            certificate_identity(prepared.identity),
            secret=policy.secret,
            trust=policy.trust,
            seen=opened.newer_peer_authorities,
            is_required=policy.is_required,
            newcomers=frozenset if needs_proven_members(config) else policy.newcomers,
            trusts_only_own_user=needs_own_user_at_peer_port(config),
            is_plain=not self.encrypts,
            files=configured_peer_certificate_files(opened.options.credentials, runner),
        )
        self.transport = Transport(
            member_id=member_id,
            cluster=prepared.expected_membership or prepared.cluster,
            random=generator,
            command_version=COMMAND_FORMAT_VERSION_MAX,
            oldest_peer=OldestPeer(command_version=COMMAND_FORMAT_VERSION_MIN, release=OLDEST_PEER_RELEASE),
            security=self.peer_tls,
            process_id=opened.process_id,
        )
        self.log_id = LogId(opened.directory, lambda: relays.state, runner)
        self.transport.identify_log(self.log_id.get)
        self.writer = RaftLogWriterThread()
        self.node = RaftDriver(
            member_id=member_id,
            cluster=prepared.cluster,
            log=opened.store,
            machine=relays,
            transport=self.transport,
            random=generator,
            # Give Raft its own thread pool, so that a write to the Raft log never waits for a thread that is busy
            # reading binlog data.
            runner=BlockingCallRunner(4),
            settings=NodeSettings(
                heartbeat_seconds=config.heartbeat_interval, election_seconds=config.election_timeout
            ),
            bootstrap=prepared.bootstrap,
            foreseen=prepared.expected_membership,
            snapshots=RelaySnapshots(
                relays=relays,
                database=opened.database,
                runner=runner,
                installed=relays.notify_config_watchers,
                keep=partial(write_log_start_snapshot_file, opened.directory),
            ),
            room=self.room,
            fast_path=FastPathComponents(relays, self.writer),
            weigh=relays.estimate_apply_cost,
        )
        self.transport.attach(self.node)
        self.view = ClusterView(self.node, relays)
        self.reopening = reopening
        self.comparer = LogComparer(
            opened.directory, node=self.node, transport=self.transport, store=opened.store, relays=relays
        )
        self.donating = DataFileDonorService(
            opened.directory.path,
            node=self.node,
            transport=self.transport,
            store=opened.store,
            database=opened.database,
            are_commits_waiting=opened.relay_state_machine.default.pacing.are_commits_waiting,
            runner=runner,
        )
        self.recipient = Recipient(
            opened.directory.path,
            node=self.node,
            transport=self.transport,
            store=opened.store,
            runner=runner,
            keys=opened.log_decryption_keys,
            needs_index=opened.uses_damaged_database,
        )
        self.freshness = OutdatedAccountsLoginGate(
            self.node, self.view, opened.directory, runner=runner, is_disk_full=lambda: bool(self.room.reason)
        )
        register_discovery_rpc_handlers(
            self.transport,
            self.node,
            took_part=self.view.has_published_attributes,
            key_id=self.view.recorded_cluster_key_id,
            origin_id=prepared.identity.origin_id,
            requires_tls=policy.is_required,
            log_id=self.log_id.get,
        )
