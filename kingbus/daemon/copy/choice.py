"""Decides whether copying a peer's files is clearly cheaper than replaying the log, and from whom.

The functions are pure: they perform no I/O.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

COPY_BACKLOG_ENTRIES_MIN: Final = 20_000
"""The smallest backlog of log entries that is worth a copy.

Replaying this many entries takes about 3 s, several times as long as reopening the node.
"""
INDEX_ROWS_PER_REPLAY: Final = 20
"""Replaying one entry costs at least as much as copying the index rows of this many entries."""
ROUND_TRIP_TOLERANCE_SECONDS: Final = 0.03
"""Round-trip times within this difference count as equal, since load alone varies them as much."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DonorStatus:
    """A peer's report of its log range and load, used to choose the donor of a copy.

    `refusal` is the reason why the peer offers no files, and is empty if the peer can be a donor.
    """

    first: int = 0
    applied: int = 0
    leads: bool = False
    recipients: int = 0
    refusal: str = ""


def is_copy_worthwhile(peer: DonorStatus, *, applied: int, entries_min: int) -> bool:
    """Return whether copying from `peer` is cheaper than replaying the log after `applied`.

    A copy transfers the whole index, including the rows that the member already has. Purged entries
    cost nothing either way.
    """
    start = peer.first - 1
    lacking, held = peer.applied - max(applied, start), max(0, applied - start)
    return lacking >= entries_min + held // INDEX_ROWS_PER_REPLAY


def rank_donors(
    peers: Mapping[int, DonorStatus], round_trips: Mapping[int, float], *, entries_min: int
) -> list[int]:
    """Return the ids of the peers that can be donors, best first. `round_trips` are in seconds.

    Peers are ranked by these criteria, in order: up to date, near, not the leader, and not busy
    with another copy.
    """
    newest = max((each.applied for each in peers.values()), default=0)
    willing = [member_id for member_id, peer in peers.items() if not peer.refusal]
    nearest = min((round_trips[each] for each in willing), default=0.0)

    def cost(member_id: int) -> tuple[int, ...]:
        peer = peers[member_id]
        lag = (newest - peer.applied) // entries_min
        distance = int((round_trips[member_id] - nearest) / ROUND_TRIP_TOLERANCE_SECONDS)
        return lag, distance, peer.leads, peer.recipients, member_id

    return sorted(willing, key=cost)
