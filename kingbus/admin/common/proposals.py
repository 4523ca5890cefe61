"""Appends commands to the Raft log, after checking that the kingbus version of every cluster node supports the command.
Also waits until this node has applied all committed Raft log entries, so that a request sees current data.

Without this wait, a slightly lagging node has outdated accounts. A user who was just dropped can thus still view the
cluster's status there, but cannot change anything or read row data.
"""

from typing import Final

import trio

from kingbus.admin.api.codes import MEMBER_TOO_OLD
from kingbus.admin.api.errors import UnavailableError, no_leader
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.state.command import version_needed
from kingbus.relay.state.relay_state import RelayState

RAFT_CATCH_UP_SECONDS_MAX: Final = 10.0


async def propose(node: RaftDriver, cluster: RelayState, command: Command) -> None:
    """Append a command to the Raft log, and wait until this node has applied it.

    `cluster` is the replicated state that holds each node's kingbus version. Raises UnavailableError if a node is too
    old for the command, because that node would crash on it or ignore it.
    """
    require_command_version(node, cluster, version_needed(command))
    await propose_and_wait_until_applied(node, command)


def require_command_version(node: RaftDriver, cluster: RelayState, needed: int) -> None:
    """Raise UnavailableError if any cluster node runs a kingbus version that is too old to apply Raft log commands of
    the format version `needed`.
    """
    late = [each.name for each in node.cluster if cluster.highest_common_format_version([each.id]) < needed]
    if late:
        raise UnavailableError(
            f"the request was refused: this needs a later version of kingbus than {', '.join(late)} runs",
            hint="upgrade every member first",
            code=MEMBER_TOO_OLD,
        )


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
