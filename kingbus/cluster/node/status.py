"""The data classes for the settings and the status of the Raft node."""

from dataclasses import dataclass, field

from kingbus.raft.status import ProgressStatus
from kingbus.transport.clones import REFUSAL_VALID_SECONDS
from kingbus.transport.peer import PeerFacts


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """The timing and size limits of the Raft node. Times are in seconds, and sizes in bytes."""

    heartbeat_seconds: float = 0.1
    election_seconds: float = 1.0
    message_bytes_max: int = 1 << 20
    append_message_entries_max: int = 128
    """The maximum number of Raft entries in one append message to a follower.

    The limit is small because reading the entries blocks the event loop, and the leader re-reads them after every
    heartbeat while it probes for a follower's log position.
    """
    inflight_messages_max: int = 512
    inflight_bytes_max: int = 16 << 20
    uncommitted_bytes_max: int = 48 << 20
    apply_bytes_max: int = 16 << 20

    @property
    def election_timeout_ticks(self) -> int:
        """The Raft election timeout, expressed in ticks of one heartbeat interval each."""
        return max(2, round(self.election_seconds / self.heartbeat_seconds))


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """What this node knows about another cluster member: its Raft replication progress (only on the leader), and the
    state of the connection.
    """

    progress: ProgressStatus | None
    facts: PeerFacts | None
    stuck_seconds: float = 0.0
    """For how long the member has run without taking anything from this leader, or 0 if that is no concern yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotCatchUpProgress:
    """The progress of a member that has received a Raft snapshot and is catching up with the leader.

    `begin` is the snapshot's log index, and `end` is the leader's last known commit index, or 0 if that is unknown.
    """

    installing: bool
    begin: int
    applied: int
    end: int

    @property
    def share(self) -> float:
        """The progress of the catch-up after a snapshot, from 0 (at the snapshot) to 1 (at the leader's
        commit index).
        """
        if self.installing or self.end <= self.begin:
            return 0.0
        return min(1.0, max(0, self.applied - self.begin) / (self.end - self.begin))


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """This node's Raft status at one moment: its role, term and leader, its log indexes, and its view of the other
    members.
    """

    member_id: int
    role: str
    """The member's role: "leader", "follower", "candidate" or "learner"."""
    term: int
    leader_id: int
    committed: int
    applied: int
    first_index: int
    last_index: int
    peers: dict[int, PeerStatus] = field(default_factory=dict)
    catch_up: SnapshotCatchUpProgress | None = None

    @property
    def is_installing(self) -> bool:
        """Whether this node is currently replacing its log and state with a Raft snapshot from the leader."""
        return self.catch_up is not None and self.catch_up.installing

    @property
    def up(self) -> set[int]:
        """The ids of this member and of the peers that are connected or are just reconnecting."""
        return {self.member_id} | {
            member_id
            for member_id, peer in self.peers.items()
            if peer.facts is not None and (peer.facts.connected or peer.facts.is_reconnecting)
        }

    @property
    def is_displaced(self) -> bool:
        """Whether another process answers at this member's address, so that this one may be a clone."""
        return any(peer.facts is not None and peer.facts.displaces_this_node for peer in self.peers.values())

    def is_unreached(self, now: float) -> bool:
        """Return whether the members refuse this node because nobody answers at its address, as they do a clone."""
        known = [peer.facts for peer in self.peers.values() if peer.facts is not None]
        return not any(each.connected for each in known) and any(
            each.last_unreached is not None and now - each.last_unreached < REFUSAL_VALID_SECONDS for each in known
        )

    def is_peer_silent(self, member_id: int, now: float) -> bool:
        """Return whether that member has sent nothing for seconds."""
        peer = self.peers.get(member_id)
        return peer is not None and peer.facts is not None and peer.facts.is_silent(now)


@dataclass(frozen=True, slots=True, kw_only=True)
class Removed:
    """The result of `RaftDriver.run` for a member that was removed.

    `told_by` is the peer that reported the removal, or 0 if the member applied the change itself.
    """

    told_by: int = 0
