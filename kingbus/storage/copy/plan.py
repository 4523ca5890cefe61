"""Chooses which segment files make up a node's Raft log after the node has copied another node's
files. No file is changed here.

Committed entries are the same on every node, so any segment that contains them can be used. Nodes
begin their segments at different entries; where two segments overlap, the later segment replaces
the end of the earlier segment.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus.raft.storage import CompactedError, UnavailableError
from kingbus.storage.copy.errors import StaleOfferError, UnfitOfferError
from kingbus.storage.copy.offer import Offer, Piece
from kingbus.storage.stored_entries import StoredEntries


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The segment files that will form this node's Raft log after a copy from another node: first
    the local files (`own`), then the `copied` files, up to the entry `last`.
    """

    own: Sequence[Piece]
    copied: Sequence[Piece]
    last: int


def make_plan(offer: Offer, log: StoredEntries, commit: int, *sources: Sequence[Piece]) -> Plan:
    """Choose which of this node's Raft log segments to keep, and which to take from the node that
    is being copied (the donor).

    Each missing entry comes from the first list of segments in `sources` that contains the entry.
    If the local log contains the donor's last applied entry, the local log is kept to its end.
    Otherwise it is kept only up to `commit`; none of its entries after the donor's applied entry
    could ever be committed. Raises UnfitOfferError or StaleOfferError.
    """
    start, segments = log.outline()
    first = offer.start.index + 1
    matches = _has_entry(log, offer.applied, offer.applied_term)
    last = max(offer.applied, segments[-1][1] - 1) if matches else offer.applied
    if start.index >= first and max(last, start.index) > offer.applied:
        raise UnfitOfferError(
            "the donor node is behind this node: it still has Raft log entries that this node "
            "has purged"
        )
    if commit >= offer.applied and not matches:
        raise UnfitOfferError(
            f"Raft log entry {offer.applied} differs between the donor node and this node"
        )
    at = first
    if start.index < first:
        at = max(first, (last if matches else commit) + 1)
    own = [
        Piece(header=header, stop=min(stop, at), size=size)
        for header, stop, size in segments
        if max(header.first_index, first) < min(stop, at)
    ]
    copied: list[Piece] = []
    while at <= last:
        piece = next((p for source in sources for p in source if p.first <= at < p.stop), None)
        if piece is None:
            raise StaleOfferError(
                f"the copy lacks Raft log entry {at}, which none of the donor node's segment "
                "files contains"
            )
        for chain in (copied, own):
            while chain and piece.first <= max(chain[-1].first, first):
                chain.pop()
        copied.append(piece)
        at = piece.stop
    return Plan(own=own, copied=copied, last=last)


def _has_entry(log: StoredEntries, index: int, term: int) -> bool:
    try:
        return log.term(index) == term
    except (CompactedError, UnavailableError):
        return False
