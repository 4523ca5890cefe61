"""The fast path, which commits and applies one small Raft entry without switching tasks while leadership and membership
are stable.

The leader sends the entry to its followers and writes it to disk. Once a follower acknowledges, the leader commits and
applies the entry, and notifies the MySQL source, the other members and the replicas. A follower writes, acknowledges
and applies the entry, and serves its own replicas.

Each step runs in the task that has read its input. If anything is unusual, the step changes nothing, and the Raft
driver's loop does the work. A slow disk is not unusual: a step continues when its write has ended, and a follower holds
back the next append until then. See decisions/0044-the-fast-path.md. This module must not depend on what the entries
mean.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.base import metrics
from kingbus.base.crc import crc32
from kingbus.cluster.node.append_task import RaftLogAppendTask
from kingbus.cluster.node.apply_task import StateMachineApplyTask
from kingbus.cluster.node.compaction import LogCompaction
from kingbus.cluster.node.machine import DiskSpaceWaiter, FastPathStateMachine
from kingbus.cluster.node.peers import PeerTracker
from kingbus.cluster.node.proposals import PendingProposals, Proposal, ProposalCallback
from kingbus.raft.fast_path import FastPathCore
from kingbus.raft.types import Message, MessageType
from kingbus.transport.transport import Transport

FAST_PATH_ENTRY_BYTES_MAX: Final = 64 << 10
"""The largest Raft entry that is committed on the fast path, which does all steps in one task.
Larger entries are faster on the normal path, where network and disk work overlap.
"""

FAST_PATH_QUEUED_APPENDS_MAX: Final = 4
"""The most Raft append messages that a follower's fast commit path queues while a disk write is running. Only the first
may carry an entry; the others carry just a new commit index.
"""

NO_REPLICAS_ACK_FLAG: Final = b"n"
"""A follower puts this flag in the `context` of a Raft acknowledgement if no MySQL replica is reading from it. The
leader then need not send that follower the new commit index immediately.
"""

_COMMIT_STEP_NAMES: Final = ("propose", "append", "acknowledge", "apply")
_APPEND_MESSAGE_TYPE: Final = MessageType.APP
_APPEND_RESPONSE_TYPE: Final = MessageType.APP_RESP


class CommitStepCounters:
    """Counts the commit steps (propose, append, acknowledge, apply) that ran on one code path, either the fast path or
    the general path. The counts are exported as metrics at every Raft tick.
    """

    __slots__ = ("_path", *_COMMIT_STEP_NAMES)

    def __init__(self, path: str) -> None:
        self._path = path
        self.propose = self.append = self.acknowledge = self.apply = 0
        for step in _COMMIT_STEP_NAMES:
            metrics.COMMIT_STEPS_BY_PATH.labels(step, path)

    def export_and_reset_counts(self) -> None:
        for step in _COMMIT_STEP_NAMES:
            if count := getattr(self, step):
                metrics.COMMIT_STEPS_BY_PATH.labels(step, self._path).inc(count)
                setattr(self, step, 0)


@dataclass(eq=False, repr=False, kw_only=True)
class CommitFastPath:
    """Commits and applies small Raft entries one at a time without trio task switches, to minimize commit latency.

    `RaftDriver` passes in its own components and callbacks. `applied` receives the index and size of each applied
    entry. `wake` schedules an iteration of the driver's main loop, and `reopen` runs a pending iteration at once and
    returns `is_open`. `fail` shuts down the node with an error.
    """

    core: FastPathCore
    machine: FastPathStateMachine
    transport: Transport
    append: RaftLogAppendTask
    applying: StateMachineApplyTask
    compaction: LogCompaction
    proposals: PendingProposals
    peers: PeerTracker
    room: DiskSpaceWaiter | None
    applied: Callable[[int, int], None]
    wake: Callable[[], None]
    reopen: Callable[[], bool]
    fail: Callable[[Exception], None]

    def __post_init__(self) -> None:
        self.is_open = False
        """Whether Raft entries may be committed on the fast path now, which requires the Raft driver's loop to be
        running and idle.
        """
        self.held: list[Message] = []
        """The leader's Raft append messages that are held back until the current disk write ends.
        They are older than every message in the Raft driver's inbox, and must be processed first.
        """
        self.is_refused = False
        """Whether the Raft append messages queued in `held` turned out to be unsuitable for the fast path, so that the
        Raft driver's main loop must process them.
        """
        self._clock: Callable[[], float] = trio.current_time
        self._send = self.transport.send_one
        self._unhurried: dict[int, None] = {}
        self._counts = CommitStepCounters("steady")

    def propose(self, data: bytes, settled: ProposalCallback) -> Proposal | None:
        """Propose a small Raft entry on the fast path: send it to the followers and write it to disk in the calling
        task. Return None if the caller must propose the entry through the Raft driver's loop instead.
        """
        core, size = self.core, len(data)
        # If the fast path is closed because the Raft loop has work pending, run that loop iteration right now
        # (`reopen`). Otherwise a caller that once fell back to the general path would always resume before the loop
        # does, and never get back onto the fast path.
        if size > FAST_PATH_ENTRY_BYTES_MAX or not ((self.is_open or self.reopen()) and self.append.is_idle):
            return None
        proposed = core.propose(data, crc32(data))
        if proposed is None:
            return None
        entry, appends = proposed
        proposal = self.proposals.add(index=entry.index, term=entry.term, settled=settled)
        self._counts.propose += 1
        try:
            for message in appends:
                self._send(message)
            if core.has_messages:
                self.wake()
            if self.append.write_single_entry(entry, core.hard_state(), core.late, self._resume_after_slow_write):
                core.written()
                self._apply_committed_entries(leads=True)
        except Exception as error:  # noqa: BLE001  # it ends the node, not the caller
            self.fail(error)
        return proposal

    def receive(self, message: Message) -> bool:
        """Try to process another member's Raft message on the fast path, in the calling task.
        Return False if the message must be queued for the Raft driver's main loop instead.
        """
        if not self.is_open:
            return False
        core, kind = self.core, message.type
        try:
            if kind is _APPEND_MESSAGE_TYPE:
                if not self._try_process_append(message):
                    return False
            elif kind is _APPEND_RESPONSE_TYPE:
                if not core.acknowledge(message):
                    return False
                if message.context:
                    self._unhurried[message.from_] = None
                elif message.from_ in self._unhurried:
                    del self._unhurried[message.from_]
                self._apply_committed_entries(leads=True)
                self.peers.record_acknowledged_index(message.from_, message.term, message.index)
                self._counts.acknowledge += 1
            elif kind is MessageType.HEARTBEAT:
                if (answer := core.heartbeat(message)) is None:
                    return False
                self._send(answer)
                self._apply_committed_entries(leads=False)
            elif kind is MessageType.HEARTBEAT_RESP and (asks := core.heartbeat_response(message)):
                if asks is not True:
                    self._send(asks)
            else:
                return False
        except Exception as error:  # noqa: BLE001  # it ends the node, not the connection
            self.fail(error)
        self.peers.heard(message.from_, self._clock())
        return True

    def _try_process_append(self, message: Message) -> bool:
        core, entries = self.core, message.entries
        if entries and len(entries[0].data) > FAST_PATH_ENTRY_BYTES_MAX:
            return False
        if self.held or (entries and not self.append.is_idle):
            return self._try_queue_append_during_write(message)
        if not core.append(message):
            return False
        self.compaction.record_leader_commit(message.commit)
        if not entries:
            self._send_acknowledgement(core.answer())
        else:
            self._counts.append += 1
            if self.append.write_single_entry(entries[0], core.hard_state(), core.late, self._resume_after_slow_write):
                self._send_acknowledgement(core.written())
        self._apply_committed_entries(leads=False)
        return True

    def _try_queue_append_during_write(self, message: Message) -> bool:
        """Hold back a Raft append message from the leader until the current disk write has ended, and return whether
        the message was held.

        At most one entry is held, because the general path stores several entries faster, in a single write.
        """
        held = self.held
        if (
            len(message.entries) != (0 if held else 1)
            or len(held) >= FAST_PATH_QUEUED_APPENDS_MAX
            or not (self.core.is_writing() and self.core.is_from_leader(message))
        ):
            return False
        held.append(message)
        return True

    def process_held_appends(self) -> None:
        """Process the Raft append messages that arrived from the leader while a log write was running. Do nothing if
        that write has not ended yet.

        Messages that the fast path cannot handle are passed on to the Raft driver's main loop.
        """
        if self.core.is_writing():
            return
        held, self.held = self.held, []
        while held and self.receive(held[0]):
            del held[0]
        if held:
            self.held += held
            self.is_refused = True
            self.wake()

    def _send_acknowledgement(self, acknowledgement: Message | None) -> None:
        if acknowledgement and self.peers.should_send_acknowledgement(acknowledgement, self.core.log.committed):
            if not self.machine.has_readers():
                acknowledgement.context = NO_REPLICAS_ACK_FLAG
            self._send(acknowledgement)

    def _resume_after_slow_write(self) -> bool:
        """Continue on the fast commit path after a slow write of a Raft entry has ended: acknowledge the entry, and
        apply it if it is committed. Return False if the Raft driver's main loop must do that instead.
        """
        if not ((self.is_open or self.reopen()) and self.core.is_unchanged()):
            return False
        acknowledgement = self.core.written()
        self._send_acknowledgement(acknowledgement)
        self._apply_committed_entries(leads=acknowledgement is None)
        if self.held:
            self.process_held_appends()
        return True

    def _apply_committed_entries(self, *, leads: bool) -> None:
        """Apply the committed Raft entries on the fast path. The MySQL source is notified first, then the other cluster
        members, and then the replicas.
        """
        core, machine, room = self.core, self.machine, self.room
        has_applied, unhurried = False, self._unhurried
        while (entry := core.next_to_apply()) is not False:
            if (
                entry is True
                or not self.applying.is_idle
                or not (room is None or room.has_space_for_state)
                or not machine.try_apply_on_fast_path(entry)
            ):
                # Send the new commit index to all followers at once, even to those that serve no replicas. This entry
                # cannot take the fast path, so it may be a command that concerns every member.
                unhurried = {}
                self.wake()
                break
            size = len(entry.data)
            core.applied(entry.index, size)
            if leads:
                self.proposals.complete_applied_entry(entry)
            self.applied(entry.index, size)
            self._counts.apply += 1
            has_applied = True
        if leads:
            for message in core.notices(unhurried):
                self._send(message)
            if core.has_messages:
                self.wake()
        if has_applied:
            machine.deliver_fast_path_batches()

    def tick(self) -> None:
        """Write the database rows and export the metrics that the fast commit path has deferred.
        Called at every Raft tick.
        """
        # Cache the trio clock's bound `current_time` method. Compared with `trio.current_time`, this saves two function
        # calls for each Raft message.
        self._clock = trio.lowlevel.current_clock().current_time
        self._counts.export_and_reset_counts()
        self.append.export_inline_write_metrics()
        if not self.compaction.is_installing and (self.room is None or self.room.has_space_for_state):
            self.machine.flush_deferred_writes()
