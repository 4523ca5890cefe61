"""Control groups for a simulated machine, as systemd would make them from its units. They need root.

All are children of the calling process's own groups, so they stay within its limits. With cgroup v1 the kernel has no
counterpart of `MemoryMin=` and `MemoryLow=`. `IOWeight=` is never imitated, because it does nothing on a loop device.
"""

import os
import re
import shlex
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Self

from tests.support.waiting import wait_for

DATABASE = "database"
_TOP = Path("/sys/fs/cgroup")
_PREFIX = "kingbus-machine"
_CONTROLLERS = "+cpu +memory"
_V2_FILES = {"CPUWeight": "cpu.weight", "MemoryMin": "memory.min", "MemoryLow": "memory.low"}


class NoControlGroupsError(Exception):
    """This process may not make groups with the controllers `cpu` and `memory`."""


def read_unit(text: str) -> dict[str, str]:
    """Return a unit's settings. The last line for a key counts."""
    return dict(re.findall(r"(?m)^(\w+)=(.*)$", text))


class ControlGroups:
    """Where the machines' groups are made. Leaving the block removes them all, also those of forked jobs."""

    def __init__(self) -> None:
        self.is_v2 = (_TOP / "cgroup.controllers").exists()
        self.name = f"{_PREFIX}-{os.getpid()}"
        self.cpu = self.memory = _TOP
        try:
            lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
            own = {name: _TOP / names / path[1:] for _, names, path in lines for name in names.split(",")}
            self.cpu, self.memory = (own[""], own[""]) if self.is_v2 else (own["cpu"], own["memory"])
            if self.is_v2:
                self._delegate()
            self._remove_abandoned()
            MachineGroups(self, "probe").remove()
        except (OSError, KeyError) as error:
            self.__exit__()
            advice = "; start it with `systemd-run --scope -p Delegate=yes`" if self.is_v2 else ""
            raise NoControlGroupsError(f"cannot make control groups for cpu and memory: {error!r}{advice}") from error

    @property
    def not_imitated(self) -> str:
        return "IOWeight=" if self.is_v2 else "IOWeight=, MemoryMin= and MemoryLow="

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for parent in {self.cpu, self.memory}:
            for group in parent.glob(f"{self.name}-*"):
                _remove(group)

    def _remove_abandoned(self) -> None:
        """Remove the empty groups of drills that were killed."""
        for parent in {self.cpu, self.memory}:
            for group in parent.glob(f"{_PREFIX}-*"):
                owner = group.name.removeprefix(f"{_PREFIX}-").partition("-")[0]
                if not Path("/proc", owner).exists():
                    with suppress(OSError):
                        for each in _innermost_first(group):
                            each.rmdir()

    def _delegate(self) -> None:
        """Let child groups have controllers. Version 2 allows that only in a group without processes, or at the top."""
        control = self.cpu / "cgroup.subtree_control"
        if {"cpu", "memory"} <= set(control.read_text().split()):
            return
        if (self.cpu / "cgroup.procs").read_text().split() == [str(os.getpid())]:
            (self.cpu / "drill").mkdir(exist_ok=True)  # ends with the scope
            (self.cpu / "drill/cgroup.procs").write_text(str(os.getpid()))
        control.write_text(_CONTROLLERS)


class MachineGroups:
    """One machine's group, with a child for the database and one for each unit that has `CPUWeight=`.

    Other units run in the database's group, and compete with it thread by thread.
    """

    def __init__(self, parent: ControlGroups, machine: str) -> None:
        name = f"{parent.name}-{os.getpid()}-{machine}"
        self._is_v2 = parent.is_v2
        self._cpu, self._memory = parent.cpu / name, parent.memory / name
        self._groups = {self._cpu, self._memory}
        self._units: dict[str, dict[str, str]] = {DATABASE: {}}
        for group in self._groups:
            group.mkdir()
        if self._is_v2:
            (self._cpu / "cgroup.subtree_control").write_text(_CONTROLLERS)
            with suppress(FileNotFoundError, PermissionError):  # a kernel without swap
                (self._memory / "memory.swap.max").write_text("0")
        else:
            # Children inherit these. The second one lets the kernel kill instead of suspending.
            for file, value in (("use_hierarchy", "1"), ("oom_control", "0"), ("swappiness", "0")):
                (self._memory / f"memory.{file}").write_text(value)
        for group in self._groups:
            (group / DATABASE).mkdir()

    def remove(self) -> None:
        for group in self._groups:
            _remove(group)

    def add_unit(self, service: str, text: str) -> None:
        self._units[service] = unit = read_unit(text)
        if "CPUWeight" not in unit:
            return
        for group in self._groups:
            (group / service).mkdir()
        if self._is_v2:
            for key in _V2_FILES.keys() & unit.keys():
                (self._cpu / service / _V2_FILES[key]).write_text(unit[key])
        else:
            (self._cpu / service / "cpu.shares").write_text(str(int(unit["CPUWeight"]) * 1024 // 100))

    def prefix(self, service: str) -> tuple[str, ...]:
        """Return a command that enters the service's groups, and becomes the command that follows it."""
        child = service if "CPUWeight" in self._units[service] else DATABASE
        moves = [f"echo $$ > {shlex.quote(str(group / child))}/cgroup.procs" for group in sorted(self._groups)]
        return "sh", "-c", " && ".join([*moves, 'exec "$@"']), "sh"

    def adjust_oom_score(self, service: str, pid: int) -> None:
        """Apply `OOMScoreAdjust=`, with all of the machine's values raised until none is negative.

        The kernel then picks the same victim within the machine, and the capability to lower a score is not needed.
        """
        values = {name: int(unit.get("OOMScoreAdjust", 0)) for name, unit in self._units.items()}
        file = Path(f"/proc/{pid}/oom_score_adj")
        file.write_text(str(max(int(file.read_text()), min(values[service] - min(values.values()), 1000))))

    @contextmanager
    def on_core(self, core: int) -> Iterator[None]:
        """Keep all of the machine's threads on one core."""
        self._set_cores({core})
        try:
            yield
        finally:
            self._set_cores(os.sched_getaffinity(0))

    @contextmanager
    def memory_left(self, size: int) -> Iterator[None]:
        """Limit the machine to the memory that it cannot give back, and `size` more bytes for growth and page cache."""
        figures = dict(line.split() for line in (self._memory / "memory.stat").read_text().splitlines())
        if self._is_v2:
            file, unlimited, used = self._memory / "memory.max", "max", int(figures["anon"])
        else:
            file, unlimited, used = self._memory / "memory.limit_in_bytes", "-1", int(figures["total_rss"])
        file.write_text(str(used + size))
        try:
            yield
        finally:
            file.write_text(unlimited)

    def times_at_memory_limit(self) -> int:
        if self._is_v2:
            return int(dict(map(str.split, (self._memory / "memory.events").read_text().splitlines()))["max"])
        return int((self._memory / "memory.failcnt").read_text())

    def _set_cores(self, cores: set[int]) -> None:
        # The second pass finds the threads that began during the first.
        for file in [*self._cpu.glob("*/cgroup.threads" if self._is_v2 else "*/tasks")] * 2:
            for thread in file.read_text().split():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread), cores)


def _innermost_first(group: Path) -> list[Path]:
    return [*filter(Path.is_dir, group.iterdir()), group]


def _remove(group: Path) -> None:
    """Kill what still runs in a machine's group, and remove the group."""

    def is_gone() -> bool:
        for each in _innermost_first(group):
            for pid in (each / "cgroup.procs").read_text().split():
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            each.rmdir()
        return True

    wait_for(is_gone, what=f"the end of {group}", tolerate=(OSError,))
