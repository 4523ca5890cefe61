"""Keeps a member's disk usage within `reserve-data-size` while the member catches up by replaying the Raft log.

Replayed entries arrive unpacked, and ahead of the purge commands that freed space for them. So when the space is nearly
used up, the member starts no new log file until it has applied and packed the entries that it has. The member waits
only for its own work that can make progress, so it never waits for ever.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.base.tasks import sleep_until_changed
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.disk import NodeDiskUsageTracker
from kingbus.daemon.packer import PackingTask

CATCH_UP_POLL_SECONDS: Final = 0.5
UNTHROTTLED_FREE_SEGMENTS_MIN: Final = 3
"""Writes to the Raft log are not delayed while `reserve-data-size` has room for this many segment files: one new
segment, its packed copy, and one for the growth of the index database.
"""


@dataclass(eq=False, repr=False, kw_only=True)
class CatchUpThrottle:
    """Delays writes to the Raft log that would exceed `reserve-data-size` while this member catches up with the leader.

    The caller must run `run` as a background task.
    """

    node: RaftDriver
    store: RaftLogStore
    disk: NodeDiskUsageTracker
    packer: PackingTask

    def must_wait(self, size: int) -> bool:
        """Return whether appending `size` bytes to the Raft log must wait, because disk space is short and pending
        purges or packing will soon free some.
        """
        node, store = self.node, self.store
        self._is_catching_up_with_leader()
        if store.unused_disk_budget_bytes - size >= UNTHROTTLED_FREE_SEGMENTS_MIN * store.segment_bytes:
            return False
        if store.segment_sizes()[1][-1] + size < store.segment_bytes:
            # Let the Raft log write proceed, because the bytes fit into the current log file, whose disk space is
            # already allocated.
            return False
        cannot_apply = node.gate.is_copying or bool(store.corruption_message)
        if (cannot_apply or node.known_commit <= store.last_index()) and store.has_room(size):
            # Do not delay the write. This member is not working through a backlog, so a commit at the source may be
            # waiting for this Raft entry.
            return False
        if self.packer.is_catching_up:
            self.packer.request_urgent_packing()
            if self.packer.will_packing_free_space():
                return True
        return node.unapplied_entry_count > 0 or node.is_to_be_cut

    async def run(self) -> None:
        """Detect when this member starts and finishes catching up with the Raft leader, and tell the disk space
        accounting and the packer, which behave differently during a catch-up. Runs until cancelled.
        """
        node, packer = self.node, self.packer
        while True:
            changed = node.next_change()
            if not self._is_catching_up_with_leader() and packer.is_catching_up:
                await self.disk.measure_index_database_size()
                has_all = node.lag.now().has_caught_up and not node.intake.waiting
                if has_all and not packer.will_packing_free_space():
                    self._set_catching_up(is_on=False)
            await sleep_until_changed(None if packer.is_catching_up else changed, CATCH_UP_POLL_SECONDS)

    def _is_catching_up_with_leader(self) -> bool:
        node = self.node
        is_behind = node.known_commit - node.applied > CATCHING_UP_THRESHOLD_ENTRIES or node.is_behind_known_membership
        if not is_behind or node.leadership.is_ready:
            return False
        if not self.packer.is_catching_up:
            self._set_catching_up(is_on=True)
        return True

    def _set_catching_up(self, *, is_on: bool) -> None:
        self.packer.is_catching_up = is_on
        self.disk.set_catching_up(is_on=is_on)
