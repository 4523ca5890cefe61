"""Waits until this node has applied all committed Raft log entries, so that a request sees current data.

Without this wait, a slightly lagging node has outdated accounts. A user who was just dropped can thus still view the
cluster's status there, but cannot change anything or read row data.
"""

from typing import Final

import trio

from kingbus.admin.api.errors import UnavailableError, no_leader
from kingbus.base.errors import KingbusError
from kingbus.cluster.node.raft_driver import RaftDriver

RAFT_CATCH_UP_SECONDS_MAX: Final = 10.0


class NodeLaggingError(UnavailableError):
    """The cluster has a Raft leader, but this node has not applied enough of the Raft log to answer a request with
    current data.
    """


async def catch_up(node: RaftDriver) -> None:
    """Wait until this node has applied every Raft log entry that was committed before this call, so that it reads
    current data.

    Raises NodeLaggingError, and UnavailableError without a leader.
    """
    with trio.move_on_after(RAFT_CATCH_UP_SECONDS_MAX) as timeout:
        try:
            await node.wait_until_index_applied(await node.read_index())
        except KingbusError as error:
            raise no_leader() from error
    if timeout.cancelled_caught:
        raise NodeLaggingError(
            "cannot answer with current data, because this node lags behind the others in the cluster",
            hint="ask another node",
        )
