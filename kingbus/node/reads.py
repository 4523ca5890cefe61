"""Linearizable reads: the read index requests in progress.

The core asks the leader, and the leader has a majority confirm that it still leads. Lost requests
are repeated. This module must not depend on what is read.
"""

import random as random_module
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from kingbus.broadcast import Broadcast
from kingbus.node.errors import NoLeaderError
from kingbus.node.status import NodeSettings
from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import ReadState

_READ_CONTEXT_STRUCT = struct.Struct(">QQ")


@dataclass(slots=True)
class _PendingRead:
    answered: trio.Event = field(default_factory=trio.Event)
    index: int = 0


class ReadIndexRequests:
    """Tracks the read index requests in progress.

    `progressed` signals that there may be a new leader. `wake` makes the driver process the core's
    output.
    """

    def __init__(
        self,
        *,
        member_id: int,
        raw: RawNode,
        settings: NodeSettings,
        random: random_module.Random,
        progressed: Broadcast,
        wake: Callable[[], None],
    ) -> None:
        self._member_id = member_id
        self._raw = raw
        self._settings = settings
        self._progressed = progressed
        self._wake = wake
        self._waiting: dict[bytes, _PendingRead] = {}
        # Start at a random number, so that an answer to a request from before a restart matches no
        # new request.
        self._number = random.getrandbits(63)

    def complete_read_request(self, state: ReadState) -> None:
        """Pass the leader's confirmed commit index to the linearizable read that asked for it, if
        that read still waits.
        """
        read = self._waiting.pop(state.context, None)
        if read is not None:
            read.index = state.index
            read.answered.set()

    async def index(self) -> int:
        """Return an index for linearizable reads; see `RaftDriver.read_index`."""
        retry = self._settings.election_seconds / 2
        with trio.move_on_after(2 * self._settings.election_seconds):
            while True:
                if not self._raw.leader_id:
                    await self._progressed.wait()
                    continue
                self._number = (self._number + 1) % 2**64
                context = _READ_CONTEXT_STRUCT.pack(self._member_id, self._number)
                read = self._waiting[context] = _PendingRead()
                try:
                    self._raw.read_index(context)
                    self._wake()
                    # The request or the answer may be lost, or the leader may be gone: ask again.
                    with trio.move_on_after(retry):
                        await read.answered.wait()
                        return read.index
                finally:
                    self._waiting.pop(context, None)
        raise NoLeaderError
