"""Appends commands to the Raft log, after checking that the kingbus version of every cluster node supports
the command.
"""

from kingbus.admin.api.codes import MEMBER_TOO_OLD
from kingbus.admin.api.errors import UnavailableError
from kingbus.base.pb.command_pb2 import Command
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.state.command import version_needed
from kingbus.relay.state.relay_state import RelayState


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
