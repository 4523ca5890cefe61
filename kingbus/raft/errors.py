"""Defines the exceptions of the Raft state machine and its log storage.

The calling code can recover from these exceptions. A broken Raft invariant instead fails an assertion, which ends the
process.
"""

from kingbus.base.errors import KingbusError


class RaftError(KingbusError):
    """The base class of all errors of the Raft state machine."""


class ProposalDroppedError(RaftError):
    """Raft refused to append a proposed entry, because there is no leader, the leadership is being transferred, or too
    many bytes are uncommitted.

    Nothing was appended, so the caller may propose the entry again.
    """

    def __init__(self, message: str = "raft proposal dropped") -> None:
        super().__init__(message)


class StepLocalMessageError(RaftError):
    """A Raft message from another node was refused, because its type is internal to a node, such as the timer message
    that starts an election.
    """

    def __init__(self, message: str = "raft: cannot step raft local message") -> None:
        super().__init__(message)


class StepPeerNotFoundError(RaftError):
    """A Raft response came from a node that is not a member of the cluster."""

    def __init__(self, message: str = "raft: cannot step as peer not found") -> None:
        super().__init__(message)


class MalformedMessageError(RaftError):
    """A Raft message was ignored completely, because its fields contradict each other."""


class ConfChangeError(RaftError):
    """A change of the Raft membership is not allowed with the current voters and learners."""


class DecodeError(RaftError):
    """The data of a Raft log entry is not a valid protobuf encoding of a membership change."""


class CompactedError(RaftError):
    """The requested Raft log entry is no longer stored, because the log was compacted."""

    def __init__(self, message: str = "requested index is unavailable due to compaction") -> None:
        super().__init__(message)


class UnavailableError(RaftError):
    """The requested Raft log entry does not exist yet."""

    def __init__(self, message: str = "requested entry at index is unavailable") -> None:
        super().__init__(message)


class UnreadableError(RaftError):
    """The requested Raft log entry exists, but cannot be read at the moment. Raft retries the read later."""


class SnapshotOutOfDateError(RaftError):
    """A Raft snapshot was not stored, because the storage already has a snapshot with the same or a higher
    log index.
    """

    def __init__(self, message: str = "requested index is older than the existing snapshot") -> None:
        super().__init__(message)


class SnapshotTemporarilyUnavailableError(RaftError):
    """The storage cannot provide a Raft snapshot for a lagging follower at the moment. The leader requests the snapshot
    again later.
    """

    def __init__(self, message: str = "snapshot is temporarily unavailable") -> None:
        super().__init__(message)
