"""Reads the other voters' clocks, from the differences that the transport's probes measure."""

import time
from collections.abc import Sequence
from typing import Final

from kingbus.cluster.node.raft_driver import RaftDriver

AGREEMENT_SECONDS: Final = 5.0
"""Clocks that are no further apart agree. A node then keeps its own, which no slow probe can falsify."""


def list_clock_differences(node: RaftDriver) -> list[float]:
    """Return the seconds by which each other voter that is connected is ahead of this node."""
    voters = node.cluster.voters
    links = (peer.facts for member_id, peer in node.status().peers.items() if member_id in voters)
    return [
        link.clock_difference_seconds
        for link in links
        if link is not None and link.connected and link.clock_difference_seconds is not None
    ]


def find_clock_correction(differences: Sequence[float]) -> float:
    """Return the seconds to add to this node's clock, if most clocks are ahead of it or behind it; otherwise 0."""
    clocks = sorted((0.0, *differences))
    lower, upper = clocks[(len(clocks) - 1) // 2], clocks[len(clocks) // 2]
    correction = max(lower, min(0.0, upper))
    return correction if abs(correction) > AGREEMENT_SECONDS else 0.0


def read_voters_time(node: RaftDriver) -> float:
    """Return this node's Unix time, or that of the other voters if they outvote it.

    This is the time for deadlines that the log stores, because another leader may have to judge them.
    """
    return time.time() + find_clock_correction(list_clock_differences(node))
