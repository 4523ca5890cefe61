"""Constructs the components that manage a node's stored binlog files: purging of old files, and tracking of
disk usage.
"""

from kingbus.admin.journal.repairs import RepairReporter
from kingbus.admin.service.additions import Additions
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.capacity import StorageCapacity
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.disk import NodeDiskUsageTracker
from kingbus.daemon.log_repairer import LogSegmentRepairer, PeerRaftEntryExchange
from kingbus.daemon.measures import MachineResourceSampler
from kingbus.daemon.packer import PackingTask
from kingbus.daemon.replay import CatchUpThrottle
from kingbus.daemon.replica_memory import KnownReplicasFile
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.timekeeper import Timekeeper
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.relay.log.noting import EntryGroupSummaryBuilder
from kingbus.relay.replicas.nodes.neighbours import DRAIN_RPC_METHOD, ReplicaLocationTracker
from kingbus.relay.replicas.nodes.neighbours import REPLICA_REPORT_RPC_METHOD as REPLICAS_METHOD
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.retention.replica_tracker import RETENTION_RPC_METHOD as RETENTION_METHOD
from kingbus.relay.state.retention import RetentionPolicy


class RetentionComponents:
    """Builds and holds the components that manage a node's stored binlogs: purging, packing, repair, and
    tracking which files replicas still need.
    """

    def __init__(
        self,
        opened: OpenedNode,
        runner: BlockingCallRunner,
        consensus: ConsensusComponents,
        channels: ChannelManager,
        added: Additions,
    ) -> None:
        config, identity = opened.options.config, opened.bootstrap_result.identity
        node, transport, view = consensus.node, consensus.transport, consensus.view
        self.timekeeper = Timekeeper(
            node=node,
            relays=opened.relay_state_machine,
            directory=opened.directory,
            runner=runner,
            sources=channels.read_source_clocks,
        )
        self._added = added
        self.replica_memory = KnownReplicasFile(
            opened.directory,
            cluster_id=identity.cluster_id,
            runner=runner,
            wait_seconds=config.retain.replicas_for,
            proven_time=self.timekeeper.now,
        )
        disk = NodeDiskUsageTracker(
            store=opened.store, database=opened.database, runner=runner, exceeds=config.reserve_overflow == "exceed"
        )
        self.purger = BinlogPurger(
            node=node,
            relay=opened.relay_state_machine.default,
            disk=disk,
            transport=transport,
            others=view.other_members,
            channels=channels.list_channels,
            policy=RetentionPolicy(
                file_age_seconds_max=config.retain.keep_for,
                files_min=config.retain.files_min,
                absent_replica_wait_seconds=config.retain.replicas_for,
            ),
            proven_time=self.timekeeper.now,
            doubtful_needs=self.replica_memory.list_doubtful_needs,
            urge_archive=lambda: added.archive.urge(),  # noqa: PLW0108 - the archive joins later
            before_purge=self._tell_archive_of_purge,
        )
        self.purger.replicas.save = self.replica_memory.save_if_changed
        self.packer = PackingTask(opened.store, view)
        self.repairs = RepairReporter(node, transport)
        self.repairer = LogSegmentRepairer(
            opened.store,
            PeerRaftEntryExchange(opened.store, transport, view),
            wake_writer=node.recheck_disk_space,
            record=self.repairs.queue_repair_report,
        )
        self.replay = CatchUpThrottle(node=node, store=opened.store, disk=disk, packer=self.packer)
        node.intake.must_wait = self.replay.must_wait
        self.capacity = StorageCapacity(node=node, room=consensus.room, disk=disk, purger=self.purger)
        self.noter = EntryGroupSummaryBuilder(
            opened.relay_state_machine.channels,
            database=opened.database,
            log=opened.store,
            may_write=lambda: not consensus.room.reason,
        )
        self.measures = MachineResourceSampler(
            directory=opened.directory.path,
            reserve_bytes=config.reserve_data_size,
            replicas_seconds=config.retain.replicas_for,
            disk=disk,
            purger=self.purger,
            relays=opened.relay_state_machine,
            runner=runner,
        )
        self.neighbours = ReplicaLocationTracker(
            transport=transport,
            member_id=identity.member_id,
            listeners=channels.binlog_servers_by_channel_number,
            connected=view.connected_member_ids,
            has_fault=lambda: (
                self.capacity.is_applying_blocked()
                or opened.store.damages.has_unrepairable_damage()
                or node.lag.now().is_known_to_be_behind
            ),
        )
        transport.register(RETENTION_METHOD, self.purger.answer_retention_rpc)
        transport.register(REPLICAS_METHOD, self.neighbours.handle_replica_report_rpc)
        transport.register(DRAIN_RPC_METHOD, self.neighbours.handle_drain_rpc)

    async def _tell_archive_of_purge(self, first_index: int) -> None:
        if (before_purge := self._added.archive.before_purge) is not None:
            await before_purge(first_index)
