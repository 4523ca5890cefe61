"""A model of what three nodes need under steady load, fitted to the rows that `live` measures.

Pure. A node's cost is a sum: a constant for its batches, whose number the batch interval fixes, and
a price for each transaction, each MB, each reader, and each MB sent to a reader.
`scaling_tables` prints the results.
"""

import json
import math
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Self

BUSY = 0.8
"""The usable share of a core; above it, waiting times grow quickly."""
WIRE = 0.94
"""The share of a network's bit rate that a TCP stream gets, with frames of 1500 bytes."""
MB_PER_GBIT = 125.0
REPLICAS_MAX = 1000
"""The most replicas of one node that the model plans for; a node accepts 4096 connections."""
IN_FLIGHT_BYTES = 16 << 20
"""Unacknowledged bytes from the leader to one member: NodeSettings.inflight_bytes_max."""
SEGMENT_BYTES = 1448
"""Payload of a TCP segment over Ethernet."""
SMALL, LARGE = 415, 10_000
"""Bytes of binary log in a transaction."""
KEPT_SHARE, KEPT_MS = 0.95, 100
"""A rate is kept up with if the source reaches this share of it, at this median delay or less."""
ZEROED_MB_MAX = 3.0
"""The MB/s up to which the log writes zeros ahead. Above it, syncs of over 64 KiB are frequent, and stop the zeros."""
_FIT_ROUNDS = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """Transactions a second, their size, and the readers of one server."""

    rate: float
    size: int = SMALL
    readers: int = 0
    tls: bool = False
    semi_sync: bool = False

    @property
    def mb_per_second(self) -> float:
        """The rate of the binary log."""
        return self.rate * self.size / 1e6


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One measured row. Syncs and writes are per second, percentages of one core."""

    traffic: Traffic
    rate: float
    mb_per_second: float
    median_ms: float
    p99_ms: float
    server_percent: float
    """The server that has the readers: a follower, or the source."""
    leader_percent: float = 0
    syncs: float = 0
    written_mb: float = 0
    memory_mb: float = 0

    @property
    def reached(self) -> Traffic:
        """The traffic at the rate that the source really committed."""
        return replace(self.traffic, rate=self.rate)

    @property
    def keeps_up(self) -> bool:
        """Whether the source and the readers held the requested rate."""
        return self.rate >= KEPT_SHARE * self.traffic.rate and self.median_ms <= KEPT_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class Calibration:
    """The figures of one run of `scripts/bench live`."""

    revision: str
    machine: str
    fitted: Sequence[Sample]
    direct: Sequence[Sample]
    """The rows of `fitted` with their readers at the source."""
    checks: Sequence[Sample]
    ramps: Sequence[Sample]

    def to_json(self) -> str:
        """The text of a report."""
        return json.dumps(asdict(self), indent=2) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read a report; ValueError for any other text."""
        try:
            report = json.loads(text)
            for key in ("fitted", "direct", "checks", "ramps"):
                rows = report[key]
                report[key] = [Sample(**r | {"traffic": Traffic(**r["traffic"])}) for r in rows]
            return cls(**report)
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError("this is not a report of `scripts/bench live`") from error


def _storing(traffic: Traffic) -> list[float]:
    return [1, traffic.rate, traffic.mb_per_second]


def _writing(traffic: Traffic) -> list[float]:
    zeroed = traffic.mb_per_second if traffic.mb_per_second <= ZEROED_MB_MAX else 0.0
    return [*_storing(traffic), zeroed]


def _serving(traffic: Traffic) -> list[float]:
    sending = [traffic.readers, traffic.readers * traffic.mb_per_second]
    encrypting = sending if traffic.tls else [0.0, 0.0]
    return [*_storing(traffic), *sending, *encrypting]


def _dot(left: Sequence[float], right: Sequence[float]) -> float:
    return math.fsum(a * b for a, b in zip(left, right, strict=True))


def _fit(
    samples: Sequence[Sample], terms: Callable[[Traffic], list[float]], cost: Callable[[Sample], float]
) -> Callable[[Traffic], float]:
    """Find the non-negative prices with the least squared relative error, by coordinate descent."""
    rows = [[term / cost(each) for term in terms(each.reached)] for each in samples if cost(each)]
    prices = [0.0] * len(terms(samples[0].traffic))
    for _ in range(_FIT_ROUNDS):
        for index, column in enumerate(zip(*rows, strict=True)):
            errors = [1 - _dot(row, prices) for row in rows]
            prices[index] = max(0.0, prices[index] + _dot(column, errors) / _dot(column, column))
    return lambda traffic: _dot(terms(traffic), prices)


class Model:
    """Predicts the costs of traffic at a few hundred transactions a second or more."""

    def __init__(self, samples: Sequence[Sample]) -> None:
        self.leader_percent = _fit(samples, _storing, lambda each: each.leader_percent)
        self.follower_percent = _fit(samples, _serving, lambda each: each.server_percent)
        self.written_mb = _fit(samples, _writing, lambda each: each.written_mb)

    def replicas_per_node(self, traffic: Traffic, *, gbit: float) -> int:
        """How many replicas a follower can serve; 0 if the leader cannot feed two followers."""
        copies = int(gbit * MB_PER_GBIT * WIRE / traffic.mb_per_second)
        if copies < 2 or self.leader_percent(traffic) > 100 * BUSY:
            return 0

        def is_too_many(readers: int) -> bool:
            return self.follower_percent(replace(traffic, readers=readers)) > 100 * BUSY

        return bisect_left(range(1, min(copies, REPLICAS_MAX) + 1), True, key=is_too_many)


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """The highest rate of the source, in MB/s, that can be sustained, and what limits it."""

    mb_per_second: float
    by: str


def far_limits(*, rtt_seconds: float, loss: float, window_bytes: float) -> Sequence[Limit]:
    """What limits a stream to a far member: the leader's window, TCP's window, and packet loss.

    The limit by loss applies to loss-based congestion control (Reno; Cubic is close to it at these rates), by the
    formula of Mathis et al. It is omitted without loss, and does not apply to BBR.
    """
    limits = [
        Limit(mb_per_second=IN_FLIGHT_BYTES / rtt_seconds / 1e6, by="in flight"),
        Limit(mb_per_second=window_bytes / rtt_seconds / 1e6, by="TCP window"),
    ]
    if loss > 0:
        rate = SEGMENT_BYTES * math.sqrt(1.5 / loss) / rtt_seconds / 1e6
        limits.append(Limit(mb_per_second=rate, by="loss"))
    return limits


def cached_seconds(*, cache_gb: float, mb_per_second: float) -> float:
    """How late a replica may be and still be served from the page cache."""
    return cache_gb * 1000 / mb_per_second
