"""Defines `RawNode`, the interface through which an application drives the Raft state machine.

The application calls `tick()` at a steady pace, `step()` for every message from another node, and `propose()` and the
other methods as needed. While `has_ready()` is true, it calls `ready()` and sends the returned messages.

With asynchronous storage writes, messages to APPEND_THREAD and APPLY_THREAD go to the application's two storage tasks,
which process them strictly in order. The append task installs the snapshot, appends the entries (replacing everything
from their first index on), and saves the term, vote and commit index. Once these are durable, it delivers the message's
responses, to `step()` or to other nodes. The apply task applies the entries, calls `apply_conf_change()` for each
membership change among them, and passes the responses to `step()`.

With synchronous writes, the application saves the snapshot, entries and state, sends the messages, applies the
committed entries, and then calls `advance()`.

If this node has been removed from the cluster, `step()` may refuse the node's response to itself with
StepPeerNotFoundError, which can be ignored.
"""

from collections.abc import Sequence

from kingbus.raft.config import RaftConfig
from kingbus.raft.errors import MalformedMessageError, RaftError, StepLocalMessageError, StepPeerNotFoundError
from kingbus.raft.fast_path import FastPathCore
from kingbus.raft.progress import Progress
from kingbus.raft.raft import VOTES, Raft
from kingbus.raft.ready import Ready, Role, SoftState
from kingbus.raft.status import BasicStatus, ProgressStatus, Status
from kingbus.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    LOCAL_MESSAGES,
    NONE,
    RESPONSE_MESSAGES,
    STORAGE_THREADS,
    ConfChange,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
    entries_size,
)

_EMPTY_PROGRESS_MAP: dict[int, ProgressStatus] = {}


class RawNode:
    """The interface to one node's Raft state machine, which has no threads, clocks or I/O of its own. The caller feeds
    in ticks, messages and proposals, and fetches from `ready()` the data to write, send and apply.
    """

    def __init__(self, config: RaftConfig) -> None:
        self._raft = Raft(config)
        self._async = config.async_storage_writes
        self._previous_soft_state = self._raft.soft_state
        self._previous_hard_state = self._raft.hard_state
        self._steps_on_advance: list[Message] = []
        self.steady = FastPathCore(self._raft)
        """A faster alternative to `step` and `ready` for the usual case in which one Raft log entry is replicated while
        the leader and the membership stay the same.
        """

    def bootstrap(self, peers: Sequence[tuple[int, bytes]]) -> None:
        """Initialize a new cluster's empty Raft log with one committed entry for each initial voter. `peers` has each
        voter's node id and the application data to store in its entry.

        Every initial member must call this with the same `peers`. Raises RaftError if the log already has entries.
        """
        raft = self._raft
        if not peers:
            raise RaftError("must provide at least one peer to bootstrap")
        if raft.log.last_index() != 0:
            raise RaftError("can't bootstrap a nonempty log")
        # Forget the Raft term, vote and commit index that were last handed to the caller, so that the first call of
        # `ready()` asks the caller to write them to disk.
        self._previous_hard_state = HardState()
        raft.become_follower(1, NONE)
        changes = [ConfChange(ConfChangeType.ADD_NODE, peer, context=context) for peer, context in peers]
        raft.log.append(
            [Entry(1, index, EntryType.CONF_CHANGE, change.encode()) for index, change in enumerate(changes, 1)]
        )
        raft.log.commit_to(len(changes))
        # Put the initial Raft voters into effect now, so that the first election can start before the caller has
        # applied their log entries. Applying those entries later changes nothing.
        for change in changes:
            raft.apply_conf_change(change.as_v2(), 0)

    def tick(self) -> None:
        """Advance Raft's election and heartbeat timers by one tick, and allow a failed read of committed log entries to
        be retried.
        """
        self._raft.log.is_unreadable = False
        self._raft.tick()

    def step(self, message: Message) -> None:
        """Process a Raft message from another node, or the response of a local task that has written or applied log
        entries.

        Raises StepLocalMessageError, StepPeerNotFoundError or MalformedMessageError for an invalid message, and
        ProposalDroppedError if a forwarded proposal is refused.
        """
        kind = message.type
        if message.from_ not in STORAGE_THREADS:
            if kind in LOCAL_MESSAGES:
                raise StepLocalMessageError
            if kind in RESPONSE_MESSAGES and message.from_ not in self._raft.progress:
                raise StepPeerNotFoundError
            if kind in VOTES and message.term == 0:
                raise MalformedMessageError(f"{kind} from {message.from_:x} has no term")
            if kind is MessageType.PROP and not message.entries:
                raise MalformedMessageError(f"{kind} from {message.from_:x} has no entries")
        self._raft.step(message)

    def campaign(self) -> None:
        """Make this node start a Raft election now, without waiting for its election timeout."""
        self._raft.step(Message(MessageType.HUP, from_=self._raft.id))

    def propose(self, data: bytes | Entry, checksum: int | None = None) -> int:
        """Propose a new Raft log entry. On the leader, return the entry's log index. On a follower, forward the
        proposal to the leader and return 0.

        If `data` is an Entry, its type, data and checksum are used. Raises ProposalDroppedError if the proposal is
        refused.
        """
        entry = data if isinstance(data, Entry) else Entry(0, 0, EntryType.NORMAL, data, checksum)
        return self._propose(entry, self._raft.id)

    def propose_conf_change(self, change: ConfChange | ConfChangeV2) -> int:
        """Propose a change of the Raft membership. Return the index of its log entry, or 0 if the proposal was
        forwarded to the leader.

        If the change is not allowed now, for example because another change is pending, the leader appends an empty
        entry instead. Raises ProposalDroppedError.
        """
        return self._propose(Entry(0, 0, change.entry_type, change.encode()), NONE)

    def _propose(self, entry: Entry, from_: int) -> int:
        leads = self._raft.role is Role.LEADER
        self._raft.step(Message(MessageType.PROP, from_=from_, entries=[entry]))
        return self._raft.log.last_index() if leads else 0

    def apply_conf_change(self, change: ConfChange | ConfChangeV2, *, index: int = 0) -> ConfState:
        """Put a committed Raft membership change into effect, and return the new voters and learners.

        `index` is the log index of the change; a change that the current membership already includes is ignored. Raises
        ConfChangeError if the change cannot be applied, which is possible only if it was proposed without validation.
        """
        return self._raft.apply_conf_change(change.as_v2(), index)

    def transfer_leader(self, transferee: int) -> None:
        """Start transferring the Raft leadership to the node `transferee`. The transfer is abandoned after one election
        timeout.
        """
        self._raft.step(Message(MessageType.TRANSFER_LEADER, from_=transferee))

    def forget_leader(self) -> None:
        """Make a Raft follower forget its leader, so that it can vote for a candidate immediately instead of waiting
        for the election timeout.
        """
        self._raft.step(Message(MessageType.FORGET_LEADER))

    def read_index(self, context: bytes) -> None:
        """Request the Raft log index that must be applied before a linearizable read. A later `Ready` contains the
        answer, as a `ReadState` with this `context`.

        No answer comes if there is no leader or the leader changes, so the caller must be prepared to ask again.
        """
        self._raft.step(Message(MessageType.READ_INDEX, context=context))

    def report_unreachable(self, peer: int) -> None:
        """Tell the Raft leader that a message to the node `peer` could not be sent, so that the leader stops streaming
        log entries to that node until it answers.
        """
        self._raft.step(Message(MessageType.UNREACHABLE, from_=peer))

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Tell the Raft leader whether a snapshot was delivered to the node `peer`. Call this for every snapshot sent,
        because replication to that node is paused in the meantime.
        """
        self._raft.step(Message(MessageType.SNAP_STATUS, from_=peer, reject=not ok))

    def has_ready(self) -> bool:
        """Return whether `ready()` would return any work for the caller: Raft state or log entries to write, messages
        to send, or committed entries to apply.
        """
        raft = self._raft
        unstable = raft.log.unstable
        return bool(
            raft.messages
            or raft.messages_after_append
            or unstable.has_next_entries
            or raft.log.has_next_committed(allow_unstable=not self._async)
            or self._get_changed_hard_state() is not None
            or unstable.next_snapshot() is not None
            or raft.read_states
            or self._get_changed_soft_state() is not None
        )

    def _get_changed_soft_state(self) -> SoftState | None:
        raft, previous = self._raft, self._previous_soft_state
        if raft.leader_id == previous.leader_id and raft.role is previous.role:
            return None
        return raft.soft_state

    def _get_changed_hard_state(self) -> HardState | None:
        raft, previous = self._raft, self._previous_hard_state
        if raft.log.committed == previous.commit and raft.term == previous.term and raft.vote == previous.vote:
            return None
        return raft.hard_state

    def ready(self) -> Ready:
        """Return the Raft state and log entries that the caller must now write, the messages to send, and the committed
        entries to apply. Later calls do not return the same work again.
        """
        raft, log = self._raft, self._raft.log
        assert not self._steps_on_advance, "two Readys without advance() between them"
        soft_state = self._get_changed_soft_state()
        hard_state = self._get_changed_hard_state()
        ready = Ready(
            soft_state=soft_state,
            hard_state=hard_state,
            read_states=raft.read_states,
            entries=log.unstable.next_entries(),
            snapshot=log.unstable.next_snapshot(),
            committed_entries=log.next_committed(allow_unstable=not self._async),
            messages=raft.messages,
        )
        ready.must_sync = bool(ready.entries) or (
            hard_state is not None
            and (hard_state.term != self._previous_hard_state.term or hard_state.vote != self._previous_hard_state.vote)
        )
        if self._async:
            self._add_storage_messages(ready)
        else:
            self._defer_messages_until_advance(ready)
        if soft_state is not None:
            self._previous_soft_state = soft_state
        if hard_state is not None:
            self._previous_hard_state = hard_state
        raft.messages, raft.messages_after_append, raft.read_states = [], [], []
        log.unstable.accept_in_progress()
        if ready.committed_entries:
            log.accept_applying(
                ready.committed_entries[-1].index, entries_size(ready.committed_entries), allow_unstable=not self._async
            )
        return ready

    def _defer_messages_until_advance(self, ready: Ready) -> None:
        raft = self._raft
        for message in raft.messages_after_append:
            if message.to == raft.id:
                self._steps_on_advance.append(message)
            else:
                ready.messages.append(message)
        if raft.log.unstable.entries or ready.snapshot is not None:
            self._steps_on_advance.append(self._build_storage_append_response(ready.snapshot))
        if ready.committed_entries:
            self._steps_on_advance.append(self._build_storage_apply_response(ready.committed_entries))

    def _add_storage_messages(self, ready: Ready) -> None:
        raft = self._raft
        # Ask the storage task for a write if there are new log entries, a snapshot, a changed term, vote or commit
        # index, or messages that must wait for earlier writes. A new commit index alone needs no fsync.
        if ready.entries or ready.hard_state is not None or ready.snapshot is not None or raft.messages_after_append:
            hard_state = ready.hard_state or HardState()
            responses = raft.messages_after_append
            if raft.log.unstable.entries or ready.snapshot is not None:
                responses.append(self._build_storage_append_response(ready.snapshot))
            ready.messages.append(
                Message(
                    MessageType.STORAGE_APPEND,
                    to=APPEND_THREAD,
                    from_=raft.id,
                    term=hard_state.term,
                    vote=hard_state.vote,
                    commit=hard_state.commit,
                    entries=ready.entries,
                    snapshot=ready.snapshot,
                    responses=responses,
                )
            )
        if ready.committed_entries:
            ready.messages.append(
                Message(
                    MessageType.STORAGE_APPLY,
                    to=APPLY_THREAD,
                    from_=raft.id,
                    entries=ready.committed_entries,
                    responses=[self._build_storage_apply_response(ready.committed_entries)],
                )
            )

    def _build_storage_append_response(self, snapshot: Snapshot | None) -> Message:
        """Build the message with which the storage task will tell Raft up to which log entry a write has reached the
        disk.

        The message carries the current term, and Raft ignores it if the term has risen by then, because a new leader
        may have replaced the entries (and a later leader may even have restored them). Nothing is lost that way: each
        later write reports on all entries that are not yet known to be on disk.
        """
        raft = self._raft
        response = Message(
            MessageType.STORAGE_APPEND_RESP, to=raft.id, from_=APPEND_THREAD, term=raft.term, snapshot=snapshot
        )
        if raft.log.unstable.entries:
            response.log_term, response.index = raft.log.last_entry_id()
        return response

    def _build_storage_apply_response(self, entries: list[Entry]) -> Message:
        return Message(MessageType.STORAGE_APPLY_RESP, to=self._raft.id, from_=APPLY_THREAD, entries=entries)

    def advance(self) -> None:
        """Tell Raft that the caller has finished the writes, messages and committed entries from the last call of
        `ready()`. Use this only with synchronous storage writes.
        """
        assert not self._async, "advance() is not for asynchronous storage writes"
        steps, self._steps_on_advance = self._steps_on_advance, []
        for message in steps:
            self._raft.step(message)

    def status(self) -> Status:
        """Return a copy of this node's Raft status, including the membership and, on the leader, the replication
        progress of each member.
        """
        raft = self._raft
        basic = self.basic_status()
        progress = _EMPTY_PROGRESS_MAP
        if raft.role is Role.LEADER:
            progress = {peer: _build_progress_status(seen) for peer, seen in raft.progress.items()}
        return Status(
            id=basic.id,
            leader_id=basic.leader_id,
            role=basic.role,
            is_learner=basic.is_learner,
            hard_state=basic.hard_state,
            applied=basic.applied,
            last_index=basic.last_index,
            lead_transferee=basic.lead_transferee,
            conf_state=raft.configuration.conf_state,
            progress=progress,
        )

    def basic_status(self) -> BasicStatus:
        """Return this node's Raft role, leader, term and log indexes. This is cheaper than `status`, which adds the
        membership and each member's replication progress.
        """
        raft = self._raft
        return BasicStatus(
            id=raft.id,
            leader_id=raft.leader_id,
            role=raft.role,
            is_learner=raft.is_learner,
            hard_state=raft.hard_state,
            applied=raft.log.applied,
            last_index=raft.log.last_index(),
            lead_transferee=raft.lead_transferee,
        )

    def progress(self, peer: int) -> ProgressStatus | None:
        """Return how far the Raft log is replicated to the node `peer`, or None if that node is not a member. The
        result is meaningful only while this node is the leader.
        """
        progress = self._raft.progress.get(peer)
        return None if progress is None else _build_progress_status(progress)

    @property
    def id(self) -> int:
        """This node's id in the Raft cluster."""
        return self._raft.id

    @property
    def term(self) -> int:
        """This node's current Raft term, which increases with each election."""
        return self._raft.term

    @property
    def election_elapsed(self) -> int:
        """The ticks since the election timer was last reset, as by a message from the leader."""
        return self._raft.election_elapsed

    @property
    def leader_id(self) -> int:
        """The id of the Raft leader as far as this node knows, or 0 if no leader is known."""
        return self._raft.leader_id

    @property
    def role(self) -> Role:
        """This node's Raft role: follower, pre-candidate, candidate or leader."""
        return self._raft.role

    @property
    def is_learner(self) -> bool:
        """Whether this node is a Raft learner, which receives the log but does not count towards any majority."""
        return self._raft.is_learner

    @property
    def committed(self) -> int:
        """The highest Raft log index that this node knows to be committed, that is, stored by a majority."""
        return self._raft.log.committed

    @property
    def applied(self) -> int:
        """The highest Raft log index that the caller has reported as applied."""
        return self._raft.log.applied

    @property
    def last_index(self) -> int:
        """The index of the last Raft log entry, including entries that are not yet on disk."""
        return self._raft.log.last_index()

    @property
    def uncommitted_size(self) -> int:
        """The total data bytes of the Raft log entries that this leader has proposed and that are not yet applied."""
        return self._raft.uncommitted_size

    @property
    def may_have_pending_change(self) -> bool:
        """Whether an earlier Raft membership change, by this or a previous leader, may still be unapplied. While this
        is true, the leader appends an empty entry in place of any newly proposed membership change.
        """
        return self._raft.pending_conf_index > self._raft.log.applied

    @property
    def lead_transferee(self) -> int:
        """The id of the node to which this Raft leader is handing over the leadership, or 0 if no transfer is in
        progress.
        """
        return self._raft.lead_transferee

    @property
    def conf_state(self) -> ConfState:
        """The current Raft membership: the ids of the voters and learners."""
        return self._raft.configuration.conf_state

    @property
    def conf_index(self) -> int:
        """The index of the Raft log entry that produced the current set of voters and learners."""
        return self._raft.conf_index


def _build_progress_status(progress: Progress) -> ProgressStatus:
    return ProgressStatus(
        match=progress.match,
        next=progress.next,
        state=str(progress.state),
        is_learner=progress.is_learner,
        is_paused=progress.is_paused,
        recent_active=progress.recent_active,
        pending_snapshot=progress.pending_snapshot,
        inflight_messages=progress.inflights.count,
        inflight_bytes=progress.inflights.bytes,
    )
