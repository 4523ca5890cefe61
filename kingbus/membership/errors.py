"""The errors with which a membership change is refused, one class for each reason."""

from kingbus.errors import KingbusError


class MembershipError(KingbusError):
    """A change that the present membership does not allow; nothing was changed."""


class PeerUrlError(MembershipError):
    """A URL that other members cannot reach."""

    hint = "Write it like http://10.0.0.1:9590."


class MemberNameError(MembershipError):
    """A name that cannot be used in `initial-cluster`, a command line or a log line."""


class DuplicateMemberError(MembershipError):
    """The name or the peer URL belongs to another member."""


class UnknownMemberError(MembershipError):
    """No member has or had this name or id."""


class RemovedMemberError(MembershipError):
    """The member was removed; its id is never used again."""


class LastVoterError(MembershipError):
    """The last voter cannot be removed, because the cluster could never agree on anything again."""


class NotALearnerError(MembershipError):
    """Only a learner can be promoted."""


class NotAVoterError(MembershipError):
    """Only a voter can be replaced."""

    hint = "Remove the learner, then add the new member."


class JointConfigurationError(MembershipError):
    """A voter is being replaced; until that is complete no other change is possible."""

    hint = "The replacement completes once most of the old and new voters are up; then try again."


class UnhealthyClusterError(MembershipError):
    """Too few voters are up to agree to the change, or to continue after it."""

    hint = "Start the members that are down, or remove those that will not come back."
