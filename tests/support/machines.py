"""What goes wrong with the machine of one process: its clock, its disk, its CPU time, its limit of open files."""

import os
import resource
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support import installations, skips
from tests.support.cluster import KingbusNode
from tests.support.processes import THIS_TREE, Program
from tests.support.waiting import wait_for


def with_clock_ahead(directory: Path, *, seconds: int) -> Program:
    """A kingbus for which the wall clock is so far ahead. Its timers are right."""
    directory.mkdir()
    (directory / "ahead").write_bytes(seconds.to_bytes(8, signed=True))
    (directory / "sitecustomize.py").write_text(
        "import mmap, time\n"
        f"with open({str(directory / 'ahead')!r}, 'r+b') as file:\n"
        "    ahead = mmap.mmap(file.fileno(), 8)\n"
        "right = time.time_ns\n"
        "time.time_ns = lambda: right() + int.from_bytes(ahead[:], signed=True) * 10**9\n"
        "time.time = lambda: time.time_ns() / 1e9\n"
    )
    return Program(prefix=("env", f"PYTHONPATH={directory}:{THIS_TREE.tree}"))


def synchronize_clock(directory: Path) -> None:
    """Set the clock of `with_clock_ahead` right, while the process runs."""
    with (directory / "ahead").open("r+b") as file:
        file.write(bytes(8))


@contextmanager
def few_files(pid: int) -> Iterator[None]:
    """Nine tenths of the files are open that the process may have."""
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    count = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (count * 10 // 9, before[1]))
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, before)


@contextmanager
def slow_disk(pid: int, *, seconds: float) -> Iterator[None]:
    """Each fdatasync of the process takes so much longer."""
    strace = installations.program("strace")
    delayed = f"inject=fdatasync:delay_enter={int(seconds * 1e6)}"
    command = [*strace, "-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", delayed]
    with subprocess.Popen([*command, "-p", str(pid)]) as tracer:
        try:
            wait_for(lambda: _is_traced(pid), what="strace")
            yield
        finally:
            tracer.terminate()


def _is_traced(pid: int) -> bool:
    threads = Path(f"/proc/{pid}/task").glob("*/status")
    with suppress(OSError):  # a thread has ended
        return all("TracerPid:\t0\n" not in each.read_text() for each in threads)
    return False


_NEIGHBOUR = """
import os, sys, time
flag, node = sys.argv[1], os.getpid()
if os.fork():
    os.execvp(sys.argv[2], sys.argv[2:])
while os.getppid() == node:
    if os.path.exists(flag):
        os.sched_setaffinity(0, os.sched_getaffinity(node))
        sum(range(500_000))
    else:
        time.sleep(0.1)
"""


def with_neighbour(flag: Path) -> Program:
    """A kingbus for `starved`. Linux shares a core between sessions first, so the neighbour must be in the node's."""
    return Program(prefix=(sys.executable, "-c", _NEIGHBOUR, str(flag)))


@contextmanager
def starved(node: KingbusNode, flag: Path) -> Iterator[None]:
    """A node of `with_neighbour` gets as much of one core as beside 12 busy threads. Its low priority stays."""
    pid = node.pid
    core = max(os.sched_getaffinity(pid))
    for thread in [int(each) for each in os.listdir(f"/proc/{pid}/task")]:  # noqa: PTH208
        with suppress(ProcessLookupError):
            os.sched_setaffinity(thread, [core])
            os.setpriority(os.PRIO_PROCESS, thread, min(19, os.getpriority(os.PRIO_PROCESS, 0) + 11))
    ended = threading.Event()

    def give_work() -> None:
        """An idle node would wait too little to be starved."""
        while not ended.wait(0.01):
            with suppress(Exception):
                node.metrics()

    asking = threading.Thread(target=give_work)
    flag.touch()
    asking.start()
    try:
        yield
    finally:
        flag.unlink()
        ended.set()
        asking.join()


@contextmanager
def cpu_limit(pid: int, *, cores: float) -> Iterator[None]:
    """The process is in a control group with this quota, below the test's own. Skips where none may be made."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    groups = {name: path for _, names, path in lines for name in names.split(",")}
    own = Path(f"/sys/fs/cgroup/cpu{groups['cpu']}" if "cpu" in groups else f"/sys/fs/cgroup{groups['']}")
    child = own / f"kingbus-test-{pid}"
    try:
        try:
            child.mkdir()
            (child / ("cpu.cfs_quota_us" if "cpu" in groups else "cpu.max")).write_text(str(round(cores * 100_000)))
        except OSError as error:
            skips.lacks(f"no control group with a CPU limit can be made: {error}")
        (child / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        with suppress(OSError):
            (own / "cgroup.procs").write_text(str(pid))
        with suppress(OSError):
            child.rmdir()
