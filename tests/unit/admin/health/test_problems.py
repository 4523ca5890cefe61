"""The one list of problems: what follows from it, and that its advice fits the facts."""

import ast
import copy
import json
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args

import pytest

import kingbus
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.checks.finding import (
    Finding,
    build_finding,
    condense_findings_for_display,
    worst_finding_level,
)
from kingbus.admin.health.replica_states import ReplicaState
from kingbus.admin.health.status_rows import build_replica_table_rows
from kingbus.admin.health.verdict import derive_cluster_verdict
from kingbus.admin.http.page.live import build_replica_rows
from kingbus.admin.journal import observations
from kingbus.admin.status import admin_ports
from kingbus.archive.problems import ArchiveProblem
from kingbus.base.problems import Need, ProblemCode, problem_kinds
from kingbus.cli.main import run_cli_command
from kingbus.failover.problems import FailoverProblem
from kingbus.relay.source.choice.decision import SOURCE_DECISION_RULES
from tests.support.admin.running_api import RunningApi
from tests.support.health.replicas import seen
from tests.support.health.reports import NOW, Captured, Facts, Fault, away, dead, member, pulling, refused


def judged(healthy: Facts, *faults: Fault, **told: Any) -> tuple[str, list[Finding]]:
    facts = copy.deepcopy(healthy) | told
    for fault in faults:
        fault(facts)
    findings = find_problems(facts, NOW)
    return str(derive_cluster_verdict(facts["cluster"], findings)), findings


def test_status_verdict_and_doctor_agree_on_the_severity_of_every_problem_code(healthy: Facts) -> None:
    """BROKEN is never OK, and doctor fails for whatever is listed."""
    assert judged(healthy) == ("OK 3 of 3 members up; 1 more failure is tolerated", [])
    for code, kind in problem_kinds().items():
        for is_mild in {False, bool(kind.only_warning_if)}:
            found = build_finding(code, "n1", "it is ill", is_mild=is_mild)
            is_ok = derive_cluster_verdict(healthy["cluster"], [found]).status == "OK"
            assert is_ok == (found.severity == "warning"), code
            assert not (is_ok and found.breaks_functionality), code
            assert worst_finding_level([found]) != "OK"
            assert "`" not in found.action, code


def test_every_command_in_a_suggested_action_gets_the_channel_and_admin_options() -> None:
    ways = "Wait, or: `kingbus source give-up 0-1-5`. Or: `kingbus source start`"
    found = build_finding("stray", "a", "b", action=ways).with_channel_name("c").copy_with_connection_options(admin="u")
    assert found.action.split("`")[1::2] == [
        "kingbus source give-up --channel c 0-1-5 --admin u",
        "kingbus source start --channel c --admin u",
    ]


def test_every_raised_problem_code_is_in_the_problem_table() -> None:
    stops = {code for code in SOURCE_DECISION_RULES if code.action == "stop" and not code.problem}
    assert stops == {"unfit", "no-place", "filtered", "elsewhere"}
    raised = {code.problem for code in SOURCE_DECISION_RULES if code.problem}
    enums = {each.__name__: each for each in (ProblemCode, ArchiveProblem, FailoverProblem)}
    for path in Path(kingbus.__file__).parent.rglob("*.py"):
        if "Problem(" in (text := path.read_text()):
            for call in ast.walk(ast.parse(text)):
                if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "Problem":
                    codes = [each.value for each in call.keywords if each.arg == "code"]
                    raised |= {each.value for each in codes if isinstance(each, ast.Constant)}
                    names = [ast.unparse(each).partition(".") for each in codes if isinstance(each, ast.Attribute)]
                    raised |= {enums[owner][name] for owner, _, name in names if owner in enums}
    assert len(raised) > 20
    assert raised - problem_kinds().keys() == set()
    for code in (code for each in enums.values() for code in each):
        plain = code.name.lower().replace("_", "-")
        assert (str(code), repr(code)) == (plain, repr(plain))
        assert code.kind.remedies[-1].needs == Need.NOTHING, code


@pytest.mark.parametrize(("code", "severity"), [("disk-full", "degraded"), ("of-0.9", "down")])
def test_a_problem_is_classified_by_its_code_and_not_by_its_text(healthy: Facts, code: str, severity: str) -> None:
    """Also one that only a later version knows."""
    raised = {"code": code, "severity": severity, "subject": "n1", "text": "voll", "action": ""}
    verdict, (found,) = judged(healthy, member("n1", warnings=["voll"], problems=[raised]))
    assert (found.code, verdict.split()[0]) == (code, severity.upper())


@pytest.mark.parametrize(
    ("gone", "attached", "said"),
    [(1, 0, "OK "), (2, 2, "OK "), (2, 1, "DEGRADED 2 of 3 "), (28, 2, "DEGRADED 28 of 30 ")],
)
def test_several_disconnected_replicas_are_summarized_in_one_message(
    healthy: Facts, gone: int, attached: int, said: str
) -> None:
    """One entry each, but one for people and for the journal."""

    def many(facts: Facts) -> None:
        status = facts["cluster_status"]
        status["away"] = [status["away"][0] | {"uuid": f"u{each}"} for each in range(gone)]
        status["replicas"] *= attached

    verdict, findings = judged(healthy, away(None), many)
    assert verdict.startswith(said)
    assert (len(findings), len(condense_findings_for_display(findings))) == (gone, 1)


@pytest.mark.parametrize(
    ("fault", "state"),
    [
        (away(None), "away"),
        (away(0.0, is_cut_off=True, archived=True), "away"),
        (away(0.0, is_cut_off=True), "cut off"),
        (refused("purged"), "cut off"),
        (refused("ahead"), "refused"),
    ],
)
def test_replica_state_names_match_across_status_doctor_events_and_the_web_page(
    healthy: Facts, fault: Fault, state: str
) -> None:
    facts = copy.deepcopy(healthy)
    fault(facts)
    (found,), (gone,) = find_problems(facts, NOW), facts["cluster_status"]["away"]
    known = seen("b", None, is_cut_off=gone["is_cut_off"])
    need = replace(known.retention_need, dump_refusal_reason=gone.get("refusal", ""), seen_seconds_ago=60)
    (event,) = observations.replicas([replace(known, retention_need=need)], {0: ""}, facts["archive"], {})
    *_, in_page = build_replica_rows(facts["cluster_status"], {}, facts["archive"])
    assert {build_replica_table_rows(facts)[0]["state"], in_page["state"], event.state} == {state}
    assert event.code == found.code
    for text in (found.text, found.problem, event.text):
        assert [word for word in get_args(ReplicaState) if word in text] == [state]


@pytest.mark.parametrize(("removed", "said"), [(0, "OK "), (1, "DEGRADED only two voters")])
def test_a_cluster_with_two_voters_is_reported_as_having_no_redundancy(healthy: Facts, removed: int, said: str) -> None:
    def two(facts: Facts) -> None:
        del facts["cluster"][2], facts["cluster_status"]["members"][2]
        facts["cluster_status"]["removed_members"] = removed

    verdict, (found,) = judged(healthy, two)
    assert verdict.startswith(said)
    assert [each.code for each in observations.problems([found])] == ["no-redundancy"]


def third_learns(facts: Facts) -> None:
    facts["cluster"][2] |= {"isLearner": True, "isLeader": False, "adminURLs": []}
    facts["cluster_status"]["removed_members"] = 1


def test_status_suggests_no_command_for_a_learner_awaiting_automatic_promotion(healthy: Facts) -> None:
    arrives = member("n3", awaits_promotion=True, listener=None)
    _, (found,) = judged(healthy, third_learns, arrives)
    assert found.advice == "wait: learner n3 becomes a voter as soon as it has caught up with the leader"

    verdict, (_, found) = judged(healthy, third_learns, arrives, dead("n3", of=3))
    assert found.advice.startswith("start n3: ")
    assert verdict == (
        "DEGRADED 2 of 3 members up (n3 down); only two voters are left; one more failure stops the cluster"
    )

    _, (found,) = judged(healthy, third_learns)
    assert found.action == "kingbus member promote n3"


@pytest.mark.parametrize(
    ("fault", "said"),
    [
        (dead(of=3), "no answer from n3; one more failure stops the cluster"),
        (dead(of=5), "no answer from n3"),
        (dead("n5", of=5), "no answer from n3; 4 of 5 members up (n5 down); one more failure stops the cluster"),
    ],
)
def test_a_voter_that_does_not_answer_does_not_count_as_redundancy(healthy: Facts, fault: Fault, said: str) -> None:
    assert judged(healthy, fault, member("n3", problem="timed out"))[0] == f"DEGRADED {said}"


@pytest.mark.parametrize(
    ("n2", "n3", "codes", "may_force"),
    [
        ("closed", "closed", ["no-majority", "member-down", "member-down"], True),
        ("closed", "unknown", ["no-majority", "member-down", "member-down"], False),
        ("hangs", "answers", ["no-majority", "member-silent", "member-silent"], False),
        ("led", "led", ["node-cut-off"], False),
    ],
)
def test_starting_an_unreachable_member_is_advised_only_if_it_is_known_to_be_stopped(
    healthy: Facts, n2: str, n3: str, codes: list[str], may_force: bool
) -> None:
    """Only those that are known to be stopped are to be started, or given up."""
    _, findings = judged(healthy, dead("n2", "n3", of=3), admin_ports={"n2": n2, "n3": n3})
    advice = " ".join(each.advice for each in findings)
    assert [each.code for each in findings] == codes
    assert ("--force-new-cluster" in advice) is may_force
    assert ("start it: " in advice) is (n2 == "closed")
    assert "member remove" not in advice


def test_admin_ports_of_lost_members_are_classified_as_closed_or_hanging(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_ports, "SECONDS_MAX", 0.2)
    with socket.socket() as closed, socket.create_server(("127.0.0.1", 0)) as hangs:
        closed.bind(("127.0.0.1", 0))
        urls = [f"http://127.0.0.1:{each.getsockname()[1]}" for each in (closed, hangs)]
        members: Any = [
            {"name": name, "isUp": False, "adminURLs": [url], "peerURLs": [url]}
            for name, url in zip("ab", urls, strict=True)
        ]
        assert admin_ports.probe_down_members(members).ports == {"a": "closed", "b": "hangs"}


def test_suggested_command_includes_the_admin_url_of_the_queried_node(capsys: Captured) -> None:
    """It reaches the node that was asked."""
    with RunningApi() as api:
        pulling(api.pair, status="stopped")
        assert run_cli_command(["status", "--json", "--admin", api.url]) == 0
    assert json.loads(capsys.readouterr().out)["problems"][0] == {
        "code": "source-stopped",
        "severity": "degraded",
        "subject": "source 10.0.0.9:3306",
        "text": "source 10.0.0.9:3306: nothing is pulled from it",
        "action": f"kingbus source start --admin {api.url}",
    }
