"""Retries membership changes and leadership transfers while they fail for a temporary reason. Also
declares the interface of the Raft driver that those operations use.
"""

from collections.abc import Callable
from typing import Protocol, TypeVar

import trio

from kingbus.membership.cluster import Cluster
from kingbus.membership.errors import JointConfigurationError, UnhealthyClusterError
from kingbus.node.errors import (
    LaggingVoterError,
    MembershipBusyError,
    NotCaughtUpError,
    TransferError,
)
from kingbus.node.leadership import Leadership
from kingbus.node.peers import PeerTracker
from kingbus.node.proposals import Proposal
from kingbus.node.status import NodeSettings
from kingbus.raft.types import ConfChangeV2

_T = TypeVar("_T")


class RaftLeaderInterface(Protocol):
    """The methods of `RaftDriver` that the leader needs to change the cluster's membership and to
    transfer leadership.
    """

    @property
    def member_id(self) -> int: ...
    @property
    def settings(self) -> NodeSettings: ...
    @property
    def leadership(self) -> Leadership: ...
    @property
    def cluster(self) -> Cluster:
        """The cluster's membership, as of the last Raft entry that this node has applied."""
        ...

    def check_leader(self) -> None:
        """Raise NotLeaderError unless this node leads."""
        ...

    def propose_change(self, change: ConfChangeV2) -> Proposal:
        """Append a membership change; the caller has checked that it is allowed now."""
        ...

    def begin_transfer(self, member_id: int) -> None:
        """Start a transfer of leadership to this voter; nothing can be proposed meanwhile."""
        ...

    async def wait_for_raft_progress(self) -> None:
        """Wait until the role, term, leader or applied index changes."""
        ...

    async def wait_for_next_iteration(self) -> None:
        """Wait until the Raft driver has processed its inputs once more, after which any Raft state
        may have changed.
        """
        ...


class LeaderRetry:
    """Retries an operation of the leader while it fails for a temporary reason."""

    def __init__(self, *, driver: RaftLeaderInterface, peers: PeerTracker) -> None:
        self._driver = driver
        self._peers = peers

    async def retry_until_possible(self, attempt: Callable[[], _T]) -> _T:
        """Call `attempt` and return its result, retrying while it fails for a temporary reason.

        Such reasons are another change or transfer in progress, a voter that is catching up, and a
        new leader that has not listened long enough to know who is up. Gives up after two election
        timeouts, like requests that wait for a leader.
        """
        driver = self._driver
        with trio.move_on_after(2 * driver.settings.election_seconds):
            while True:
                driver.check_leader()
                try:
                    return attempt()
                except (MembershipBusyError, JointConfigurationError):
                    pass
                except LaggingVoterError:
                    pass  # Retry, because the lagging voter may catch up in a moment.
                except (UnhealthyClusterError, NotCaughtUpError, TransferError):
                    if self._peers.can_judge_liveness:
                        raise
                await driver.wait_for_next_iteration()
        driver.check_leader()
        return attempt()
