"""One step comes first, and advice that would do harm now is held back."""

import socket
import time

import pytest

from kingbus.admin.common.audit import who_paused_guards
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.next_step import NO_RESTART_TEXT, Plan, choose_next_step
from kingbus.base.pb.command_pb2 import AuditLine
from kingbus.cli.main import run_cli_command
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, PAUSE_OBSTACLE
from tests.support.health.reports import Captured, Facts, dead
from tests.support.health.sites import DB1, DB2, DB3, DOWN, UNTIL, advising, failover, guarded, paused, promotion, shown

NO_GUARD = failover(guards=[], candidate=None, obstacle="no guard runs", obstacle_kind="no-guard")


READ_ONLY = advising(
    "demoted",
    DB1,
    "wait for a guard to make it writable, or SET GLOBAL read_only = OFF",
    effect="waits",
    awaits_guard=True,
)
SEED = advising("instance-suspect", DB3, f"kingbus instance seed {DB3} --as USER", effect="erases", advice_erases=True)


def plan_of(report: Facts, **options: str) -> Plan:
    return choose_next_step(report, find_problems(report, time.time()), **options)


def actions(report: Facts, **options: str) -> list[str]:
    return [each.action for each in plan_of(report, **options).problems if each.action]


def test_a_healthy_site_has_no_next_step(healthy: Facts) -> None:
    assert plan_of(guarded(healthy)).next_step_as_json() is None


@pytest.mark.parametrize("told", [paused(), paused(READ_ONLY), paused() | DOWN])
def test_the_step_is_to_wait_until_a_planned_restart_is_over(healthy: Facts, told: Facts) -> None:
    report = guarded(healthy, **told)
    (step,) = actions(report)
    assert step.startswith(f"wait: ann has paused the guards until {UNTIL}")
    assert not any("kingbus " in each.advice for each in plan_of(report).problems)


@pytest.mark.parametrize("told", [{}, DOWN])
def test_no_text_shows_the_command_that_ends_the_pause(healthy: Facts, told: Facts, capsys: Captured) -> None:
    report = guarded(healthy, **paused(), **told)
    report["source"]["problems"][0] |= {"text": PAUSE_OBSTACLE.text, "shown_text": PAUSE_OBSTACLE.paused_text}
    screen = shown(report, capsys)
    assert "maintenance off" not in screen + repr(plan_of(report))
    assert ("command with off" in screen) == (not told)


def test_a_restarted_source_is_not_said_to_commit(healthy: Facts, capsys: Captured) -> None:
    told = paused(READ_ONLY | {"severity": "degraded"}, has_source_restarted=True)
    report = guarded(healthy, semi_sync_active=False, **told)
    assert actions(report) == [END_MAINTENANCE_COMMAND]
    assert "without waiting" not in shown(report, capsys)


@pytest.mark.parametrize("is_safe", [True, False])
def test_the_cool_down_offers_only_a_safe_promotion(healthy: Facts, is_safe: bool) -> None:
    cooling = advising("cool-down", DB1, "wait for the cool-down; if the source dies meanwhile, promote by hand")
    cooling |= {"effect": "waits", "step_if_unsafe": "wait for the cool-down"}
    plan = plan_of(guarded(healthy, problems=[cooling], commits_are_safe=is_safe))
    assert ("dies meanwhile" in repr(plan)) == is_safe


@pytest.mark.parametrize(("options", "code"), [([], 1), (["--check"], 2)])
def test_without_an_answer_the_status_names_the_exit(options: list[str], code: int, capsys: Captured) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        assert run_cli_command(["status", "--admin", url, *options]) == code
    said = capsys.readouterr().err
    assert NO_RESTART_TEXT in said and "source semi-sync off" in said


def test_the_pause_is_ended_once_the_source_has_restarted(healthy: Facts) -> None:
    report = guarded(healthy)
    report["named_sources"] = {"eu": guarded(healthy, **paused())["source"]}
    assert actions(report)[0].startswith("wait")
    restarted = guarded(healthy, **paused(READ_ONLY, has_source_restarted=True))
    report["named_sources"] = {"eu": restarted["source"]}
    assert actions(report, admin="URL") == ["kingbus source maintenance --channel eu off --admin URL"]


def test_a_promotion_by_hand_is_advised_only_without_a_guard(healthy: Facts) -> None:
    finish = f"kingbus source failover --to {DB2} --as USER"
    begun = DOWN | {
        "promotion": promotion(age=1, state="begun", candidate=DB2, replaces=DB1),
        "problems": [advising("promotion-open", DB2, finish, effect="changes-role")],
    }
    for told in (DOWN, begun):
        (step,) = actions(guarded(healthy, **told))
        assert step.startswith("wait: a guard") and DB2 in step
        (step,) = actions(guarded(healthy, failover=NO_GUARD, **told))
        assert "--as" in step


@pytest.mark.parametrize("has_semi_sync", [True, False])
def test_a_promotion_that_may_lose_commits_is_not_advised(healthy: Facts, has_semi_sync: bool) -> None:
    told = {"failover": NO_GUARD | {"is_guarded": has_semi_sync}, "semi_sync": has_semi_sync, **DOWN}
    (step,) = actions(guarded(healthy, known_loss="semi-sync was off", **told))
    assert step.startswith(f"bring the source {DB1} back") and "--as" not in step


def test_no_server_is_erased_while_the_source_is_down(healthy: Facts) -> None:
    assert actions(guarded(healthy, problems=[SEED])) == [SEED["step"]]
    step = plan_of(guarded(healthy, problems=[SEED], **DOWN)).next_step_as_json()
    assert step["held_back"] == [{"code": "instance-suspect", "subject": f"server {DB3}"}]


def test_erasing_is_no_alternative_either_while_the_source_is_down(healthy: Facts) -> None:
    verify = SEED | {"step": f"kingbus instance verify {DB3} --as USER", "effect": "none"}
    assert "instance seed" in repr(plan_of(guarded(healthy, problems=[verify])))
    assert "instance seed" not in repr(plan_of(guarded(healthy, problems=[verify], **DOWN)))


def test_no_member_is_restarted_while_the_majority_needs_it(healthy: Facts) -> None:
    report = guarded(healthy)
    report["cluster"][0]["version"], report["cluster"][1]["version"] = "0.4.0", "0.5.0"
    assert "upgrade" in actions(report)[0]
    dead("n3", of=3)(report)
    (step,) = actions(report)
    assert "n3" in step


def test_without_a_majority_the_exit_comes_before_a_new_cluster(healthy: Facts, capsys: Captured) -> None:
    report = guarded(healthy) | {"admin_ports": {"n2": "closed", "n3": "closed"}}
    report["cluster_status"]["awaited_by"] = {"": DB1}
    dead("n2", "n3", of=3)(report)
    advice = plan_of(report).problems[0].advice
    assert advice.index(f"semi-sync off {DB1}") < advice.index("--force-new-cluster")
    assert plan_of(report, admin="URL").cautions[-1].endswith("--admin URL`")
    lines = shown(report, capsys).splitlines()
    assert all("unless the emergency exit was taken" in each for each in lines[:2])
    assert lines[2:4] == ["  to do: start n2, n3", f"  {NO_RESTART_TEXT}"]

    report["admin_ports"] = {"n2": "led", "n3": "led"}
    assert "source semi-sync off" not in repr(plan_of(report)), "only this node is cut off"


def test_the_audit_log_tells_who_has_paused_each_channel() -> None:
    action = "PUT /binlog/syncer/maintenance"
    lines = [
        AuditLine(who="ann", action=action, details='{"seconds": 60}'),
        AuditLine(who="bob", action=action, details='{"seconds": 60}', refusal="forbidden"),
        AuditLine(who="(token)", address="ops1", action=action, details='{"seconds": 9, "channel": "eu"}'),
    ]
    found = [who_paused_guards(lines, channel) for channel in ("", "eu", "us")]
    assert found == ["ann", "an operator at ops1", ""]
