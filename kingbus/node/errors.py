"""The errors of the Raft node, such as "not the leader" or a proposal with an unknown outcome."""

from kingbus.errors import REPLACE_MEMBER_ADVICE, KingbusError


class NodeError(KingbusError):
    """Base class of the node's errors."""


class NotLeaderError(NodeError):
    """The request needs the leader, and this node is not. `leader_id` is 0 if no leader is known.

    Nothing was done here, so the request may be forwarded to the leader.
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


class ProposalLostError(NodeError):
    """The leader lost its leadership before a proposed Raft entry was committed, so the entry may
    or may not be committed later.

    If `outcome_known` is set, the entry was certainly not committed, because another entry has
    taken its index.
    """

    hint = "Check whether the change took effect before you repeat it."

    def __init__(self, message: str, *, outcome_known: bool = False) -> None:
        super().__init__(message)
        self.outcome_known = outcome_known


class EntryTooLargeError(NodeError):
    """A Raft log entry is larger than the largest message that members can exchange."""


class DialBackError(NodeError):
    """A node that wants to join does not answer at its peer-url; nothing was changed."""

    hint = "peer-url must be an address at which the other members reach this node."


class LeaderRemovalError(NodeError):
    """The leader would be removed or moved, but no other member can take over."""

    hint = "Bring another voter up, or transfer leadership by hand, then try again."


class TransferError(NodeError):
    """Leadership was not transferred; the old leader continues."""

    hint = "Check that the member is up and has caught up, then try again."


class MembershipBusyError(NodeError):
    """Another membership change is in progress. Only one is possible at a time."""

    hint = "Try again in a moment."


class NotCaughtUpError(NodeError):
    """A learner cannot be promoted before it has caught up."""

    hint = "Try again when its log has caught up with the leader's."


class LaggingVoterError(NotCaughtUpError):
    """Commits would have to wait for a voter that has not caught up."""

    hint = "Try again when it has caught up: `kingbus cluster upgrade-check` shows what it lacks."


class RestartError(NodeError):
    """The node cannot start from this data directory, or not with this configuration."""


class StaleDirectoryError(NodeError):
    """This member's log ends before what it acknowledged: an older copy of it was restored."""

    hint = (
        "This directory lacks entries that the member has acknowledged. Restore the newest"
        f" directory, or {REPLACE_MEMBER_ADVICE}."
    )


class BootstrapError(NodeError):
    """A new member cannot start or join as configured."""


class MemberRemovedError(NodeError):
    """This member was removed from the cluster; its directory cannot be used again."""

    hint = "Add it as a new member with an empty data directory."
