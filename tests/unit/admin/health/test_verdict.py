"""The sentence about the cluster."""

from typing import Any

import pytest

from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.verdict import ClusterHealthVerdict, derive_cluster_verdict

RUNNING = {"status": "running", "mysql_addr": "h:1"}
NO_SOURCE = {"status": "stopped", "mysql_addr": ""}


def verdict_on(cluster: list[dict[str, Any]], source: Any, named: Any = None) -> ClusterHealthVerdict:
    """By the replies of a node that refuses `/cluster/status`."""
    report: Any = {
        "node": {"name": "n1", "warnings": []},
        "cluster": cluster,
        "server": {"slaves": []},
        "archive": None,
        "source": source,
        "cluster_status": None,
        "failed": {},
        "named_sources": named or {},
    }
    return derive_cluster_verdict(report["cluster"], find_problems(report, 0.0))


def members(*up: bool, leader: int = 0, learners: int = 0) -> list[dict[str, Any]]:
    return [
        {
            "name": f"n{number + 1}",
            "isUp": is_up,
            "isLeader": number == leader,
            "isLearner": number >= len(up) - learners,
        }
        for number, is_up in enumerate(up)
    ]


@pytest.mark.parametrize(
    ("cluster", "source", "told", "code"),
    [
        (members(True, True, True), RUNNING, "OK 3 of 3 members up; 1 more failure is tolerated", 0),
        (members(True), NO_SOURCE, "OK 1 of 1 members up; one more failure stops the cluster", 0),
        (
            members(True, True, False),
            RUNNING,
            "DEGRADED 2 of 3 members up (n3 down); one more failure stops the cluster",
            1,
        ),
        (
            members(True, True, True),
            {"status": "connecting", "mysql_addr": "h:1", "error": "refused", "hosting": "own"},
            "DEGRADED the source cannot be reached: refused",
            1,
        ),
        (
            members(True, True, True, False, learners=1),
            RUNNING,
            "DEGRADED 3 of 4 members up (n4 down); 1 more failure is tolerated",
            1,
        ),
        (members(True, False, False), RUNNING, "DOWN 1 of 3 members up (n2, n3 down); 2 voters are needed", 2),
        (
            members(True, True, True, leader=-1),
            RUNNING,
            "DOWN 3 of 3 members up, and there is no leader of the cluster",
            2,
        ),
    ],
)
def test_health_verdict_and_exit_code_depend_on_member_and_source_status(
    cluster: list[dict[str, Any]], source: dict[str, Any], told: str, code: int
) -> None:
    """Voters count, learners are missed only."""
    verdict = verdict_on(cluster, source)
    assert (str(verdict), verdict.exit_code) == (told, code)


def test_a_source_error_in_a_named_channel_degrades_the_verdict() -> None:
    """Each counts as much as that of the default channel."""
    refused = {"status": "error", "mysql_addr": "h:2", "error": "access denied", "hosting": "own"}
    verdict = verdict_on(members(True), RUNNING, {"a": RUNNING, "b": refused, "c": NO_SOURCE})
    assert str(verdict) == "DEGRADED channel b: source error: access denied"
