"""Reports that this node is starved of CPU time, or has a CPU limit that would throttle it.

The limits are those of this process's control group and its ancestors, in both versions of cgroups.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Final

import trio

from kingbus.admin.status.cluster_status import STARVATION_ENDED, STARVATION_PROBLEM, STARVATION_RPC_METHOD
from kingbus.base import log, metrics
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.tasks import next_aligned_wakeup_time, run_for_each
from kingbus.base.threads import BlockingCallRunner
from kingbus.transport.transport import Transport

_log = log.get_logger("daemon")

SUFFICIENT_CORES: Final = 1.0
"""The event loop alone can use up a smaller quota, and commits then wait for the rest of each period."""
_LOOK_SECONDS: Final = 2.0
_TELL_SECONDS_MAX: Final = 10.0
_LIMITS_SECONDS: Final = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuLimit:
    """A quota that all processes of a control group share. When it is used up, they stop until the period ends."""

    file: Path
    cores: float
    throttled_periods: int


def find_harmful_limit(before: Sequence[CpuLimit], now: Sequence[CpuLimit], *, is_starved: bool) -> CpuLimit | None:
    """Return a limit that is too low for any node, or that was used up since `before` while this one was starved."""
    counts = {each.file: each.throttled_periods for each in before}
    for limit in now:
        is_used_up = limit.throttled_periods > counts.get(limit.file, limit.throttled_periods)
        if limit.cores < SUFFICIENT_CORES or (is_starved and is_used_up):
            return limit
    return None


@dataclass(eq=False, repr=False)
class CpuReporter:
    """Puts this node's lack of CPU time into the status, the metrics and the log, and tells its peers."""

    transport: Transport
    peers: Callable[[], Iterable[int]]
    runner: BlockingCallRunner

    def __post_init__(self) -> None:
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
                before, limits = limits, await self.runner(read_cpu_limits)
                self._limit = find_harmful_limit(before, limits, is_starved=is_starved)
                read_at = trio.current_time() + _LIMITS_SECONDS
            # Tell the peers early, because a badly starved node soon loses its connections.
            if meter.is_starved or has_told:
                has_told = meter.is_starved
                await run_for_each(self.peers(), partial(self._tell, note=b"" if has_told else STARVATION_ENDED))
            await trio.sleep_until(next_aligned_wakeup_time(_LOOK_SECONDS))

    async def _tell(self, member_id: int, note: bytes) -> None:
        with suppress(KingbusError):
            await self.transport.call(
                member_id, STARVATION_RPC_METHOD, note, timeout=_TELL_SECONDS_MAX, repeatable=True
            )

    def problems(self) -> Iterator[Problem]:
        if own_delay.meter().is_lasting:
            yield STARVATION_PROBLEM
        if limit := self._limit:
            text = f"a CPU limit of {limit.cores:.0%} of a core stops it whenever that is used up ({limit.file})"
            yield Problem(code=ProblemCode.CPU_LIMITED, text=text)


def read_cpu_limits(root: Path = Path("/")) -> list[CpuLimit]:
    """Return the limits that this process can see, the tightest first. A container sees none above its own."""
    limits = []
    with suppress(OSError, ValueError):
        for folder in _find_control_groups(root):
            with suppress(OSError, ValueError, ZeroDivisionError):
                if limit := _read_limit(folder):
                    limits.append(limit)
    return sorted(limits, key=lambda each: each.cores)


def _find_control_groups(root: Path) -> Iterator[Path]:
    lines = [line.split(":", 2) for line in (root / "proc/self/cgroup").read_text().splitlines()]
    groups = {name: PurePosixPath(path) for _, names, path in lines for name in names.split(",")}
    # A controller belongs to one version. The unified hierarchy, version 2, has the empty name.
    is_unified = "cpu" not in groups
    if (own := groups.get("" if is_unified else "cpu")) is None:
        return
    for line in (root / "proc/self/mountinfo").read_text(errors="replace").splitlines():
        mount, _, system = line.partition(" - ")
        kind, options = system.partition(" ")[0], system.rpartition(" ")[2].split(",")
        if not (kind == "cgroup2" if is_unified else kind == "cgroup" and "cpu" in options):
            continue
        # A container may have only its own part of the hierarchy mounted.
        top, place = mount.split()[3:5]
        if own.is_relative_to(top) and ".." not in (below := own.relative_to(top)).parts:
            yield from (root / place.lstrip("/") / each for each in (below, *below.parents))
            return


def _read_limit(folder: Path) -> CpuLimit | None:
    if path_exists(file := folder / "cpu.max"):
        quota, period = file.read_text().split()
    else:
        file = folder / "cpu.cfs_quota_us"
        quota, period = file.read_text().strip(), (folder / "cpu.cfs_period_us").read_text()
    if quota in {"max", "-1"}:
        return None
    throttled = 0
    with suppress(OSError, ValueError):
        counts = dict(line.split() for line in (folder / "cpu.stat").read_text().splitlines())
        throttled = int(counts.get("nr_throttled", 0))
    return CpuLimit(file=file, cores=int(quota) / int(period), throttled_periods=throttled)
