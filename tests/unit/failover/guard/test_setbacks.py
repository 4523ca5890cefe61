"""Which candidates a guard passes over, and how long it waits for one."""

import math
from dataclasses import replace
from typing import Any

from kingbus.failover.guard.takeover import MEMORY_SECONDS, Setbacks, find_trouble, may_interrupt_promoter
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover

A, B, C = (PromotionAssessment(verdict="ready", address=each, seconds_behind=0) for each in "abc")
FAR = replace(B, verdict="behind", seconds_behind=900)


def view(number: int, state: str, reach: str = "lost") -> Any:
    promotion = {"id": number, "state": state, "candidate": "a", "by_guard": True}
    return {"reach": reach, "promotion": promotion, "instances": []}


def test_wait_is_limited_only_while_another_candidate_is_fit():
    limits = [Setbacks().stall_limit("a", [A, other], 0) for other in (B, FAR, replace(B, verdict="unfit"))]
    assert limits == [5, 15, math.inf]


def test_every_candidate_is_tried_before_one_is_tried_again():
    setbacks = Setbacks()
    setbacks.note_failure("a", 0)
    setbacks.note_failure("b", 8)
    assert setbacks.list_passed_over([A, B, C], 9) == ["a", "b"]
    assert setbacks.list_passed_over([A, B], 9) == ["b"]
    assert setbacks.stall_limit("c", [A, B, C], 9) == math.inf
    assert setbacks.stall_limit("c", [A, B, C], MEMORY_SECONDS) == 5


def test_candidates_that_are_all_slow_get_more_time_after_each_has_failed():
    setbacks = Setbacks()
    setbacks.note_failure("a", 0)
    setbacks.note_failure("b", 8)
    assert setbacks.stall_limit("a", [A, B], 60) == 30
    assert setbacks.stall_limit("a", [A, B, C], 60) == 5


def test_a_guard_that_did_not_watch_does_not_interrupt_the_failover_of_one_that_did():
    blind = {"obstacle_kind": "safety-unknown"}
    assert may_interrupt_promoter(view(1, "begun"))
    assert not may_interrupt_promoter(view(1, "begun") | blind)
    assert may_interrupt_promoter(view(1, "switched") | blind)


def test_guard_learns_from_another_guards_call_off_and_from_its_new_attempt():
    for later in (view(3, "switched"), view(2, "called-off", "heard")):
        setbacks = Setbacks()
        for seen, passed_over in ((view(1, "called-off"), []), (view(2, "called-off"), ["a"]), (later, [])):
            setbacks.note_view(seen, 0)
            assert setbacks.list_passed_over([A, B], 0) == passed_over


def test_trouble_outweighs_priority_but_not_a_long_backlog():
    assert not find_trouble("a", view(1, "done"), silent_seconds=1.5)
    troubled = replace(A, priority=A.priority + 1, trouble=find_trouble("a", view(1, "done"), silent_seconds=4))
    assert [rank_for_failover([troubled, other])[0].address for other in (B, FAR)] == ["b", "a"]


def test_guard_that_lost_the_race_for_the_lock_does_not_overtake_the_winner():
    for state in ("begun", "switched"):
        setbacks = Setbacks()
        setbacks.note_view(view(1, "done"), 0)
        setbacks.note_taken_lock("a", 0)
        assert setbacks.list_passed_over([A, B], 0.1) == ["a"]
        setbacks.note_view(view(2, state), 0.2)
        assert setbacks.list_passed_over([A, B], 0.2) == []
        setbacks.note_failure("a", 7)
        setbacks.note_view(view(2, "switched"), 7)
        assert setbacks.list_passed_over([A, B], 7) == ["a"]
