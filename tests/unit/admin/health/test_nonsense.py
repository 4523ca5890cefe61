"""No decision depends on a sentence.

Each scene takes the whole way: from the leader's obstacle to the guard, back in its report, into the status, and on to
the next step. At every stage, all sentences can be replaced with nonsense.
"""

import itertools
import re
import zlib
from dataclasses import replace

import pytest

from kingbus.admin.common.views import describe_problems
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.next_step import choose_next_step
from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.base.problems import Effect, Problem, problem_kinds
from kingbus.failover.guard import rule
from kingbus.failover.node.models import GuardReport
from kingbus.failover.node.readiness import combine_reports, describe_readiness, list_obstacle_problems
from kingbus.failover.node.suspect_advice import Completeness, possible_row_loss_problem
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.source.monitor.monitor import build_demotion_problem, name_reopening_obstacle
from kingbus.relay.source.monitor.safety import explain_no_automatic_failover
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.state import failover_obstacles as obstacles
from kingbus.relay.state.failover_obstacles import FailoverObstacle, FailoverObstacleKind
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.relay.state.suspects import APPLIER_REASON_PREFIX, ROW_MISMATCH_REASON_PREFIX
from tests.support.health.reports import dead
from tests.support.health.sites import DB1, DB2, DB3, DOWN, guarded

NOW = 1_800_000_000
SENTENCES = {
    *("text", "problem", "cause", "action", "advice", "headline", "plural", "shown_text", "step", "step_if_unsafe"),
    *("obstacle", "obstacle_cause", "obstacle_paused_text", "guards_unknown", "error", "reason", "hint"),
}
UNSAFE_AT_LEADER = obstacles.unsafe_commits_obstacle("semi-sync was off")
OBSTACLES = [
    None,
    obstacles.PAUSE_OBSTACLE,
    obstacles.cool_down_obstacle(600),
    obstacles.not_reopened_obstacle("it lacks SUPER"),
    obstacles.unknown_safety_obstacle("the relay was away"),
    UNSAFE_AT_LEADER,
    explain_no_automatic_failover(SourceChoice(), SourceConfig(started=True)),
    FailoverObstacle(FailoverObstacleKind.NO_CANDIDATE, f"{DB2} is down"),
]


def nonsense(text):
    return text and f"blurb{zlib.crc32(text.encode())}"


def as_sent(message):
    return message


def as_nonsense(message):
    return {key: nonsense(value) if key in SENTENCES else value for key, value in message.items()}


def scrambled(found):
    texts = {key: nonsense(getattr(found, key)) for key in SENTENCES if hasattr(found, key)}
    remedies = tuple(
        each._replace(action=nonsense(each.action), advice=nonsense(each.advice)) for each in found.remedies
    )
    parts = found.advice_parts and found.advice_parts._make(map(nonsense, found.advice_parts))
    return replace(found, **texts, remedies=remedies, advice_parts=parts)


def suspect_problem(address, reason, own=Completeness.COMPLETE, others=Completeness.COMPLETE):
    entries = {
        each: DatabaseInstance(address=each, identity=each, role=role, may_promote=True)
        for each, role in ((DB1, "source"), (DB3, "replica"))
    }
    entries[address] = replace(entries[address], suspect=reason)
    return possible_row_loss_problem(entries[address], [*entries.values()], {DB1: others, DB3: others, address: own})


FURTHER_PROBLEMS = [
    [],
    [suspect_problem(DB3, ROW_MISMATCH_REASON_PREFIX), Problem(code="incident", subject=DB1, text="it lacks changes")],
    [suspect_problem(DB3, "it crashed"), build_demotion_problem(SourceChoice(address=DB1, is_guarded=True), NOW)],
    [suspect_problem(DB1, "it crashed"), Problem(code="not-rejoined", subject=DB3, text="it waits")],
    [Problem(code="instance-down", subject=each, text=f"{each} is down") for each in (DB2, DB3)],
]
SCENES = list(itertools.product(FURTHER_PROBLEMS, ("runs", "none", "unheard"), (False, True), (False, True)))


def play(healthy, obstacle, scene, send):
    """Return the guard's decision and the report. Every message passes through `send`."""
    further, guard, is_lost, is_safe = scene
    view = {"source": DB1, "reach": "lost" if is_lost else "heard", "promotion": None, "seconds_since_failover": None}
    fields = obstacles.describe_obstacle(obstacle)
    decision = rule.decide_failover(
        send(view | fields), [PromotionAssessment(verdict="ready", address=DB2)], cool_down=0
    )

    more = {"obstacle_seconds": obstacle.seconds, "obstacle_cause": obstacle.cause} if obstacle else {"candidate": DB2}
    reports = [GuardReport(name="g", source=DB1, **send(fields | more))] if guard == "runs" else []
    silence = "the leader is new" if guard == "unheard" else ""
    own = obstacle if obstacle in {obstacles.PAUSE_OBSTACLE, UNSAFE_AT_LEADER} else None
    contact = SourceContact(is_pulling=not is_lost, is_lost=is_lost)
    candidate, found = combine_reports(DB1, reports, contact, obstacle=own, silence=silence)

    problems = [name_reopening_obstacle(each, found) for each in further]
    problems += list_obstacle_problems(DB1, found, failed_over_at=NOW) if found else ()
    failover = describe_readiness(candidate, found, guards=["g"] * len(reports), is_guarded=True, silence=silence)
    return (decision.action, decision.candidate_address), guarded(
        healthy,
        failover=send(dict(failover) | {"has_source_restarted": True}),
        problems=[send(dict(each)) for each in describe_problems(problems)],
        commits_are_safe=is_safe,
        **send(DOWN | {"error_code": "source-unreachable"} if is_lost else {}),
    )


def choices(report, findings):
    """Describe the plan without its words: the step, and which of each finding's texts are still shown."""
    plan = choose_next_step(report, findings)
    shown = []
    for each in plan.problems:
        own = [e for e in findings if each.text.startswith(e.shown_text or e.text)]
        kept = any(e.action == each.action for e in own), any(e.advice in each.advice for e in own)
        shown.append((each.code, each.subject, each.effect, kept))
    return (plan.next_step_as_json() or {}) | {"action": ""}, shown


@pytest.mark.parametrize("obstacle", OBSTACLES, ids=lambda each: each and each.kind)
def test_nonsense_changes_no_decision(healthy, obstacle):
    for scene in SCENES:
        decision, report = play(healthy, obstacle, scene, as_sent)
        same_decision, garbled = play(healthy, obstacle, scene, as_nonsense)
        assert same_decision == decision
        expected = choices(report, find_problems(report, NOW))
        assert choices(garbled, [*map(scrambled, find_problems(garbled, NOW))]) == expected, scene


@pytest.mark.parametrize("is_safe", [False, True])
def test_a_reworded_promotion_is_advised_only_while_commits_are_safe(healthy, is_safe):
    _, report = play(healthy, UNSAFE_AT_LEADER, ([], "runs", False, is_safe), as_nonsense)
    (told,), (shown,) = report["source"]["problems"], choose_next_step(report, find_problems(report, NOW)).problems
    assert shown.action == shown.advice == told["step" if is_safe else "step_if_unsafe"]


def test_no_promotion_is_advised_while_only_a_guard_knows_that_commits_are_unsafe(healthy):
    _, report = play(healthy, obstacles.unsafe_commits_obstacle("it saw the exit"), ([], "runs", False, True), as_sent)
    assert [each.action for each in find_problems(report, NOW)] == ["kingbus instance list"]


def test_the_emergency_exit_comes_before_a_reworded_last_resort(healthy):
    report = guarded(healthy) | {"admin_ports": {"n2": "closed", "n3": "closed"}}
    report["cluster_status"]["awaited_by"] = {"": DB1}
    dead("n2", "n3", of=3)(report)
    step = choose_next_step(report, [*map(scrambled, find_problems(report, NOW))]).problems[0]
    assert re.fullmatch(r"blurb\d+\. .*semi-sync off.*\. blurb\d+", step.advice)


def test_each_risky_command_is_declared():
    reasons = ROW_MISMATCH_REASON_PREFIX, APPLIER_REASON_PREFIX, "it crashed"
    problems = [
        *itertools.starmap(suspect_problem, itertools.product((DB1, DB3), reasons, Completeness, Completeness)),
        *(
            each
            for kind in FailoverObstacleKind
            for each in list_obstacle_problems(DB1, FailoverObstacle(kind, "x"), failed_over_at=NOW)
        ),
        *(
            Problem(code=code, text="x", action=kind.action, advice=kind.advice, advice_erases=kind.advice_erases)
            for code, kind in problem_kinds().items()
        ),
    ]
    for told in map(dict, describe_problems(problems)):
        if "kingbus instance seed" in told["step"]:
            assert told["effect"] == Effect.ERASES, told
        elif re.search(r"kingbus source (failover|reseeded|rejoin|maintenance|semi-sync [^`]*\boff)", told["step"]):
            assert told["effect"] == Effect.CHANGES_ROLE, told
        elif told["step"].startswith("wait"):
            assert told["effect"] == Effect.WAITS, told
        if "kingbus instance seed" in told["action"]:
            assert told["advice_erases"] or told["effect"] == Effect.ERASES, told
