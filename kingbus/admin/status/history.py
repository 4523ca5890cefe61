"""Keeps the last minutes of binlog throughput and replication lag, for the charts on the status web page.

Each node samples its own in-memory values. Samples are sent between nodes only while somebody views the page.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import trio
from pydantic import Field, FiniteFloat, ValidationError

from kingbus.admin.api.schema import Data
from kingbus.admin.channels.channel import Channel
from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.tasks import run_for_each
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.transport.transport import Transport

HISTORY_RPC_METHOD: Final = "history"
HISTORY_RPC_SECONDS_MAX: Final = 1.0
SAMPLE_INTERVAL_SECONDS: Final = 5
HISTORY_SAMPLES_MAX: Final = 120


class ThroughputAndLagSample(NamedTuple):
    """One data point for the status page's charts: the binlog bytes received per second, the relay's lag behind the
    source, and the largest replica lag. Lags are in seconds, and unknown values are None.
    """

    bytes_a_second: FiniteFloat | None = None
    relay_lag: FiniteFloat | None = None
    replica_lag: FiniteFloat | None = None


class Samples(Data):
    """The throughput and lag samples of the last minutes, keyed by the number of the sampling interval, which is its
    Unix time divided by `SAMPLE_INTERVAL_SECONDS`.
    """

    steps: dict[int, ThroughputAndLagSample] = Field(default_factory=dict)

    def add(self, steps: Mapping[int, ThroughputAndLagSample], now: float) -> None:
        """Merge throughput and lag samples, keyed by interval number, into this collection, and drop expired ones.
        Merging the same samples twice changes nothing.
        """
        for step, new in steps.items():
            old = self.steps.get(step, ThroughputAndLagSample())
            self.steps[step] = ThroughputAndLagSample(
                # Keep the first known throughput, because every node stores the same bytes and so measures the same
                # rate.
                new.bytes_a_second if old.bytes_a_second is None else old.bytes_a_second,
                _max_ignoring_none((old.relay_lag, new.relay_lag)),
                _max_ignoring_none((old.replica_lag, new.replica_lag)),
            )
        kept = range(sample_interval_number(now) - HISTORY_SAMPLES_MAX, sample_interval_number(now) + 1)
        self.steps = {step: each for step, each in self.steps.items() if step in kept}

    def before(self, now: float) -> list[ThroughputAndLagSample]:
        """Return the throughput and lag samples of the last `HISTORY_SAMPLES_MAX` completed intervals, oldest first. An
        interval without data gets an empty sample.
        """
        return [
            self.steps.get(sample_interval_number(now) - back, ThroughputAndLagSample())
            for back in range(HISTORY_SAMPLES_MAX, 0, -1)
        ]


def sample_interval_number(now: float) -> int:
    """Return the number of the sampling interval that contains this Unix time."""
    return int(now // SAMPLE_INTERVAL_SECONDS)


def _max_ignoring_none(values: Iterable[float | None]) -> float | None:
    return max((each for each in values if each is not None), default=None)


def count_binlog_bytes_after(files: Sequence[FileRow], ordinal: int, position: int) -> int:
    """Count the binlog bytes after `position` in the file with the sequence number `ordinal`, including all later
    files.
    """
    total = 0
    for file in reversed(files):
        if file.ordinal < ordinal:
            break
        start = position if file.ordinal == ordinal else file.start_position
        total += max(0, file.end_position - start)
    return total


class ThroughputHistory:
    """Samples this node's throughput and lag in `run`, and merges the samples of the other members."""

    def __init__(
        self, *, node: RaftDriver, transport: Transport, channels: Callable[[], Mapping[str, Channel]]
    ) -> None:
        self._node = node
        self._transport = transport
        self._channels = channels
        self._samples = Samples()
        self._ends: dict[int, tuple[int, int]] = {}
        """For each channel number, the (binlog file sequence number, end position) at the previous sample. The growth
        since then gives the throughput.
        """
        self._fetched_step = 0

    async def run(self, stop: trio.Event) -> None:
        """Record throughput and lag in the middle of each sampling interval, until `stop` is set."""
        last = None
        while not stop.is_set():
            now = trio.current_time()
            self.record_sample(None if last is None else now - last)
            last = now
            with trio.move_on_after(1.5 * SAMPLE_INTERVAL_SECONDS - time.time() % SAMPLE_INTERVAL_SECONDS):
                await stop.wait()

    def record_sample(self, seconds: float | None) -> None:
        """Record the current throughput and lags. `seconds` is the time since the previous sample."""
        channels = self._channels().values()
        grown, ends = 0, {}
        for state in (each.relay.state for each in channels if each.relay.state.files):
            ends[state.channel] = state.files[-1].ordinal, state.files[-1].end_position
            grown += count_binlog_bytes_after(state.files, *self._ends.get(state.channel, (0, 0)))
        self._ends = ends
        sample = ThroughputAndLagSample(
            round(grown / seconds) if seconds else None,
            _max_ignoring_none(each.source.receiver.status().seconds_behind_source for each in channels),
            _max_ignoring_none(one.lag_seconds for each in channels for one in each.listener.replicas()),
        )
        now = time.time()
        self._samples.add({sample_interval_number(now): sample}, now)

    async def handle_history_request(self, _caller: int, _body: bytes) -> bytes:
        """Return this node's recent throughput and lag samples as JSON to another node, for the charts on its status
        page.
        """
        return self._samples.model_dump_json().encode()

    async def collect_cluster_samples(self) -> list[ThroughputAndLagSample]:
        """Return the recent throughput and lag samples of all nodes, merged and oldest first. Other nodes are asked at
        most once per sampling interval.
        """
        now = time.time()
        if sample_interval_number(now) != self._fetched_step:
            self._fetched_step = sample_interval_number(now)
            others = (each.id for each in self._node.cluster if each.id != self._node.member_id)
            await run_for_each(others, self._merge_samples_from_member)
        return self._samples.before(now)

    async def _merge_samples_from_member(self, member_id: int) -> None:
        """Fetch another node's throughput and lag samples and merge them into this node's. Errors are ignored, because
        they cause at most a gap in the status page's charts.
        """
        with contextlib.suppress(KingbusError, ValidationError):
            reply = await self._transport.call(
                member_id, HISTORY_RPC_METHOD, timeout=HISTORY_RPC_SECONDS_MAX, repeatable=True
            )
            if reply.status == 200:
                self._samples.add(Samples.model_validate_json(reply.body).steps, time.time())
