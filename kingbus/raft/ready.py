"""What the host must do after a step: `Ready`, and the volatile state that it reports.

The host takes a Ready with `RawNode.ready()` and works through its fields in order: install the
snapshot, write entries and hard state durably, then send the messages, then apply the committed
entries. With synchronous storage writes it then calls `RawNode.advance()`. With asynchronous ones
all storage work is in `messages` as MsgStorageAppend and MsgStorageApply, whose responses are the
messages that must wait for it.
"""

from dataclasses import dataclass, field
from enum import Enum

from kingbus.raft.types import NONE, Entry, HardState, Message, Snapshot


class Role(Enum):
    """A node's role in the Raft algorithm. A pre-candidate is asking the others whether it could
    win an election, before it starts one.
    """

    FOLLOWER = "StateFollower"
    CANDIDATE = "StateCandidate"
    LEADER = "StateLeader"
    PRE_CANDIDATE = "StatePreCandidate"

    def __str__(self) -> str:
        return self.value


@dataclass(frozen=True, slots=True)
class SoftState:
    """The part of a node's Raft state that is not written to disk: the id of the known leader, and
    the node's own role.
    """

    leader_id: int = NONE
    role: Role = Role.FOLLOWER


@dataclass(frozen=True, slots=True)
class ReadState:
    """Raft's answer to a linearizable read request. The reader that sent `context` may read the
    state once the log has been applied up to `index`.
    """

    index: int
    context: bytes


@dataclass(slots=True)
class Ready:
    """The entries and state that the caller of Raft must now write, the messages to send, and the
    entries to apply. An empty field means no change.
    """

    soft_state: SoftState | None = None
    hard_state: HardState | None = None
    read_states: list[ReadState] = field(default_factory=list)
    entries: list[Entry] = field(default_factory=list)
    snapshot: Snapshot | None = None
    committed_entries: list[Entry] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    must_sync: bool = False
