"""Whether copying costs clearly less than replaying, and which peer should give its files. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

ENTRIES_MIN: Final = 20_000
"""The smallest backlog that is worth a copy.

Replaying so many takes about 3 s, several times as long as reopening the node.
"""
INDEX_TIMES: Final = 20
"""Replaying one entry costs at least as much as copying the index rows of this many."""
DISTANCE_SECONDS: Final = 0.03
"""Round trips that differ by less count as equal, since load alone causes such differences."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """What a peer says about itself. `refusal` is why it gives no files; empty if it does."""

    first: int = 0
    applied: int = 0
    leads: bool = False
    recipients: int = 0
    refusal: str = ""


def pays(peer: Standing, *, applied: int, entries_min: int) -> bool:
    """Whether a member that has `applied` should copy from this peer.

    The whole index is copied, also the rows that the member has. Purged entries cost nothing
    either way.
    """
    start = peer.first - 1
    lacking, held = peer.applied - max(applied, start), max(0, applied - start)
    return lacking >= entries_min + held // INDEX_TIMES


def ranked(
    peers: Mapping[int, Standing], round_trips: Mapping[int, float], *, entries_min: int
) -> list[int]:
    """Return the willing peers, the best donor first. `round_trips` are in seconds.

    The best donor is up to date, then near, then not the leader, then not busy with another copy.
    """
    newest = max((each.applied for each in peers.values()), default=0)
    willing = [member_id for member_id, peer in peers.items() if not peer.refusal]
    nearest = min((round_trips[each] for each in willing), default=0.0)

    def cost(member_id: int) -> tuple[int, ...]:
        peer = peers[member_id]
        lag = (newest - peer.applied) // entries_min
        distance = int((round_trips[member_id] - nearest) / DISTANCE_SECONDS)
        return lag, distance, peer.leads, peer.recipients, member_id

    return sorted(willing, key=cost)
