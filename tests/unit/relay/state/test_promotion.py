"""The record of a promotion, and the safety of commits, in the choice of the source."""

import itertools

import pytest

from kingbus.base.pb.command_pb2 import Command, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.choice import REASON_FAILOVER, build_record_for_new_source
from kingbus.relay.state.promotion import get_unfinished_promotion, is_phase_transition_allowed
from kingbus.relay.state.relay_state import RelayState

STATES = ("begun", "switched", "done", "calling-off", "called-off")


def state_with(**fields):
    state, config = RelayState(), SourceConfig(addresses=["a:1", "b:1"], semi_sync=True)
    choice = SourceChoice(number=1, address="a:1", server_uuid="a", **fields)
    assert state.apply(1, Command(source_config=config)).is_accepted
    assert state.apply(2, Command(source_choice=choice)).is_accepted
    return state


def test_promotion_state_transitions_only_move_forward():
    steps = {pair for pair in itertools.product(STATES, STATES) if is_phase_transition_allowed(*pair)}
    assert steps - {(each, each) for each in STATES} == {
        ("begun", "switched"),
        ("switched", "done"),
        ("begun", "calling-off"),
        ("calling-off", "called-off"),
    }
    assert all(is_phase_transition_allowed(each, each) and not is_phase_transition_allowed("", each) for each in STATES)
    found = [each for each in STATES if get_unfinished_promotion(SourceChoice(promotion={"state": each}))]
    assert found == ["begun", "switched", "calling-off"]
    assert get_unfinished_promotion(None) is get_unfinished_promotion(SourceChoice()) is None


@pytest.mark.parametrize("is_cut_off", [True, False])
@pytest.mark.parametrize(
    ("before", "to", "after"),
    [
        ("begun", "b:1", "switched"),
        ("begun", "c:1", "called-off"),
        ("calling-off", "b:1", "called-off"),
        ("called-off", "b:1", "called-off"),
        ("done", "b:1", "done"),
    ],
)
def test_promotion_is_marked_as_switched_only_when_its_candidate_becomes_the_source(before, to, after, is_cut_off):
    """Nothing is known of the commits of any other server, and no guard may rewind the old one."""
    record = {"id": 1, "state": before, "candidate": "b:1", "is_cut_off": is_cut_off}
    choice = state_with(promotion=record, is_safe=True, is_guarded=True, incident="bin.1:9").choice
    now = build_record_for_new_source(choice, GtidSet(), address=to, server_uuid="new", reason=REASON_FAILOVER)
    assert (choice.promotion.state, now.promotion.state) == (before, after)
    assert now.is_safe == (after == "switched")
    assert now.retired[0].awaits_rejoin == (after == "switched" and is_cut_off)
    assert (now.is_guarded, now.incident) == (True, "bin.1:9")


def test_commits_are_no_longer_safe_once_the_relay_stops_acknowledging():
    state = state_with(is_safe=True)
    for semi_sync, is_safe in ((True, True), (False, False), (True, False)):
        config = SourceConfig(addresses=["a:1", "b:1"], semi_sync=semi_sync)
        assert state.apply(state.index + 1, Command(source_config=config)).is_accepted
        assert state.choice.is_safe == is_safe


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"promotion": {"id": 1, "state": "called-off"}},
        {"is_safe": True},
        {"unsafe": "why"},
        {"is_guarded": True},
        {"incident": "bin.1:9"},
    ],
    ids=str,
)
def test_a_promotion_record_survives_in_the_saved_state(fields):
    state = state_with(**fields)
    assert RelayState.from_record(state.to_record()).choice == state.choice
