"""Chooses which segment files make up a node's Raft log after the node has copied another node's files. No file is
changed here.

Committed entries are the same on every node, so any segment that contains them can be used. Nodes begin their segments
at different entries; where two segments overlap, the later segment replaces the end of the earlier segment.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus.cluster.storage.copy.errors import StaleCopyManifestError, UnusableDonorError
from kingbus.cluster.storage.copy.offer import CopyManifest, OfferedSegment
from kingbus.cluster.storage.stored_entries import RaftLogReader
from kingbus.raft.storage import CompactedError, UnavailableError


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentCopyPlan:
    """The segment files that will form this node's Raft log after a copy from another node: first the local files
    (`kept_local_segments`), then the `copied_segments` files, up to the entry `last_index`.
    """

    kept_local_segments: Sequence[OfferedSegment]
    copied_segments: Sequence[OfferedSegment]
    last_index: int


def plan_segment_copy(
    offer: CopyManifest, log: RaftLogReader, commit: int, *sources: Sequence[OfferedSegment]
) -> SegmentCopyPlan:
    """Plan this node's Raft log after a copy from another node (the donor): which local segment files to keep, and
    which segments to take from the donor.

    Each missing entry comes from the first list of segments in `sources` that has the entry. If the local log contains
    the donor's last applied entry, the whole local log is kept. Otherwise the local log is kept only up to the commit
    index `commit`. Raises UnusableDonorError if the two logs cannot be combined, and StaleCopyManifestError if no
    segment has a needed entry.
    """
    start, segments = log.describe_segments()
    first = offer.start.index + 1
    matches = _has_entry_with_term(log, offer.applied, offer.applied_term)
    last = max(offer.applied, segments[-1][1] - 1) if matches else offer.applied
    if start.index >= first and max(last, start.index) > offer.applied:
        raise UnusableDonorError(
            "the donor node is behind this node: it still has Raft log entries that this node has purged"
        )
    if commit >= offer.applied and not matches:
        raise UnusableDonorError(f"Raft log entry {offer.applied} differs between the donor node and this node")
    at = first
    if start.index < first:
        at = max(first, (last if matches else commit) + 1)
    own = [
        OfferedSegment(header=header, stop=min(stop, at), size=size)
        for header, stop, size in segments
        if max(header.first_index, first) < min(stop, at)
    ]
    copied: list[OfferedSegment] = []
    while at <= last:
        piece = next((p for source in sources for p in source if p.first_index <= at < p.stop), None)
        if piece is None:
            raise StaleCopyManifestError(
                f"the copy lacks Raft log entry {at}, which none of the donor node's segment files contains"
            )
        for chain in (copied, own):
            while chain and piece.first_index <= max(chain[-1].first_index, first):
                chain.pop()
        copied.append(piece)
        at = piece.stop
    return SegmentCopyPlan(kept_local_segments=own, copied_segments=copied, last_index=last)


def _has_entry_with_term(log: RaftLogReader, index: int, term: int) -> bool:
    try:
        return log.term(index) == term
    except CompactedError, UnavailableError:
        return False
