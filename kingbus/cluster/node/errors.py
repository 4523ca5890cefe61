"""The errors of the Raft node, such as "not the leader" or a proposal with an unknown outcome."""

from kingbus.base.errors import REPLACE_MEMBER_ADVICE, KingbusError


class NodeError(KingbusError):
    """The base class of errors from a node's Raft layer, such as a missing leader or a refused startup."""


class NotLeaderError(NodeError):
    """A request that only the Raft leader can handle was made on another node. `leader_id` is the leader's member id,
    or 0 if no leader is known.

    The request had no effect, so it can safely be forwarded to the leader.
    """

    hint = "Ask the leader."

    def __init__(self, leader_id: int) -> None:
        super().__init__(f"not the leader (leader: {leader_id:x})" if leader_id else "no leader")
        self.leader_id = leader_id


class NoLeaderError(NotLeaderError):
    """No leader is known, and none was elected during the request."""

    hint = "A majority of the members must be up and reach each other."

    def __init__(self) -> None:
        super().__init__(0)


class ProposalLeadershipLostError(NodeError):
    """The leader lost its leadership before a proposed Raft entry was committed, so the entry may or may not be
    committed later.

    If `outcome_known` is set, the entry was certainly not committed, because another entry has taken its index.
    """

    hint = "Check whether the change took effect before you repeat it."

    def __init__(self, message: str, *, outcome_known: bool = False) -> None:
        super().__init__(message)
        self.outcome_known = outcome_known


class EntryTooLargeError(NodeError):
    """A Raft log entry is larger than the largest message that members can exchange."""


class JoiningNodeUnreachableError(NodeError):
    """A node's request to join the cluster is refused, because the leader could not reach that node at its `peer-url`.
    The member list is unchanged.
    """

    hint = "peer-url must be an address at which the other members reach this node."


class LeaderRemovalError(NodeError):
    """The Raft leader cannot be removed or given a new URL, because it must first hand over leadership and no other
    member can take over.
    """

    hint = "Bring another voter up, or transfer leadership by hand, then try again."


class LeadershipTransferError(NodeError):
    """A transfer of Raft leadership to another member has failed or was refused."""

    hint = "Check that the member is up and has caught up, then try again."


class MembershipChangeInProgressError(NodeError):
    """Another membership change is in progress. Only one is possible at a time."""

    hint = "Try again in a moment."


class LearnerNotCaughtUpError(NodeError):
    """A Raft learner cannot be promoted to voter, because its log is still too far behind the leader's."""

    hint = "Try again when its log has caught up with the leader's."


class LaggingVoterError(LearnerNotCaughtUpError):
    """A membership change or leadership transfer is refused, because the cluster would then depend on a voter whose
    Raft log is far behind. Commits would stall until that voter caught up.
    """

    hint = "Try again when it has caught up: `kingbus cluster upgrade-check` shows what it lacks."


class RestartError(NodeError):
    """A node cannot restart, because its data directory is inconsistent or does not match its configuration."""


class StaleDataDirectoryError(NodeError):
    """This member's Raft log lacks entries that the member has already acknowledged, probably because an older copy of
    its data directory was restored.
    """

    hint = (
        "This directory lacks entries that the member has acknowledged. Restore the newest"
        f" directory, or {REPLACE_MEMBER_ADVICE}. But if it is on a clone of the member's machine,"
        " only disable kingbus there and start the original."
    )


class BootstrapError(NodeError):
    """A node without a Raft log cannot create or join a cluster, for example because `initial-cluster` conflicts with
    the running members.
    """


class MemberRemovedError(NodeError):
    """This member was removed from the cluster; its directory cannot be used again."""

    hint = "Add it as a new member with an empty data directory."
