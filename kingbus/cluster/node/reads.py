"""Tracks this node's pending Raft ReadIndex requests, which make reads linearizable.

Each request asks the leader for its commit index, and the leader first confirms with a majority that it is still the
leader. Unanswered requests are repeated. This module must not depend on what is read.
"""

import random as random_module
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.errors import NoLeaderError
from kingbus.cluster.node.status import NodeSettings
from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import ReadState

_READ_CONTEXT_STRUCT = struct.Struct(">QQ")


@dataclass(slots=True)
class _PendingReadIndexRequest:
    answered: trio.Event = field(default_factory=trio.Event)
    index: int = 0


class ReadIndexRequests:
    """Sends Raft ReadIndex requests, which ask the leader for its commit index, and matches the answers to the waiting
    callers.

    `progressed` is signalled when a new leader may have been elected. `wake` makes the Raft loop send a queued request.
    """

    def __init__(
        self,
        *,
        member_id: int,
        raw: RawNode,
        settings: NodeSettings,
        random: random_module.Random,
        progressed: BroadcastNotification,
        wake: Callable[[], None],
    ) -> None:
        self._member_id = member_id
        self._raw = raw
        self._settings = settings
        self._progressed = progressed
        self._wake = wake
        self._waiting: dict[bytes, _PendingReadIndexRequest] = {}
        # Start the ids of Raft ReadIndex requests at a random number, so that a late answer to a request from before a
        # restart cannot match a new request.
        self._number = random.getrandbits(63)

    def complete_read_request(self, state: ReadState) -> None:
        """Wake the caller that is waiting for this Raft ReadIndex answer, and give it the leader's commit index. Do
        nothing if the caller has given up.
        """
        read = self._waiting.pop(state.context, None)
        if read is not None:
            read.index = state.index
            read.answered.set()

    async def index(self) -> int:
        """Ask the Raft leader for its commit index, which this node must apply before a linearizable read. Raises
        NoLeaderError if no leader answers within two election timeouts.
        """
        retry = self._settings.election_seconds / 2
        with trio.move_on_after(2 * self._settings.election_seconds):
            while True:
                if not self._raw.leader_id:
                    await self._progressed.wait_for_notification()
                    continue
                self._number = (self._number + 1) % 2**64
                context = _READ_CONTEXT_STRUCT.pack(self._member_id, self._number)
                read = self._waiting[context] = _PendingReadIndexRequest()
                try:
                    self._raw.read_index(context)
                    self._wake()
                    # Resend the ReadIndex request after a timeout, because the request or its answer may have been
                    # lost, or the leader may have changed.
                    with trio.move_on_after(retry):
                        await read.answered.wait()
                        return read.index
                finally:
                    self._waiting.pop(context, None)
        raise NoLeaderError
