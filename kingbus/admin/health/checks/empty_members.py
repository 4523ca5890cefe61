"""The findings for members whose nodes wait on an empty data directory. This module does no I/O."""

from dataclasses import replace
from typing import Final

from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import build_member_table_rows
from kingbus.base.problems import Effect, ProblemCode
from kingbus.base.texts import format_shell_arguments

_LOST_MAJORITY: Final = "most members have lost their data for good, follow 'A lost majority' in the manual"


def describe_empty_member(report: ClusterHealthReport, name: str, quorum: RaftQuorumStatus) -> Finding:
    """Advise the volume first. A replacement needs a leader, and a member that has never run needs neither."""
    has_run = any(each["name"] == name and each.get("version") for each in report["cluster"])
    mount, effect = f"mount the data volume of {name}", Effect.NONE
    if not quorum.has_leader:
        action = f"{mount}; if {_LOST_MAJORITY}"
    elif has_run:
        action = f"{mount}; if its data is lost: `kingbus member replace {format_shell_arguments(name)}`"
    else:
        action = f"wait: {name} is new, and joins by itself; if it does not, its own status and log say why"
        effect = Effect.WAITS
    problem = "runs on an empty data directory"
    found = build_finding(ProblemCode.MEMBER_EMPTY, name, f"it {problem}", headline=f"{name} {problem}", action=action)
    return replace(found, leaves_no_fault_tolerance=quorum.has_no_spare, effect=effect)


def advise_on_empty_voters(report: ClusterHealthReport, lost: list[str]) -> dict[str, str]:
    """Return the texts of `no-majority` if any of the `lost` voters is empty, and otherwise none."""
    empty = [each["name"] for each in build_member_table_rows(report) if each.get("is_empty") and each["name"] in lost]
    if not empty:
        return {}
    action = f"mount the data volume of {', '.join(empty)}"
    if others := [name for name in lost if name not in empty]:
        action += f", and start {', '.join(others)} or check the network there"
    cause = f"a node on an empty data directory does not vote: {', '.join(empty)}"
    return {"cause": cause, "action": action, "last_resort": f"If {_LOST_MAJORITY}"}
