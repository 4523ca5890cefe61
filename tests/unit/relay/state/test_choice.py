"""The choice of the source in the replicated state."""

import pytest

from kingbus.base.pb.command_pb2 import Command, ReceiverSession, SourceChoice, SourceConfig
from kingbus.relay.state.choice import REASON_FAILOVER, build_record_for_new_source
from kingbus.relay.state.relay_state import RelayState


def apply(state: RelayState, **command: object) -> bool:
    return state.apply(state.index + 1, Command(**command)).is_accepted


def session(state: RelayState, name: str) -> bool:
    wanted = ReceiverSession(epoch=state.epoch + 1, source_uuid=name, source_address=f"{name}:1")
    return apply(state, receiver_session=wanted)


@pytest.fixture
def state() -> RelayState:
    """It has changed from a to b by itself, so b is not the first address."""
    state = RelayState()
    apply(state, source_config=SourceConfig(addresses=["a:1", "b:1", "c:1"], started=True))
    choice = SourceChoice(number=1, address="b:1", server_uuid="b", retired=[{"server_uuid": "a"}])
    assert apply(state, source_choice=choice) and session(state, "b")
    return state


def test_receiver_session_is_accepted_only_for_the_chosen_source(state: RelayState) -> None:
    """Also after a restart from a record, and whatever a former leader had under way."""
    state = RelayState.from_record(state.to_record())
    assert not session(state, "a")
    next_one = build_record_for_new_source(
        state.choice, state.executed, address="c:1", server_uuid="c", reason=REASON_FAILOVER
    )
    assert apply(state, source_choice=next_one) and not state.session
    assert not apply(state, source_choice=next_one), "it was made from an older choice"
    assert not session(state, "b") and session(state, "c")
    assert [each.server_uuid for each in state.choice.retired] == ["b", "a"]


@pytest.mark.parametrize(
    ("addresses", "chosen"),
    [
        (["a:1", "b:1", "c:1"], "b:1"),
        (["a:1", "b:1"], "b:1"),
        (["b:1", "a:1"], "b:1"),
        ([], "b:1"),
        (["c:1", "b:1"], "c:1"),
        (["a:1"], "a:1"),
    ],
)
def test_reordering_or_removing_source_addresses_changes_the_chosen_source(
    state: RelayState, addresses: list[str], chosen: str
) -> None:
    apply(state, source_config=SourceConfig(addresses=addresses))
    assert state.choice.address == chosen
    assert (state.choice.retired[0].server_uuid == "b") == (chosen != "b:1")
