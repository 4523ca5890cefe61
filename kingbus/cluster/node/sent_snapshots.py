"""Tracks whether the Raft snapshots that the leader has sent to lagging followers have arrived.

Raft sends such a follower no more entries until the outcome is reported. A snapshot has arrived once the follower
acknowledges its index. It counts as lost if a connection to or from the follower breaks, or after a timeout. Callers
pass in the current time.
"""

from dataclasses import dataclass

SNAPSHOT_SECONDS_MAX = 30.0
"""The leader sends a Raft snapshot again if the follower has not acknowledged it within this many seconds. Snapshots
are small, so a duplicate does no harm.
"""


@dataclass(frozen=True, slots=True)
class _SentSnapshot:
    index: int
    at: float


class UnacknowledgedSnapshots:
    """Tracks the Raft snapshots that this leader has sent and that are not acknowledged yet, at most one per peer."""

    def __init__(self) -> None:
        self._sent: dict[int, _SentSnapshot] = {}
        self._known: list[tuple[int, bool]] = []

    def add(self, peer: int, index: int, now: float) -> None:
        """Start tracking a Raft snapshot with the log index `index`, which was sent to the follower `peer` at the time
        `now`.
        """
        self._sent[peer] = _SentSnapshot(index, now)

    def record_acknowledgement(self, peer: int, index: int) -> None:
        """Record that a follower has acknowledged the Raft log up to `index`. If that covers the snapshot sent to the
        follower, mark the snapshot as delivered.
        """
        sent = self._sent.get(peer)
        if sent is not None and index >= sent.index:
            self._record_delivery_outcome(peer, ok=True)

    def mark_snapshot_lost(self, peer: int) -> None:
        """Mark the Raft snapshot that was sent to `peer`, if any, as lost because sending failed or the connection
        broke.
        """
        if peer in self._sent:
            self._record_delivery_outcome(peer, ok=False)

    def mark_lost_on_reconnect(self, peer: int, at: float) -> None:
        """Mark the Raft snapshot that was sent to `peer` as lost if that follower reconnected, at the time `at`, after
        the snapshot was sent.
        """
        sent = self._sent.get(peer)
        if sent is not None and at > sent.at:
            self._record_delivery_outcome(peer, ok=False)

    @property
    def receivers(self) -> list[int]:
        """The ids of the followers that were sent a Raft snapshot and have not acknowledged it yet."""
        return list(self._sent)

    def clear(self) -> None:
        """Stop tracking all sent Raft snapshots. Called when this node loses leadership."""
        self._sent.clear()
        self._known.clear()

    def pop_transfer_outcomes(self, now: float) -> list[tuple[int, bool]]:
        """Return (follower id, whether it arrived) for each sent Raft snapshot whose outcome has become known since the
        last call.

        A snapshot that is unacknowledged after `SNAPSHOT_SECONDS_MAX` counts as lost.
        """
        for peer, sent in list(self._sent.items()):
            if now >= sent.at + SNAPSHOT_SECONDS_MAX:
                self._record_delivery_outcome(peer, ok=False)
        known, self._known = self._known, []
        return known

    def _record_delivery_outcome(self, peer: int, *, ok: bool) -> None:
        del self._sent[peer]
        self._known.append((peer, ok))
