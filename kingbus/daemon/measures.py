"""Measures free disk space, Raft log write latency and the number of open files on this node, for `kingbus doctor`.

This module only collects the values, and must not decide whether they are a problem.
"""

import os
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from kingbus.admin.api.schema import time_text
from kingbus.admin.status.models import MeasuresData
from kingbus.base import metrics
from kingbus.base.delay import own_delay
from kingbus.base.net.open_files import count_open_files, limit
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.disk import NodeDiskUsageTracker
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.retention.purger import BinlogPurger

RESOURCE_SAMPLE_INTERVAL_SECONDS: Final = 10.0
LATENCY_SAMPLES_MAX: Final = 30
"""The number of samples of disk write latency that are kept. They span five minutes, so older slow writes no longer
affect `kingbus doctor`.
"""
WRITES_FOR_LATENCY_QUANTILE_MIN: Final = 20
"""The fewest Raft log writes from which a 99th percentile of the write latency is reported. With fewer writes, a single
outlier would distort the result.
"""
WRITE_LATENCY_QUANTILE: Final = 0.99


@dataclass(eq=False, kw_only=True)
class MachineResourceSampler:
    """Periodically measures free disk space, Raft log write latency and the number of open files, for `kingbus doctor`.
    `directory` is the node's data directory.
    """

    directory: Path
    reserve_bytes: int
    replicas_seconds: float
    disk: NodeDiskUsageTracker
    purger: BinlogPurger
    relays: RelayStateMachine
    runner: BlockingCallRunner

    def __post_init__(self) -> None:
        self._writes: deque[Mapping[float, int]] = deque(maxlen=LATENCY_SAMPLES_MAX)
        self._open_files: int | None = None
        self._free_bytes: int | None = None

    async def run(self) -> None:
        """Sample write latency, open files and free space every RESOURCE_SAMPLE_INTERVAL_SECONDS, until cancelled."""
        while True:
            if (cpu := own_delay.meter().supply()) and cpu.was_starved:
                self._writes.clear()  # The time of a write includes its thread's wait for a core.
            self._writes.append(metrics.histogram_bucket_counts(metrics.STORAGE_FSYNC_SECONDS))
            self._open_files, self._free_bytes = await self.runner(_measure_open_files_and_free_bytes, self.directory)
            await trio.sleep(RESOURCE_SAMPLE_INTERVAL_SECONDS)

    def latest_measurements(self) -> MeasuresData:
        """Return this node's latest resource measurements for `kingbus doctor`, such as open files, free disk space and
        write latency.
        """
        reach = self.purger.estimate_retention_seconds()
        return MeasuresData(
            open_files=self._open_files,
            open_files_max=limit(),
            write_seconds=compute_p99_write_seconds(self._writes),
            reserve_bytes=self.reserve_bytes,
            held_bytes=self.disk.used_and_reserved_bytes(),
            free_bytes=self._free_bytes,
            reserve_seconds=None if reach is None else round(reach),
            replicas_for_seconds=round(self.replicas_seconds),
            applied_until=time_text(self.relays.state.last_event_time),
        )


def _measure_open_files_and_free_bytes(directory: Path) -> tuple[int | None, int | None]:
    """Return the number of open files and the disk's free bytes, each None if unavailable."""
    try:
        stats = os.statvfs(directory)
    except OSError:
        return count_open_files(), None
    return count_open_files(), stats.f_bavail * stats.f_frsize


def compute_p99_write_seconds(samples: Sequence[Mapping[float, int]]) -> float | None:
    """Return the 99th percentile of the write latency between the first and the last sample.

    Each sample is a cumulative histogram, which maps an upper bound in seconds to the number of writes so far. Returns
    None if there were too few writes.
    """
    if not samples:
        return None
    first, last = samples[0], samples[-1]
    done = {bound: count - first.get(bound, 0) for bound, count in sorted(last.items())}
    total = max(done.values(), default=0)
    if total < WRITES_FOR_LATENCY_QUANTILE_MIN:
        return None
    finite = [bound for bound in done if bound != float("inf")]
    return next((bound for bound in finite if done[bound] >= WRITE_LATENCY_QUANTILE * total), finite[-1])
