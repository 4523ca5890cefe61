"""The time by which files and leases expire, under clocks that are wrong."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.relay.state.proven_time import (
    CLOCK_NOISE_SECONDS,
    CONFIRMATION_SECONDS,
    RESTART_SECONDS_MAX,
    ProvenClock,
    find_witnessed_time,
)

START, HOUR, MONTH, YEAR = 1_800_000_000, 3600, 30 * 86400, 365 * 86400


class Process:
    """A process that began at the true time `START`, with a clock that is `error` seconds ahead."""

    def __init__(self, *, error=0, was_off=0):
        self.steady, self.error, self.proven = 0, error, ProvenClock()
        self.proven.resume(START - was_off, self.clock, self.steady)

    @property
    def clock(self):
        return START + self.steady + self.error

    @property
    def ahead(self):
        """By how much the proven time is later than the true one."""
        return self.proven.now(self.clock, self.steady) - START - self.steady

    def run(self, seconds, *, witness):
        """Let time pass beside another clock that is `witness` seconds ahead, or beside none."""
        for _ in range(seconds // 60):
            self.steady += 60
            source = None if witness is None else START + self.steady + witness
            witnessed = find_witnessed_time(self.clock, voters=[], voter_count=1, source=source)
            self.proven.confirm(witnessed, self.clock, self.steady)
        return self.ahead


def test_nothing_is_old_before_a_past_time_is_known():
    assert ProvenClock().now(START, 0) == 0


@pytest.mark.parametrize("witness", [0, None])
@pytest.mark.parametrize("at_boot", [True, False])
def test_a_clock_that_nobody_confirms_never_counts(witness, at_boot):
    process = Process(error=YEAR if at_boot else 0)
    process.error = YEAR
    assert process.run(48 * HOUR, witness=witness) == 0


def test_a_jump_of_all_clocks_counts_only_once_it_has_lasted_an_hour():
    process = Process()
    for _ in range(2):
        process.error = YEAR
        assert process.run(HOUR - 60, witness=YEAR) == 0
        process.error = 0
        assert process.run(60, witness=None) == 0
    process.error = YEAR
    assert process.run(HOUR + 60, witness=YEAR) == YEAR


def test_a_month_off_counts_after_an_hour_with_a_witness_whatever_the_pauses():
    process = Process(was_off=MONTH)
    assert process.run(HOUR // 2, witness=0) == -MONTH
    assert process.run(5 * HOUR, witness=None) == -MONTH
    assert process.run(HOUR // 2 + 120, witness=0) == 0


def test_a_month_off_counts_although_the_clock_is_wrong_as_well():
    assert Process(was_off=MONTH, error=YEAR).run(HOUR + 60, witness=0) == 0


def test_a_reboot_and_a_source_that_is_behind_delay_nothing():
    process = Process(was_off=RESTART_SECONDS_MAX)
    assert (process.ahead, process.run(2 * HOUR, witness=-YEAR)) == (0, 0)


def test_a_clock_that_was_behind_is_followed_at_once_and_recovers():
    process = Process()
    process.error = -YEAR
    assert process.ahead == -YEAR
    process.error = 0
    assert (process.ahead, process.run(HOUR + 60, witness=0)) == (-YEAR, 0)


def test_a_first_time_that_was_wrong_goes_back_to_the_voters_time():
    process = Process(error=YEAR, was_off=-YEAR)
    assert process.ahead == YEAR
    process.proven.limit(START, process.steady)
    assert process.run(2 * HOUR, witness=0) == 0


def test_small_steps_do_not_add_up():
    process = Process()
    for _ in range(1000):
        process.error += CLOCK_NOISE_SECONDS / 2
        assert process.run(60, witness=0) == 0


ERRORS = st.sampled_from([-YEAR, -HOUR, 0, 2 * HOUR, YEAR])


@given(st.lists(st.tuples(ERRORS, st.none() | ERRORS, st.integers(60, 2 * HOUR)), max_size=8), ERRORS)
def test_the_proven_time_is_never_ahead_while_one_clock_is_not(periods, at_boot):
    process = Process(error=at_boot, was_off=HOUR)
    for error, witness, seconds in periods:
        process.error = error
        assert process.run(seconds, witness=witness and (witness if error <= 0 else min(witness, 0))) <= 0
    process.error = 0
    assert process.run(2 * int(CONFIRMATION_SECONDS) + 120, witness=0) == 0


@pytest.mark.parametrize(
    ("voters", "voter_count", "source", "witnessed"),
    [
        ([], 1, None, None),
        ([], 1, 40, 40),
        ([], 1, 60, 50),
        ([], 3, 50, None),  # the source may share this machine
        ([10, 11], 3, 50, 11),
        ([10, 50], 3, None, 50),  # one voter that is behind holds nothing up
        ([10], 3, 50, 10),
        ([50, 50], 3, 10, 10),
        ([50, 10, 11, 12], 5, None, 12),
    ],
)
def test_a_time_is_witnessed_by_a_majority_and_the_source(voters, voter_count, source, witnessed):
    assert find_witnessed_time(50, voters=voters, voter_count=voter_count, source=source) == witnessed
