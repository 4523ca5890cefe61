"""Proposes commands to the Raft log, and defines the interfaces of the local Raft node that are needed for proposing
and for following the leadership.
"""

from collections.abc import Callable
from typing import Protocol

from kingbus.base.pb.command_pb2 import Command
from kingbus.relay.state.command import encode_command


class Proposal(Protocol):
    """A Raft log entry that this node has proposed, and whose outcome can be awaited."""

    @property
    def index(self) -> int: ...
    @property
    def error(self) -> Exception | None: ...

    async def applied(self) -> object:
        """Wait until the proposed Raft log entry is committed and this node has applied it. Raises an error if it
        cannot be known whether the entry was committed.
        """


class Leadership(Protocol):
    """Tells whether this node is ready to act as the Raft leader, and lets tasks wait for that to begin or end. A new
    leader is ready once it has applied an entry of its own term, because it has then applied all earlier entries too.
    """

    @property
    def is_ready(self) -> bool: ...
    @property
    def term(self) -> int: ...
    async def wait_ready(self) -> int: ...
    async def wait_lost(self, term: int) -> None: ...


class Proposer(Protocol):
    """The interface of the local Raft node for proposing new log entries."""

    async def propose(self, data: bytes) -> Proposal:
        """Propose `data` as a new Raft log entry, and return an object with which to await the outcome. The call waits
        while too many bytes are uncommitted, and raises KingbusError if the proposal is refused.
        """
        ...


class ProposingRaftNode(Proposer, Protocol):
    """The interface of the local Raft node through which the relay proposes log entries and learns whether this node is
    the leader.
    """

    @property
    def member_id(self) -> int: ...
    @property
    def leadership(self) -> Leadership: ...
    @property
    def write_seconds(self) -> float: ...
    async def read_index(self) -> int: ...

    async def propose(self, data: bytes, *, settled: Callable[[Proposal], None] | None = None) -> Proposal:
        """Propose `data` as a new Raft log entry, and return an object with which to await the outcome.

        The callback `settled` is called as soon as the entry has been applied or the proposal has failed, and must not
        raise.
        """
        ...

    def propose_on_fast_path(self, data: bytes, settled: Callable[[Proposal], None]) -> Proposal | None:
        """Propose `data` as a Raft log entry on the fast path, without waiting. Return None, with nothing changed, if
        the caller must use `propose` instead.

        `settled` is called when the entry is applied or lost. In a cluster of one node, that happens before this method
        returns.
        """
        ...


async def propose_and_wait_until_applied(node: Proposer, command: Command) -> int:
    """Propose `command` as a Raft log entry, wait until this node has applied it, and return the entry's log index.

    Raises KingbusError if the proposal fails. The state machine may ignore an applied command, so check the relay state
    to see whether it had an effect.
    """
    proposal = await node.propose(encode_command(command))
    await proposal.applied()
    return proposal.index
