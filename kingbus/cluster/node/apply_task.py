"""The background task that passes committed Raft entries to the state machine, in order and in small groups.

Nothing is applied while the disk is full or a snapshot is being installed (`compaction`), and entries that a snapshot
covers are never applied. This module must not depend on the Raft core, or on what an entry changes.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import trio

from kingbus.cluster.node.compaction import LogCompaction
from kingbus.cluster.node.copy_gate import BulkCopyMessageFilter
from kingbus.cluster.node.machine import DiskSpaceWaiter, StateMachine
from kingbus.raft.types import Entry, Message

APPLY_GROUP_ENTRIES_MAX, APPLY_GROUP_BYTES_MAX = 128, 4 << 20
"""The most Raft entries, and the most bytes, that are applied before other tasks get to run.
Applying takes about 0.1 ms per entry and a few ms per megabyte.
"""


@dataclass(eq=False, repr=False, kw_only=True)
class StateMachineApplyTask:
    """A background task that applies committed Raft entries to the state machine, in groups that are small enough not
    to block the event loop.

    The callback `apply` applies one group. `deliver` receives the Raft messages that report entries as applied. `weigh`
    returns how many bytes an entry counts towards the size limit of a group.
    """

    machine: StateMachine
    compaction: LogCompaction
    applied: Callable[[], int]
    apply: Callable[[Sequence[Entry]], None]
    deliver: Callable[[Sequence[Message]], None]
    weigh: Callable[[Entry], int]
    room: DiskSpaceWaiter | None
    gate: BulkCopyMessageFilter

    def __post_init__(self) -> None:
        self._queue: deque[Message] = deque()
        self._work = trio.Event()
        self.is_idle = True
        """Whether the task has applied all committed Raft entries that were queued for it."""

    def put(self, message: Message) -> None:
        """Queue a Raft message whose committed entries are to be applied to the state machine."""
        self._queue.append(message)
        self.is_idle = False
        self._work.set()

    async def run(self) -> None:
        """Apply the queued, committed Raft entries to the state machine until cancelled. Exceptions from the state
        machine propagate.
        """
        while True:
            await self._work.wait()
            await self._finish_postponed_apply_work()
            while self._queue:
                message = self._queue.popleft()
                for entries in _split_entries_into_batches(message.entries, self.weigh):
                    if entries[0] is not message.entries[0]:
                        await trio.lowlevel.checkpoint()
                        await self._finish_postponed_apply_work()
                    await self._wait_until_state_writable()
                    if entries[-1].index > self.applied():
                        self.apply(entries)
                    # Skip entries that an installed snapshot already covers. Then tell the Raft core about the applied
                    # entries before any other task runs, so that no task sees a newer applied index than the core.
                self.deliver(message.responses)
                await trio.lowlevel.checkpoint()
                await self._finish_postponed_apply_work()
            self._work, self.is_idle = trio.Event(), True

    async def _wait_until_state_writable(self) -> None:
        """Wait until Raft entries may be applied again: the disk must have free space, and the node must not be copying
        a peer's files or installing a snapshot.
        """
        await self.gate.wait_until_file_copy_ends()
        if self.room is not None:
            await self.room.for_state()
        await self.compaction.wait_for_snapshot_install()

    async def _finish_postponed_apply_work(self) -> None:
        while self.machine.has_postponed:
            await self._wait_until_state_writable()
            self.machine.run_one_postponed_task()
            await trio.lowlevel.checkpoint()


def _split_entries_into_batches(entries: Sequence[Entry], weigh: Callable[[Entry], int]) -> Iterator[Sequence[Entry]]:
    """Split committed Raft entries into groups of limited count and size, so that applying one group does not block the
    event loop for long. `weigh` returns an entry's size in bytes.
    """
    first = size = 0
    for at, entry in enumerate(entries):
        if at - first >= APPLY_GROUP_ENTRIES_MAX or size >= APPLY_GROUP_BYTES_MAX:
            yield entries[first:at]
            first, size = at, 0
        size += weigh(entry)
    yield entries[first:]
