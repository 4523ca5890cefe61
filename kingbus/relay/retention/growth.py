"""Estimates how fast the binlog stored on a node grows, from samples of its disk usage. This module does no I/O."""

from collections import deque
from typing import Final

from kingbus.relay.state.retention import NodeDiskUsage

DISK_SAMPLE_INTERVAL_SECONDS: Final = 10.0
SAMPLES: Final = 60
"""The number of disk usage samples from which the binlog's growth rate is estimated. They cover ten minutes, which
spans pauses between batch jobs but is still current.
"""


class LogGrowthEstimator:
    """Estimates the stored binlog's average growth rate over the last ten minutes. Times are seconds of a monotonic
    clock.
    """

    def __init__(self) -> None:
        self._written = 0
        self._share = 1.0
        self._segment_bytes = 0
        # This is the first Raft log index and the size of the newest segment file at the last sample.
        self._last: tuple[int, int] | None = None
        self._samples: deque[tuple[float, int]] = deque(maxlen=SAMPLES)

    def record_disk_usage(self, usage: NodeDiskUsage, now: float) -> None:
        """Record a sample of the log's disk usage at the time `now`, from which the growth rate is estimated."""
        if not usage.segment_first_indexes:
            return
        if self._last is not None:
            start, size = self._last
            self._written += max(0, usage.original_bytes_from_index(start) - size)
        self._last = usage.segment_first_indexes[-1], usage.sizes[-1]
        self._share, self._segment_bytes = usage.segment_compression_ratio, usage.segment_bytes
        if not self._samples or now - self._samples[-1][0] >= DISK_SAMPLE_INTERVAL_SECONDS:
            self._samples.append((now, self._written))

    @property
    def has_enough_samples(self) -> bool:
        """Whether the log's growth has been sampled for a full ten minutes. Before that, catching up with the source
        after a start distorts the estimated rate.
        """
        return len(self._samples) == SAMPLES

    def estimate_seconds_to_grow(self, size: int, now: float) -> float | None:
        """Estimate the seconds until the stored binlog takes `size` more bytes on disk, or return None if its growth
        rate is unknown or 0.
        """
        if not self._samples or now - self._samples[0][0] < DISK_SAMPLE_INTERVAL_SECONDS:
            return None
        began, written = self._samples[0]
        grown = self._written - written
        # Older segment files are packed and take only a fraction (`_share`) of the bytes written to them. The newest
        # segment file is not packed yet, so count one segment at its full size.
        unpacked = min(size, self._segment_bytes)
        to_write = unpacked + (size - unpacked) / self._share
        return to_write * (now - began) / grown if grown > 0 else None
