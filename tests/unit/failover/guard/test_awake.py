"""A guard's own delays do not count against a server."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from kingbus.base.delay import awake
from kingbus.base.delay.awake import SLOWDOWN_MAX, AwakeClock, StarvationNotice
from kingbus.failover.guard.watcher import ServerPollResult
from kingbus.failover.promotion.watchdog import StallClock


class Machine:
    def __init__(self):
        self.now, self.waited = 0.0, 0.0
        self.clock = AwakeClock(lambda: self.now, lambda: self.waited)
        self.clock()

    def run(self, seconds, *, waiting, read=None):
        for _ in range(2 * seconds):
            self.now += 0.5
            self.waited += 0.5 * waiting
            if read:
                read()
            self.clock()
        return self.clock()


def test_stall_of_the_guard_itself_is_not_held_against_the_candidate():
    machine = Machine()
    stall = StallClock(machine.clock)
    for gap, counted in ((0.25, 0.25), (6, 0.75), (0.25, 1)):
        machine.now += gap
        assert stall.seconds == counted


@pytest.mark.parametrize(("waiting", "counted"), [(0, 20), (0.75, 5), (1, 20 / SLOWDOWN_MAX)])
def test_the_wait_for_a_core_does_not_count_up_to_a_limit(waiting, counted):
    assert Machine().run(20, waiting=waiting) == pytest.approx(counted)


def test_threads_that_wait_at_the_same_time_are_excused_once():
    machine = Machine()
    with ThreadPoolExecutor(1) as other:
        other.submit(machine.clock).result()
        assert machine.run(20, waiting=0.5, read=lambda: other.submit(machine.clock).result()) == 10


def test_a_system_without_scheduler_statistics_counts_all_short_pauses():
    machine = Machine()
    machine.clock = AwakeClock(lambda: machine.now, lambda: None)
    assert machine.run(20, waiting=1) == 20


def test_a_poll_stays_usable_while_the_guard_is_starved_but_is_not_reported_as_fresh():
    sight = ServerPollResult(time.monotonic() - 10, polled_at=awake.now())
    assert (sight.is_usable, sight.is_still_valid) == (True, False)
    assert not replace(sight, valid_until=time.monotonic() - 600).is_usable
    assert not replace(sight, polled_at=awake.now() - 6).is_usable


def test_starvation_is_said_once_and_so_is_its_end():
    notice = StarvationNotice(0, 0)
    lines = [notice.update(*each) for each in ((1, 0), (5, 4), (15, 5), (20, 8), (25, 13), (30, 18))]
    assert [bool(each) for each in lines] == [False, False, True, False, True, False]
    assert "9 of the last 10 s" in lines[2]


def test_a_guard_that_waits_for_its_own_threads_is_not_starved():
    assert not StarvationNotice(0, 0).update(5, 1, ran=4)
    assert StarvationNotice(0, 0).update(5, 1, ran=0.1)
