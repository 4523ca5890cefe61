"""Runs the Raft algorithm for one node. A main loop feeds ticks and messages to `RawNode`, and routes its output to
other members, to the log-writing task (`append_task`), or to the task that applies entries (`apply_task`).

Log writes are asynchronous. Votes and acknowledgements are sent only once their write is durable. All other messages
are sent at once, so heartbeats and new entries do not wait for the leader's own disk. Entries are applied in order on
the event loop. While the loop and both tasks are idle, small entries bypass them on a fast path; see `fast_path`.

Ticks are scheduled at absolute times, so a busy event loop loses none. After a long stall only some are replayed, or a
suspended node would conclude that the leader is gone. This module must not depend on what the entries mean, or on why
membership or leadership changes.

At an idle follower, a tick before the election timeout only counts. The loop sleeps through a few such idle ticks,
which are made up for before the next input, so Raft sees ticks and messages in their true order.
"""

import random as random_module
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

import trio

from kingbus.base import metrics
from kingbus.base.crc import crc32
from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.base.pb import record_pb2
from kingbus.base.tasks import BroadcastNotification, next_aligned_wakeup_time
from kingbus.cluster.node.append_task import RaftLogAppendTask
from kingbus.cluster.node.apply_task import StateMachineApplyTask
from kingbus.cluster.node.changes import apply_conf_change_entry
from kingbus.cluster.node.compaction import LogCompaction
from kingbus.cluster.node.copy_gate import BulkCopyMessageFilter
from kingbus.cluster.node.core import build_raft_config, initial_hard_state, to_raft_conf_state
from kingbus.cluster.node.elections import RESENT_ELECTION_MESSAGE_TYPES, EarlyElectionSchedule, PendingElectionRequests
from kingbus.cluster.node.errors import (
    EntryTooLargeError,
    MembershipChangeInProgressError,
    NotLeaderError,
    ProposalLeadershipLostError,
    StaleDataDirectoryError,
)
from kingbus.cluster.node.fast_path import CommitFastPath, CommitStepCounters
from kingbus.cluster.node.handover import LeadershipTransferManager
from kingbus.cluster.node.inbox import AppendThrottle, RaftMessageQueue, SenderGate
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES, LagMonitor
from kingbus.cluster.node.leadership import LeadershipTracker
from kingbus.cluster.node.machine import (
    CommittedEntryBatch,
    DiskSpaceWaiter,
    DurableRaftLog,
    FastPathComponents,
    SnapshotStateMachine,
    StateMachine,
    ThreadRunner,
)
from kingbus.cluster.node.membership import MembershipChanger
from kingbus.cluster.node.peers import UNREPORTED_BACKLOG_ENTRIES_MAX, PeerTracker, UnacknowledgedSnapshots
from kingbus.cluster.node.proposals import PendingProposals, Proposal, ProposalCallback, ReadIndexRequests
from kingbus.cluster.node.status import NodeSettings, NodeStatus, PeerStatus, Removed
from kingbus.raft.errors import ConfChangeError, ProposalDroppedError, RaftError
from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import Ready, Role
from kingbus.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    ConfChange,
    ConfChangeV2,
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
)
from kingbus.transport.codec import ENTRY_BYTES_MAX
from kingbus.transport.transport import Transport

_log = get_logger("node")

_HEARTBEAT_RESP = MessageType.HEARTBEAT_RESP

LATE_HEARTBEAT_WARN_INTERVAL_SECONDS = 10.0
"""The minimum number of seconds between two log warnings that the leader's Raft heartbeats are late."""
MISSED_TICK_REPLAY_DIVISOR = 2
"""After the process has stalled, at most (election timeout / this number) of missed Raft ticks are replayed. Replaying
all of them would start a needless election.
"""


class RaftDriver:
    """Runs the Raft algorithm for one cluster member: sends and receives messages, writes the log, and applies
    committed entries to `machine`.

    `cluster` is the member list as last applied. `bootstrap` lists the founding members of a new cluster, and requires
    an empty log. `foreseen` is the member list that a joining node was given, which is used until its log catches up.
    `runner` runs blocking calls in threads, and `weigh` estimates the cost of applying an entry, in bytes.

    Without `snapshots`, the log is never truncated. Without `room`, a full disk stops the node. Without `fast_path`,
    the fast path for small entries is disabled. Raises RestartError if the log and the state machine are inconsistent.
    """

    def __init__(
        self,
        *,
        member_id: int,
        cluster: Cluster,
        log: DurableRaftLog,
        machine: StateMachine,
        transport: Transport,
        random: random_module.Random,
        runner: ThreadRunner,
        settings: NodeSettings | None = None,
        bootstrap: Sequence[Member] = (),
        foreseen: Cluster | None = None,
        snapshots: SnapshotStateMachine | None = None,
        room: DiskSpaceWaiter | None = None,
        fast_path: FastPathComponents | None = None,
        weigh: Callable[[Entry], int] = lambda entry: len(entry.data),
    ) -> None:
        self.member_id = member_id
        self.settings = settings or NodeSettings()
        self.leadership = LeadershipTracker()
        self._cluster = cluster
        self._foreseen = foreseen
        self._log = log
        self._machine = machine
        self._transport = transport
        self._compaction = LogCompaction(log=log, snapshots=snapshots, runner=runner)
        if snapshots is not None:
            log.set_snapshot_source(lambda: self._compaction.make_snapshot(self._cluster))
        self._applied = machine.applied_index
        recorded, _ = log.initial_state()
        hard_state = initial_hard_state(recorded, applied=self._applied, log=log)
        self._raw = RawNode(
            build_raft_config(
                member_id=member_id,
                log=log,
                hard_state=hard_state,
                cluster=cluster,
                applied=self._applied,
                random=random,
                settings=self.settings,
            )
        )
        if bootstrap:
            self._raw.bootstrap([(m.id, m.to_context().SerializeToString()) for m in bootstrap])

        self._work = trio.Event()
        self._is_resting = False
        self._counts = CommitStepCounters("general")
        self._inbox = RaftMessageQueue()
        self.gate = BulkCopyMessageFilter(lambda: self._raw.last_index)
        self.senders = SenderGate(self.receive)
        self._responses: deque[Message] = deque()
        self._unreachable: set[int] = set()
        self._sent_snapshots = UnacknowledgedSnapshots()
        self._append = RaftLogAppendTask(
            log=log,
            compaction=self._compaction,
            runner=runner,
            recorded=recorded,
            install=self._install_snapshot,
            deliver=self._route_raft_responses,
            room=room,
            writer=fast_path.writer if fast_path is not None else None,
        )
        self._applying = StateMachineApplyTask(
            machine=machine,
            compaction=self._compaction,
            applied=lambda: self._applied,
            apply=self._apply_committed_entries,
            deliver=self._route_raft_responses,
            weigh=weigh,
            gate=self.gate,
            room=room,
        )

        self._proposals = PendingProposals()
        self._progressed = BroadcastNotification()
        self._round_done = BroadcastNotification()
        self._reads = ReadIndexRequests(
            member_id=member_id,
            raw=self._raw,
            settings=self.settings,
            random=random,
            progressed=self._progressed,
            wake=self._wake,
        )
        self._seen: tuple[Role, int, int] = (Role.FOLLOWER, 0, 0)
        self._succession = EarlyElectionSchedule(member_id)
        self._open_requests = PendingElectionRequests(self._raw)
        # This is the Raft index of the last membership change that this node proposed.
        self._change_index = 0
        self._next_tick = 0.0
        self._ticks = 0
        self._idle_ticks_left = 0
        self._rest = trio.CancelScope()
        self._state_at_tick: tuple[object, ...] = ()
        self._state_changed = BroadcastNotification()
        self._late_logged = float("-inf")
        self._scope: trio.CancelScope | None = None
        self._removed: Removed | None = None
        self._failure: BaseException | None = None

        self.peers = PeerTracker(
            member_id=member_id, raw=self._raw, settings=self.settings, connection_to=transport.facts
        )
        self.lag = LagMonitor(
            read_index=self.read_index,
            wait_applied=self.wait_until_index_applied,
            leads=lambda: self.leadership.is_ready,
            is_learner=lambda: self.role == "learner",
        )
        self.intake = AppendThrottle(
            backlog=lambda: self.unapplied_entry_count,
            written=log.last_index,
            is_learner=lambda: self.role == "learner" and not self.gate.is_copying,
        )
        self.handover = LeadershipTransferManager(
            driver=self, raw=self._raw, peers=self.peers, connection_to=transport.facts
        )
        self.membership = MembershipChanger(driver=self, raw=self._raw, peers=self.peers, handover=self.handover)
        self._fast_path: CommitFastPath | None = None
        if fast_path is not None:
            self._fast_path = CommitFastPath(
                core=self._raw.steady,
                machine=fast_path.machine,
                transport=transport,
                append=self._append,
                applying=self._applying,
                compaction=self._compaction,
                proposals=self._proposals,
                peers=self.peers,
                room=room,
                applied=self._record_applied_entries,
                wake=self._wake,
                reopen=self._reopen,
                fail=self._stop_with_error,
            )
        self._activate_latest_membership()

    # --- running ---

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> Removed:
        """Run the Raft loop and its background tasks until this member is removed from the cluster.
        The first error from the Raft log or the state machine stops all tasks, and is raised.
        """
        try:
            async with trio.open_nursery() as nursery:
                self._scope = nursery.cancel_scope
                if self._removed is not None:
                    nursery.cancel_scope.cancel()
                for task in (self._run_raft_loop, self._append.run, self._applying.run, self.handover.run):
                    nursery.start_soon(self._run_task_and_stop_on_error, task)
                task_status.started()
        finally:
            self._scope = None
            self._give_up_leadership(ProposalLeadershipLostError("the node stopped"))
        if self._failure is not None:
            raise self._failure
        assert self._removed is not None
        return self._removed

    async def _run_task_and_stop_on_error(self, task: Callable[[], Awaitable[None]]) -> None:
        """Run one of the Raft driver's background tasks. If it fails, store the exception and stop the driver, so that
        `run` can raise that exception instead of a trio ExceptionGroup.
        """
        try:
            await task()
        except Exception as error:  # noqa: BLE001  # whatever it is, it ends the node
            self._stop_with_error(error)

    def _stop_with_error(self, error: Exception) -> None:
        if self._failure is None:
            self._failure = error
        self._cancel_driver_tasks()

    def _cancel_driver_tasks(self) -> None:
        self._wake()
        if self._scope is not None:
            self._scope.cancel()

    def _stop_after_removal(self, told_by: int) -> None:
        if self._removed is None:
            self._removed = Removed(told_by=told_by)
            _log.info("removed from the cluster", told_by=f"{told_by:x}" if told_by else None)
            self._cancel_driver_tasks()

    def _wake(self) -> None:
        if self._fast_path is not None:
            self._fast_path.is_open = False
        self._work.set()

    async def _run_raft_loop(self) -> None:
        self._next_tick = next_aligned_wakeup_time(self.settings.heartbeat_seconds)
        while True:
            self._run_iteration()
            await self._wait_for_input_or_tick()

    def _run_iteration(self) -> None:
        if self._idle_ticks_left:
            self._run_idle_ticks()
        # Process incoming Raft messages before advancing the clock. After a stall, a heartbeat from the leader may
        # already be queued, and ticking first could start a needless election.
        self._process_incoming_messages()
        self._run_due_ticks()
        self._start_early_election_if_due()
        self._work = trio.Event()
        self._process_ready()
        if self._idle_ticks_left and not self._is_idle_follower():
            self._idle_ticks_left = 0

    async def _wait_for_input_or_tick(self) -> None:
        """Wait until the Raft loop has new input or the next tick is due. During this wait, other tasks may commit
        small entries directly, on the fast path (`CommitFastPath`).
        """
        fast_path = self._fast_path
        try:
            self._enable_commit_fast_path()
            self._is_resting = True
            tick_at = self._next_tick + self._idle_ticks_left * self.settings.heartbeat_seconds
            with trio.move_on_at(min(tick_at, self._succession.next_election_time)) as self._rest:
                await self._work.wait()
        finally:
            self._is_resting = False
            if fast_path is not None:
                fast_path.is_open = False

    def _enable_commit_fast_path(self) -> None:
        fast_path = self._fast_path
        if fast_path is not None and self._failure is None and self._removed is None:
            fast_path.is_open = not self._work.is_set()
            if fast_path.held and fast_path.is_open:
                fast_path.process_held_appends()

    def _reopen(self) -> bool:
        """Run a pending iteration of the Raft loop in the caller's task, and return whether the fast path for small
        entries (`CommitFastPath`) is available afterwards.

        That path is disabled whenever the loop has been woken but has not run yet.
        """
        assert self._fast_path is not None
        if not self._is_resting or self._failure is not None or self._removed is not None:
            return False
        # Mark the Raft loop as busy, so that the fast path runs at most one loop iteration on the loop's behalf before
        # the loop's own task has resumed.
        self._is_resting = False
        try:
            self._run_iteration()
            self._enable_commit_fast_path()
        except Exception as error:  # noqa: BLE001  # it ends the node, not the caller
            self._stop_with_error(error)
        return self._fast_path.is_open

    def _process_ready(self) -> None:
        """Dispatch all pending output of the Raft algorithm: messages to send, entries to write to the log, and
        committed entries to apply.
        """
        while self._raw.has_ready():
            # Handle a loss of Raft leadership before sending any message, so that leader-only tasks are stopped before
            # this node answers the new leader.
            self._handle_role_change()
            self._dispatch_raft_output(self._raw.ready())
        if self._compaction.schedule_truncation(self._raw.applied):
            self._append.request_log_truncation()
        self._handle_role_change()
        self._round_done.notify_all_waiters()

    def _process_incoming_messages(self) -> None:
        raw = self._raw
        while self._responses:
            self._pass_message_to_raft(self._responses.popleft())
        now = trio.current_time()
        for message in self._drain_incoming_messages():
            self.peers.heard(message.from_, now)
            if message.type is MessageType.HEARTBEAT and message.commit > raw.last_index:
                # The local log has lost entries, because a heartbeat's commit index never exceeds what this member has
                # acknowledged as durable.
                raise StaleDataDirectoryError(
                    f"Raft entries are missing: the log here ends at index {raw.last_index}, but this member earlier "
                    f"acknowledged entries up to {message.commit} to the leader"
                )
            if self._is_append_from_current_leader(message) and self.intake.put(message):
                self._process_throttled_appends()
            else:
                self._pass_message_to_raft(message)
            if message.type is MessageType.APP:
                self._compaction.record_leader_commit(message.commit)
                self._counts.append += len(message.entries)
            elif message.type is MessageType.VOTE_RESP:
                self._open_requests.record_vote_response(message)
            elif message.type is MessageType.APP_RESP and not message.reject:
                self._counts.acknowledge += 1
                self._sent_snapshots.record_acknowledgement(message.from_, message.index)
                if raw.role is Role.LEADER and message.term == raw.term:
                    self.peers.record_acknowledged_index(message.from_, message.term, message.index)
        if self.intake.waiting:
            self._process_throttled_appends()
        if self._unreachable:
            for member_id in sorted(self._unreachable):
                raw.report_unreachable(member_id)
                self._sent_snapshots.mark_snapshot_lost(member_id)
                self._forget_leader_if_down(member_id, now)
            self._unreachable.clear()
        for member_id, ok in self._sent_snapshots.pop_transfer_outcomes(now):
            if not ok:
                _log.info("a snapshot was not received", member=f"{member_id:x}")
            raw.report_snapshot(member_id, ok)

    def _is_append_from_current_leader(self, message: Message) -> bool:
        raw = self._raw
        is_leaders = message.from_ == raw.leader_id and message.term == raw.term
        return is_leaders and message.type is MessageType.APP

    def _process_throttled_appends(self) -> None:
        first = self.intake.waiting[0]
        if not self._is_append_from_current_leader(first) or first.from_ not in self.peers.active():
            # Drop the delayed Raft append messages if their sender is no longer the leader, or has gone silent.
            # Processing them would reset the election timer, and delay the next election.
            self.intake.clear()
        for message in self.intake.pop_ready_appends(lambda: self._raw.last_index):
            self._pass_message_to_raft(message)

    def _drain_incoming_messages(self) -> deque[Message]:
        """Remove and return all incoming Raft messages that wait for the main loop. Append messages that the fast path
        (`CommitFastPath`) has queued but cannot process are put first, because they are older.
        """
        messages, fast_path = self._inbox.pop_all_messages(), self._fast_path
        if fast_path is not None and fast_path.held and (messages or fast_path.is_refused):
            messages.extendleft(reversed(fast_path.held))
            fast_path.held, fast_path.is_refused = [], False
        return messages

    def _pass_message_to_raft(self, message: Message) -> None:
        try:
            self._raw.step(message)
        except RaftError as error:
            # Ignore a message that the Raft library rejects. That happens if the sender has a different member list, or
            # if this node has been removed from the cluster.
            _log.debug(
                "Raft message ignored, because it is malformed or this node cannot act on it",
                type=str(message.type),
                reason=str(error),
            )

    def _forget_leader_if_down(self, member_id: int, now: float) -> None:
        """If `member_id` is the Raft leader and its process is known to have exited, forget that leader and schedule an
        election without waiting for the election timeout.
        """
        raw = self._raw
        if member_id != raw.leader_id or not self.peers.is_process_down(member_id):
            return
        raw.forget_leader()
        voters = {*self._cluster.voters, *self._cluster.outgoing}
        self._succession.begin(voters=voters, leader_id=member_id, term=raw.term, now=now)

    def _start_early_election_if_due(self) -> None:
        raw, now = self._raw, trio.current_time()
        if self._succession.consume_due_election(leader_id=raw.leader_id, term=raw.term, now=now):
            raw.campaign()

    def _is_idle_follower(self) -> bool:
        """Return whether this follower had applied its whole log by the last tick, and has nothing else to do."""
        raw = self._raw
        return (
            raw.role is Role.FOLLOWER
            and raw.leader_id != 0
            and raw.last_index == self._applied
            and self._append.is_idle
            and not (self.intake.waiting or self.gate.is_engaged)
            and self._watched_state() == self._state_at_tick
        )

    def _run_idle_ticks(self) -> None:
        """Make up for the ticks that the loop has slept through."""
        now, interval = trio.current_time(), self.settings.heartbeat_seconds
        if now >= self._next_tick + (self._idle_ticks_left + 1) * interval:
            # The process has stalled, so these ticks fall under the limit for replayed ones.
            self._idle_ticks_left = 0
        while self._idle_ticks_left and now >= self._next_tick:
            self._idle_ticks_left -= 1
            self._next_tick += interval
            self._ticks += 1
            self._raw.tick()

    def _run_due_ticks(self) -> None:
        now = trio.current_time()
        if now < self._next_tick:
            return
        interval = self.settings.heartbeat_seconds
        due = int((now - self._next_tick) / interval) + 1
        self._next_tick += due * interval
        if (
            due > 2
            and self._raw.role is Role.LEADER
            and now >= self._late_logged + LATE_HEARTBEAT_WARN_INTERVAL_SECONDS
        ):
            self._late_logged = now
            _log.warning("heartbeats are late: the loop is overloaded", ticks_missed=due - 1)
        timeout_ticks = self.settings.election_timeout_ticks
        replayed_max = max(1, timeout_ticks // MISSED_TICK_REPLAY_DIVISOR)
        for _ in range(min(due, replayed_max)):
            self._raw.tick()
            self.peers.sample_commit_index()
        self._ticks += 1
        if requests := self._open_requests.requests_to_resend():
            self._send_to_peers(requests)
        if self._raw.role is Role.LEADER:
            self.handover.update_write_delays_and_health(written=self._log.last_index())
            self._mark_snapshots_lost_on_reconnect()
            if self._ticks % timeout_ticks == 0:
                self.peers.sample_progress(member.id for member in self._cluster)
        alone = self._cluster.voters == (self.member_id,) and not self._cluster.is_joint
        if self._raw.role is Role.FOLLOWER and alone and self.unapplied_entry_count <= CATCHING_UP_THRESHOLD_ENTRIES:
            # The cluster's only voter starts a Raft election at once, without waiting for the election timeout. It does
            # so only as a follower, because a candidate would restart its own election whenever a disk sync takes more
            # than a tick. It also waits until few entries are unapplied, because each attempt scans them all, and they
            # may add other voters.
            self._raw.campaign()
        if self._fast_path is not None:
            self._fast_path.tick()
        self._counts.export_and_reset_counts()
        self._idle_ticks_left = 0
        if (state := self._watched_state()) != self._state_at_tick:
            self._state_at_tick = state
            self._state_changed.notify_all_waiters()
            self._export_metrics()
        elif self._raw.role is Role.FOLLOWER:
            self._idle_ticks_left = max(0, min(replayed_max, timeout_ticks - self._raw.election_elapsed) - 1)
        if self.leadership.is_ready and self._ticks % timeout_ticks == 0:
            self.membership.promote_caught_up_learner()

    def _mark_snapshots_lost_on_reconnect(self) -> None:
        """Mark a sent Raft snapshot as lost if its recipient has reconnected since, so that the snapshot is sent again.

        The recipient acknowledges a snapshot only once, and that message may have been lost with the old connection.
        """
        for member_id in self._sent_snapshots.receivers:
            connection = self._transport.facts(member_id)
            if connection is not None and connection.last_accepted is not None:
                self._sent_snapshots.mark_lost_on_reconnect(member_id, connection.last_accepted)

    def _dispatch_raft_output(self, ready: Ready) -> None:
        for state in ready.read_states:
            self._reads.complete_read_request(state)
        outgoing: list[Message] = []
        for message in ready.messages:
            if message.to == APPEND_THREAD:
                self._append.put(message)
            elif message.to == APPLY_THREAD:
                self._applying.put(message)
            else:
                if message.snapshot is not None:
                    self._sent_snapshots.add(message.to, message.snapshot.index, trio.current_time())
                    _log.info("snapshot sent", member=f"{message.to:x}", index=message.snapshot.index)
                elif message.type in RESENT_ELECTION_MESSAGE_TYPES:
                    self._open_requests.sent(message)
                elif message.type is _HEARTBEAT_RESP and self.unapplied_entry_count > UNREPORTED_BACKLOG_ENTRIES_MAX:
                    message.index = self._applied + 1
                outgoing.append(message)
        if outgoing:
            self._send_to_peers(outgoing)

    def _send_to_peers(self, messages: list[Message]) -> None:
        self._transport.send(self.gate.filter_outgoing_messages(messages) if self.gate.is_engaged else messages)

    def _handle_role_change(self) -> None:
        """React if this node's Raft role, term or leader has changed: fail pending proposals if leadership was lost,
        log the change, and wake the waiting tasks.
        """
        raw = self._raw
        seen = (raw.role, raw.term, raw.leader_id)
        if seen == self._seen:
            return
        (old_role, old_term, old_leader), self._seen = self._seen, seen
        if old_role is Role.LEADER and seen[:2] != (old_role, old_term):
            self._give_up_leadership(
                ProposalLeadershipLostError(f"this node's leadership of Raft term {old_term} was lost")
            )
            self._sent_snapshots.clear()
        if seen[:2] != (old_role, old_term) and raw.role is Role.LEADER:
            self.peers.reset_commit_index_samples()
            self.handover.reset_voter_write_delays()
            _log.info("leader", term=raw.term)
        elif raw.leader_id != old_leader:
            known = self._foreseen or self._cluster
            leader = known.get(raw.leader_id)
            name = leader.name if leader is not None else f"{raw.leader_id:x}"
            if raw.leader_id:
                _log.info("following", leader=name, term=raw.term)
            else:
                _log.info("no leader", term=raw.term)
        self._progressed.notify_all_waiters()

    def _give_up_leadership(self, error: ProposalLeadershipLostError) -> None:
        # Clear the leader flag before failing the pending Raft proposals. A task that is woken by such a failure must
        # not still see this node as the leader.
        self.leadership.set(0)
        self._proposals.fail_all_pending(error)

    # --- called by the append task ---

    async def _install_snapshot(self, snapshot: Snapshot, write: Callable[[], Awaitable[None]]) -> None:
        cluster = await self._compaction.install(snapshot, write, applied=self._applied)
        self._applied = snapshot.index
        self._cluster = cluster
        self._activate_latest_membership()
        self._progressed.notify_all_waiters()

    def _route_raft_responses(self, responses: Sequence[Message]) -> None:
        outgoing: list[Message] = []
        for message in responses:
            if message.to == self.member_id:
                self._responses.append(message)
            elif self._should_send_response(message):
                outgoing.append(message)
        if outgoing:
            self._transport.send(outgoing)
        if self._responses:
            self._wake()

    def _should_send_response(self, response: Message) -> bool:
        if response.type is not MessageType.APP_RESP or response.reject:
            return True
        return self.peers.should_send_acknowledgement(response, self._raw.committed)

    # --- called by the apply task ---

    def _apply_committed_entries(self, entries: Sequence[Entry]) -> None:
        assert entries[0].index == self._applied + 1, (entries[0].index, self._applied)
        changes: list[tuple[int, ConfChange | ConfChangeV2]] = []
        members: dict[int, record_pb2.Members] = {}
        errors: dict[int, Exception] = {}
        cluster = self._cluster
        for entry in entries:
            if entry.type is EntryType.NORMAL:
                if entry.index == self._change_index:
                    errors[entry.index] = MembershipChangeInProgressError("the membership change had no effect")
                continue
            if entry.index <= cluster.index:
                # Skip this Raft membership change, because the current member list came from a snapshot that already
                # includes the change.
                members[entry.index] = cluster.to_record()
                continue
            change, cluster, refusal = apply_conf_change_entry(entry, cluster)
            if refusal is not None:
                # Ignoring an invalid membership change keeps the cluster consistent, because every node has the same
                # member list at this Raft index and rejects the change too.
                _log.warning("membership change refused", index=entry.index, reason=str(refusal))
                errors[entry.index] = refusal
            changes.append((entry.index, change))
            members[entry.index] = cluster.to_record()
        # Apply the entries to the state machine before updating the Raft configuration, because a membership change
        # must be in the database before it takes effect.
        self._machine.apply(CommittedEntryBatch(entries=entries, members=members))
        self._applied = entries[-1].index
        for index, change in changes:
            try:
                self._raw.apply_conf_change(change, index=index)
            except ConfChangeError as error:
                raise ConfChangeError(
                    f"the membership change in Raft log entry {index} does not fit the current members, "
                    f"or an earlier change is unfinished: {error}"
                ) from error
        if cluster is not self._cluster:
            self._cluster = cluster
            self._log.set_conf_state(cluster.index, to_raft_conf_state(cluster))
            self._activate_latest_membership()
        self._proposals.complete_applied_entries(entries, errors=errors)
        self._counts.apply += len(entries)
        self._record_applied_entries(self._applied, sum(len(entry.data) for entry in entries))
        raw = self._raw
        self._handle_role_change()
        if raw.role is Role.LEADER and entries[-1].term == raw.term:
            self.leadership.set(raw.term)

    def _record_applied_entries(self, index: int, size: int) -> None:
        self._applied = index
        self._log.note_applied(index)
        self._compaction.record_applied_index(index)
        self.peers.applied(index, size)
        self._progressed.notify_all_waiters()

    def _activate_latest_membership(self) -> None:
        cluster = self._cluster
        if self._foreseen is not None and self._foreseen.index > cluster.index:
            cluster = self._foreseen
        else:
            self._foreseen = None
        self._transport.set_cluster(cluster)
        if self.member_id in cluster.removed:
            self._stop_after_removal(0)

    # --- called by the transport (transport.TransportEvents) ---

    def receive(self, messages: Sequence[Message]) -> None:
        """Accept Raft messages from another member, and process them on the fast path or queue them for the main loop.
        Messages are dropped if that queue is full.
        """
        if self._idle_ticks_left:
            self._run_idle_ticks()
            for message in messages:
                if message.entries:
                    # The fast path does not wake the loop, but leaves work for the next tick.
                    self._idle_ticks_left = 0
                    self._rest.cancel()
        if messages and messages[0].from_ in self.senders.watched and self.senders.keeps(messages):
            return
        fast_path = None if self.gate.is_engaged else self._fast_path
        if messages[1:] and sum(1 for message in messages if message.entries) > 1:
            # Bypass the fast path, which syncs each Raft entry separately, if several append messages arrive together.
            # A lagging follower can then store them all with one disk sync.
            fast_path = None
        for message in messages:
            if message.type is _HEARTBEAT_RESP:
                self.peers.record_follower_apply_progress(message)
            elif self.intake.waiting or (
                not self._applying.is_idle and self.unapplied_entry_count > UNREPORTED_BACKLOG_ENTRIES_MAX
            ):
                fast_path = None
            if fast_path is not None and fast_path.receive(message):
                continue
            if not self.gate.should_process_message(message):
                continue
            if message.type is MessageType.SNAP and not self._compaction.can_install_snapshot(message):
                # Drop a Raft snapshot that this node cannot install. The leader gets no acknowledgement, and sends
                # another snapshot later.
                continue
            if self._inbox.put(message):
                self.peers.record_queued_message(message)
            self._wake()

    async def wait_room(self) -> None:
        """Wait while the queue of incoming Raft messages exceeds its size limit, so that the transport stops reading
        from peers.
        """
        await self._inbox.wait_for_free_space()

    def report_unreachable(self, member_id: int) -> None:
        """Record that the transport could not deliver a Raft append message to this member, so that the leader checks
        the member's log position before it sends more entries.
        """
        self._unreachable.add(member_id)
        self._wake()

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        """Record that the transport failed to send a Raft snapshot to a member. A report of success is ignored, because
        only the member's acknowledgement proves that the snapshot arrived.
        """
        if not ok:
            self._sent_snapshots.mark_snapshot_lost(member_id)
            self._wake()

    def removed_by_peer(self, member_id: int) -> None:
        """Stop the Raft driver, because the member `member_id` has reported that this node was removed from the
        cluster.
        """
        self._stop_after_removal(member_id)

    # --- proposing ---

    def propose_on_fast_path(self, data: bytes, settled: ProposalCallback) -> Proposal | None:
        """Propose a small Raft entry by sending and writing it directly in the calling task, which avoids task
        switches. Return None, with nothing changed, if that is not possible now; the caller must then use `propose`.
        """
        return None if self._fast_path is None else self._fast_path.propose(data, settled)

    def propose_without_waiting(self, data: bytes, *, settled: ProposalCallback | None = None) -> Proposal:
        """Append `data` to the Raft log as a new entry, and return a `Proposal` on which to await its commit.

        Raises NotLeaderError or EntryTooLargeError. Raises ProposalDroppedError if too much data is uncommitted, or if
        leadership is being transferred.
        """
        if len(data) > ENTRY_BYTES_MAX:
            raise EntryTooLargeError(
                f"a Raft entry of {len(data)} bytes is too large; at most {ENTRY_BYTES_MAX} bytes are possible"
            )
        self.check_leader()
        # Compute the Raft entry's CRC32 once here, so that the log write and the messages to all followers can
        # reuse it.
        checksum = crc32(data)
        try:
            index = self._raw.propose(data, checksum)
        except ProposalDroppedError:
            metrics.RAFT_PROPOSALS_DROPPED.inc()
            raise
        self._counts.propose += 1
        self._wake()
        return self._proposals.add(index=index, term=self._raw.term, settled=settled)

    async def propose(self, data: bytes, *, settled: ProposalCallback | None = None) -> Proposal:
        """Append `data` to the Raft log as a new entry, and return a `Proposal` on which to await its commit. Unlike
        `propose_without_waiting`, wait while too much data is uncommitted or leadership is being transferred.
        Raises KingbusError if the proposal is refused.
        """
        if self._proposals:
            await trio.lowlevel.checkpoint()
        else:
            await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            self.check_leader()
            if self._fits_uncommitted_limit(len(data)) and not self._raw.lead_transferee:
                return self.propose_without_waiting(data, settled=settled)
            await self._round_done.wait_for_notification()

    def _fits_uncommitted_limit(self, size: int) -> bool:
        held = self._raw.uncommitted_size
        return not held or not size or held + size <= self.settings.uncommitted_bytes_max

    # --- for membership changes and handovers (handover.RaftLeaderInterface) ---

    def check_leader(self) -> None:
        """Raise NotLeaderError unless this node is the Raft leader."""
        raw = self._raw
        if raw.role is not Role.LEADER or self._failure is not None or self._removed is not None:
            leader_id = raw.leader_id
            raise NotLeaderError(leader_id if leader_id != self.member_id else 0)

    def propose_change(self, change: ConfChangeV2) -> Proposal:
        """Append a membership change to the Raft log, and return its proposal. The caller must have checked that the
        change is allowed.
        """
        index = self._raw.propose_conf_change(change)
        self._change_index = index
        self._wake()
        return self._proposals.add(index=index, term=self._raw.term)

    def begin_transfer(self, member_id: int) -> None:
        """Start transferring Raft leadership to the given voter, without waiting for the result."""
        self._raw.transfer_leader(member_id)
        self._wake()

    async def wait_for_raft_progress(self) -> None:
        """Wait until this node's Raft role, term, known leader or applied index changes."""
        await self._progressed.wait_for_notification()

    def next_change(self) -> trio.Event:
        """Return an event that a tick sets once the role, the leader, or the committed or applied index has changed.

        The start and end of a snapshot's installation count too. Get the event before looking at the state.
        """
        return self._state_changed.next_notification_event()

    def recheck_disk_space(self) -> None:
        """Ask the task that writes the Raft log to check again whether the disk has enough free space."""
        self._append.recheck_disk_space()

    async def wait_for_next_iteration(self) -> None:
        """Wait until the Raft driver's loop has processed its inputs once more."""
        await self._round_done.wait_for_notification()

    # --- reading ---

    @property
    def cluster(self) -> Cluster:
        """The cluster's membership, as of the last Raft entry that this node has applied."""
        return self._cluster

    @property
    def applied(self) -> int:
        """The index of the last Raft log entry that this node has applied."""
        return self._applied

    @property
    def unapplied_entry_count(self) -> int:
        """The number of committed entries in this node's Raft log that are not applied yet."""
        return self._raw.committed - self._applied

    @property
    def known_commit(self) -> int:
        """The highest Raft index that this node knows to be committed in the cluster. On a lagging member, it may be
        beyond the end of the local log.
        """
        return max(self._raw.committed, self.gate.committed, self.lag.told)

    @property
    def is_to_be_cut(self) -> bool:
        """Whether the Raft log on disk still holds entries of purged binlog files, which are yet to be truncated."""
        return self._compaction.has_entries_of_purged_binlogs

    @property
    def uncommitted_bytes(self) -> int:
        """The size of the Raft entries that this leader has proposed and that are not committed yet."""
        return self._raw.uncommitted_size

    @property
    def running_write_seconds(self) -> float:
        """For how many seconds the current log write has been running; 0 if there is none."""
        return self._append.running_write_seconds

    @property
    def write_seconds(self) -> float:
        """The duration in seconds of the latest Raft log write, or its elapsed time if it is still running. 0 for a
        fast-path write that finished while the event loop waited for it.
        """
        return self._append.write_seconds

    async def wait_until_index_applied(self, index: int) -> None:
        """Wait until this node has applied the Raft log up to `index`."""
        while self._applied < index:
            await self._progressed.wait_for_notification()

    async def read_index(self) -> int:
        """Return the leader's commit index, confirmed by a majority (Raft's ReadIndex). Once this node has applied that
        index, its reads are linearizable.

        Raises NoLeaderError if no leader answers within two election timeouts.
        """
        return await self._reads.index()

    def status(self) -> NodeStatus:
        """Return this node's current Raft status, including its view of the peers."""
        raw = self._raw
        leads = raw.role is Role.LEADER
        peers = {}
        for member in self._cluster:
            if member.id == self.member_id:
                continue
            peers[member.id] = PeerStatus(
                progress=raw.progress(member.id) if leads else None,
                facts=self._transport.facts(member.id),
                stuck_seconds=self.peers.stuck_seconds(member.id) if leads else 0.0,
            )
        return NodeStatus(
            member_id=self.member_id,
            role=self.role,
            term=raw.term,
            leader_id=raw.leader_id,
            committed=raw.committed,
            applied=self._applied,
            first_index=self._log.first_index(),
            last_index=raw.last_index,
            peers=peers,
            catch_up=self._compaction.catch_up(self._applied),
        )

    @property
    def leader_id(self) -> int:
        """The id of the leader, or 0 if none is known. Cheaper than `status`."""
        return self._raw.leader_id

    @property
    def is_behind_known_membership(self) -> bool:
        """Whether this node has not yet applied the Raft log up to the membership that it received when it joined the
        cluster.

        If so, the node is still replaying old entries, and its state may be long outdated.
        """
        return self._foreseen is not None or self._applied < self._cluster.index

    @property
    def role(self) -> str:
        """This member's role: "leader", "follower", "candidate" or "learner"."""
        # A node that has just joined does not know from its Raft log yet whether it is a learner. Until the log catches
        # up, use the member list that the node received when it joined.
        own = self._foreseen.get(self.member_id) if self._foreseen is not None else None
        if self._raw.is_learner or (own is not None and own.learner):
            return "learner"
        match self._raw.role:
            case Role.LEADER:
                return "leader"
            case Role.FOLLOWER:
                return "follower"
            case _:
                return "candidate"

    def _watched_state(self) -> tuple[object, ...]:
        raw = self._raw
        indexes = raw.committed, self.gate.committed, self.lag.told, self._applied
        return raw.term, raw.role, raw.leader_id, indexes, raw.uncommitted_size, self._compaction.is_installing

    def _export_metrics(self) -> None:
        raw = self._raw
        metrics.RAFT_TERM.set(raw.term)
        metrics.RAFT_IS_LEADER.set(raw.role is Role.LEADER)
        metrics.RAFT_HAS_LEADER.set(bool(raw.leader_id))
        metrics.RAFT_COMMITTED_INDEX.set(raw.committed)
        metrics.RAFT_APPLIED_INDEX.set(self._applied)
        metrics.RAFT_UNCOMMITTED_BYTES.set(raw.uncommitted_size)
