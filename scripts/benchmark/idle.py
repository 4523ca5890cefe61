"""What whole sites use while nobody writes, in per cent of a core."""

import time
from collections.abc import Mapping

from scripts.benchmark.peer_table import PeerTable
from scripts.benchmark.watching import exact_cpu_seconds

_CALM_SECONDS = 2.0
"""By then the start and the last requests have no effect any more."""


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
