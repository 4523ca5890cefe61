"""Proposes commands on the leader, and declares what that needs from the Raft node."""

from collections.abc import Callable
from typing import Protocol

from kingbus.pb.command_pb2 import Command
from kingbus.state.command import encode


class Proposal(Protocol):
    """A Raft log entry that this node has proposed, and whose outcome can be awaited."""

    @property
    def index(self) -> int: ...
    @property
    def is_settled(self) -> bool: ...
    @property
    def error(self) -> Exception | None: ...

    async def applied(self) -> object:
        """Wait until this node has applied the entry. Raises an error if the outcome is unknown."""


class Leadership(Protocol):
    """Tells whether this node is ready to act as the Raft leader, and lets tasks wait for that to
    begin or end. A new leader is ready once it has applied an entry of its own term, because it has
    then applied all earlier entries too.
    """

    @property
    def is_ready(self) -> bool: ...
    @property
    def term(self) -> int: ...
    async def wait_ready(self) -> int: ...
    async def wait_lost(self, term: int) -> None: ...


class Proposer(Protocol):
    """The part of the Raft node that accepts proposals."""

    async def propose(self, data: bytes) -> Proposal:
        """Propose `data` as a new Raft log entry, and return an object with which to await the
        outcome. The call waits while too many bytes are uncommitted, and raises KingbusError if the
        proposal is refused.
        """
        ...


class Node(Proposer, Protocol):
    """The part of the local Raft node that the relay needs to propose entries and to follow
    leadership.
    """

    @property
    def member_id(self) -> int: ...
    @property
    def leadership(self) -> Leadership: ...
    @property
    def write_seconds(self) -> float: ...
    async def read_index(self) -> int: ...

    async def propose(
        self, data: bytes, *, settled: Callable[[Proposal], None] | None = None
    ) -> Proposal:
        """Propose an entry. `settled` is called as soon as the entry is applied or lost, and must
        not raise.
        """
        ...

    def propose_on_fast_path(
        self, data: bytes, settled: Callable[[Proposal], None]
    ) -> Proposal | None:
        """Propose `data` as a Raft log entry on the fast path, without waiting. Return None, with
        nothing changed, if the caller must use `propose` instead.

        `settled` is called when the entry is applied or lost. In a cluster of one node, that
        happens before this method returns.
        """
        ...


async def propose_and_apply(node: Proposer, command: Command) -> int:
    """Propose a command and wait until this node has applied it; returns its index in the log.

    Raises the node's KingbusErrors. An applied command may have been ignored; the relay state shows
    whether it had an effect.
    """
    proposal = await node.propose(encode(command))
    await proposal.applied()
    return proposal.index
