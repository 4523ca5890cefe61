"""Reads the CPU limits of this process's control group and its ancestors, in both versions of cgroups."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from kingbus.base.files import path_exists


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuLimit:
    """A quota that all processes of a control group share. When it is used up, they stop until the period ends."""

    file: Path
    cores: float
    throttled_periods: int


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
