"""The exception classes of the admin API, and the HTTP statuses of the errors of the layers below it.

An error of a feature sets its own `http_status`.
"""

from kingbus.base.errors import ConfigError, KingbusError, UnacceptedRiskError
from kingbus.base.inputs.times import TimeParseError
from kingbus.base.membership.errors import (
    DuplicateMemberError,
    JointConfigurationError,
    LastVoterError,
    MembershipError,
    NotALearnerError,
    NotAVoterError,
    RemovedMemberError,
    UnhealthyClusterError,
    UnknownMemberError,
)
from kingbus.base.security.secrets import ClusterKeyWriteError
from kingbus.cluster.node.errors import (
    JoiningNodeUnreachableError,
    LeaderRemovalError,
    LeadershipTransferError,
    LearnerNotCaughtUpError,
    MembershipChangeInProgressError,
    NotLeaderError,
    ProposalLeadershipLostError,
)
from kingbus.relay.log.file_content import OffsetPastFileEndError
from kingbus.relay.log.served_rows import ChannelRemovedError, PurgedWhileReadingError, SnapshotInstallingError
from kingbus.relay.retention.purger import UnknownBinlogFileError
from kingbus.relay.retention.replica_tracker import ReplicaStillAttachedError, UnknownReplicaError
from kingbus.relay.state.suspects import TooManySuspectServersError


class AdminError(KingbusError):
    """An error that the admin API reports with the error's `http_status` and message.

    `code` identifies an error that callers must recognise, so that they need not parse the message.
    """

    def __init__(self, message: str, *, hint: str = "", code: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = code


class BadRequestError(AdminError):
    """The request is malformed, so repeating it unchanged can never succeed."""

    http_status = 400


class UnauthorizedError(AdminError):
    """The sender of the request is not authenticated."""

    http_status = 401


class ForbiddenError(AdminError):
    """The sender of the request lacks the permission for the operation."""

    http_status = 403


class NotFoundError(AdminError):
    """The object that the request names does not exist."""

    http_status = 404


class ConflictError(AdminError):
    """The cluster's current state does not allow the request."""

    http_status = 409


class GoneError(AdminError):
    """The object that the request names once existed, but has been removed."""

    http_status = 410


class TooLargeError(AdminError):
    """The request's body exceeds the limit."""

    http_status = 413


class SourceRefusedError(AdminError):
    """The source server refused the operation. The message is the source's own error text."""

    http_status = 502


class UnavailableError(AdminError):
    """HTTP 503: the request failed temporarily, because the cluster has no Raft leader or it is unknown whether the
    change was committed. Repeating the request is safe.
    """

    http_status = 503


class ForwardedError(AdminError):
    """An error that the Raft leader returned for a request which this node had forwarded. It is passed on to the client
    unchanged.

    `applied_index` is the last Raft log index that the leader had applied when it refused the request.
    """

    def __init__(self, status: int, message: str, *, hint: str = "", code: str = "", applied_index: int = 0) -> None:
        super().__init__(message, hint=hint, code=code)
        self.http_status = status
        self.applied_index = applied_index


def no_leader() -> UnavailableError:
    """Build the HTTP 503 error for an admin request that timed out while waiting for the cluster to elect a Raft
    leader.
    """
    return UnavailableError("no leader", hint="a majority of the members must be up and reach each other")


_HTTP_STATUS_BY_ERROR_TYPE: tuple[tuple[type[KingbusError], int], ...] = (
    (NotLeaderError, 503),
    (ProposalLeadershipLostError, 503),
    (MembershipChangeInProgressError, 409),
    (LearnerNotCaughtUpError, 409),
    (JoiningNodeUnreachableError, 409),
    (LeaderRemovalError, 409),
    (LeadershipTransferError, 409),
    (UnhealthyClusterError, 409),
    (DuplicateMemberError, 409),
    (LastVoterError, 409),
    (NotALearnerError, 409),
    (NotAVoterError, 409),
    (JointConfigurationError, 409),
    (RemovedMemberError, 410),
    (UnknownMemberError, 404),
    (UnknownBinlogFileError, 404),
    (UnknownReplicaError, 404),
    (ReplicaStillAttachedError, 409),
    (MembershipError, 400),
    (ConfigError, 400),
    (OffsetPastFileEndError, 400),
    (PurgedWhileReadingError, 404),
    (TimeParseError, 400),
    (SnapshotInstallingError, 503),
    (ChannelRemovedError, 404),
    (UnacceptedRiskError, 409),
    (TooManySuspectServersError, 409),
    (ClusterKeyWriteError, 503),
)


def status_of(error: KingbusError) -> int:
    """Return the HTTP status with which the admin API reports this exception."""
    listed = (status for kind, status in _HTTP_STATUS_BY_ERROR_TYPE if isinstance(error, kind))
    return next(listed, error.http_status)


def body_of(error: KingbusError) -> dict[str, str]:
    """Build the body of an error reply: the message, plus the hint and the code if the error has them."""
    message = "no leader" if isinstance(error, NotLeaderError) else str(error)
    body = {"message": message}
    if error.hint:
        body["hint"] = error.hint
    if isinstance(error, AdminError) and error.code:
        body["code"] = error.code
    return body
