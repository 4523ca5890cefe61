"""Reports that this node is starved of CPU time, or has a CPU limit that would throttle it."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from kingbus.admin.status.cluster_status import STARVATION_ENDED, STARVATION_PROBLEM, STARVATION_RPC_METHOD
from kingbus.base import log, metrics
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.tasks import next_aligned_wakeup_time, run_for_each
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.cpu_limits import CpuLimit, read_cpu_limits
from kingbus.transport.transport import Transport

_log = log.get_logger("daemon")

SUFFICIENT_CORES: Final = 1.0
"""The event loop alone can use up a smaller quota, and commits then wait for the rest of each period."""
_LOOK_SECONDS: Final = 2.0
_TELL_SECONDS_MAX: Final = 10.0
_LIMITS_SECONDS: Final = 30.0


def find_harmful_limit(before: Sequence[CpuLimit], now: Sequence[CpuLimit], *, is_starved: bool) -> CpuLimit | None:
    """Return a limit that is too low for any node, or that was used up since `before` while this one was starved."""
    counts = {each.file: each.throttled_periods for each in before}
    for limit in now:
        is_used_up = limit.throttled_periods > counts.get(limit.file, limit.throttled_periods)
        if limit.cores < SUFFICIENT_CORES or (is_starved and is_used_up):
            return limit
    return None


class CpuReporter:
    """Puts this node's lack of CPU time into the status, the metrics and the log, and tells its peers."""

    def __init__(self, transport: Transport, peers: Callable[[], Iterable[int]], runner: BlockingCallRunner) -> None:
        self._transport = transport
        self._peers = peers
        self._runner = runner
        self._limit: CpuLimit | None = None

    async def run(self) -> None:
        limits: list[CpuLimit] = []
        read_at, was_starved, has_told = trio.current_time(), False, False
        while True:
            meter = own_delay.meter()
            is_starved = meter.is_lasting
            metrics.CPU_WAIT_RATIO.set(meter.share)
            if is_starved and not was_starved:
                _log.warning("this node is starved of CPU time", waiting=f"{meter.share:.0%}")
            elif was_starved and not is_starved:
                _log.info("this node gets enough CPU time again")
            was_starved = is_starved
            if trio.current_time() >= read_at or self._limit or (is_starved and limits):
                before, limits = limits, await self._runner(read_cpu_limits)
                self._limit = find_harmful_limit(before, limits, is_starved=is_starved)
                read_at = trio.current_time() + _LIMITS_SECONDS
            # Tell the peers early, because a badly starved node soon loses its connections.
            if meter.is_starved or has_told:
                has_told = meter.is_starved
                await run_for_each(self._peers(), partial(self._tell, note=b"" if has_told else STARVATION_ENDED))
            await trio.sleep_until(next_aligned_wakeup_time(_LOOK_SECONDS))

    async def _tell(self, member_id: int, note: bytes) -> None:
        with suppress(KingbusError):
            await self._transport.call(
                member_id, STARVATION_RPC_METHOD, note, timeout=_TELL_SECONDS_MAX, repeatable=True
            )

    def problems(self) -> Iterator[Problem]:
        if own_delay.meter().is_lasting:
            yield STARVATION_PROBLEM
        if limit := self._limit:
            text = f"a CPU limit of {limit.cores:.0%} of a core stops it whenever that is used up ({limit.file})"
            yield Problem(code=ProblemCode.CPU_LIMITED, text=text)
