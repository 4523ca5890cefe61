"""The failover keeps its invariants under any two faults; `scripts/drill failovers` tries three."""

from dataclasses import replace

import pytest

from kingbus.admin.health.next_step import Plan
from kingbus.failover.guard import rule
from tests.failover_search.mutants import about_stalls, about_suspects, mutants
from tests.failover_search.scenarios import SCENARIOS
from tests.failover_search.search import Search
from tests.failover_search.world import Rules


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.name)
def test_failover_model_keeps_its_invariants_under_any_two_faults(scenario):
    violations = Search(scenario).run(faults=scenario.faults_in_test).violations
    assert not violations, "\n".join(map(str, violations.values()))


def test_model_checker_reports_a_restarted_source_that_is_never_made_writable():
    def tend(*arguments):
        do = rule.decide_server_action(*arguments)
        return rule.GuardAction.WATCH if do is rule.GuardAction.OPEN else do

    scenario = replace(SCENARIOS[0], rules=Rules(rule.decide_failover, tend))
    violations = Search(scenario).run(faults=1).violations
    violation = violations.pop("a writable primary with semi sync appears")
    assert list(violations) == ["ready means that a restart of the source ends with a primary"]
    assert violation.steps == ("FAULT: db1 crashes", "db1 starts")


def test_the_drill_can_remove_each_of_the_guards_rules():
    assert {"decide_failover", "decide_server_action"} <= {each.function for each in mutants()}


@pytest.mark.parametrize("mutant", list(about_suspects()), ids=lambda each: each.text)
def test_model_checker_fails_if_any_rule_for_detecting_data_loss_is_disabled(mutant):
    scenarios = (replace(each, rules=mutant.rules) for each in SCENARIOS if each.has_sightings)
    assert any(Search(each, stops_at_first=True).run(faults=1).violations for each in scenarios)


@pytest.mark.parametrize("mutant", list(about_stalls()), ids=lambda each: each.text)
def test_model_checker_fails_if_a_stalled_guard_overrules_another_or_trusts_its_gap(mutant):
    blocks = "stops no other guard" in mutant.text
    scenario = next(each for each in SCENARIOS if each.has_stalls and each.guards == 1 + blocks)
    search = Search(replace(scenario, rules=mutant.rules), stops_at_first=True).run(scenario.faults_in_test)
    (broken,) = search.violations
    assert ("one guard has watched throughout" if blocks else "no confirmed commit is lost") in broken


@pytest.mark.parametrize(
    ("name", "count"), [("a shutdown confirms waiting commits", 1), ("a shutdown while the relay is cut off", 2)]
)
def test_model_checker_reports_a_guard_that_replaces_a_source_after_a_confirming_shutdown(name, count):
    def assess(known, *arguments, **options):
        return replace(known, was_lost=True, has_left=False).assess(*arguments, **options)

    scenario = next(each for each in SCENARIOS if each.name == name)
    careless = replace(scenario, rules=scenario.rules._replace(assess=assess))
    (broken,) = Search(careless, stops_at_first=True).run(faults=count).violations
    assert "no confirmed commit is lost" in broken


@pytest.mark.parametrize(
    ("name", "harm"),
    [("the advice in a planned restart", "causes no failover"), ("the advice for a suspect replica", "is erased")],
)
def test_model_checker_reports_harm_if_no_advice_is_held_back(name, harm):
    scenario = next(each for each in SCENARIOS if each.name == name)
    careless = replace(scenario, choose_step=lambda _, findings: Plan(findings))
    (broken,) = Search(careless, stops_at_first=True).run(faults=1).violations
    assert harm in broken


def test_model_checker_reports_a_guard_that_is_ready_without_a_login_at_the_source():
    scenario = next(each for each in SCENARIOS if each.name == "no guard can log in at the source")
    careless = replace(scenario, assess_readiness=lambda *_, **__: ("db2:3306", None))
    (violation,) = Search(careless).run(faults=1).violations.values()
    assert violation.steps == ("FAULT: no guard can log in at db1",)
