"""A batch says when it was received, which is what files go by."""

import pytest

from kingbus.relay.source.stream.dated_stream import CaughtUpTracker
from tests.support.source.scripted_source import A_TEXT, one_file, pulling, source_of


async def test_received_time_of_a_batch_is_stored() -> None:
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        row = pull.node.state.files[-1]
        assert row.first_received > 0 and row.last_received > 0


def test_a_receiver_is_caught_up_after_a_heartbeat_or_fresh_events() -> None:
    """Fresh by the source's clock, which is a minute ahead."""
    catching_up = CaughtUpTracker(60)
    catching_up.record_event_timestamp(1000, 1000)
    assert not catching_up.is_caught_up(1000)
    catching_up.record_event_timestamp(1001, 1061)
    assert catching_up.is_caught_up(1002)
    assert not catching_up.is_caught_up(1010)
    catching_up.record_source_heartbeat(1010)
    assert catching_up.is_caught_up(1011)


@pytest.mark.parametrize(("step", "slower", "is_over"), [(600, 0, True), (0, 0.5, False)])
def test_receiver_distinguishes_a_clock_jump_from_growing_replication_lag(
    step: int, slower: float, is_over: bool
) -> None:
    catching_up = CaughtUpTracker(0)
    catching_up.record_event_timestamp(1000, 1000)
    for second in range(1, 30):
        catching_up.record_event_timestamp(1000 + second, int(1000 + second * (1 - slower)) - step)
    assert catching_up.is_caught_up(1030) == is_over
