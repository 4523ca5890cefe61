"""Read-index requests that wait until the leader has confirmed that it still leads.

Requests are numbered. Every heartbeat carries the number of the newest one, and its answer
acknowledges all up to that number, so many reads share one round (Raft thesis, section 6.4). The
numbers start again in every term: answers of an older term never reach this module.
"""

from collections.abc import Callable
from dataclasses import dataclass

CONTEXT_SIZE = 8
PENDING_MAX = 1 << 16
"""At most this many linearizable read requests may wait for the leader to confirm its leadership.
No node has that many clients.
"""


@dataclass(frozen=True, slots=True)
class PendingRead:
    """A linearizable read request from the node `from_` that waits for a majority to confirm that
    this node is still the Raft leader. The reader may proceed once it has applied the log up to
    `index`.
    """

    from_: int
    context: bytes
    index: int


class ReadOnly:
    """Queues linearizable read requests until a majority has confirmed, by answering a heartbeat,
    that this node still leads.
    """

    __slots__ = ("_acknowledged", "_pending", "_released")

    def __init__(self) -> None:
        self._pending: list[PendingRead] = []
        self._released = 0
        self._acknowledged: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def is_full(self) -> bool:
        """Whether so many linearizable read requests are waiting that no further request is
        accepted.
        """
        return len(self._pending) >= PENDING_MAX

    @property
    def last_sequence(self) -> int:
        """The sequence number of the newest linearizable read request."""
        return self._released + len(self._pending)

    @property
    def heartbeat_context(self) -> bytes:
        """The bytes to send with a heartbeat, so that the responses confirm the leadership for all
        waiting read requests.
        """
        return self.last_sequence.to_bytes(CONTEXT_SIZE, "little") if self._pending else b""

    def add(self, read: PendingRead) -> None:
        """Queue a linearizable read request. The caller must send the heartbeats that confirm the
        leadership.
        """
        assert not self.is_full, "too many waiting reads"
        self._pending.append(read)

    def acknowledge(self, peer: int, context: bytes) -> None:
        """Record a peer's response to the leader's heartbeat. `context` holds the number of the
        newest read request at the time of the heartbeat, and the response confirms the leadership
        for all requests up to that number.
        """
        if len(context) != CONTEXT_SIZE:
            return
        sequence = min(int.from_bytes(context, "little"), self.last_sequence)
        if sequence > self._acknowledged.get(peer, 0):
            self._acknowledged[peer] = sequence

    def acknowledged(self, peer: int) -> int | None:
        """Return the number of the newest read request that the peer has acknowledged, or None."""
        return self._acknowledged.get(peer)

    def release(
        self, quorum: Callable[[Callable[[int], int | None]], int], own_id: int
    ) -> list[PendingRead]:
        """Remove and return the linearizable read requests for which a majority of voters,
        including this leader, has confirmed the leadership by answering a heartbeat.
        """
        if not self._pending:
            return []
        self._acknowledged[own_id] = self.last_sequence
        confirmed = min(quorum(self.acknowledged), self.last_sequence)
        count = confirmed - self._released
        if count <= 0:
            return []
        released = self._pending[:count]
        del self._pending[:count]
        self._released = confirmed
        return released
