"""Finds the members whose clock is so wrong that the others refuse their certificates. This module does no I/O.

Smaller differences are measured on the members' connections, which such a member lacks.
"""

from collections.abc import Iterator

from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.base.problems import CLOCK_CUTS_OFF_SECONDS, ProblemCode


def describe_wrong_clocks(report: ClusterHealthReport) -> dict[str, str]:
    """Say for each member that its clock cuts off how wrong that clock is."""
    own, ports = report["node"]["name"], report.get("admin_ports", {})
    far = {name: by for name, by in report.get("clock_differences", {}).items() if abs(by) >= CLOCK_CUTS_OFF_SECONDS}
    led = [name for name in far if ports.get(name) == "led"]
    if led and not RaftQuorumStatus(report["cluster"]).has_leader:
        # A member that has a leader agrees with a majority, so the queried node is the odd one.
        return {own: _describe_difference(-far[led[0]], led[0])}
    return {name: _describe_difference(by, own) for name, by in far.items()}


def advise_on_clock(name: str) -> str:
    return f"synchronize the clock of {name}'s machine"


def check_cutting_clocks(report: ClusterHealthReport) -> Iterator[Finding]:
    for name, text in describe_wrong_clocks(report).items():
        yield build_finding(
            ProblemCode.CLOCK_DIFFERS,
            name,
            text,
            cause="members whose clocks are a day apart refuse each other's certificates",
            action=advise_on_clock(name),
            advice=ProblemCode.CLOCK_DIFFERS.kind.advice,
        )


def _describe_difference(ahead: int, other: str) -> str:
    hours = round(abs(ahead) / 3600)
    amount = f"{hours} hours" if hours < 48 else f"{round(hours / 24)} days"
    return f"its clock is {amount} {'ahead of' if ahead > 0 else 'behind'} that of {other}"
