"""Retries membership changes and leadership transfers while they fail for a temporary reason. Also declares the
interface of the Raft driver that those operations use.
"""

from collections.abc import Callable
from typing import Protocol

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.errors import JointConfigurationError, UnhealthyClusterError
from kingbus.cluster.node.errors import (
    LaggingVoterError,
    LeadershipTransferError,
    LearnerNotCaughtUpError,
    MembershipChangeInProgressError,
)
from kingbus.cluster.node.leadership import LeadershipTracker
from kingbus.cluster.node.peers import PeerTracker
from kingbus.cluster.node.proposals import Proposal
from kingbus.cluster.node.status import NodeSettings
from kingbus.raft.types import ConfChangeV2


class RaftLeaderInterface(Protocol):
    """The methods of `RaftDriver` that the leader needs to change the cluster's membership and to transfer
    leadership.
    """

    @property
    def member_id(self) -> int: ...
    @property
    def settings(self) -> NodeSettings: ...
    @property
    def leadership(self) -> LeadershipTracker: ...
    @property
    def cluster(self) -> Cluster:
        """The cluster's membership, as of the last Raft entry that this node has applied."""
        ...

    def check_leader(self) -> None:
        """Raise NotLeaderError unless this node is the Raft leader."""
        ...

    def propose_change(self, change: ConfChangeV2) -> Proposal:
        """Append a membership change to the Raft log, and return a `Proposal` on which to await the result. The caller
        must have checked that the change is allowed.
        """
        ...

    def begin_transfer(self, member_id: int) -> None:
        """Start transferring Raft leadership to the voter `member_id`. The leader accepts no new entries while the
        transfer is in progress.
        """
        ...

    async def wait_for_raft_progress(self) -> None:
        """Wait until this node's Raft role, term, known leader or applied index changes."""
        ...

    async def wait_for_next_iteration(self) -> None:
        """Wait until the Raft driver has processed its inputs once more, after which any Raft state may
        have changed.
        """
        ...


class LeaderOperationRetrier:
    """Retries a membership change or a leadership transfer on the Raft leader while it fails for a temporary reason,
    such as another change in progress.
    """

    def __init__(self, *, driver: RaftLeaderInterface, peers: PeerTracker) -> None:
        self._driver = driver
        self._peers = peers

    async def retry_on_temporary_failure[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt`, a membership change or leadership transfer on the Raft leader, and return its result. Retry
        temporary failures for up to two election timeouts.

        A failure is temporary if another change or transfer is in progress, if a voter is catching up, or if a new
        leader does not yet know which members are up.
        """
        driver = self._driver
        with trio.move_on_after(2 * driver.settings.election_seconds):
            while True:
                driver.check_leader()
                try:
                    return attempt()
                except MembershipChangeInProgressError, JointConfigurationError:
                    pass
                except LaggingVoterError:
                    pass  # Retry, because the lagging voter may catch up in a moment.
                except UnhealthyClusterError, LearnerNotCaughtUpError, LeadershipTransferError:
                    if self._peers.can_judge_liveness:
                        raise
                await driver.wait_for_next_iteration()
        driver.check_leader()
        return attempt()
