"""Readers with a backlog give way to commits that wait, and still catch up."""

import pytest
import trio

from kingbus.relay.log.pacing import (
    BACKGROUND_SPEED_RATIO_MIN,
    EVENT_LOOP_SECONDS_PER_BYTE,
    PAUSE_TO_WORK_RATIO,
    READER_SPEED_RATIO_MIN,
    THROTTLE_RELEASE_SECONDS,
    BinlogReadThrottler,
)

PART = 1 << 20


async def parts_read(pacing: BinlogReadThrottler, *, readers: int, growth: int) -> list[int]:
    """By each reader in a second, while the log grows by so many bytes every millisecond."""
    counts = [0] * readers

    async def read(number: int) -> None:
        pace = pacing.create_reader_throttle()
        while True:
            await pace.pause_for_semi_sync_commits(PART)
            await trio.sleep(0.001)
            counts[number] += 1

    with trio.move_on_after(THROTTLE_RELEASE_SECONDS):
        async with trio.open_nursery() as nursery:
            for number in range(readers):
                nursery.start_soon(read, number)
            while True:
                pacing.applied_bytes += growth
                await trio.sleep(0.001)
    return counts


def semi_sync() -> BinlogReadThrottler:
    pacing = BinlogReadThrottler()
    pacing.are_commits_waiting = lambda: True
    return pacing


async def test_log_readers_share_a_limited_time_slice_while_semi_sync_commits_wait(autojump_clock) -> None:
    counts = await parts_read(semi_sync(), readers=10, growth=400)
    assert sum(counts) == pytest.approx(1 / (PAUSE_TO_WORK_RATIO * PART * EVENT_LOOP_SECONDS_PER_BYTE), rel=0.1)
    assert max(counts) - min(counts) <= 2


@pytest.mark.parametrize(("pacing", "growth"), [(BinlogReadThrottler, 400), (semi_sync, 0)])
async def test_log_readers_are_not_throttled_when_no_commit_waits(autojump_clock, pacing, growth: int) -> None:
    assert min(await parts_read(pacing(), readers=10, growth=growth)) > 990


@pytest.mark.parametrize(
    ("rest", "growth", "speed"),
    [
        (BinlogReadThrottler.pause_after_background_step, 0, 100),
        (BinlogReadThrottler.pause_after_background_step, 1, 100 / (1 + PAUSE_TO_WORK_RATIO)),
        (BinlogReadThrottler.pause_after_background_step, 15, 15 * BACKGROUND_SPEED_RATIO_MIN),
        (BinlogReadThrottler.pause_after_background_step, 60, 100),
        (BinlogReadThrottler.pause_to_match_log_growth, 0, 100),
        (BinlogReadThrottler.pause_to_match_log_growth, 1, 10),
        (BinlogReadThrottler.pause_to_match_log_growth, 16, 20),
        (BinlogReadThrottler.pause_to_match_log_growth, 90, 100),
    ],
)
async def test_background_log_work_is_throttled_only_while_it_keeps_up_with_writes(
    autojump_clock, rest, growth, speed
) -> None:
    """Growth and speed are in parts a second. Without rests, the work does 100."""
    pacing, start = BinlogReadThrottler(), trio.current_time()
    pacing.growth_bytes_per_second()
    await trio.sleep(10)  # time without work earns no right to a burst
    for _ in range(100):
        began = trio.current_time()
        await trio.sleep(0.01)
        pacing.applied_bytes = round(growth * PART * (trio.current_time() - start))
        await rest(pacing, began, PART)
    assert 100 / (trio.current_time() - start - 10) == pytest.approx(speed, rel=0.01)


async def test_every_throttled_reader_still_reads_faster_than_the_log_grows(autojump_clock) -> None:
    counts = await parts_read(semi_sync(), readers=30, growth=100_000)
    assert min(counts) * PART > 0.8 * READER_SPEED_RATIO_MIN * 100_000_000
