"""When a process counts as starved."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.delay.starvation import MEMORY_SECONDS, RELIEF_SECONDS, CpuReading, StarvationMeter

IDLE, STARVED = (0.01, 0.05), (0.9, 0.04)


class Process:
    def __init__(self) -> None:
        self.meter, self.now = StarvationMeter(), CpuReading(100, 7, 3)
        self.meter.record(self.now)

    def live(self, seconds: float, waits: float, runs: float) -> StarvationMeter:
        """`waits` and `runs` are shares of the time."""
        for _ in range(round(seconds * 2)):
            self.now = CpuReading(self.now.at + 0.5, self.now.waited + waits / 2, self.now.ran + runs / 2)
            self.meter.record(self.now)
        return self.meter


@pytest.mark.parametrize(
    ("waits", "runs", "is_starved"),
    [
        pytest.param(*IDLE, False, id="idle"),
        pytest.param(0.08, 0.2, False, id="beside a disk writer"),
        pytest.param(0.7, 2.0, False, id="busy with its own threads"),
        pytest.param(0.75, 0.25, False, id="three busy neighbours"),
        pytest.param(0.3, 0.02, False, id="crowded, but with little to do"),
        pytest.param(0.0, 0.0, False, id="stopped"),
        pytest.param(0.78, 0.1, True, id="eight busy neighbours"),
        pytest.param(0.98, 0.01, True, id="a hundred"),
    ],
)
def test_only_long_waits_for_little_cpu_time_are_starvation(waits: float, runs: float, is_starved: bool) -> None:
    assert Process().live(10, waits, runs).is_lasting == is_starved


def test_a_burst_slows_the_process_without_alarming_anybody() -> None:
    process = Process()
    meter = process.live(1, *STARVED)
    assert meter.is_slowed
    assert not meter.is_starved
    assert process.live(1, *STARVED).is_starved
    assert not any(process.live(0.5, *IDLE).is_lasting for _ in range(20))


def test_starvation_outlasts_less_work_and_is_remembered_after_its_end() -> None:
    process = Process()
    process.live(10, *STARVED)
    assert process.live(60, 0.35, 0.02).is_starved
    assert not process.meter.is_lasting
    supply = process.live(RELIEF_SECONDS + 2, *IDLE).supply()
    assert supply is not None
    assert (supply.is_starved, supply.was_starved) == (False, True)
    supply = process.live(MEMORY_SECONDS, *IDLE).supply()
    assert supply is not None
    assert not supply.was_starved


def test_without_readings_the_supply_is_unknown() -> None:
    assert StarvationMeter().supply() is None


@given(st.lists(st.tuples(st.floats(0, 1), st.floats(0, 0.3)), max_size=100))
def test_starvation_never_ends_sooner_than_the_relief_takes(shares: list[tuple[float, float]]) -> None:
    process, seconds = Process(), 0.0
    for waits, runs in shares:
        if process.live(0.5, waits, runs).is_starved:
            seconds += 0.5
        else:
            assert not 0 < seconds < RELIEF_SECONDS
            seconds = 0.0
