"""Tracks, from Raft messages, which other cluster members are up and which have caught up with the leader's log.

A new leader can tell only after one election timeout. This module must not depend on the decisions that are made from
this information. The leader also notices the members that run but take nothing from it. This module does no I/O.

`UnacknowledgedSnapshots` tracks whether the Raft snapshots that the leader has sent to lagging followers have arrived.
Raft sends such a follower no more entries until the outcome is reported. A snapshot has arrived once the follower
acknowledges its index. It counts as lost if a connection to or from the follower breaks, or after a timeout. Callers
pass in the current time.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.cluster.node.status import NodeSettings
from kingbus.raft.raw_node import RawNode
from kingbus.raft.types import Message, MessageType
from kingbus.transport.peer import PeerFacts

_MESSAGE_TYPES_NEEDING_NO_LOG = frozenset(
    (
        MessageType.HEARTBEAT_RESP,
        MessageType.PRE_VOTE_RESP,
        MessageType.READ_INDEX,
        MessageType.PROP,
        MessageType.TRANSFER_LEADER,
    )
)
"""The Raft message types that a new member may send before it has written anything to its log, because they imply no
stored vote or entry.
"""

PEER_LAG_BYTES_MAX = 32 << 20
"""A follower that is more than this many bytes behind the leader's Raft log counts as lagging, even if the missing
entries are very recent. The limit is twice what a healthy follower has in flight at full load.
"""
UNREPORTED_BACKLOG_ENTRIES_MAX = 128
"""If a follower has more unapplied Raft entries than this, it reports its backlog to the leader in each heartbeat
response.

The response's `index` field then holds the next entry to apply.
"""
_LAG_SAMPLE_INTERVAL_BYTES = 1 << 20

STUCK_SECONDS: Final = 15.0
"""Longer than any timeout after which a connection is opened again, or a message is sent again."""
ABSENT_SECONDS: Final = 8.0
"""A member from which nothing at all has come for this long is absent, which is another problem."""

SNAPSHOT_SECONDS_MAX = 30.0
"""The leader sends a Raft snapshot again if the follower has not acknowledged it within this many seconds. Snapshots
are small, so a duplicate does no harm.
"""


class PeerTracker:
    """Tracks when each other cluster member last sent a Raft message, and how far it lags behind the leader.

    Times come from trio's clock. This class does not change any Raft state.
    """

    def __init__(
        self, *, member_id: int, raw: RawNode, settings: NodeSettings, connection_to: Callable[[int], PeerFacts | None]
    ) -> None:
        self._member_id = member_id
        self._raw = raw
        self._settings = settings
        self._connection_to = connection_to
        self._ever_heard: set[int] = set()
        self._took_part: set[int] = set()
        self._heard: dict[int, float] = {}
        self._acknowledged: dict[int, tuple[int, int]] = {}
        self._next_to_apply: dict[int, int] = {}
        self._commits: deque[int] = deque(maxlen=settings.election_timeout_ticks + 1)
        self._marks: deque[int] = deque(maxlen=PEER_LAG_BYTES_MAX // _LAG_SAMPLE_INTERVAL_BYTES + 1)
        """The Raft index that was reached after each of the last megabytes of applied entries. A peer that is behind
        the oldest of these indexes lags by too many bytes.
        """
        self._unmarked_bytes = 0
        self._progress = ProgressWatch()
        # This holds the Raft term and index of this node's last acknowledgement to the leader, and the commit index at
        # that time. It is used to skip redundant acknowledgements.
        self._last_answer = (0, 0, 0)

    # --- called by the driver ---

    def record_queued_message(self, message: Message) -> None:
        """Record that the sender of an incoming Raft message has contacted this node, and whether the message's type
        shows that the sender has a Raft log on disk.
        """
        self._ever_heard.add(message.from_)
        if message.type not in _MESSAGE_TYPES_NEEDING_NO_LOG:
            self._took_part.add(message.from_)

    def heard(self, member_id: int, now: float) -> None:
        """Record `now` as the time of the latest Raft message from this member, which shows that the member is up."""
        self._heard[member_id] = now

    def record_acknowledged_index(self, member_id: int, term: int, index: int) -> None:
        """Record that a follower has acknowledged the Raft log up to `index`, while this node was the leader of `term`.
        This later reveals a follower that restarts with an outdated log.
        """
        if member_id not in self._acknowledged or self._acknowledged[member_id] < (term, index):
            self._acknowledged[member_id] = term, index

    def record_follower_apply_progress(self, answer: Message) -> None:
        """Record how far a follower has applied the Raft log, from its heartbeat response.
        `answer.index` is the next entry to apply, or 0 if the follower has no significant backlog.
        """
        self._next_to_apply[answer.from_] = answer.index

    def should_send_acknowledgement(self, acknowledgement: Message, committed: int) -> bool:
        """Record a Raft acknowledgement that this follower is about to send, and return whether the leader needs it.

        The leader does not need a duplicate that merely responds to a new commit index. If the original was lost, the
        leader asks again after its next heartbeat, and that request is answered.
        """
        term, index, committed_then = self._last_answer
        self._last_answer = acknowledgement.term, acknowledgement.index, committed
        is_repeated = term == acknowledgement.term and index == acknowledgement.index
        return not is_repeated or committed_then == committed

    def sample_commit_index(self) -> None:
        """Record the current Raft commit index, once per tick. A peer counts as lagging if it lacks entries that were
        committed an election timeout ago.
        """
        self._commits.append(self._raw.committed)

    def sample_progress(self, member_ids: Iterable[int]) -> None:
        """At the leader, record the positions of the members that lack entries or answer no heartbeat."""
        now, active = trio.current_time(), self.active()
        positions: dict[int, Hashable] = {}
        for member_id in member_ids:
            progress, facts = self._raw.progress(member_id), self._connection_to(member_id)
            if progress is None or facts is None or facts.is_down:
                continue
            if all(at is None or now - at > ABSENT_SECONDS for at in (facts.last_contact, facts.last_unreached)):
                continue
            next_to_apply = self._next_to_apply.get(member_id, 0)
            if progress.match < self._raw.committed or next_to_apply or member_id not in active:
                positions[member_id] = facts.process_id, progress.match, next_to_apply
        self._progress.sample(positions, now)

    def applied(self, index: int, size: int) -> None:
        """Record that Raft entries of `size` bytes in total were applied, up to `index`. These samples are used to
        judge by how many bytes a peer lags.
        """
        self._unmarked_bytes += size
        if self._unmarked_bytes >= _LAG_SAMPLE_INTERVAL_BYTES:
            marks, self._unmarked_bytes = divmod(self._unmarked_bytes, _LAG_SAMPLE_INTERVAL_BYTES)
            self._marks.extend([index] * marks)

    def reset_commit_index_samples(self) -> None:
        """Discard the Raft commit indexes sampled while this node was a follower. The node has just become the leader,
        and must measure its peers' lag afresh.
        """
        self._commits.clear()
        self._progress = ProgressWatch()

    # --- queries ---

    def stuck_seconds(self, member_id: int) -> float:
        """Return for how long the member has taken nothing from this leader, or 0 if it is not stuck."""
        return self._progress.stuck_seconds(member_id)

    def was_heard(self, member_id: int) -> bool:
        """Return whether the member has sent any Raft message since this node started."""
        return member_id in self._ever_heard

    def is_known_to_have_log(self, member_id: int) -> bool:
        """Return whether the member has sent a Raft message, such as a vote or an acknowledgement, that it could send
        only after writing to its own Raft log.
        """
        return member_id in self._took_part

    def last_acked_term_and_index(self, member_id: int) -> tuple[int, int]:
        """Return the newest Raft (term, index) that the member has acknowledged while this node was the leader, or (0,
        0) if there is none.
        """
        return self._acknowledged.get(member_id, (0, 0))

    def is_process_down(self, member_id: int) -> bool:
        """Return whether the member's process is known to have ended."""
        connection = self._connection_to(member_id)
        return connection is not None and connection.is_down

    def active(self) -> set[int]:
        """Return the ids of the members that count as up: this node, and each member that has sent a Raft message
        within the last election timeout and is not known to have exited.
        """
        since = trio.current_time() - self._settings.election_seconds
        heard = (who for who, when in self._heard.items() if when >= since)
        return {self._member_id, *(who for who in heard if not self.is_process_down(who))}

    @property
    def can_judge_liveness(self) -> bool:
        """Whether this node has been the Raft leader for a full election timeout, so that a member that has sent
        nothing can be considered down.
        """
        return len(self._commits) == self._commits.maxlen

    def has_caught_up(self, member_id: int) -> bool:
        """Return whether a follower is up and is known to be current with this leader's Raft log.
        Always False during a new leader's first election timeout.
        """
        progress = self._raw.progress(member_id)
        if progress is None or member_id not in self.active():
            return False
        return self.can_judge_liveness and not self.is_peer_lagging(member_id)

    def is_peer_lagging(self, member_id: int) -> bool:
        """Return whether a peer is behind in storing or applying Raft entries. Only the leader can tell.

        A peer lags if it lacks entries that were committed an election timeout ago (Raft thesis, 4.2.1), or more than
        `PEER_LAG_BYTES_MAX` bytes of entries.
        """
        progress = self._raw.progress(member_id)
        if progress is None or member_id == self._member_id:
            return False
        return self._is_index_far_behind_commits(progress.match) or self.has_large_apply_backlog(member_id)

    def has_large_apply_backlog(self, member_id: int) -> bool:
        """Return whether a follower has reported a large backlog of committed Raft entries that it has not applied yet.
        Such a follower could not take over as leader quickly.
        """
        index = self._next_to_apply.get(member_id, 0)
        return index > 0 and self._is_index_far_behind_commits(index - 1)

    def _is_index_far_behind_commits(self, index: int) -> bool:
        if len(self._marks) == self._marks.maxlen and index < self._marks[0]:
            return True
        return bool(self._commits) and index < self._commits[0]


class ProgressWatch:
    """How long each member that owes the leader something has stood at one position."""

    def __init__(self) -> None:
        self._since: dict[int, tuple[Hashable, float]] = {}
        self._sampled_at = 0.0

    def sample(self, positions: Mapping[int, Hashable], now: float) -> None:
        """Take the positions of the members that are present and owe something. Forget all others."""
        before, self._since, self._sampled_at = self._since, {}, now
        for member_id, position in positions.items():
            known = before.get(member_id)
            self._since[member_id] = known if known is not None and known[0] == position else (position, now)

    def stuck_seconds(self, member_id: int) -> float:
        """Return for how long a member had been stuck at the last sample, or 0 if it was not."""
        seconds = self._sampled_at - self._since[member_id][1] if member_id in self._since else 0.0
        return seconds if seconds >= STUCK_SECONDS else 0.0


@dataclass(frozen=True, slots=True)
class _SentSnapshot:
    index: int
    at: float


class UnacknowledgedSnapshots:
    """Tracks the Raft snapshots that this leader has sent and that are not acknowledged yet, at most one per peer."""

    def __init__(self) -> None:
        self._sent: dict[int, _SentSnapshot] = {}
        self._known: list[tuple[int, bool]] = []

    def add(self, peer: int, index: int, now: float) -> None:
        """Start tracking a Raft snapshot with the log index `index`, which was sent to the follower `peer` at the time
        `now`.
        """
        self._sent[peer] = _SentSnapshot(index, now)

    def record_acknowledgement(self, peer: int, index: int) -> None:
        """Record that a follower has acknowledged the Raft log up to `index`. If that covers the snapshot sent to the
        follower, mark the snapshot as delivered.
        """
        sent = self._sent.get(peer)
        if sent is not None and index >= sent.index:
            self._record_delivery_outcome(peer, ok=True)

    def mark_snapshot_lost(self, peer: int) -> None:
        """Mark the Raft snapshot that was sent to `peer`, if any, as lost because sending failed or the connection
        broke.
        """
        if peer in self._sent:
            self._record_delivery_outcome(peer, ok=False)

    def mark_lost_on_reconnect(self, peer: int, at: float) -> None:
        """Mark the Raft snapshot that was sent to `peer` as lost if that follower reconnected, at the time `at`, after
        the snapshot was sent.
        """
        sent = self._sent.get(peer)
        if sent is not None and at > sent.at:
            self._record_delivery_outcome(peer, ok=False)

    @property
    def receivers(self) -> list[int]:
        """The ids of the followers that were sent a Raft snapshot and have not acknowledged it yet."""
        return list(self._sent)

    def clear(self) -> None:
        """Stop tracking all sent Raft snapshots. Called when this node loses leadership."""
        self._sent.clear()
        self._known.clear()

    def pop_transfer_outcomes(self, now: float) -> list[tuple[int, bool]]:
        """Return (follower id, whether it arrived) for each sent Raft snapshot whose outcome has become known since the
        last call.

        A snapshot that is unacknowledged after `SNAPSHOT_SECONDS_MAX` counts as lost.
        """
        for peer, sent in list(self._sent.items()):
            if now >= sent.at + SNAPSHOT_SECONDS_MAX:
                self._record_delivery_outcome(peer, ok=False)
        known, self._known = self._known, []
        return known

    def _record_delivery_outcome(self, peer: int, *, ok: bool) -> None:
        del self._sent[peer]
        self._known.append((peer, ok))
