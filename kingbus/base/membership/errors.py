"""The errors with which a membership change is refused, one class for each reason."""

from kingbus.base.errors import KingbusError


class MembershipError(KingbusError):
    """A requested change to the cluster's membership was refused, and the membership is unchanged.
    This is the base class of the more specific errors.
    """


class PeerUrlError(MembershipError):
    """A cluster member's URL is malformed, or has a wildcard address such as 0.0.0.0 that other members cannot connect
    to.
    """

    hint = "Write it like http://10.0.0.1:9590."


class MemberNameError(MembershipError):
    """A member name is invalid, because it is empty or too long, or has characters that would break `initial-cluster`,
    a command line or a log line.
    """


class DuplicateMemberError(MembershipError):
    """A member cannot be added or updated, because another member already has the same id, name or peer URL."""


class UnknownMemberError(MembershipError):
    """The cluster has no member with the requested name or id, and has never had one."""


class RemovedMemberError(MembershipError):
    """The requested name or id belongs to a member that was removed from the cluster. A removed member's id can never
    be reused.
    """


class LastVoterError(MembershipError):
    """The last voter cannot be removed, because the cluster could never agree on anything again."""


class NotALearnerError(MembershipError):
    """A member cannot be promoted to voter, because it is a voter already and not a learner."""


class NotAVoterError(MembershipError):
    """A member cannot be replaced by another member, because it is a learner and not a voter."""

    hint = "Remove the learner, then add the new member."


class JointConfigurationError(MembershipError):
    """A membership change is refused because the replacement of a voter (Raft joint consensus) is still in progress."""

    hint = "The replacement completes once most of the old and new voters are up; then try again."


class UnhealthyClusterError(MembershipError):
    """A membership change is refused because too few voters are up for a majority, either now or after the change."""

    hint = "Start the members that are down, or remove those that will not come back."
