"""Tracks the Raft entries that this leader has proposed, so that callers can wait until each entry is applied.

A proposal is identified by both index and term, because a later leader may put a different entry at the same index.
This module must not depend on how entries are committed.
"""

from collections.abc import Callable, Sequence

import trio

from kingbus.cluster.node.errors import ProposalLeadershipLostError
from kingbus.raft.types import Entry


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
