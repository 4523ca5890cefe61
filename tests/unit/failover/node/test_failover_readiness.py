"""What the leader adds to the guards' word that a failover is ready."""

import pytest
import trio

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.failover.node.models import GuardReport
from kingbus.failover.node.readiness import combine_reports, explain_silence
from kingbus.relay.source.monitor.monitor import build_demotion_problem, name_reopening_obstacle
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.source.reach.outages import LEADERLESS_OUTAGE_SECONDS, LeaderlessPeriodTracker
from kingbus.relay.state.failover_obstacles import (
    cool_down_obstacle,
    describe_obstacle,
    not_reopened_obstacle,
    unknown_safety_obstacle,
)

READY = GuardReport(name="g", source="a:1", candidate="b:1")
LOCKED_OUT = GuardReport(name="old", source="a:1", candidate="b:1", facts={"a:1": None})


@pytest.mark.parametrize(
    ("reports", "contact", "words"),
    [
        ([READY], {"unresolved": ["n1"]}, ""),
        ([READY], {"unresolved": ["n1", "n2"]}, "n1, n2 cannot resolve"),
        ([READY], {"is_pulling": False}, "neither pulls"),
        ([READY], {"refusal": "the account is locked"}, "locked"),
        ([READY], {"promoting": "c:1"}, "must end first"),
        ([LOCKED_OUT], {}, "cannot log in"),
        ([LOCKED_OUT, READY], {}, ""),
        ([LOCKED_OUT], {"is_pulling": False, "is_lost": True}, ""),
    ],
)
def test_ready_needs_the_relay_and_one_guard_to_reach_the_source(reports, contact, words):
    found = SourceContact(**{"is_pulling": True, "voters": 3} | contact)
    candidate, obstacle = combine_reports("a:1", reports, found, obstacle=None)
    assert (words in obstacle.text) if words else obstacle is None
    assert candidate == ("" if words else "b:1")


def test_the_status_names_the_obstacle_of_the_guard_that_has_watched():
    blind, cooling = (
        GuardReport(name="g", source="a:1", **describe_obstacle(each))
        for each in (unknown_safety_obstacle("it was stalled"), cool_down_obstacle(600))
    )
    lost = SourceContact(is_pulling=False, is_lost=True)
    assert combine_reports("a:1", [blind, READY], lost, obstacle=None) == ("b:1", None)
    assert "--cool-down" in combine_reports("a:1", [blind, cooling], lost, obstacle=None)[1].text
    assert "it was stalled" in combine_reports("a:1", [blind], lost, obstacle=None)[1].text


def test_the_status_gives_the_advice_of_a_guard_that_lost_sight_before_that_of_a_new_one():
    new = GuardReport(name="a", source="a:1", **describe_obstacle(unknown_safety_obstacle("it is new")))
    stalled = new.model_copy(update={"obstacle": "it was stalled", "obstacle_seconds": 20})
    lost = SourceContact(is_pulling=False, is_lost=True)
    assert combine_reports("a:1", [new, stalled], lost, obstacle=None)[1].text == "it was stalled"


async def test_a_switch_that_was_decided_before_an_unchecked_outage_is_sent_back_once(autojump_clock):
    tracker, old = LeaderlessPeriodTracker(lambda: True), LEADERLESS_OUTAGE_SECONDS + 1
    assert not tracker.demands_repetition(1)
    assert [tracker.demands_repetition(old) for _ in range(2)] == [True, False]
    await trio.sleep(LEADERLESS_OUTAGE_SECONDS + 1)
    assert tracker.demands_repetition(old)
    await trio.sleep(LEADERLESS_OUTAGE_SECONDS + 1)
    tracker.note_checked()
    assert not tracker.demands_repetition(old)


async def test_a_check_of_the_source_does_not_cover_a_later_outage(autojump_clock):
    tracker, before = LeaderlessPeriodTracker(lambda: True), trio.current_time()
    assert not tracker.is_checked()
    tracker.note_checked()
    assert tracker.is_checked()
    await trio.sleep(LEADERLESS_OUTAGE_SECONDS + 1)
    tracker.note_checked(before)
    assert not tracker.is_checked()


def test_nobody_is_told_to_wait_for_a_guard_that_cannot_reopen_the_source():
    demoted = build_demotion_problem(SourceChoice(address="a:1", is_guarded=True), 0)
    hindered = name_reopening_obstacle(demoted, not_reopened_obstacle("it lacks SUPER"))
    assert "wait" not in hindered.action and "it lacks SUPER" in hindered.action and not hindered.awaits_guard
    assert name_reopening_obstacle(demoted, cool_down_obstacle(600)).awaits_guard


@pytest.mark.parametrize(("age", "words"), [(8, "too busy"), (600, "no guard runs")])
def test_a_promotion_excuses_a_silent_guard_only_for_a_while(age, words):
    silence = explain_silence(unheard_seconds=None, promoting_seconds=age)
    contact = SourceContact(is_pulling=False, promoting="b:1")
    assert words in combine_reports("a:1", [], contact, obstacle=None, silence=silence)[1].text


def test_the_advice_that_names_an_obstacle_keeps_its_channel():
    demoted = build_demotion_problem(SourceChoice(address="a:1", is_guarded=True), 0)
    hindered = name_reopening_obstacle(demoted, not_reopened_obstacle("it lacks SUPER"), "eu")
    assert "kingbus source failover --channel eu --to" in hindered.action
