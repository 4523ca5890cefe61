"""Keeps machines busy for the length of a `with` block. Each load runs in its database's control group."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pymysql
from pymysql.constants import COMMAND

from tests.drills.estate.estates import ViolationError
from tests.drills.guard import machine_faults as faults
from tests.support import processes
from tests.support.control_groups import DATABASE, MachineGroups
from tests.support.installations import MARIADB
from tests.support.promotions import APPLICATION
from tests.support.scenes.machine_setups import Machine
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

Check = Callable[[], None]
"""Raises an error unless the load has lasted until now."""

_MB = 1 << 20
_QUERIES = 32
_QUERY_SECONDS = 300
"""The server ends the queries by itself if the drill cannot."""
_WRITER = """
import os, sys, time
files = [os.open(path, os.O_WRONLY | os.O_CREAT) for path in sys.argv[1:]]
block = os.urandom(1 << 20)
print("ready", flush=True)
while True:
    began = time.monotonic()
    for file in files:
        for number in range(128):
            os.pwrite(file, block, number << 20)
    for file in files:
        os.fsync(file)
    time.sleep(max(0, began + 2 - time.monotonic()))
"""
"""Rewrites 128 MB of each file, at most every 2 s, because all machines' volumes are on one real disk."""
_HOG_BYTES, _SPARE_BYTES = 256 * _MB, 64 * _MB
_HOG = f"""
import os, sys, time
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.truncate(file, 1 << 30)
held = b"x" * {_HOG_BYTES}
print("ready", flush=True)
while True:
    for number in range(1024):
        os.pread(file, 1 << 20, number << 20)
        time.sleep(0.005)
"""
"""Holds memory, and reads a sparse file, so that the kernel keeps evicting the machine's page cache."""


@contextmanager
def load(resource: str, machines: Sequence[Machine], core: int) -> Iterator[Check]:
    """Put the load on each machine. Under CPU load, the machines have only this core."""
    with ExitStack() as stack:
        checks = []
        for machine in machines:
            if resource == faults.CPU:
                stack.enter_context(_groups(machine).on_core(core))
            checks.append(stack.enter_context(_LOADS[resource](machine)))

        def check() -> None:
            for each in checks:
                each()

        yield check


def cpu_seconds(machines: Sequence[Machine]) -> float:
    """Return the CPU time that these machines' processes have used."""
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for each in machines for pid in each.pids]
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def exhaust_memory(machine: Machine) -> None:
    """Let one session take memory until the kernel kills the server. Raises ViolationError if node or guard die."""
    server = machine.server
    with _memory_left(machine, 4 * _SPARE_BYTES), server.connect(**APPLICATION, read_timeout=60) as session:
        with suppress(pymysql.err.OperationalError):
            for number in range(1024):
                session.query(f"SET @greed{number} = REPEAT('x', {_MB})")
        wait_for(lambda: not server.is_running, what="the kernel to kill the server", seconds=10)
    server.kill9()
    for name, service in machine.services.items():
        if service.process is None or service.process.poll() is not None:
            raise ViolationError(f"the {name} of {machine.host} has not survived its runaway database")


@contextmanager
def _busy_queries(machine: Machine) -> Iterator[Check]:
    server = machine.server
    query = f"SELECT /*+ MAX_EXECUTION_TIME({_QUERY_SECONDS * 1000}) */ BENCHMARK(1e11, SHA2('x', 256))"
    if server.installation.name == MARIADB:
        query = f"SET STATEMENT max_statement_time = {_QUERY_SECONDS} FOR {query}"

    def check() -> None:
        if (count := len(_busy_sessions(server))) != _QUERIES:
            raise ViolationError(f"only {count} of {_QUERIES} busy queries still run at {server.host}")

    with ExitStack() as stack:
        sessions = [stack.enter_context(server.connect(**APPLICATION)) for _ in range(_QUERIES)]
        for session in sessions:
            session._execute_command(COMMAND.COM_QUERY, query)  # type: ignore[attr-defined]  # awaits no answer
        yield check
        # After an error the site ends, and the queries with it.
        wait_for(lambda: _end_queries(server), what="the busy queries to end", tolerate=(pymysql.err.Error,))


def _busy_sessions(server: MySQLServer) -> list[int]:
    query = "SELECT id FROM information_schema.processlist WHERE user = %s AND LOCATE('BENCHMARK', info)"
    with server.connect(read_timeout=60) as session, session.cursor() as cursor:
        cursor.execute(query, (APPLICATION["user"],))
        return [number for (number,) in cursor.fetchall()]


def _end_queries(server: MySQLServer) -> bool:
    numbers = _busy_sessions(server)
    with server.connect(read_timeout=60) as session:
        for number in numbers:
            session.query(f"KILL {number}")
    return not numbers


@contextmanager
def _writeback(machine: Machine) -> Iterator[Check]:
    """Write to the node's volume too, since a real machine often has one disk for both."""
    with _script(machine, _WRITER, volumes=2) as check:
        yield check


@contextmanager
def _short_memory(machine: Machine) -> Iterator[Check]:
    groups = _groups(machine)
    before = groups.times_at_memory_limit()
    with _memory_left(machine, _HOG_BYTES + _SPARE_BYTES), _script(machine, _HOG, volumes=1) as check_hog:

        def check() -> None:
            check_hog()
            assert groups.times_at_memory_limit() > before, f"{machine.host} has never been short of memory"

        yield check


@contextmanager
def _memory_left(machine: Machine, size: int) -> Iterator[None]:
    groups = _groups(machine)
    for service, pid in zip((DATABASE, *machine.services), machine.pids, strict=False):
        groups.adjust_oom_score(service, pid)
    with groups.memory_left(size):
        yield


@contextmanager
def _script(machine: Machine, script: str, *, volumes: int) -> Iterator[Check]:
    """Run a script as a process of the machine. It gets a file's name on each of the first `volumes`."""
    files, log = [each.path / "load" for each in machine.volumes[:volumes]], machine.root / "load.log"
    log.write_text("")
    command = [*machine.prefix_of(DATABASE), sys.executable, "-c", script, *map(str, files)]
    process = processes.start(command, log=log)
    machine.others.append(process)

    def check() -> None:
        assert process.poll() is None, f"the load has ended with {process.returncode}\n{processes.tail(log)}"

    try:
        _groups(machine).adjust_oom_score(DATABASE, process.pid)
        wait_for(log.read_text, what="the load to begin")
        yield check
    finally:
        machine.kill_others()
        for file in files:
            file.unlink(missing_ok=True)


def _groups(machine: Machine) -> MachineGroups:
    assert machine.groups is not None
    return machine.groups


_LOADS = {faults.CPU: _busy_queries, faults.WRITEBACK: _writeback, faults.MEMORY: _short_memory}
