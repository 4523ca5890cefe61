"""Proposes commands to the Raft log."""

from kingbus.base.pb.command_pb2 import Command
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.state.command import encode_command


async def propose_and_wait_until_applied(node: RaftDriver, command: Command) -> int:
    """Propose `command` as a Raft log entry, wait until this node has applied it, and return the entry's log index.

    Raises KingbusError if the proposal fails. The state machine may ignore an applied command, so check the relay state
    to see whether it had an effect.
    """
    proposal = await node.propose(encode_command(command))
    await proposal.applied()
    return proposal.index
