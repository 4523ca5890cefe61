"""The metric of the four answers repeats the status, and forgets answers that no longer hold."""

import copy
from typing import Any

import pytest

from kingbus.admin.channels.models import InstanceData
from kingbus.base import metrics
from kingbus.daemon.gauges import STATUS_SUMMARY_TOPICS, export_status_summary_metrics
from tests.support.health.reports import NOW, Facts, healthy_report, put

OLD, NEW = "10.0.0.9:3306", "10.0.0.8:3306"


@pytest.fixture(scope="module")
def relay() -> Facts:
    return healthy_report()


def _instance(address: str, role: str) -> dict[str, Any]:
    return InstanceData(
        address=address,
        identity=address,
        role=role,
        may_promote=True,
        tls={},
        started=0,
        is_wiped=False,
        held="",
        awaits_rejoin=False,
        lost_at=0,
        lacks="",
    ).model_dump()


def _guarded(relay: Facts, primary: str, replica: str, obstacle: str = "") -> Facts:
    report = copy.deepcopy(relay)
    candidate = None if obstacle else replica
    put(
        report["source"],
        current_addr=primary,
        semi_sync=True,
        semi_sync_active=True,
        commits_are_safe=True,
        instances=[_instance(primary, "source"), _instance(replica, "replica")],
        failover={"is_guarded": True, "guards": ["g"], "candidate": candidate, "obstacle": obstacle},
    )
    return report


def _exported(report: Any, channel: str = "") -> list[tuple[str, float]]:
    export_status_summary_metrics(report, [], NOW)
    return [
        (sample.labels["answer"], sample.value)
        for family in metrics.STATUS_SUMMARY_SEVERITY.collect()
        for sample in family.samples
        if sample.labels["channel"] == channel
    ]


def _not_judged(text: str) -> list[tuple[str, float]]:
    return [(text, -1)] * len(STATUS_SUMMARY_TOPICS)


def test_topology_metrics_show_the_new_primary_after_a_failover(relay: Facts) -> None:
    before = _guarded(relay, OLD, NEW)
    assert _exported(before) == [(OLD, 0), ("safe", 0), (NEW, 0), ("1 running", 0)]
    after = _guarded(relay, NEW, OLD, obstacle="the cool-down ends in 17 s")
    assert _exported(after) == [(NEW, 0), ("safe", 0), ("nobody", 1), ("1 running", 0)]


def test_topology_metrics_have_no_health_rating_without_managed_mysql_servers(relay: Facts) -> None:
    assert _exported(relay) == _not_judged("only a relay")


def test_topology_metrics_report_unknown_without_a_raft_leader(relay: Facts) -> None:
    report = _guarded(relay, OLD, NEW)
    for member in report["cluster"]:
        put(member, isLeader=False)
    assert _exported(report) == _not_judged("unknown")


def test_topology_metrics_are_exported_per_channel_until_the_channel_is_removed(relay: Facts) -> None:
    sources = {
        "eu": _guarded(relay, OLD, NEW)["source"],
        "new": relay["source"] | {"mysql_addr": "", "status": "stopped"},
        "silent": {"status": None, "error": "no leader answers"},
    }
    report = relay | {"named_sources": sources}
    assert _exported(report, "eu")[0] == (OLD, 0)
    assert _exported(report, "new") == _not_judged("no source")
    assert _exported(report, "silent") == _not_judged("unknown")
    assert _exported(relay, "eu") == []


def test_topology_metrics_report_unknown_for_a_malformed_status_reply(relay: Facts) -> None:
    report = _guarded(relay, OLD, NEW)
    put(report["source"], instances=[{}])
    assert _exported(report) == _not_judged("unknown")
