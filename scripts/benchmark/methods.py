"""The help of one part: its method, which is its module's docstring, and its rows."""

from scripts.benchmark import at_rest, commits, committed, failover, large_row, latency, replicas, startup, throughput
from scripts.benchmark.catalogue import COMMITTED_PART, PARTS, WORKLOADS, How, Row, floors_of

_MODULES = {
    **dict.fromkeys(WORKLOADS, throughput),
    COMMITTED_PART: committed,
    "latency": latency,
    "semi-sync": commits,
    "replicas": replicas,
    "large-row": large_row,
    "failover": failover,
    "startup": startup,
    "at-rest": at_rest,
}
_TARGETS = {
    How.SPEED: 'at least {0.target:g} times as fast as "{0.reference}"',
    How.ADDED: 'at most {0.target:g} more than "{0.reference}"',
    How.FACTOR: 'at most {0.target:g} times "{0.reference}"',
    How.LIMIT: "at most {0.target:g}",
}
_RATES = {"mb_per_second": "MB/s", "events_per_second": "events/s"}


def method_of(part: str) -> str:
    """Describe how a part measures, and list its rows with references and targets."""
    rows = "".join(f"  {_line(part, row)}\n" for row in PARTS[part])
    return f"{part}: {_MODULES[part].__doc__}\nrows:\n{rows}"


def _line(part: str, row: Row) -> str:
    targets = []
    if row.target is not None:
        targets.append(_TARGETS[row.how].format(row))
    elif row.reference:
        targets.append(f'compared with "{row.reference}"')
    targets += (f"on two cores {floor.at_least:,.0f} {_RATES[floor.quantity]}" for floor in floors_of(part, row.name))
    return f"{row.name} ({row.unit})" + (f": {'; '.join(targets)}" if targets else "")
