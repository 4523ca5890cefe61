"""What three nodes use while they pull from a silent source, with one replica each.

The value is the CPU time of the busiest node over `--idle-seconds`, in per cent of a core.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from scripts.benchmark import catalogue
from scripts.benchmark.clusters import relaying
from scripts.benchmark.figures import Series
from scripts.benchmark.peer_table import PeerTable
from scripts.benchmark.readers import attach
from scripts.benchmark.revisions import Product
from scripts.benchmark.runs import Measured, in_turn, say
from scripts.benchmark.watching import Watch, exact_cpu_seconds
from scripts.benchmark.workloads import make_source, make_tables
from tests.support.servers import MySQLServer

SETTINGS = {"segment-size": "64MB", "reserve-data-size": "8GB"}
_CALM_SECONDS = 2.0
"""By then the start and the last requests have no effect any more."""
_HEARTBEAT_SECONDS = 30.0
"""A replica's default heartbeat period."""


def measure(products: Sequence[Product], turns: int, directory: Path, *, seconds: float) -> Measured:
    """The CPU time, in per cent of a core, of the node that needs most, over `seconds`."""
    measured = Measured(part="idle", series={product.name: Series() for product in products})
    with make_source(directory / "source") as source:
        make_tables(source)
        say(f"idle: {seconds:.0f} s for each turn")
        for turn in range(turns):
            for product in in_turn(products, turn):
                series = measured.series[product.name]
                _turn(source, directory / "three", product, series, seconds)
            measured.tell(turn)
    return measured


def measure_sites(
    table: PeerTable, title: str, sites: Mapping[str, Mapping[str, list[int]]], *, seconds: int, turn: int | None = None
) -> dict[str, dict[str, float]]:
    """Add and return the % of a core that whole sites use over the same `seconds`. Each has process ids by kind."""
    time.sleep(_CALM_SECONDS)
    pids = [pid for kinds in sites.values() for each in kinds.values() for pid in each]
    began, before = time.perf_counter(), {pid: exact_cpu_seconds(pid) for pid in pids}
    time.sleep(seconds)
    used = {pid: exact_cpu_seconds(pid) - before[pid] for pid in pids}
    elapsed = time.perf_counter() - began
    shares = {}
    for name, kinds in sites.items():
        shares[name] = {kind: 100 * sum(used[pid] for pid in each) / elapsed for kind, each in kinds.items()}
        for kind, share in {"all": sum(shares[name].values()), **shares[name]}.items():
            table.add(name, f"{title}: % of a core, {kind}", share, turn=turn)
    return shares


def _turn(source: MySQLServer, directory: Path, product: Product, series: Series, seconds: float) -> None:
    with ExitStack() as stack:
        cluster, held = stack.enter_context(relaying(source, directory, product, count=3, settings=SETTINGS))
        for node in cluster:
            stack.enter_context(attach(node, held, heartbeat_seconds=_HEARTBEAT_SECONDS))
        time.sleep(_CALM_SECONDS)
        watch = Watch([node.pid for node in cluster])
        began = time.perf_counter()
        with watch:
            time.sleep(seconds)
        share = watch.most_cpu_seconds / (time.perf_counter() - began)
        series.add(catalogue.IDLE_CPU, share * 100, watch.usage)
