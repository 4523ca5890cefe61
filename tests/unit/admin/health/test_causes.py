"""People are shown one finding for each cause, while scripts and alerts keep every code."""

import copy
from typing import Any

import pytest

from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.checks.finding import Finding, condense_findings_for_display
from kingbus.admin.health.verdict import derive_cluster_verdict
from kingbus.base.problems import problem_kinds
from kingbus.failover.problems import LIST_INSTANCES_COMMAND
from tests.support.health.reports import NOW, Facts, Fault, away, dead, member, refused, source

SOURCE, REPLICA, OTHER = "10.0.0.9:3306", "db7:3306", "db8:3306"
HOLDS_COMMITS = source(semi_sync=True, source_semi_sync={"enabled": "ON", "timeout": "86400000"})
START = f"start the database server at {REPLICA}"


def shown(healthy: Facts, *faults: Fault, **told: Any) -> tuple[list[str], list[Finding]]:
    """Return all codes, and the findings that people see."""
    facts = copy.deepcopy(healthy) | told
    for fault in faults:
        fault(facts)
    findings = find_problems(facts, NOW)
    assert condense_findings_for_display(condense_findings_for_display(findings)) == condense_findings_for_display(
        findings
    )
    return [each.code for each in findings], condense_findings_for_display(findings)


def problem(code: str, subject: str, action: str) -> dict[str, str]:
    named = {"code": code, "severity": problem_kinds()[code].severity, "subject": subject}
    return named | {"text": f"{subject} has {code}", "action": action, "step": action}


def site(*problems: dict[str, str], replicas: tuple[str, ...] = (), has_guard: bool = True) -> Fault:
    """Record these replicas, of which the first has the identity of the one that `away` removes."""
    rows = [
        {"address": address, "identity": identity, "role": "replica", "may_promote": True}
        for address, identity in zip(replicas, "bc", strict=False)
    ]
    failover = {"guards": ["g"] if has_guard else []}
    if any(each["step"] == LIST_INSTANCES_COMMAND for each in problems):
        failover |= {"obstacle": "no replica is fit", "obstacle_kind": "no-candidate"}
    return source(current_addr=SOURCE, problems=list(problems), instances=rows, failover=failover)


def test_doctor_merges_a_stopped_receiver_and_its_consequences_into_one_finding(healthy: Facts) -> None:
    unready = site(problem("failover-unready", SOURCE, "remove that obstacle"))
    codes, (found,) = shown(healthy, HOLDS_COMMITS, source(status="stopped"), unready)
    assert codes == ["commits-wait", "source-stopped", "failover-unready"]
    assert (found.code, found.severity) == ("commits-wait", "down")
    assert found.action == "kingbus source start"
    assert "nothing is pulled from it; commits at the source wait" in found.text
    assert found.advice.count("kingbus source start") == 1
    assert "Do not shut the source down" in found.advice


@pytest.mark.parametrize(
    ("ports", "wrong", "effect"),
    [({"n3": "answers"}, "n3", "member-silent"), ({"n1": "led", "n3": "led"}, "n2", "node-cut-off")],
)
def test_a_clock_that_cuts_a_member_off_is_shown_as_the_cause(
    healthy: Facts, ports: dict[str, str], wrong: str, effect: str
) -> None:
    far = dict.fromkeys(ports, 10 * 86400)
    codes, (found, *_) = shown(healthy, dead(*ports, of=3), admin_ports=ports, clock_differences=far)
    assert {effect, "clock-differs"} <= set(codes)
    assert found.action == f"synchronize the clock of {wrong}'s machine"
    codes, _ = shown(healthy, dead(*ports, of=3), admin_ports=ports, clock_differences=dict.fromkeys(ports, 3600))
    assert "clock-differs" not in codes


def test_an_unreachable_source_and_its_waiting_commits_are_shown_as_one_finding(healthy: Facts) -> None:
    lost = source(status="connecting", error="Connection refused", code="unreachable")
    codes, (found,) = shown(healthy, HOLDS_COMMITS, lost)
    assert codes == ["commits-wait", "source-unreachable"]
    assert "Connection refused; if it is up, commits" in found.text


def test_a_relay_that_has_never_pulled_is_told_to_check_the_address(healthy: Facts) -> None:
    lost = source(status="connecting", error="refused", code="unreachable", source_uuid=None, last_binlog_file="")
    _, (found,) = shown(healthy, lost)
    assert found.action.startswith("check the source's address")
    assert "promote" not in found.advice


def test_the_verdict_names_an_unreachable_source_before_its_waiting_commits(healthy: Facts) -> None:
    facts = copy.deepcopy(healthy)
    HOLDS_COMMITS(facts)
    source(status="connecting", error="Connection refused", code="unreachable")(facts)
    assert str(derive_cluster_verdict(facts["cluster"], find_problems(facts, NOW))) == (
        "DOWN the source cannot be reached: Connection refused; if the source is up, its commits wait for the relay"
    )


def test_missing_guard_is_reported_separately_from_a_stopped_receiver(healthy: Facts) -> None:
    unready = site(problem("failover-unready", SOURCE, "start a guard"), has_guard=False)
    codes, found = shown(healthy, source(status="stopped"), unready)
    assert [each.code for each in found] == codes == ["source-stopped", "failover-unready"]


def test_dead_replica_and_the_failover_it_blocks_merge_into_one_finding(healthy: Facts) -> None:
    down = problem("instance-down", REPLICA, START)
    unready = problem("failover-unready", SOURCE, LIST_INSTANCES_COMMAND)
    codes, (found,) = shown(healthy, away(None), site(down, unready, replicas=(REPLICA,)))
    assert codes == ["instance-down", "failover-unready", "replica-away"]
    assert found.action == START
    assert found.text.endswith("no other server could replace a dead source")


def test_replica_with_possible_data_loss_is_blamed_for_blocked_failover_only_if_alone(healthy: Facts) -> None:
    problems = (
        problem("instance-suspect", REPLICA, "rebuild it"),
        problem("failover-unready", SOURCE, LIST_INSTANCES_COMMAND),
    )
    assert len(shown(healthy, site(*problems, replicas=(REPLICA,)))[1]) == 1
    assert len(shown(healthy, site(*problems, replicas=(REPLICA, OTHER)))[1]) == 2


def test_failover_warning_is_merged_with_another_problem_that_has_the_same_fix(healthy: Facts) -> None:
    action = problem_kinds()["semi-sync-off"].action
    problems = (problem(code, SOURCE, action) for code in ("semi-sync-off", "failover-unready"))
    (found,) = shown(healthy, site(*problems))[1]
    assert (found.code, found.action) == ("semi-sync-off", action)


def test_doctor_merges_quorum_loss_and_its_consequences_into_one_finding(healthy: Facts) -> None:
    def awaited(facts: Facts) -> None:
        facts["cluster_status"]["awaited_by"] = {"": SOURCE}

    faults, ports = (dead("n2", "n3", of=3), awaited), {"n2": "closed", "n3": "closed"}
    codes, (found,) = shown(healthy, *faults, admin_ports=ports)
    assert codes == ["no-majority", "commits-wait", "member-down", "member-down"]
    assert found.action == "start n2, n3"
    assert f"commits at the source {SOURCE} wait" in found.text
    assert "kingbus source semi-sync off" in found.advice

    _, (_, ended) = shown(healthy, *faults, member("n3", has_ended=True), admin_ports=ports)
    assert ended.action.startswith("fix why n3 has ended")


def test_a_former_source_is_not_told_to_start_a_channel_that_it_lacks(healthy: Facts) -> None:
    row = {"address": REPLICA, "identity": "b", "role": "former-source", "may_promote": True}
    _, (found,) = shown(healthy, away(None), source(current_addr=SOURCE, instances=[row]))
    assert found.action == f"kingbus source rejoin {REPLICA} --as USER"


@pytest.mark.parametrize("mark", [{"is_connector": True}, {"uuid": "server id 5400"}])
@pytest.mark.parametrize(
    "fault", [away(None), away(60.0), away(0.0, is_cut_off=True), refused("purged"), refused("ahead")]
)
def test_a_connector_is_not_given_a_servers_advice(healthy: Facts, fault: Fault, mark: dict[str, object]) -> None:
    _, (found,) = shown(healthy, fault, lambda facts: facts["cluster_status"]["away"][0].update(mark))
    assert "connector" in found.action and "kingbus replica forget" in found.advice
    assert "REPLICA" not in found.advice and "instance seed" not in found.advice


def test_connectors_and_replicas_that_are_away_keep_their_own_advice(healthy: Facts) -> None:
    def add_connectors(facts: Facts) -> None:
        gone = facts["cluster_status"]["away"]
        gone += [gone[0] | {"uuid": name, "host": name, "is_connector": name < "u"} for name in "pqrstuvwxy"]

    _, found = shown(healthy, away(None), add_connectors)
    assert {"START REPLICA" in each.action for each in found} == {True, False}


@pytest.mark.parametrize(
    ("recorded", "wanted"), [((), "from n3, start that member"), ((REPLICA,), f"kingbus instance add {REPLICA}")]
)
def test_a_replica_is_moved_if_a_member_is_down(healthy: Facts, recorded: tuple[str, ...], wanted: str) -> None:
    _, found = shown(healthy, away(None), dead("n3", of=3), site(replicas=recorded))
    (action,) = (each.action for each in found if each.code == "replica-away")
    assert wanted in action and "START REPLICA" not in action


@pytest.mark.parametrize(
    ("fault", "codes"),
    [(away(None), []), (away(60.0), ["replica-cut-off-soon"]), (away(0.0, is_cut_off=True), ["replica-cut-off"])],
)
def test_connectors_that_poll_get_a_warning_only_for_their_files(
    healthy: Facts, fault: Fault, codes: list[str]
) -> None:
    def poll(facts: Facts) -> None:
        (gone,) = facts["cluster_status"]["away"]
        marks = {"is_connector": True, "is_polling": True}
        facts["cluster_status"]["away"] = [gone | marks | {"uuid": name, "host": name} for name in "xyz"]

    found, displayed = shown(healthy, fault, poll)
    assert found == codes * 3
    assert all(each.severity == "warning" for each in displayed)


def starved(name: str, *more: str, **told: Any) -> Fault:
    return member(name, problems=[problem(code, name, "") for code in ("member-starved", *more)], **told)


@pytest.mark.parametrize(
    ("faults", "severity"),
    [
        ([starved("n2")], "warning"),
        ([starved("n1")], "degraded"),
        ([starved("n2"), starved("n3")], "degraded"),
        ([starved("n2"), dead("n3", of=3)], "degraded"),
    ],
)
def test_starvation_is_only_a_warning_unless_commits_wait_for_the_member(
    healthy: Facts, faults: list[Fault], severity: str
) -> None:
    _, found = shown(healthy, *faults)
    assert {each.severity for each in found if each.code == "member-starved"} == {severity}


@pytest.mark.parametrize(
    "faults",
    [
        [starved("n2", problem="no answer in time")],
        [starved("n2", behind_seconds=20)],
        [starved("n1"), site(problem("commits-wait", SOURCE, "check the disks") | {"is_cause_unknown": True})],
    ],
)
def test_starvation_is_named_instead_of_the_disk_or_the_network(healthy: Facts, faults: list[Fault]) -> None:
    codes, (found,) = shown(healthy, *faults)
    assert len(codes) == 2
    assert "CPUWeight" in found.action


def test_starvation_does_not_hide_another_reason_for_waiting_commits(healthy: Facts) -> None:
    _, found = shown(healthy, starved("n1"), site(problem("commits-wait", SOURCE, "free space at the source")))
    assert len(found) == 2


def test_a_cpu_limit_is_named_as_the_cause_of_starvation(healthy: Facts) -> None:
    _, (found,) = shown(healthy, starved("n1", "cpu-limited"))
    assert found.severity == "degraded"
    assert "remove that CPU limit" in found.action
