"""Tells whether this node can store more transactions, and gives the reason if it cannot."""

from dataclasses import dataclass

from kingbus.admin.health.member_warnings import warn_if_disk_stalls
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.daemon.disk import NodeDiskUsageTracker
from kingbus.daemon.full_disk import DiskSpaceMonitor
from kingbus.relay.retention.purger import BinlogPurger


@dataclass(eq=False, repr=False, kw_only=True)
class StorageCapacity:
    """Decides whether this node can store more binlog data.

    The decision considers the free disk space, the configured limit (`reserve-data-size`) and the writes in progress.
    """

    node: RaftDriver
    room: DiskSpaceMonitor
    disk: NodeDiskUsageTracker
    purger: BinlogPurger

    @property
    def is_disk_full(self) -> bool:
        """Whether the file system has run out of space, regardless of the limit `reserve-data-size`."""
        return bool(self.room.reason)

    def is_storage_full(self) -> bool:
        """Return whether the node must stop receiving binlogs, because the disk is full or `reserve-data-size` is used
        up.
        """
        if self.room.reason:
            # The file system itself is full, so neither purging binlogs nor exceeding `reserve-data-size` would help.
            return True
        return self.disk.is_full(
            self.node.uncommitted_bytes, only_open_left=lambda: self.purger.has_nothing_left_to_purge
        )

    def describe_disk_fault(self) -> str:
        """Return a message if the node's disk is full or a write to it has stalled, and an empty string if the disk is
        healthy.
        """
        return self.room.reason or warn_if_disk_stalls(self.node.running_write_seconds)

    def is_applying_blocked(self) -> bool:
        """Return whether this node cannot pass new transactions to its replicas, because its disk is full or stalled,
        or because it is installing a Raft snapshot.
        """
        return bool(self.describe_disk_fault()) or self.node.status().is_installing
