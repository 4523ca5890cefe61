"""The status of a node, for people and monitoring."""

from dataclasses import dataclass

from kingbus.raft.ready import Role
from kingbus.raft.types import ConfState, HardState


@dataclass(frozen=True, slots=True)
class ProgressStatus:
    """The progress of one peer, as the leader sees it."""

    match: int
    next: int
    state: str
    """How the leader replicates to this peer: `StateProbe` (searching for a common entry),
    `StateReplicate` (streaming) or `StateSnapshot`.
    """
    is_learner: bool
    is_paused: bool
    recent_active: bool
    pending_snapshot: int
    inflight_messages: int
    inflight_bytes: int


@dataclass(frozen=True, slots=True)
class BasicStatus:
    """The part of a Raft node's status that is cheap to compute, because it does not grow with the
    number of members.
    """

    id: int
    leader_id: int
    role: Role
    is_learner: bool
    hard_state: HardState
    applied: int
    last_index: int
    lead_transferee: int


@dataclass(frozen=True, slots=True)
class Status(BasicStatus):
    """The complete status of a Raft node. `progress` describes replication to each peer, and is
    empty except on the leader.
    """

    conf_state: ConfState
    progress: dict[int, ProgressStatus]
