"""Polls that began at different times wake together."""

import pytest
import trio
from trio.testing import MockClock

from kingbus.base.tasks import next_aligned_wakeup_time, sleep_until_changed


@pytest.mark.parametrize("seconds", [0.1, 0.5, 1.0])
def test_periodic_polls_started_at_different_times_wake_together(seconds):
    woken = {0.2: [], 0.7: []}

    async def poll(part):
        await trio.sleep(part * seconds)
        for _ in range(100):
            await trio.sleep_until(next_aligned_wakeup_time(seconds))
            woken[part].append(trio.current_time())

    async def main():
        async with trio.open_nursery() as nursery:
            for part in woken:
                nursery.start_soon(poll, part)

    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert woken[0.2] == woken[0.7] == pytest.approx([n * seconds for n in range(1, 101)])


async def test_a_pause_lasts_until_a_change_and_misses_no_earlier_one(autojump_clock) -> None:
    changed = trio.Event()
    with trio.move_on_after(60) as unchanged:
        await sleep_until_changed(changed, 1)
    assert unchanged.cancelled_caught
    changed.set()
    with trio.fail_after(2.5):
        await sleep_until_changed(changed, 1)
        await sleep_until_changed(None, 1)
