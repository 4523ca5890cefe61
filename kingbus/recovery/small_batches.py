"""Joins small batches for `prefilter`, whose cost is that of a batch rather than of its bytes.

A source that commits a few thousand times a second or less fills the log with such batches.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np

from kingbus.pb.command_pb2 import EventBatch
from kingbus.relay.served_batch import ServedBatch

_BYTES_MAX: Final = 64 << 10


def is_small(batch: ServedBatch, count: int) -> bool:
    """Whether it can be joined: all of its packets are visible, and its transactions whole."""
    meta = batch.meta
    is_cut = meta.begins_in_transaction or meta.ends_in_transaction or count != batch.count
    return not is_cut and len(batch.packets) < _BYTES_MAX


def joined(batches: Sequence[ServedBatch]) -> ServedBatch:
    """Their packets and where transactions begin; no GTIDs or times."""
    meta = EventBatch(
        end_position=batches[-1].meta.end_position,
        packet_offsets=_counted_on([(b.meta.packet_offsets, len(b.packets)) for b in batches]),
        transaction_packets=_counted_on([(b.meta.transaction_packets, b.count) for b in batches]),
    )
    return ServedBatch.of(b"", meta, memoryview(b"".join(each.packets for each in batches)))


def _counted_on(parts: Sequence[tuple[bytes, int]]) -> bytes:
    """Each part has places that count from its own start, and its length."""
    places, lengths = zip(*parts, strict=True)
    starts = np.repeat(np.cumsum(lengths) - lengths, [len(each) // 4 for each in places])
    return bytes((np.frombuffer(b"".join(places), "<u4") + starts).astype("<u4").data)
