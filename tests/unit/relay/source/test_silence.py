"""When a node votes against a source that never answers."""

import math
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from kingbus.base.delay import own_delay
from kingbus.base.delay.starvation import CpuReading
from kingbus.mysql.servers.wire.driver import LoginProgress
from kingbus.relay.source.reach.monitor import PROBE_ROUND_TRIP_SECONDS
from kingbus.relay.source.reach.probe import PROBE_LOGIN_TIMEOUT_SECONDS
from kingbus.relay.source.reach.silence import LOST_AFTER_SECONDS, SilenceTimer

SOURCE = "db1:3306"


class UnansweredProbe:
    def __init__(self) -> None:
        self.login, self.progress, self.ended = SimpleNamespace(address=SOURCE), LoginProgress(), trio.Event()
        self.began_at = self.ended_at = trio.current_time()
        self.is_unanswered = True

    async def run(self) -> None:
        with own_delay.move_on_after(PROBE_LOGIN_TIMEOUT_SECONDS):
            await trio.sleep_forever()
        self.ended_at = trio.current_time()
        self.ended.set()

    def result_after_restart_check(self) -> str:
        return "none"


@pytest.mark.parametrize(("waits", "pace"), [(0.0, 1.0), (0.9, own_delay.SLOWED_PACE)])
async def test_a_starved_node_votes_later_but_then_within_each_of_the_leaders_questions(
    autojump_clock: MockClock, nursery: trio.Nursery, waits: float, pace: float
) -> None:
    def start_probe() -> Any:
        probe: Any = UnansweredProbe()
        nursery.start_soon(timer.run_probe, probe)
        return probe

    async def ask() -> str:
        with trio.move_on_after(PROBE_LOGIN_TIMEOUT_SECONDS + PROBE_ROUND_TRIP_SECONDS):
            return await timer.vote(start_probe())
        return "unknown"

    spare = SimpleNamespace(answered_at=-math.inf, first_unanswered_ping=lambda after: None)
    receiver: Any = SimpleNamespace(spare=spare, get_session_state=lambda: SimpleNamespace(is_running=False))
    timer = SilenceTimer(receiver, lambda: SOURCE, start_probe)
    nursery.start_soon(own_delay.watch, lambda now: CpuReading(now, now * waits, now * 0.02))
    nursery.start_soon(timer.run)
    await trio.sleep(5)
    began_at = trio.current_time()
    with trio.fail_after((LOST_AFTER_SECONDS + 1) / pace):
        while await ask() != "none":
            pass
    assert trio.current_time() - began_at >= (LOST_AFTER_SECONDS - 1.5) / pace
    assert {await ask() for _ in range(20)} == {"none"}
