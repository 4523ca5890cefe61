"""Tracks the requests to Raft for which callers wait: proposals and reads.

`PendingProposals` tracks the Raft entries that this leader has proposed, so that callers can wait until each entry is
applied. A proposal is identified by both index and term, because a later leader may put a different entry at the same
index. This module must not depend on how entries are committed.

`ReadIndexRequests` tracks this node's pending Raft ReadIndex requests, which make reads linearizable. Each request asks
the leader for its commit index, and the leader first confirms with a majority that it is still the leader. Unanswered
requests are repeated. This module must not depend on what is read.
"""

import random as random_module
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import trio

from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.errors import NoLeaderError, ProposalLeadershipLostError
from kingbus.cluster.node.status import NodeSettings
from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import ReadState
from kingbus.raft.types import Entry

_READ_CONTEXT_STRUCT = struct.Struct(">QQ")


class Proposal:
    """A Raft log entry that this node has appended as leader. Callers can wait until the entry is applied, or is lost
    in a leader change.

    The callback `settled` runs as soon as that outcome is known, before other members and MySQL replicas are notified.
    The callback must not raise or propose another entry.
    """

    __slots__ = ("_event", "_settled", "error", "index", "is_settled", "term")

    def __init__(self, *, index: int, term: int, settled: ProposalCallback | None = None) -> None:
        self.index = index
        self.term = term
        # Create the `trio.Event` only when a task waits for this Raft proposal, because most proposals are never
        # awaited.
        self._event: trio.Event | None = None
        self._settled = settled
        self.is_settled = False
        """Whether this proposed Raft entry has been applied or has failed, so that `applied` no longer waits."""
        self.error: Exception | None = None
        """The exception that says why this proposed Raft entry failed, for example because leadership was lost. None if
        the entry is pending or was applied.
        """

    def __repr__(self) -> str:
        return f"<Proposal index={self.index} term={self.term} settled={self.is_settled}>"

    async def applied(self) -> None:
        """Wait until this node has applied the proposed Raft entry. Raises ProposalLeadershipLostError if the node
        loses leadership first, or the error with which the entry was refused.
        """
        if not self.is_settled:
            if self._event is None:
                self._event = trio.Event()
            await self._event.wait()
        if self.error is not None:
            raise self.error

    def record_outcome(self, error: Exception | None = None) -> None:
        """Record that the proposed Raft entry was applied, or failed with `error`, and notify the callback and any
        waiting task.
        """
        assert not self.is_settled, self
        self.is_settled = True
        self.error = error
        if self._settled is not None:
            self._settled(self)
        if self._event is not None:
            self._event.set()


ProposalCallback = Callable[[Proposal], None]


class PendingProposals:
    """The Raft entries that this leader has proposed and not yet applied."""

    def __init__(self) -> None:
        self._waiting: dict[int, Proposal] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, *, index: int, term: int, settled: ProposalCallback | None = None) -> Proposal:
        """Start tracking a Raft entry that this leader has just appended, and return a proposal on which callers can
        wait.
        """
        assert index not in self._waiting, index
        proposal = Proposal(index=index, term=term, settled=settled)
        self._waiting[index] = proposal
        return proposal

    def complete_applied_entries(self, entries: Sequence[Entry], *, errors: dict[int, Exception]) -> None:
        """Notify the callers that proposed these Raft entries that the entries have been applied.
        `errors` maps the index of each rejected entry to the exception that its caller gets.
        """
        if not self._waiting:
            return
        for entry in entries:
            self.complete_applied_entry(entry, errors.get(entry.index))

    def complete_applied_entry(self, entry: Entry, error: Exception | None = None) -> None:
        """Notify the caller that proposed the Raft entry at this index, if any, that the entry was applied or was
        rejected with `error`. The caller gets ProposalLeadershipLostError if another leader's entry has taken that
        index.
        """
        proposal = self._waiting.pop(entry.index, None)
        if proposal is None:
            return
        if entry.term == proposal.term:
            proposal.record_outcome(error)
        else:
            proposal.record_outcome(
                ProposalLeadershipLostError(f"another leader's entry has index {entry.index}", outcome_known=True)
            )

    def fail_all_pending(self, error: Exception) -> None:
        """Fail all pending Raft proposals with `error`. Called when this node loses leadership or stops, and so cannot
        tell whether the entries will be committed.
        """
        waiting, self._waiting = self._waiting, {}
        for proposal in waiting.values():
            proposal.record_outcome(error)


@dataclass(slots=True)
class _PendingReadIndexRequest:
    answered: trio.Event = field(default_factory=trio.Event)
    index: int = 0


@dataclass(eq=False, repr=False, kw_only=True)
class ReadIndexRequests:
    """Sends Raft ReadIndex requests, which ask the leader for its commit index, and matches the answers to the waiting
    callers.

    `progressed` is signalled when a new leader may have been elected. `wake` makes the Raft loop send a queued request.
    """

    member_id: int
    raw: RawNode
    settings: NodeSettings
    random: random_module.Random
    progressed: BroadcastNotification
    wake: Callable[[], None]

    def __post_init__(self) -> None:
        self._waiting: dict[bytes, _PendingReadIndexRequest] = {}
        # Start the ids of Raft ReadIndex requests at a random number, so that a late answer to a request from before a
        # restart cannot match a new request.
        self._number = self.random.getrandbits(63)

    def complete_read_request(self, state: ReadState) -> None:
        """Wake the caller that is waiting for this Raft ReadIndex answer, and give it the leader's commit index. Do
        nothing if the caller has given up.
        """
        read = self._waiting.pop(state.context, None)
        if read is not None:
            read.index = state.index
            read.answered.set()

    async def index(self) -> int:
        """Ask the Raft leader for its commit index, which this node must apply before a linearizable read. Raises
        NoLeaderError if no leader answers within two election timeouts.
        """
        retry = self.settings.election_seconds / 2
        with trio.move_on_after(2 * self.settings.election_seconds):
            while True:
                if not self.raw.leader_id:
                    await self.progressed.wait_for_notification()
                    continue
                self._number = (self._number + 1) % 2**64
                context = _READ_CONTEXT_STRUCT.pack(self.member_id, self._number)
                read = self._waiting[context] = _PendingReadIndexRequest()
                try:
                    self.raw.read_index(context)
                    self.wake()
                    # Resend the ReadIndex request after a timeout, because the request or its answer may have been
                    # lost, or the leader may have changed.
                    with trio.move_on_after(retry):
                        await read.answered.wait()
                        return read.index
                finally:
                    self._waiting.pop(context, None)
        raise NoLeaderError
