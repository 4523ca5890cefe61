"""Tracks how far the Raft leader has replicated its log to one follower, following the design of etcd's Raft.

There are three states. In `probe`, the leader sends one message at a time until it knows where the two logs match. In
`replicate`, it streams entries up to a limit of unacknowledged messages. In `snapshot`, it waits until the follower has
installed a snapshot.
"""

from enum import Enum

from kingbus.raft.inflights import Inflights


class ProgressState(Enum):
    """How the Raft leader replicates to one peer: probing for the last entry that both logs share, streaming entries,
    or waiting for the peer to install a snapshot.
    """

    PROBE = "StateProbe"
    REPLICATE = "StateReplicate"
    SNAPSHOT = "StateSnapshot"

    def __str__(self) -> str:
        return self.value


class Progress:
    """The Raft leader's record of replication to one member. `match` is the highest log index that the member is known
    to have, and `next`, which is always higher, is the index of the next entry to send.
    """

    __slots__ = (
        "inflights",
        "is_learner",
        "is_paused_by_flow",
        "match",
        "next",
        "pending_snapshot",
        "recent_active",
        "sent_commit",
        "state",
    )

    def __init__(
        self,
        *,
        match: int,
        next: int,  # noqa: A002 - Raft's own name
        inflights: Inflights,
        is_learner: bool = False,
        recent_active: bool = False,
    ) -> None:
        assert match < next, (match, next)
        self.match = match
        """The highest index up to which this member's Raft log is known to match the leader's log."""
        self.next = next
        """The index of the next Raft log entry to send to this member. Entries after `match` and before this index are
        not yet acknowledged.
        """
        self.sent_commit = 0
        """The highest commit index that the Raft leader has sent to this peer, kept to avoid sending the same commit
        index twice.
        """
        self.state = ProgressState.PROBE
        self.pending_snapshot = 0
        """The Raft log index of the snapshot that is being sent to the peer, or 0 if no snapshot is being sent."""
        self.recent_active = recent_active
        """Whether the peer has answered the Raft leader since the leader last checked that a majority is reachable,
        which it does once per election timeout.
        """
        self.is_paused_by_flow = False
        """Whether the leader must send this peer no more log entries until the peer answers, for example because too
        many messages are unacknowledged.
        """
        self.inflights = inflights
        self.is_learner = is_learner

    def copy(self) -> Progress:
        """Return a shallow copy of this member's replication progress. The copy shares `inflights`, the tracker of
        unacknowledged messages, with the original.
        """
        copied = Progress(
            match=self.match,
            next=self.next,
            inflights=self.inflights,
            is_learner=self.is_learner,
            recent_active=self.recent_active,
        )
        copied.sent_commit = self.sent_commit
        copied.state = self.state
        copied.pending_snapshot = self.pending_snapshot
        copied.is_paused_by_flow = self.is_paused_by_flow
        return copied

    @property
    def is_paused(self) -> bool:
        """Whether the Raft leader must not send log entries to this peer now, because it is waiting for the peer's
        answer or for a snapshot to be installed.
        """
        return self.is_paused_by_flow or self.state is ProgressState.SNAPSHOT

    def become_probe(self) -> None:
        """Make the leader send this peer one append message at a time, until it has found the last entry that both logs
        share. The search starts after the last acknowledged entry, or after the snapshot that was just sent.
        """
        after_snapshot = self.pending_snapshot if self.state is ProgressState.SNAPSHOT else 0
        self._reset_to_state(ProgressState.PROBE)
        self.next = max(self.match, after_snapshot) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Make the leader stream log entries to this peer without waiting for each acknowledgement, starting after the
        last entry that the peer has acknowledged.
        """
        self._reset_to_state(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Record that the leader is sending this peer a snapshot of the log up to `index`. No log entries are sent
        until the snapshot has arrived or failed.
        """
        self._reset_to_state(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def _reset_to_state(self, state: ProgressState) -> None:
        self.is_paused_by_flow = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.reset()

    def note_sent_entries(self, count: int, size: int) -> None:
        """Record that the Raft leader has sent this member `count` log entries with `size` bytes of data, and pause
        further sending if the leader must now wait for an acknowledgement.
        """
        if self.state is ProgressState.REPLICATE:
            if count > 0:
                self.next += count
                self.inflights.add(self.next - 1, size)
            # Pause sending to this peer until it answers, if the limit of unacknowledged messages has been reached.
            self.is_paused_by_flow = self.inflights.is_full
        else:
            assert self.state is ProgressState.PROBE, "sent entries while waiting for a snapshot"
            if count > 0:
                self.is_paused_by_flow = True

    def can_bump_commit(self, index: int) -> bool:
        """Return whether it is worth sending this peer a message only to announce the commit index `index`.

        It is not if the peer already knows that index, or knows that all entries sent to it are committed. In that
        case, the next append message carries the commit index.
        """
        return index > self.sent_commit and self.sent_commit < self.next - 1

    def note_sent_commit(self, index: int) -> None:
        """Record that the Raft leader has told this peer the commit index `index`, so that the leader does not announce
        it again.
        """
        self.sent_commit = index

    def maybe_update(self, index: int) -> bool:
        """Record that this member has acknowledged the Raft log up to `index`, and resume sending to it. Return False,
        changing nothing, if it had already acknowledged that index.
        """
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.is_paused_by_flow = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Move back the index of the next Raft log entry to send, because this member has rejected the entries
        following index `rejected`. `hint` is the highest index at which its log may match the leader's.

        Return False if the rejection is outdated and was ignored.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
        else:
            # While the leader searches for the last entry that both logs share, it sends one message at a time. Ignore
            # a rejection that does not answer the latest of these messages.
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, hint + 1), self.match + 1)
            self.is_paused_by_flow = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        assert self.match < self.next, (self.match, self.next)
        return True

    def __str__(self) -> str:
        parts = [f"{self.state} match={self.match} next={self.next}"]
        if self.is_learner:
            parts.append("learner")
        if self.is_paused:
            parts.append("paused")
        if self.pending_snapshot > 0:
            parts.append(f"pendingSnap={self.pending_snapshot}")
        if not self.recent_active:
            parts.append("inactive")
        if self.inflights.count > 0:
            full = "[full]" if self.inflights.is_full else ""
            parts.append(f"inflight={self.inflights.count}{full}")
        return " ".join(parts)


def describe_progress(progress: dict[int, Progress]) -> str:
    """Format the Raft leader's replication progress for each member as one line of text, ordered by node id."""
    return "".join(f"{peer}: {progress[peer]}\n" for peer in sorted(progress))
