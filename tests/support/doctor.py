"""What `kingbus doctor` finds, without starting a command."""

import time

from kingbus.admin.health.checks.examination import find_problems
from kingbus.cli.status import fetch_cluster_health_report
from tests.support.cluster import KingbusNode


def found(node: KingbusNode) -> dict[str, str]:
    """The problem of each finding by its code."""
    findings = find_problems(fetch_cluster_health_report(node.admin_url, None), time.time())
    return {each.code: each.problem for each in findings}
