"""Whether the snapshots that a leader sent have arrived. Pure: times are arguments.

The core sends a peer nothing more until the outcome of its snapshot is reported. A snapshot has
arrived when the peer acknowledges its index, which it does once it is durable there. It is lost
when the connection in either direction is lost, or after a long time without an answer.
"""

from dataclasses import dataclass

SNAPSHOT_SECONDS_MAX = 30.0
"""After this long without an answer a snapshot is sent again. That does no harm to a peer that is
still installing the first one: a snapshot is small."""


@dataclass(frozen=True, slots=True)
class _Sent:
    index: int
    at: float


class SentSnapshots:
    """Snapshots in transfer, at most one per peer."""

    def __init__(self) -> None:
        self._sent: dict[int, _Sent] = {}
        self._known: list[tuple[int, bool]] = []

    def add(self, peer: int, index: int, now: float) -> None:
        """A snapshot at `index` was handed to the transport."""
        self._sent[peer] = _Sent(index, now)

    def acknowledged(self, peer: int, index: int) -> None:
        """The peer acknowledged everything up to `index`."""
        sent = self._sent.get(peer)
        if sent is not None and index >= sent.index:
            self._settle(peer, ok=True)

    def lost(self, peer: int) -> None:
        """The connection to the peer was lost, or the snapshot was never sent."""
        if peer in self._sent:
            self._settle(peer, ok=False)

    def reconnected(self, peer: int, at: float) -> None:
        """The peer opened the connection for its answers at this time."""
        sent = self._sent.get(peer)
        if sent is not None and at > sent.at:
            self._settle(peer, ok=False)

    @property
    def receivers(self) -> list[int]:
        """The peers that have not answered yet."""
        return list(self._sent)

    def forget(self) -> None:
        """This node no longer leads."""
        self._sent.clear()
        self._known.clear()

    def take(self, now: float) -> list[tuple[int, bool]]:
        """The outcomes to report to the core: the peer, and whether its snapshot arrived."""
        for peer, sent in list(self._sent.items()):
            if now >= sent.at + SNAPSHOT_SECONDS_MAX:
                self._settle(peer, ok=False)
        known, self._known = self._known, []
        return known

    def _settle(self, peer: int, *, ok: bool) -> None:
        del self._sent[peer]
        self._known.append((peer, ok))
