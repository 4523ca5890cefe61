"""The tables of capacity.md and of live load in benchmark.md. Pure; the figures are `scaling`'s.

Each table is in its page between `<!-- table: NAME -->` and `<!-- end -->`.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from scripts.benchmark.scaling import LARGE, SMALL, Calibration, Model, Sample, Traffic, cached_seconds, far_limits

LOADS = (
    *(Traffic(rate=each) for each in (500, 2000, 5000, 10_000)),
    *(Traffic(rate=each, size=LARGE) for each in (500, 1000)),
)
NETWORKS = (1.0, 10.0)
RATES = (1.0, 10.0, 50.0)
"""MB of binary log a second: a busy server, a very busy one, and about the maximum."""
ROUND_TRIPS_MS = (20, 80, 160, 300)
LOSSES = (0.0001, 0.005)
TCP_WINDOW_BYTES = 3 << 20
"""Half of Linux's usual limit of 6 MiB for a receive buffer; the rest is overhead."""
CACHES_GB = (4.0, 16.0, 64.0)

_Cells = Sequence[str]
_PLACE = re.compile(r"(<!-- table: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)


def markdown(head: _Cells, rows: Sequence[_Cells]) -> str:
    """A table whose first column names the row."""
    lines = [head, ["---"] * len(head), *rows]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def rate(mb_per_second: float) -> str:
    """A number with two digits; a model is not more precise."""
    if mb_per_second >= 10:
        return f"{mb_per_second:.0f}"
    return f"{mb_per_second:.1f}" if mb_per_second >= 1 else f"{mb_per_second:.2f}"


def percent(value: float) -> str:
    """Of a core."""
    return f"{value:.0f} %" if value >= 1 else "< 1 %"


def seconds_text(seconds: float) -> str:
    """A duration in the most suitable unit."""
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.0f} h"


def _load(traffic: Traffic) -> _Cells:
    return f"{traffic.rate:,.0f}", rate(traffic.mb_per_second)


def _readers(traffic: Traffic) -> str:
    if traffic.semi_sync:
        return f"{traffic.readers}, semi-sync"
    return f"{traffic.readers}, TLS" if traffic.tls else str(traffic.readers)


def _delay(sample: Sample) -> str:
    return f"{rate(sample.median_ms)}, {rate(sample.p99_ms)}"


def live_table(figures: Calibration) -> str:
    """The measured rows, each beside the same readers at the source."""
    head = ("transactions/s", "MB/s", "readers", "leader", "follower", "syncs/s", "writes/binlog")
    more = ("memory, MB", "delay", "at the source: transactions/s", "CPU", "delay")
    rows = [
        (
            *_load(relay.reached),
            _readers(relay.traffic),
            percent(relay.leader_percent),
            percent(relay.server_percent),
            f"{relay.syncs:.0f}",
            rate(relay.written_mb / relay.mb_per_second),
            f"{relay.memory_mb:.0f}",
            _delay(relay),
            f"{source.rate:,.0f}",
            percent(source.server_percent),
            _delay(source),
        )
        for relay, source in zip(figures.fitted, figures.direct, strict=True)
    ]
    return markdown((*head, *more), rows)


def load_table(figures: Calibration) -> str:
    """What each of three nodes needs."""
    model = Model(figures.fitted)
    head = ("transactions/s", "MB/s", "leader", "follower", "with 10 TLS replicas", "writes, MB/s")
    rows = [
        (
            *_load(each),
            percent(model.leader_percent(each)),
            percent(model.follower_percent(each)),
            percent(model.follower_percent(replace(each, readers=10, tls=True))),
            rate(model.written_mb(each)),
        )
        for each in LOADS
    ]
    return markdown(head, rows)


def capacity_table(figures: Calibration) -> str:
    """How many replicas each follower of three nodes can serve."""
    model = Model(figures.fitted)
    ways = [(gbit, tls) for gbit in NETWORKS for tls in (False, True)]
    head = ["with TLS" if tls else f"{gbit:g} Gbit/s" for gbit, tls in ways]
    rows = []
    for each in LOADS:
        counts = [model.replicas_per_node(replace(each, tls=tls), gbit=gbit) for gbit, tls in ways]
        rows.append((*_load(each), *map(str, counts)))
    return markdown(("transactions/s", "MB/s", *head), rows)


def highest_table(figures: Calibration) -> str:
    """The last two steps of each ramp."""
    head = ("requested", "transactions/s", "MB/s", "leader", "median, p99 in ms", "kept up")
    rows = [
        (
            f"{each.traffic.rate:,.0f}",
            *_load(each.reached),
            percent(each.leader_percent),
            _delay(each),
            "yes" if each.keeps_up else "no",
        )
        for size in (SMALL, LARGE)
        for each in [step for step in figures.ramps if step.traffic.size == size][-2:]
    ]
    return markdown(head, rows)


def checks_table(figures: Calibration) -> str:
    """Prediction beside measurement, for rows that the model was not fitted to."""
    model = Model(figures.fitted)
    head = ("transactions/s", "MB/s", "readers", "leader, %", "follower, %", "writes, MB/s")
    rows = []
    for each in figures.checks:
        pairs = (
            (model.leader_percent(each.reached), each.leader_percent),
            (model.follower_percent(each.reached), each.server_percent),
            (model.written_mb(each.reached), each.written_mb),
        )
        cells = [f"{rate(predicted)} ({rate(measured)})" for predicted, measured in pairs]
        holds = all(abs(predicted - measured) <= measured / 3 for predicted, measured in pairs)
        verdict = "yes" if holds else "no"
        rows.append((*_load(each.reached), _readers(each.traffic), *cells, verdict))
    return "Predicted (and measured):\n\n" + markdown((*head, "within a third"), rows)


def far_table(_: Calibration) -> str:
    """The rate to a distant member."""
    head = ("round trip", "in flight", "TCP window", *(f"loss {loss:.2%}" for loss in LOSSES))
    rows = []
    for milliseconds in ROUND_TRIPS_MS:
        found = [
            far_limits(rtt_seconds=milliseconds / 1000, loss=loss, window_bytes=TCP_WINDOW_BYTES) for loss in LOSSES
        ]
        cells = [*(each.mb_per_second for each in found[0]), found[1][-1].mb_per_second]
        rows.append((f"{milliseconds} ms", *(rate(each) for each in cells)))
    return markdown(head, rows)


def cache_table(_: Calibration) -> str:
    """How far back the page cache reaches."""
    head = ("MB/s", *(f"{size:g} GB for the page cache" for size in CACHES_GB))
    rows = [
        (f"{each:g}", *(seconds_text(cached_seconds(cache_gb=size, mb_per_second=each)) for size in CACHES_GB))
        for each in RATES
    ]
    return markdown(head, rows)


TABLES: Mapping[str, Callable[[Calibration], str]] = {
    "live": live_table,
    "load": load_table,
    "capacity": capacity_table,
    "highest": highest_table,
    "checks": checks_table,
    "far": far_table,
    "cache": cache_table,
}


def all_tables(figures: Calibration) -> str:
    """Every table under its name."""
    return "\n".join(f"{name}:\n\n{table(figures)}" for name, table in TABLES.items())


def filled(page: str, figures: Calibration) -> str:
    """The page with new tables; KeyError for an unknown table."""
    return _PLACE.sub(lambda found: found[1] + TABLES[found[2]](figures) + found[3], page)


def names_in(page: str) -> list[str]:
    """The tables that a page asks for."""
    return [found[2] for found in _PLACE.finditer(page)]
