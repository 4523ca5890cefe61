"""Implements the Raft algorithm for one node: how a clock tick or a message changes the node's state.

Nothing here waits, reads a clock or communicates: messages to send are collected in two lists. Those in
`messages_after_append` are promises (a vote, an acknowledged entry), which may be sent only when all earlier writes are
on disk. The others may be sent immediately.

The code follows "In Search of an Understandable Consensus Algorithm" (the paper) and "Consensus: Bridging Theory and
Practice" (the thesis), with the extensions of etcd's Raft: pre-vote and check-quorum with a lease, flow control in
messages and bytes, and joint configurations that become active when they are applied. Log lines use etcd's notation
(hexadecimal ids), and most have etcd's text.

The code differs from etcd's where that is safer. A single voter, too, answers reads only after the first commit of its
term. A leader that was removed asks the voters even if there is only one. A change that could not be applied is not
proposed, and a refused proposal leaves no pending change. Waiting reads end with the leadership. A configuration may be
newer than the snapshot that contains it (see `Snapshot`). A message that contradicts itself is refused with an error. A
candidate leads only when its own vote is durable. A member that cannot campaign always tells a leader of its own higher
term.
"""

from collections.abc import Callable
from dataclasses import replace

from kingbus.raft import confchange
from kingbus.raft.config import RaftConfig, ReadOnlyOption
from kingbus.raft.describe import describe_conf_change
from kingbus.raft.errors import (
    CompactedError,
    ConfChangeError,
    DecodeError,
    MalformedMessageError,
    ProposalDroppedError,
    SnapshotTemporarilyUnavailableError,
    UnavailableError,
    UnreadableError,
)
from kingbus.raft.inflights import Inflights
from kingbus.raft.log import RaftLog
from kingbus.raft.progress import Progress, ProgressState
from kingbus.raft.quorum import VoteResult
from kingbus.raft.read_only import PENDING_MAX, PendingRead, ReadOnly
from kingbus.raft.ready import ReadState, Role, SoftState
from kingbus.raft.types import (
    NONE,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
    decode_conf_change,
    entries_size,
    payloads_size,
)

CAMPAIGN_TRANSFER = b"CampaignTransfer"
"""The `context` of a Raft vote request that results from a deliberate leadership transfer. Voters consider such a
request even while they still hear from the current leader.
"""

_VOTE_REQUEST_TYPES = frozenset((MessageType.VOTE, MessageType.PRE_VOTE))
VOTES = _VOTE_REQUEST_TYPES | {MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP}
"""The Raft message types of elections: vote and pre-vote requests, and their responses. Their `term` is that of the
election, which for a pre-vote is higher than the sender's current term.
"""
_TYPES_SENT_AFTER_DISK_SYNC = frozenset((MessageType.APP_RESP, MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP))
_LEADER_MESSAGE_TYPES = frozenset((MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP))
_TERMLESS_MESSAGE_TYPES = frozenset((MessageType.PROP, MessageType.READ_INDEX))
_VOTE_RESPONSE_TYPES = {MessageType.VOTE: MessageType.VOTE_RESP, MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESP}
_MessageHandler = Callable[[Message], None]


class Raft:
    """The Raft state machine of one node: its role, term, log and view of the other members. Code outside this package
    uses it through `RawNode`.
    """

    def __init__(self, config: RaftConfig) -> None:
        hard_state, conf_state = config.storage.initial_state()
        self.config = config
        self.id = config.id
        self.logger = config.logger
        self.log = RaftLog(config.storage, config.logger, max_applying_size=config.max_committed_size_per_ready)
        self.term = 0
        self.vote = NONE
        self.leader_id = NONE
        self.role = Role.FOLLOWER
        self.is_learner = False
        self.configuration = confchange.Configuration()
        self.progress: dict[int, Progress] = {}
        """How far the Raft log is replicated to each member, by node id. The keys are in ascending order, so messages
        to the members are always sent in the same order.
        """
        self.votes: dict[int, bool] = {}
        self.lead_transferee = NONE
        self.pending_conf_index = 0
        """The Raft log index of the latest membership change that may not be applied yet. The leader accepts no new
        membership change until it has applied this index.
        """
        self.conf_index = 0
        """The index of the Raft log entry that produced the current set of voters and learners."""
        self.uncommitted_size = 0
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.randomized_election_timeout = config.election_tick
        self.messages: list[Message] = []
        self.messages_after_append: list[Message] = []
        self.read_states: list[ReadState] = []
        self.read_only = ReadOnly()
        self.reads_before_commit: list[Message] = []
        """The linearizable read requests that wait until this new Raft leader has committed an entry of its own term,
        because its commit index may be outdated until then.
        """
        self._handlers = self._build_message_handler_table()

        self.switch_to_configuration(*self._restore_configuration(conf_state, self.log.last_index()))
        if not hard_state.is_empty:
            assert self.log.committed <= hard_state.commit <= self.log.last_index(), (
                f"hard state commit {hard_state.commit} is not in the log, which has "
                f"{self.log.committed} to {self.log.last_index()}"
            )
            self.log.commit_to(hard_state.commit)
            self.term = hard_state.term
            self.vote = hard_state.vote
        if config.applied > 0:
            self.log.applied_to(config.applied, 0)
        self.conf_index = max(config.conf_index, self.log.applied)
        self.become_follower(self.term, NONE)
        last_term, last_index = self.log.last_entry_id()
        self.logger.info(
            "newRaft %x [peers: [%s], term: %d, commit: %d, applied: %d, lastindex: %d, lastterm: %d]",
            self.id,
            ",".join(f"{voter:x}" for voter in sorted(self.configuration.voters.ids)),
            self.term,
            self.log.committed,
            self.log.applied,
            last_index,
            last_term,
        )

    @property
    def hard_state(self) -> HardState:
        """This node's Raft term, vote and commit index, which must be written to disk to survive a restart."""
        return HardState(self.term, self.vote, self.log.committed)

    @property
    def soft_state(self) -> SoftState:
        """The id of the known Raft leader and this node's Raft role. Neither is written to disk."""
        return SoftState(self.leader_id, self.role)

    @property
    def is_promotable(self) -> bool:
        """Whether this node may start a Raft election: it must be a voter, and must not be installing a snapshot."""
        own = self.progress.get(self.id)
        return own is not None and not own.is_learner and self.log.unstable.snapshot is None

    def _queue_message(self, message: Message) -> None:
        """Queue a Raft message for the caller to send, after filling in this node's id and current term. Election
        messages keep the term that they have, and forwarded proposals and read requests get no term.
        """
        if message.from_ == NONE:
            message.from_ = self.id
        kind = message.type
        if kind in VOTES:
            # The caller must set the term of an election message, because a pre-vote concerns a later term than this
            # node's current term.
            assert message.term != 0, f"term must be set when sending {kind}"
        else:
            assert message.term == 0, f"term must not be set when sending {kind}"
            if kind not in _TERMLESS_MESSAGE_TYPES:
                message.term = self.term
        if kind in _TYPES_SENT_AFTER_DISK_SYNC:
            self.messages_after_append.append(message)
        else:
            assert message.to != self.id, f"{kind} to itself"
            self.messages.append(message)

    def _forward_to_leader(self, message: Message) -> None:
        self._queue_message(replace(message, to=self.leader_id, term=0))

    def send_append(self, to: int) -> None:
        """Send the member `to` the next Raft log entries that it lacks. The message is sent even if there are no new
        entries, because it also carries the commit index.
        """
        self.maybe_send_append(to, send_if_empty=True)

    def maybe_send_append(self, to: int, *, send_if_empty: bool) -> bool:
        """Send the member `to` the next Raft log entries that it lacks, or a snapshot if those entries were compacted
        away. Return False if nothing was sent, for example because the leader must first wait for that member's answer.
        """
        progress = self.progress[to]
        if progress.is_paused:
            return False
        previous = progress.next - 1
        max_size, max_count = self.config.max_size_per_msg, self.config.max_entries_per_msg
        try:
            previous_term = self.log.term(previous)
            # Include no log entries if too many messages to this follower are unacknowledged. An empty message is still
            # useful: if all earlier messages were lost, the follower rejects it, and the leader then resends the
            # missing entries.
            if progress.state is not ProgressState.REPLICATE or not progress.inflights.is_full:
                entries = self.log.entries(progress.next, max_size, max_count)
            else:
                entries = []
        except CompactedError, UnavailableError:
            return self._maybe_send_snapshot(to, progress)
        except UnreadableError:
            # The entries for this peer cannot be read from storage at the moment, so send nothing. The read is retried
            # when the peer answers the next heartbeat.
            return False
        if not entries and not send_if_empty:
            return False
        self._queue_message(
            Message(
                MessageType.APP, to, index=previous, log_term=previous_term, entries=entries, commit=self.log.committed
            )
        )
        # For flow control, count a message that has the maximum number of entries as a message of the maximum size.
        # This limits how many tiny entries are sent to one peer at once.
        size = max_size if len(entries) == max_count else 0
        progress.note_sent_entries(len(entries), max(size, payloads_size(entries)))
        progress.note_sent_commit(self.log.committed)
        return True

    def _maybe_send_snapshot(self, to: int, progress: Progress) -> bool:
        if not progress.recent_active:
            self.logger.debug("ignore sending snapshot to %x since it is not recently active", to)
            return False
        try:
            snapshot = self.log.snapshot()
        except SnapshotTemporarilyUnavailableError:
            self.logger.debug(
                "%x failed to send snapshot to %x because snapshot is temporarily unavailable", self.id, to
            )
            return False
        assert not snapshot.is_empty, "the storage needs a snapshot for what it compacted"
        self.logger.debug(
            "%x [firstindex: %d, commit: %d] sent snapshot[index: %d, term: %d] to %x [%s]",
            self.id,
            self.log.first_index(),
            self.log.committed,
            snapshot.index,
            snapshot.term,
            to,
            progress,
        )
        progress.become_snapshot(snapshot.index)
        self.logger.debug("%x paused sending replication messages to %x [%s]", self.id, to, progress)
        self._queue_message(Message(MessageType.SNAP, to, snapshot=snapshot))
        return True

    def broadcast_append(self) -> None:
        """Send every other member the Raft log entries that it still lacks, together with the current commit index."""
        for peer in self.progress:
            if peer != self.id:
                self.send_append(peer)

    def broadcast_heartbeat(self) -> None:
        """Send the leader's heartbeat to every other member. The responses also confirm the leadership for any
        linearizable reads that are waiting.
        """
        context = self.read_only.heartbeat_context
        for peer, progress in self.progress.items():
            if peer == self.id:
                continue
            # Cap the commit index at the last entry that this follower has acknowledged. Its later entries may differ
            # from the leader's, and must not be committed.
            commit = min(progress.match, self.log.committed)
            self._queue_message(Message(MessageType.HEARTBEAT, peer, commit=commit, context=context))
            progress.note_sent_commit(commit)

    def _send_timeout_now(self, to: int) -> None:
        self._queue_message(Message(MessageType.TIMEOUT_NOW, to))

    def _reset_for_term(self, term: int) -> None:
        assert term >= self.term, f"term would fall from {self.term} to {term}"
        if term != self.term:
            self.term = term
            self.vote = NONE
        self.leader_id = NONE
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.randomized_election_timeout = self.config.election_tick + self.config.random.randrange(
            self.config.election_tick
        )
        self.lead_transferee = NONE
        self.votes = {}
        self.pending_conf_index = 0
        self.uncommitted_size = 0
        self.read_only = ReadOnly()
        self.reads_before_commit = []
        last_index = self.log.last_index()
        for peer, progress in self.progress.items():
            self.progress[peer] = Progress(
                match=last_index if peer == self.id else 0,
                next=last_index + 1,
                inflights=Inflights(self.config.max_inflight_msgs, self.config.max_inflight_bytes),
                is_learner=progress.is_learner,
            )

    def become_follower(self, term: int, leader_id: int) -> None:
        """Make this node a Raft follower of the node `leader_id` in `term`. A `leader_id` of 0 means that the leader is
        unknown.
        """
        self._reset_for_term(term)
        self.leader_id = leader_id
        self.role = Role.FOLLOWER
        self.logger.info("%x became follower at term %d", self.id, self.term)

    def _become_candidate(self) -> None:
        assert self.role is not Role.LEADER, "a leader does not campaign"
        self._reset_for_term(self.term + 1)
        self._cast_vote(self.id)
        self.role = Role.CANDIDATE
        self.logger.info("%x became candidate at term %d", self.id, self.term)

    def _become_pre_candidate(self) -> None:
        assert self.role is not Role.LEADER, "a leader does not campaign"
        # Do not raise the Raft term or change the vote, because a pre-vote only asks the other voters whether this node
        # could win an election.
        self.votes = {}
        self.leader_id = NONE
        self.role = Role.PRE_CANDIDATE
        self.logger.info("%x became pre-candidate at term %d", self.id, self.term)

    def _become_leader(self) -> None:
        assert self.role is not Role.FOLLOWER, "a follower becomes candidate first"
        self._reset_for_term(self.term)
        self.leader_id = self.id
        self.role = Role.LEADER
        own = self.progress[self.id]
        own.become_replicate()
        own.recent_active = True
        # The new leader's log may hold an unapplied membership change, so refuse further membership changes until all
        # existing entries are applied. That is cheaper than searching the log for such a change.
        self.pending_conf_index = self.log.last_index()
        # A new leader appends an empty log entry, because entries of older terms can be committed only together with an
        # entry of the leader's own term (Raft paper, 5.4.2).
        appended = self._append_proposal([Entry(0, 0)])
        assert appended, "the empty entry of a new leader is never refused"
        self.logger.info("%x became leader at term %d", self.id, self.term)

    def _cast_vote(self, candidate: int) -> None:
        assert self.vote in {NONE, candidate}, (
            f"vote in term {self.term} is given to {self.vote:x}, not to be given to {candidate:x}"
        )
        self.vote = candidate

    def tick(self) -> None:
        """Advance the Raft timers by one clock tick, which may make a leader send heartbeats or another node start an
        election.
        """
        if self.role is Role.LEADER:
            self._tick_heartbeat()
        else:
            self._tick_election()

    def _tick_election(self) -> None:
        self.election_elapsed += 1
        if self.is_promotable and self.election_elapsed >= self.randomized_election_timeout:
            self.election_elapsed = 0
            self.step(Message(MessageType.HUP, from_=self.id))

    def _tick_heartbeat(self) -> None:
        self.heartbeat_elapsed += 1
        self.election_elapsed += 1
        if self.election_elapsed >= self.config.election_tick:
            self.election_elapsed = 0
            if self.config.check_quorum:
                self.step(Message(MessageType.CHECK_QUORUM, from_=self.id))
            # Abandon any leadership transfer, because it has not succeeded within an election timeout.
            self.lead_transferee = NONE
        if self.role is Role.LEADER and self.heartbeat_elapsed >= self.config.heartbeat_tick:
            self.heartbeat_elapsed = 0
            self.step(Message(MessageType.BEAT, from_=self.id))

    def step(self, message: Message) -> None:
        """Process one Raft message from a peer, a local timer or a storage task. The message's term is checked first,
        and then the handler for its type and this node's role runs.

        Raises ProposalDroppedError and MalformedMessageError.
        """
        if message.term > self.term:
            if not self._handle_higher_term(message):
                return
        elif 0 < message.term < self.term:
            self._answer_stale_term_message(message)
            return
        kind = message.type
        if kind in _VOTE_REQUEST_TYPES:
            self._handle_vote_request(message)
        elif kind is MessageType.HUP:
            self._start_election_if_allowed(pre_vote=self.config.pre_vote)
        elif kind is MessageType.STORAGE_APPEND_RESP:
            if message.index != 0:
                self.log.unstable.stable_to(message.log_term, message.index)
            if message.snapshot is not None:
                self._record_applied_snapshot(message.snapshot)
        elif kind is MessageType.STORAGE_APPLY_RESP:
            if message.entries:
                self._record_applied_index(message.entries[-1].index, entries_size(message.entries))
                self._reduce_uncommitted_size(payloads_size(message.entries))
        else:
            handler = self._handlers[self.role].get(kind)
            if handler is not None:
                handler(message)

    def _handle_higher_term(self, message: Message) -> bool:
        """Handle a Raft message whose term is higher than this node's, usually by becoming a follower in that term.
        Return False if the message must be ignored, which applies to a vote request while the current leader is still
        heard from.
        """
        kind = message.type
        if kind in _VOTE_REQUEST_TYPES:
            forced = message.context == CAMPAIGN_TRANSFER
            in_lease = (
                self.config.check_quorum
                and self.leader_id != NONE
                and self.election_elapsed < self.config.election_tick
            )
            if in_lease and not forced:
                # Ignore the vote request while this node still hears from a leader, so that a partitioned member cannot
                # depose a working leader (Raft thesis, 4.2.3).
                last_term, last_index = self.log.last_entry_id()
                self.logger.info(
                    "%x [logterm: %d, index: %d, vote: %x] ignored %s from %x [logterm: %d, index: %d] at term %d: "
                    "lease is not expired (remaining ticks: %d)",
                    self.id,
                    last_term,
                    last_index,
                    self.vote,
                    kind,
                    message.from_,
                    message.log_term,
                    message.index,
                    self.term,
                    self.config.election_tick - self.election_elapsed,
                )
                return False
        if kind is MessageType.PRE_VOTE:
            return True  # Keep the current term: a pre-vote only asks about a future term.
        if kind is MessageType.PRE_VOTE_RESP and not message.reject:
            return True  # Keep the current term until a majority has granted the pre-vote.
        self.logger.info(
            "%x [term: %d] received a %s message with higher term from %x [term: %d]",
            self.id,
            self.term,
            kind,
            message.from_,
            message.term,
        )
        leader_id = message.from_ if kind in _LEADER_MESSAGE_TYPES else NONE
        self.become_follower(message.term, leader_id)
        return True

    def _answer_stale_term_message(self, message: Message) -> None:
        kind = message.type
        campaign_spreads_term = self.is_promotable and not (self.config.check_quorum or self.config.pre_vote)
        if kind in {MessageType.HEARTBEAT, MessageType.APP} and not campaign_spreads_term:
            # The sender is a leader of an older term. Reply with this node's higher term, so that the sender steps
            # down. Otherwise this node would ignore that leader for ever: with pre-vote or leader leases, or if it may
            # not campaign, no election would reveal its term.
            self._queue_message(Message(MessageType.APP_RESP, message.from_))
        elif kind is MessageType.PRE_VOTE:
            # Reject a pre-vote for an older term with a reply that carries the current term. Otherwise two members with
            # different terms could each wait for the other's vote for ever.
            self._log_vote_decision("rejected", message)
            self._queue_message(Message(MessageType.PRE_VOTE_RESP, message.from_, term=self.term, reject=True))
        elif kind is MessageType.STORAGE_APPEND_RESP:
            if message.index != 0:
                # Ignore a completed disk write from an earlier term, because a new leader may have replaced those
                # entries since; a later write reports again. A written snapshot is still accepted below, because
                # snapshots contain only committed entries.
                self.logger.info(
                    "%x [term: %d] ignored entry appends from a %s message with lower term [term: %d]",
                    self.id,
                    self.term,
                    kind,
                    message.term,
                )
            if message.snapshot is not None:
                self._record_applied_snapshot(message.snapshot)
        else:
            self.logger.info(
                "%x [term: %d] ignored a %s message with lower term from %x [term: %d]",
                self.id,
                self.term,
                kind,
                message.from_,
                message.term,
            )

    def _start_election_if_allowed(self, *, pre_vote: bool, transfer: bool = False) -> None:
        if self.role is Role.LEADER:
            self.logger.debug("%x ignoring MsgHup because already leader", self.id)
            return
        if not self.is_promotable:
            self.logger.warning("%x is unpromotable and can not campaign", self.id)
            return
        if self.log.has_unapplied_conf_change():
            self.logger.warning(
                "%x cannot campaign at term %d since there are still pending configuration changes to apply",
                self.id,
                self.term,
            )
            return
        self.logger.info("%x is starting a new election at term %d", self.id, self.term)
        self._campaign(pre_vote=pre_vote, transfer=transfer)

    def _campaign(self, *, pre_vote: bool, transfer: bool = False) -> None:
        if pre_vote:
            self._become_pre_candidate()
            kind, term = MessageType.PRE_VOTE, self.term + 1
        else:
            self._become_candidate()
            kind, term = MessageType.VOTE, self.term
        last_term, last_index = self.log.last_entry_id()
        for voter in sorted(self.configuration.voters.ids):
            if voter == self.id:
                # The candidate sends its own vote to itself as a response message, which is delivered only after the
                # vote has been written to disk.
                self._queue_message(Message(_VOTE_RESPONSE_TYPES[kind], voter, term=term))
                continue
            self.logger.info(
                "%x [logterm: %d, index: %d] sent %s request to %x at term %d",
                self.id,
                last_term,
                last_index,
                kind,
                voter,
                self.term,
            )
            self._queue_message(
                Message(
                    kind,
                    voter,
                    term=term,
                    index=last_index,
                    log_term=last_term,
                    context=CAMPAIGN_TRANSFER if transfer else b"",
                )
            )

    def _handle_vote_request(self, message: Message) -> None:
        kind = message.type
        may_vote = (
            self.vote == message.from_  # The candidate may have missed the first answer.
            or (self.vote == NONE and self.leader_id == NONE)
            or (kind is MessageType.PRE_VOTE and message.term > self.term)
        )
        if may_vote and self.log.is_up_to_date(message.log_term, message.index):
            # Grant the vote even if this node is a learner: a committed membership change that it has not applied yet
            # may have made it a voter.
            self._log_vote_decision("cast", message)
            # Grant the vote with the request's term instead of this node's term, because a Raft pre-vote request
            # concerns a future term.
            self._queue_message(Message(_VOTE_RESPONSE_TYPES[kind], message.from_, term=message.term))
            if kind is MessageType.VOTE:
                self.election_elapsed = 0
                self._cast_vote(message.from_)
        else:
            self._log_vote_decision("rejected", message)
            self._queue_message(Message(_VOTE_RESPONSE_TYPES[kind], message.from_, term=self.term, reject=True))

    def _log_vote_decision(self, verb: str, message: Message) -> None:
        last_term, last_index = self.log.last_entry_id()
        self.logger.info(
            "%x [logterm: %d, index: %d, vote: %x] %s %s %s %x [logterm: %d, index: %d] at term %d",
            self.id,
            last_term,
            last_index,
            self.vote,
            verb,
            message.type,
            "for" if verb == "cast" else "from",
            message.from_,
            message.log_term,
            message.index,
            self.term,
        )

    def _count_votes(self) -> tuple[int, int, VoteResult]:
        """Count the votes in this node's Raft election, ignoring learners and non-members. Return the number of granted
        votes, the number of rejections, and whether the election is won, lost or undecided.
        """
        voters = [
            granted
            for voter, granted in self.votes.items()
            if voter in self.progress and not self.progress[voter].is_learner
        ]
        granted = sum(voters)
        return granted, len(voters) - granted, self.configuration.voters.vote_result(self.votes)

    def _handle_vote_response(self, message: Message) -> None:
        pre_vote = self.role is Role.PRE_CANDIDATE
        if pre_vote != (message.type is MessageType.PRE_VOTE_RESP):
            # Ignore a vote response during a pre-vote, and a pre-vote response during a real election.
            return
        self.logger.info(
            "%x received %s%s from %x at term %d",
            self.id,
            message.type,
            " rejection" if message.reject else "",
            message.from_,
            self.term,
        )
        self.votes.setdefault(message.from_, not message.reject)
        granted, rejected, result = self._count_votes()
        self.logger.info("%x has received %d %s votes and %d vote rejections", self.id, granted, message.type, rejected)
        if result is VoteResult.WON:
            if pre_vote:
                self._campaign(pre_vote=False)
            elif self.id in self.votes:
                # Take the leadership only after this node's own vote has been written to disk. Otherwise it could
                # crash, win the same term again, and propose different entries with the same term and index.
                self._become_leader()
                self.broadcast_append()
        elif result is VoteResult.LOST:
            # The election is lost, so become a follower again. Use this node's term and not the message's, because a
            # Raft pre-vote concerns a future term that has not begun.
            self.become_follower(self.term, NONE)

    def _handle_leader_append(self, message: Message) -> None:
        self._accept_sender_as_leader(message)
        self._handle_append(message)

    def _handle_leader_heartbeat(self, message: Message) -> None:
        self._accept_sender_as_leader(message)
        self.log.commit_to(message.commit)
        self._queue_message(Message(MessageType.HEARTBEAT_RESP, message.from_, context=message.context))

    def _handle_leader_snapshot(self, message: Message) -> None:
        self._accept_sender_as_leader(message)
        self._handle_snapshot(message)

    def _accept_sender_as_leader(self, message: Message) -> None:
        """Accept the sender of an append, heartbeat or snapshot message as the Raft leader of the current term, and
        restart this node's election timer.
        """
        if self.role is Role.FOLLOWER:
            self.election_elapsed = 0
            self.leader_id = message.from_
        else:
            self.become_follower(message.term, message.from_)

    def _handle_append(self, message: Message) -> None:
        entries = message.entries
        if entries and (entries[0].index != message.index + 1 or entries[-1].index != message.index + len(entries)):
            raise MalformedMessageError(
                f"append from {message.from_:x} after index {message.index} has entries "
                f"{entries[0].index} to {entries[-1].index}, {len(entries)} in all"
            )
        if message.index < self.log.committed:
            self._queue_message(Message(MessageType.APP_RESP, message.from_, index=self.log.committed))
            return
        last_new = self.log.maybe_append(message.log_term, message.index, entries, message.commit)
        if last_new is not None:
            self._queue_message(Message(MessageType.APP_RESP, message.from_, index=last_new))
            return
        self.logger.debug(
            "%x [logterm: %d, index: %d] rejected MsgApp [logterm: %d, index: %d] from %x",
            self.id,
            self.log.term_or_zero(message.index),
            message.index,
            message.log_term,
            message.index,
            message.from_,
        )
        # Tell the leader the highest index at which the two logs may still match, so that it need not go back entry by
        # entry. Local entries with a higher term than the leader's entry cannot be in the leader's log, and are
        # skipped.
        hint, hint_term = self.log.find_conflict_by_term(min(message.index, self.log.last_index()), message.log_term)
        self._queue_message(
            Message(
                MessageType.APP_RESP,
                message.from_,
                index=message.index,
                reject=True,
                reject_hint=hint,
                log_term=hint_term,
            )
        )

    def _handle_snapshot(self, message: Message) -> None:
        snapshot = message.snapshot
        if snapshot is None or snapshot.is_empty:
            raise MalformedMessageError(f"snapshot message from {message.from_:x} has no snapshot")
        restored = self._restore_from_snapshot(snapshot)
        self.logger.info(
            "%x [commit: %d] %s snapshot [index: %d, term: %d]",
            self.id,
            self.log.committed,
            "restored" if restored else "ignored",
            snapshot.index,
            snapshot.term,
        )
        index = self.log.last_index() if restored else self.log.committed
        self._queue_message(Message(MessageType.APP_RESP, message.from_, index=index))

    def _restore_from_snapshot(self, snapshot: Snapshot) -> bool:
        """Replace this follower's Raft log and membership with the leader's snapshot. Return False without replacing
        them if the log already reaches the snapshot's index, or if the snapshot does not list this node as a member.
        """
        if snapshot.index <= self.log.committed:
            return False
        if self.id not in snapshot.conf_state.members:
            self.logger.warning(
                "%x attempted to restore snapshot but it is not in the ConfState %s; should never happen",
                self.id,
                snapshot.conf_state,
            )
            return False
        last_term, last_index = self.log.last_entry_id()
        if self.log.match_term(snapshot.term, snapshot.index):
            self.logger.info(
                "%x [commit: %d, lastindex: %d, lastterm: %d] fast-forwarded commit to snapshot [index: %d, term: %d]",
                self.id,
                self.log.committed,
                last_index,
                last_term,
                snapshot.index,
                snapshot.term,
            )
            self.log.commit_to(snapshot.index)
            return False
        # Rebuild the snapshot's membership before replacing the Raft log, so that a snapshot with an invalid membership
        # is refused before anything has changed.
        restored = self._restore_configuration(snapshot.conf_state, snapshot.index)
        self.log.restore(snapshot)
        # A snapshot may carry a Raft membership that is newer than the snapshot's own log index. Remember that
        # membership's index, so that older membership changes in the log are skipped instead of undoing it.
        self.conf_index = max(snapshot.conf_index, snapshot.index)
        self.switch_to_configuration(*restored)
        last_term, last_index = self.log.last_entry_id()
        self.logger.info(
            "%x [commit: %d, lastindex: %d, lastterm: %d] restored snapshot [index: %d, term: %d]",
            self.id,
            self.log.committed,
            last_index,
            last_term,
            snapshot.index,
            snapshot.term,
        )
        return True

    def _restore_configuration(
        self, conf_state: ConfState, last_index: int
    ) -> tuple[confchange.Configuration, dict[int, Progress]]:
        return confchange.restore(
            conf_state,
            last_index=last_index,
            max_inflight_msgs=self.config.max_inflight_msgs,
            max_inflight_bytes=self.config.max_inflight_bytes,
        )

    def _forward_proposal(self, message: Message) -> None:
        if self.leader_id == NONE:
            self._drop_leaderless_proposal(message)
        if self.config.disable_proposal_forwarding:
            self.logger.info(
                "%x not forwarding to leader %x at term %d; dropping proposal", self.id, self.leader_id, self.term
            )
            raise ProposalDroppedError
        self._forward_to_leader(message)

    def _drop_leaderless_proposal(self, _message: Message) -> None:
        self.logger.info("%x no leader at term %d; dropping proposal", self.id, self.term)
        raise ProposalDroppedError

    def _forward_leader_transfer(self, message: Message) -> None:
        if self.leader_id == NONE:
            self.logger.info("%x no leader at term %d; dropping leader transfer msg", self.id, self.term)
            return
        self._forward_to_leader(message)

    def _handle_timeout_now(self, message: Message) -> None:
        self.logger.info(
            "%x [term %d] received MsgTimeoutNow from %x and starts an election to get leadership.",
            self.id,
            self.term,
            message.from_,
        )
        # Start the Raft election without a pre-vote, because the current leader has asked this node to take over.
        self._start_election_if_allowed(pre_vote=False, transfer=True)

    def _handle_forget_leader(self, _message: Message) -> None:
        if self.config.read_only_option is ReadOnlyOption.LEASE_BASED:
            # Ignore the request to forget the Raft leader. This node could then vote at once, but lease-based reads
            # rely on no new leader being elected within an election timeout.
            self.logger.error("ignoring MsgForgetLeader due to ReadOnlyLeaseBased")
            return
        if self.leader_id != NONE:
            self.logger.info("%x forgetting leader %x at term %d", self.id, self.leader_id, self.term)
            self.leader_id = NONE

    def _forward_read_index(self, message: Message) -> None:
        if self.leader_id == NONE:
            self.logger.info("%x no leader at term %d; dropping index reading msg", self.id, self.term)
            return
        self._forward_to_leader(message)

    def _handle_read_index_response(self, message: Message) -> None:
        self.read_states.append(ReadState(message.index, message.context))

    def _handle_proposal_as_leader(self, message: Message) -> None:
        assert message.entries, "a proposal has entries"
        if self.id not in self.progress:
            # Refuse the proposal, because a membership change has removed this leader from the cluster.
            raise ProposalDroppedError
        if self.lead_transferee != NONE:
            self.logger.debug(
                "%x [term %d] transfer leadership to %x is in progress; dropping proposal",
                self.id,
                self.term,
                self.lead_transferee,
            )
            raise ProposalDroppedError
        pending_conf_index = self.pending_conf_index
        entries = []
        for position, entry in enumerate(message.entries):
            if entry.type is not EntryType.NORMAL:
                refusal = self._find_conf_change_error(entry, pending_conf_index)
                if refusal is None:
                    pending_conf_index = self.log.last_index() + position + 1
                else:
                    entry = Entry(0, 0)  # noqa: PLW2901 - an empty one takes its place
            entries.append(entry)
        if not self._append_proposal(entries):
            raise ProposalDroppedError
        self.pending_conf_index = pending_conf_index
        self.broadcast_append()

    def _find_conf_change_error(self, entry: Entry, pending_conf_index: int) -> str | None:
        """Return the reason why the leader must refuse the Raft membership change in `entry`, for example because an
        earlier change is still unapplied. Return None if the change is allowed.
        """
        try:
            change = decode_conf_change(entry).as_v2()
        except DecodeError as error:
            self.logger.warning("%x ignoring conf change: %s", self.id, error)
            return str(error)
        if self.config.disable_conf_change_validation:
            return None
        joint = self.configuration.voters.is_joint
        leaves = not change.changes
        why = None
        if pending_conf_index > self.log.applied:
            why = f"possible unapplied conf change at index {pending_conf_index} (applied to {self.log.applied})"
        elif joint and not leaves:
            why = "must transition out of joint config first"
        elif not joint and leaves:
            why = "not in joint state; refusing empty conf change"
        else:
            # Test the proposed membership change on a copy of the current membership, because a committed change that
            # cannot be applied would stop every node. The test is reliable because all earlier changes are applied.
            try:
                self._make_config_changer().change(change)
            except ConfChangeError as error:
                why = str(error)
        if why is not None:
            self.logger.info(
                "%x ignoring conf change %s at config %s: %s",
                self.id,
                describe_conf_change(change),
                self.configuration,
                why,
            )
        return why

    def _append_proposal(self, proposals: list[Entry]) -> bool:
        """Append the proposed entries to the leader's own Raft log. Return False, appending nothing, if they would
        exceed the size limit for uncommitted entries.
        """
        size = payloads_size(proposals)
        if (
            self.uncommitted_size > 0
            and size > 0
            and self.uncommitted_size + size > self.config.max_uncommitted_entries_size
        ):
            # Refuse a proposal that exceeds the size limit for uncommitted entries. The limit does not apply if nothing
            # is uncommitted, nor to empty entries, which Raft needs to begin a term and to end joint consensus.
            self.logger.warning(
                "%x appending new entries to log would exceed uncommitted entry size limit; dropping proposal", self.id
            )
            return False
        self.uncommitted_size += size
        index = self.log.last_index() + 1
        entries = [
            Entry(self.term, index + position, entry.type, entry.data, entry.checksum)
            for position, entry in enumerate(proposals)
        ]
        last_index = self.log.append(entries)
        # The Raft leader sends itself an acknowledgement that is delivered after the disk write, so that its own copy
        # of the entries counts towards the majority only once it is durable.
        self._queue_message(Message(MessageType.APP_RESP, self.id, index=last_index))
        return True

    def _reduce_uncommitted_size(self, size: int) -> None:
        # Never let the count of uncommitted bytes fall below 0. Applied Raft log entries are subtracted even if an
        # earlier leader proposed them, in which case they were never added.
        self.uncommitted_size = max(self.uncommitted_size - size, 0)

    def maybe_commit(self) -> bool:
        """Advance the Raft commit index to the highest entry that a majority has stored, if that entry is of the
        current term. Return whether the commit index rose.
        """
        index = self.configuration.voters.committed_index(self._get_peer_match_index)
        return self.log.maybe_commit(self.term, index)

    def _get_peer_match_index(self, peer: int) -> int | None:
        progress = self.progress.get(peer)
        return None if progress is None else progress.match

    def _handle_append_response(self, message: Message) -> None:
        progress = self._get_sender_progress(message)
        if progress is None:
            return
        peer = message.from_
        progress.recent_active = True
        if message.reject:
            self._handle_append_rejection(message, progress)
            return
        if message.index > self.log.last_index():
            raise MalformedMessageError(
                f"{peer:x} acknowledged index {message.index}, "
                f"the last index of its leader {self.id:x} is {self.log.last_index()}"
            )
        answers_probe = progress.state is ProgressState.PROBE and progress.match == message.index
        if not (progress.maybe_update(message.index) or answers_probe):
            return
        if progress.state is ProgressState.PROBE:
            progress.become_replicate()
        elif progress.state is ProgressState.SNAPSHOT:
            if progress.match + 1 >= self.log.first_index():
                # The peer has acknowledged enough entries to continue from the leader's log, so it no longer needs a
                # snapshot. Resume normal replication, whether or not the snapshot arrived.
                self.logger.debug(
                    "%x recovered from needing snapshot, resumed sending replication messages to %x [%s]",
                    self.id,
                    peer,
                    progress,
                )
                progress.become_probe()
                progress.become_replicate()
        else:
            progress.inflights.free_up_to(message.index)
        if self.maybe_commit():
            self._start_reads_awaiting_first_commit()
            self.broadcast_append()
        elif peer != self.id and progress.can_bump_commit(self.log.committed):
            self.send_append(peer)
        if peer == self.id:
            return
        # Send this follower further log entries until flow control stops it, because its acknowledgement may have
        # covered several outstanding messages.
        while self.maybe_send_append(peer, send_if_empty=False):
            pass
        if peer == self.lead_transferee and progress.match == self.log.last_index():
            self.logger.info("%x sent MsgTimeoutNow to %x after received MsgAppResp", self.id, peer)
            self._send_timeout_now(peer)

    def _handle_append_rejection(self, message: Message, progress: Progress) -> None:
        peer = message.from_
        self.logger.debug(
            "%x received MsgAppResp(rejected, hint: (index %d, term %d)) from %x for index %d",
            self.id,
            message.reject_hint,
            message.log_term,
            peer,
            message.index,
        )
        next_probe = message.reject_hint
        if message.log_term > 0:
            # The follower has rejected an append and reported the term of its last entry that may match. Skip back over
            # the leader's entries with a higher term, because they cannot be in the follower's log.
            next_probe, _ = self.log.find_conflict_by_term(message.reject_hint, message.log_term)
        if progress.maybe_decrease(message.index, next_probe):
            self.logger.debug("%x decreased progress of %x to [%s]", self.id, peer, progress)
            if progress.state is ProgressState.REPLICATE:
                progress.become_probe()
            self.send_append(peer)

    def _handle_heartbeat_response(self, message: Message) -> None:
        progress = self._get_sender_progress(message)
        if progress is None:
            return
        progress.recent_active = True
        # Pause sending log entries if the follower has set `reject` in its heartbeat response. This extension of etcd's
        # Raft lets a follower decline entries until its next heartbeat response.
        progress.is_paused_by_flow = message.reject
        if progress.match < self.log.last_index() or progress.state is ProgressState.PROBE:
            self.send_append(message.from_)
        if self.config.read_only_option is ReadOnlyOption.SAFE and message.context:
            self.read_only.acknowledge(message.from_, message.context)
            self._answer_confirmed_reads()

    def _handle_snapshot_status(self, message: Message) -> None:
        progress = self._get_sender_progress(message)
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return
        if message.reject:
            progress.pending_snapshot = 0
        progress.become_probe()
        self.logger.debug(
            "%x snapshot %s, resumed sending replication messages to %x [%s]",
            self.id,
            "failed" if message.reject else "succeeded",
            message.from_,
            progress,
        )
        # Send this follower no log entries yet. If the snapshot was delivered, wait until the follower acknowledges it;
        # if delivery failed, wait for its next heartbeat response before retrying.
        progress.is_paused_by_flow = True

    def _handle_unreachable_peer(self, message: Message) -> None:
        progress = self._get_sender_progress(message)
        if progress is None:
            return
        # Stop streaming entries to the unreachable peer, because the messages in flight are probably lost.
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        self.logger.debug(
            "%x failed to send message to %x because it is unreachable [%s]", self.id, message.from_, progress
        )

    def _get_sender_progress(self, message: Message) -> Progress | None:
        progress = self.progress.get(message.from_)
        if progress is None:
            self.logger.debug("%x no progress available for %x", self.id, message.from_)
        return progress

    def _handle_heartbeat_timer(self, _message: Message) -> None:
        self.broadcast_heartbeat()

    def _step_down_if_quorum_lost(self, _message: Message) -> None:
        active = {peer: progress.recent_active or peer == self.id for peer, progress in self.progress.items()}
        if self.configuration.voters.vote_result(active) is not VoteResult.WON:
            self.logger.warning("%x stepped down to follower since quorum is not active", self.id)
            self.become_follower(self.term, NONE)
        for peer, progress in self.progress.items():
            if peer != self.id:
                progress.recent_active = False

    def _handle_leader_transfer(self, message: Message) -> None:
        progress = self._get_sender_progress(message)
        if progress is None:
            return
        transferee = message.from_
        if progress.is_learner:
            self.logger.debug("%x is learner. Ignored transferring leadership", transferee)
            return
        if self.lead_transferee != NONE:
            if self.lead_transferee == transferee:
                self.logger.info(
                    "%x [term %d] transfer leadership to %x is in progress, ignores request to same node %x",
                    self.id,
                    self.term,
                    transferee,
                    transferee,
                )
                return
            self.logger.info(
                "%x [term %d] abort previous transferring leadership to %x", self.id, self.term, self.lead_transferee
            )
            self.lead_transferee = NONE
        if transferee == self.id:
            self.logger.debug("%x is already leader. Ignored transferring leadership to self", self.id)
            return
        self.logger.info("%x [term %d] starts to transfer leadership to %x", self.id, self.term, transferee)
        # Restart the election timer, so that the Raft leadership transfer has one full election timeout before it is
        # abandoned.
        self.election_elapsed = 0
        self.lead_transferee = transferee
        if progress.match == self.log.last_index():
            self._send_timeout_now(transferee)
            self.logger.info(
                "%x sends MsgTimeoutNow to %x immediately as %x already has up-to-date log",
                self.id,
                transferee,
                transferee,
            )
        else:
            self.send_append(transferee)

    @property
    def _has_committed_in_current_term(self) -> bool:
        # Until a new Raft leader has committed an entry of its own term, its commit index may be behind that of earlier
        # leaders, so it must not answer linearizable reads.
        return self.log.term_or_zero(self.log.committed) == self.term

    def _handle_read_index_request(self, message: Message) -> None:
        if not self._has_committed_in_current_term:
            if len(self.reads_before_commit) >= PENDING_MAX:
                self._log_dropped_read()
            else:
                self.reads_before_commit.append(message)
            return
        self._start_linearizable_read(message)

    def _log_dropped_read(self) -> None:
        self.logger.warning("%x too many reads are waiting; dropping index reading msg", self.id)

    def _start_linearizable_read(self, message: Message) -> None:
        read = PendingRead(message.from_ or self.id, message.context, self.log.committed)
        # A leader that is the only Raft voter needs no confirmation for a read. Compare ids instead of counting voters,
        # because a leader that was just removed may leave another node as the only voter.
        alone = self.configuration.voters.ids == {self.id}
        if alone or self.config.read_only_option is ReadOnlyOption.LEASE_BASED:
            self._answer_read_index_request(read)
        elif self.read_only.is_full:
            self._log_dropped_read()
        else:
            self.read_only.add(read)
            self.broadcast_heartbeat()

    def _start_reads_awaiting_first_commit(self) -> None:
        if self.reads_before_commit and self._has_committed_in_current_term:
            waiting, self.reads_before_commit = self.reads_before_commit, []
            for message in waiting:
                self._start_linearizable_read(message)

    def _answer_confirmed_reads(self) -> None:
        for read in self.read_only.release(self.configuration.voters.committed_index, self.id):
            self._answer_read_index_request(read)

    def _answer_read_index_request(self, read: PendingRead) -> None:
        if read.from_ == self.id:
            self.read_states.append(ReadState(read.index, read.context))
        else:
            self._queue_message(
                Message(MessageType.READ_INDEX_RESP, read.from_, index=read.index, context=read.context)
            )

    def _record_applied_index(self, index: int, size: int) -> None:
        # Never lower the applied Raft log index. A snapshot may have advanced it while these older entries were still
        # being applied.
        index = max(index, self.log.applied)
        self.log.applied_to(index, size)
        if self.configuration.auto_leave and index >= self.pending_conf_index and self.role is Role.LEADER:
            leave = Message(MessageType.PROP, from_=self.id, entries=[Entry(0, 0, EntryType.CONF_CHANGE_V2)])
            try:
                self.step(leave)
            except ProposalDroppedError as error:
                self.logger.debug(
                    "not initiating automatic transition out of joint configuration %s: %s", self.configuration, error
                )
            else:
                self.logger.info("initiating automatic transition out of joint configuration %s", self.configuration)

    def _record_applied_snapshot(self, snapshot: Snapshot) -> None:
        self.log.unstable.stable_snapshot_to(snapshot.index)
        self._record_applied_index(snapshot.index, 0)

    def _make_config_changer(self) -> confchange.Changer:
        return confchange.Changer(
            self.configuration,
            self.progress,
            last_index=self.log.last_index(),
            max_inflight_msgs=self.config.max_inflight_msgs,
            max_inflight_bytes=self.config.max_inflight_bytes,
        )

    def apply_conf_change(self, change: ConfChangeV2, index: int) -> ConfState:
        """Apply a committed membership change from Raft log entry `index`, unless the current membership already
        includes that change.
        """
        if 0 < index <= self.conf_index:
            return self.configuration.conf_state
        changed = self._make_config_changer().change(change)
        self.conf_index = max(self.conf_index, index)
        return self.switch_to_configuration(*changed)

    def switch_to_configuration(
        self, configuration: confchange.Configuration, progress: dict[int, Progress]
    ) -> ConfState:
        """Make a new set of voters and learners the current Raft membership.

        A leader also commits any log entries that the new majority has stored, sends entries to new members, and may
        step down if it is no longer a voter.
        """
        self.configuration = configuration
        self.progress = progress
        self.logger.info("%x switched to configuration %s", self.id, configuration)
        conf_state = configuration.conf_state
        own = progress.get(self.id)
        self.is_learner = own is not None and own.is_learner
        if (own is None or self.is_learner) and self.role is Role.LEADER:
            # This Raft leader is no longer a voter, and that change is committed, so it may step down as the Raft paper
            # prescribes. Otherwise it remains leader in name until another member is elected.
            if self.config.step_down_on_removal:
                self.become_follower(self.term, NONE)
            return conf_state
        if self.role is not Role.LEADER or not conf_state.voters:
            return conf_state
        if self.maybe_commit():
            # The membership change has advanced the commit index, for example because a lagging voter was removed.
            # Start the reads that were waiting for a commit, and tell the peers.
            self._start_reads_awaiting_first_commit()
            self.broadcast_append()
        else:
            # Send log entries to newly added members now, instead of making them wait for the next heartbeat.
            for peer in progress:
                if peer != self.id:
                    self.maybe_send_append(peer, send_if_empty=False)
        self._answer_confirmed_reads()
        if self.lead_transferee != NONE and self.lead_transferee not in configuration.voters:
            self.lead_transferee = NONE
        return conf_state

    def _build_message_handler_table(self) -> dict[Role, dict[MessageType, _MessageHandler]]:
        """Build the table that maps each Raft role and message type to the method that handles such a message in the
        current term.

        A message without a handler is ignored, for example an append message at a leader or a read request at a
        candidate.
        """
        follow: dict[MessageType, _MessageHandler] = {
            MessageType.APP: self._handle_leader_append,
            MessageType.HEARTBEAT: self._handle_leader_heartbeat,
            MessageType.SNAP: self._handle_leader_snapshot,
        }
        candidate: dict[MessageType, _MessageHandler] = {
            **follow,
            MessageType.PROP: self._drop_leaderless_proposal,
            MessageType.VOTE_RESP: self._handle_vote_response,
            MessageType.PRE_VOTE_RESP: self._handle_vote_response,
        }
        return {
            Role.FOLLOWER: {
                **follow,
                MessageType.PROP: self._forward_proposal,
                MessageType.TRANSFER_LEADER: self._forward_leader_transfer,
                MessageType.TIMEOUT_NOW: self._handle_timeout_now,
                MessageType.FORGET_LEADER: self._handle_forget_leader,
                MessageType.READ_INDEX: self._forward_read_index,
                MessageType.READ_INDEX_RESP: self._handle_read_index_response,
            },
            Role.CANDIDATE: candidate,
            Role.PRE_CANDIDATE: candidate,
            Role.LEADER: {
                MessageType.BEAT: self._handle_heartbeat_timer,
                MessageType.CHECK_QUORUM: self._step_down_if_quorum_lost,
                MessageType.PROP: self._handle_proposal_as_leader,
                MessageType.READ_INDEX: self._handle_read_index_request,
                MessageType.APP_RESP: self._handle_append_response,
                MessageType.HEARTBEAT_RESP: self._handle_heartbeat_response,
                MessageType.SNAP_STATUS: self._handle_snapshot_status,
                MessageType.UNREACHABLE: self._handle_unreachable_peer,
                MessageType.TRANSFER_LEADER: self._handle_leader_transfer,
            },
        }
