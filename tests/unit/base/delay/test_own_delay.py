"""Which time a node holds against others."""

from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from kingbus.base.delay import own_delay
from kingbus.base.delay.starvation import CpuReading


def reader(waits: float) -> Callable[[float], CpuReading]:
    return lambda now: CpuReading(now, now * waits, now * 0.02)


async def time_limit(seconds: float) -> float:
    began_at = trio.current_time()
    with pytest.raises(trio.TooSlowError), own_delay.fail_after(seconds):
        await trio.sleep_forever()
    return trio.current_time() - began_at


@pytest.mark.parametrize("seconds", [0.1, 3.0, 30.0])
@pytest.mark.parametrize(("waits", "factor"), [(0.01, 1), (0.9, 4)])
async def test_a_limit_is_exact_unless_the_node_is_starved_and_ends_even_then(
    autojump_clock: MockClock, nursery: trio.Nursery, seconds: float, waits: float, factor: int
) -> None:
    nursery.start_soon(own_delay.watch, reader(waits))
    await trio.sleep(5.2)
    assert await time_limit(seconds) == pytest.approx(seconds * factor)


async def test_a_stop_ends_no_limit_and_is_no_silence(mock_clock: MockClock, nursery: trio.Nursery) -> None:
    nursery.start_soon(own_delay.watch, reader(0))
    await wait_all_tasks_blocked()
    began_at = trio.current_time()
    with own_delay.move_on_after(3) as scope:
        mock_clock.jump(20)
        assert own_delay.seconds_since(began_at) == pytest.approx(own_delay.COUNTED_GAP_SECONDS_MAX)
        await wait_all_tasks_blocked()
        assert own_delay.seconds_since(began_at) == pytest.approx(own_delay.COUNTED_GAP_SECONDS_MAX)
        assert own_delay.seconds_since(trio.current_time()) == 0
    assert not scope.cancel_called


async def test_without_the_watch_all_time_counts(autojump_clock: MockClock) -> None:
    assert await time_limit(3) == own_delay.seconds_since(0) == 3


async def test_a_limit_outlives_the_watch(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    async def watch_briefly() -> None:
        with trio.move_on_after(2):
            await own_delay.watch(reader(0))

    nursery.start_soon(watch_briefly)
    await trio.sleep(1)
    assert await time_limit(3) == 3
