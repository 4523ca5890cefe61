"""Tracks whether the snapshots that a leader sent have arrived. Times are passed as arguments.

The core sends a peer nothing more until the outcome of its snapshot is reported. A snapshot has
arrived when the peer acknowledges its index, which the peer does once the snapshot is durable. A
snapshot counts as lost when the connection in either direction is lost, or after a long time
without an answer.
"""

from dataclasses import dataclass

SNAPSHOT_SECONDS_MAX = 30.0
"""After this long without an answer a snapshot is sent again. That does no harm to a peer that is
still installing the first one: a snapshot is small."""


@dataclass(frozen=True, slots=True)
class _SentSnapshot:
    index: int
    at: float


class SentSnapshots:
    """Tracks the Raft snapshots that this leader has sent and that are not acknowledged yet, at
    most one per peer.
    """

    def __init__(self) -> None:
        self._sent: dict[int, _SentSnapshot] = {}
        self._known: list[tuple[int, bool]] = []

    def add(self, peer: int, index: int, now: float) -> None:
        """Record that a snapshot at `index` was handed to the transport."""
        self._sent[peer] = _SentSnapshot(index, now)

    def record_acknowledgement(self, peer: int, index: int) -> None:
        """Record that the peer acknowledged `index`, which may show that its snapshot arrived."""
        sent = self._sent.get(peer)
        if sent is not None and index >= sent.index:
            self._record_outcome(peer, ok=True)

    def mark_snapshot_lost(self, peer: int) -> None:
        """Count the peer's snapshot as lost, because the connection broke or it was never sent."""
        if peer in self._sent:
            self._record_outcome(peer, ok=False)

    def record_reconnect(self, peer: int, at: float) -> None:
        """Count the peer's snapshot as lost if the peer reconnected after it was sent."""
        sent = self._sent.get(peer)
        if sent is not None and at > sent.at:
            self._record_outcome(peer, ok=False)

    @property
    def receivers(self) -> list[int]:
        """The peers that have not acknowledged their snapshot yet."""
        return list(self._sent)

    def clear(self) -> None:
        """Forget all snapshots, because this node no longer leads."""
        self._sent.clear()
        self._known.clear()

    def pop_transfer_outcomes(self, now: float) -> list[tuple[int, bool]]:
        """Return and forget the known outcomes of sent snapshots, as pairs of a peer's id and
        whether its snapshot arrived.

        A snapshot that was not acknowledged in time counts as lost.
        """
        for peer, sent in list(self._sent.items()):
            if now >= sent.at + SNAPSHOT_SECONDS_MAX:
                self._record_outcome(peer, ok=False)
        known, self._known = self._known, []
        return known

    def _record_outcome(self, peer: int, *, ok: bool) -> None:
        del self._sent[peer]
        self._known.append((peer, ok))
