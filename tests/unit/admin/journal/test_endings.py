"""A warning is over only when its subject was seen to be well."""

import pytest

from kingbus.admin.health.checks.finding import build_finding
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.journal.change_detector import OBSOLETE, OVER, JournalObservation
from kingbus.admin.journal.endings import Evidence
from tests.support.health.reports import healthy_report

UNHEARD = {
    "is_guarded": True,
    "guards": [],
    "candidate": None,
    "obstacle": "not known",
    "obstacle_kind": "guards-unknown",
}
ROW = {"address": "b:1", "may_promote": True, "verdict": "unchecked"}


@pytest.mark.parametrize(
    ("subject", "code", "source", "at_first", "later"),
    [
        ("n1", "disk-slow", {}, "", OVER),
        ("replicas", "replica-slow", {}, "", ""),
        ("source a:1", "source-lag", {}, "", OVER),
        ("source a:1", "source-lag", {"status": "error"}, "", ""),
        ("source a:1", "incident", None, "", ""),
        ("source a:1", "incident", {}, OVER, OVER),
        ("source a:1", "failover-unready", {"failover": UNHEARD}, "", ""),
        ("source a:1", "cool-down", {"failover": UNHEARD | {"candidate": "b:1"}}, OVER, OVER),
        ("source a:1", "semi-sync-off", {"semi_sync": True, "commits_are_safe": None}, "", ""),
        ("source a:1", "semi-sync-off", {"semi_sync": False}, "", OBSOLETE),
        ("source b:1", "commits-wait", {}, OBSOLETE, OBSOLETE),
        ("server b:1", "instance-down", {"instances": [ROW]}, "", ""),
        ("server b:1", "instance-down", {"instances": [ROW | {"version": "8"}]}, OVER, OVER),
        ("server b:1", "instance-unfit", {"instances": [ROW | {"version": "8"}]}, "", ""),
        ("server b:1", "instance-down", {"instances": []}, "", OBSOLETE),
    ],
)
def test_a_new_leader_ends_a_warning_only_on_evidence(subject, code, source, at_first, later):
    report = healthy_report()
    unknown = {"status": None, "error": "no leader answers"}
    report["source"] = unknown if source is None else report["source"] | {"current_addr": "a:1"} | source
    warning = JournalObservation(kind="warning", subject=subject, state="on", text="replica c:1: it is slow", code=code)
    seen = {"report": report, "findings": [], "away": ["c:1"]}
    assert Evidence(**seen, is_settled=False, steady=()).judge(warning) == at_first
    assert Evidence(**seen, is_settled=True, steady={""}).judge(warning) == later


def test_guards_that_were_not_heard_yet_are_no_warning():
    report = healthy_report()
    report["source"]["failover"] = UNHEARD | {"guards_unknown": "not known"}
    found = [build_finding("failover-unready", Subject(SubjectKind.SOURCE, "a:1", each), "x") for each in ("", "eu")]
    evidence = Evidence(report=report, findings=found, is_settled=False, steady=())
    assert evidence.known_findings() == found[1:]
