"""Check whether time, memory or the longest turn of the event loop grow faster than the work.

    scripts/bench growth                             every dimension at 1 and 10 times its size
    scripts/bench growth --only files --only users   some of them

The dimensions are files, GTID intervals, users, channels, replicas, the size of a row (with
semi-sync over TLS) and the size of a transaction. Each is measured with its own source and node,
once small and once ten times as large. The work is what a node with that many has to do: pull,
answer people and monitoring, and send everything to a replica. The table shows the node's CPU
time, the memory it used beyond its initial memory, and the bound of `kingbus_loop_turn_seconds`
below which each turn of its event loop stayed.

The exit status is 1 if time or memory grew more than 15 times, or a turn took 50 ms or longer.
Quadratic growth would be a hundred times; the margin above ten is for noise, and work below 0.2 s
or 16 MB counts as that much. A fault counts if it appears three times in a row. Run nothing else
meanwhile: a turn takes as long as the machine lets it.
"""

import argparse
import contextlib
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pymysql

from scripts.benchmark.catchup import long_turns, longest
from scripts.benchmark.crowd import Crowd
from scripts.benchmark.gtids import text_of
from scripts.benchmark.large_row import SEMI_SYNC, insert, wait_for_relay
from scripts.benchmark.runs import say
from scripts.benchmark.tables import aligned
from scripts.benchmark.watching import Watch, memory
from scripts.benchmark.workloads import make_source, make_tables
from scripts.runner import environment
from tests.support.channels import NamedChannel
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.raw_reader import drain
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

TIMES = 10
MARGIN = 1.5
"""The allowance above ten times, for the CPU clock's resolution and for noise. Quadratic growth would be a hundred
times.
"""
CPU_SECONDS_MIN = 0.2
"""Less than this at the smaller size counts as this much, the fixed cost of any job."""
MEMORY_BYTES_MIN = 16 << 20
"""The same for memory: one or two batches in progress."""
HOLD_SECONDS_MAX = 0.05
TRIES = 3
"""A turn counts as long only if it was long each time: the machine may have been busy."""
_SECONDS_MAX = 600.0
_SETTINGS: dict[str, object] = {"segment-size": "64MB", "reserve-data-size": "8GB"}
_TRANSACTIONS_TO_ALL = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """What one job needed."""

    seconds: float
    cpu_seconds: float
    memory_bytes: int
    """In addition to what the node had before."""
    hold_seconds: float
    """The longest turn stayed below this."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dimension:
    """What grows, its smaller size, and the job."""

    name: str
    size: int
    measure: Callable[[Setup, int], Reading]


class Setup:
    """A source and a node of their own for one job."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.source = stack.enter_context(make_source(directory / "source", "innodb_redo_log_capacity=1G", *SEMI_SYNC))
        make_tables(self.source)
        self.cluster = stack.enter_context(KingbusCluster(directory / "node", count=1, settings=_SETTINGS))
        self.node: KingbusNode = self.cluster.leader()
        self._stack = stack

    def serve(self, *, admin: bool = False) -> None:
        """Listen for replicas."""
        body = {"addr": self.node.listen_address, "user": LISTENER_USER, "admin": admin}
        self.node.ask("PUT", "/binlog/server/start", body | {"password": LISTENER_PASSWORD})

    def pull(self, **how: Any) -> None:
        """Until the node has all that the source has executed."""
        self.cluster.start_receiver(self.source, **how)
        self.wait()

    def wait(self) -> None:
        """Until the node has all that the source has executed."""
        executed = self.source.gtid_executed()
        self.cluster.wait_for_gtids(executed, self.source, seconds=_SECONDS_MAX)

    def prompt(self) -> Any:
        """A connection to the node's listener."""
        return self._stack.enter_context(
            contextlib.closing(
                pymysql.connect(
                    host=self.node.host,
                    port=self.node.listen_port,
                    user=LISTENER_USER,
                    password=LISTENER_PASSWORD,
                    ssl_disabled=True,
                    autocommit=True,
                )
            )
        )

    def crowd(self, count: int) -> Crowd:
        """So many replicas that have everything."""
        return self._stack.enter_context(
            Crowd(
                port=self.node.listen_port,
                user=LISTENER_USER,
                password=LISTENER_PASSWORD,
                count=count,
                held=self.source.gtid_executed(),
            )
        )

    def look(self) -> None:
        """What people and monitors ask for, and a replica that begins at the oldest file."""
        for path in ("/status", "/binlog/files", "/binlog/server/status", "/channels", "/metrics"):
            self.node.get(path) if path != "/metrics" else self.node.metrics()
        drain(
            port=self.node.listen_port,
            user=LISTENER_USER,
            password=LISTENER_PASSWORD,
            gtid_set=self.node.status()["purged_gtid_set"],
            seconds=_SECONDS_MAX,
        )
        with self.prompt().cursor() as cursor:
            for statement in ("SHOW BINARY LOGS", "SHOW BINLOG EVENTS LIMIT 10"):
                cursor.execute(statement)
                cursor.fetchall()

    def job(self, *steps: Callable[[], object]) -> Reading:
        """The steps, one after the other, and what they take of the node."""
        before, turns = memory([self.node.pid])[0], long_turns(self.node)
        began = time.perf_counter()
        with Watch([self.node.pid]) as watch:
            for step in steps:
                step()
        return Reading(
            seconds=time.perf_counter() - began,
            cpu_seconds=watch.usage.cpu_seconds,
            memory_bytes=max(0, watch.usage.anonymous_bytes - before),
            hold_seconds=longest(turns, long_turns(self.node)),
        )


def _write_files(source: MySQLServer, count: int) -> None:
    for _ in range(count):
        source.execute("INSERT INTO bench.rows_of_it (v) VALUES ('a')")
        source.execute("FLUSH BINARY LOGS")


def _of_files(setup: Setup, count: int) -> Reading:
    _write_files(setup.source, count)
    setup.serve()
    return setup.job(setup.pull, setup.look)


def _of_intervals(setup: Setup, count: int) -> Reading:
    source = setup.source
    source.execute("SET GLOBAL gtid_purged = %s", f"+{text_of(count)}")
    source.execute("FLUSH BINARY LOGS")
    source.execute("PURGE BINARY LOGS TO %s", source.binlog_files()[-1])
    _write_files(source, 30)
    setup.serve()
    return setup.job(setup.pull, setup.look, setup.look)


def _of_users(setup: Setup, count: int) -> Reading:
    _write_files(setup.source, 50)
    setup.serve(admin=True)

    def add() -> None:
        with setup.prompt().cursor() as cursor:
            for number in range(count):
                cursor.execute(f"CREATE USER reader{number} IDENTIFIED BY 'one-of-many-{number}'")

    return setup.job(add, setup.pull, setup.look)


def _of_channels(setup: Setup, count: int) -> Reading:
    _write_files(setup.source, 5)
    setup.serve()

    def add() -> None:
        for number in range(count):
            channel = NamedChannel(setup.cluster, f"source{number}")
            channel.add()
            channel.start_receiver(setup.source)
            channel.wait_for_gtids(setup.source.gtid_executed(), setup.source)

    return setup.job(add, setup.look)


def _of_replicas(setup: Setup, count: int) -> Reading:
    setup.serve()
    setup.pull()

    def attach() -> None:
        crowd = setup.crowd(count)
        crowd.begin()
        for _ in range(_TRANSACTIONS_TO_ALL):
            setup.source.execute("INSERT INTO bench.rows_of_it (v) VALUES ('a')")

        def have_all() -> bool:
            """But for some that were sent a heartbeat, too."""
            came = sum(len(each) == _TRANSACTIONS_TO_ALL for each in crowd.arrivals())
            return came >= count * 0.9

        wait_for(have_all, what="the replicas to have everything", seconds=_SECONDS_MAX)

    return setup.job(attach)


def _of_one_row(setup: Setup, size: int) -> Reading:
    """With semi-sync over TLS: the commit returns once the node has it."""
    source = setup.source
    source.execute("CREATE TABLE bench.large (id INT AUTO_INCREMENT PRIMARY KEY, v LONGBLOB)")
    setup.serve()
    setup.pull(semi_sync=True, tls={"mode": "required"})
    wait_for_relay(source, setup.cluster)

    def write() -> None:
        for _ in range(5):
            insert(source, size)

    return setup.job(write, setup.wait, setup.look)


def _of_one_transaction(setup: Setup, rows: int) -> Reading:
    source = setup.source
    source.execute("START TRANSACTION")
    source.execute("CALL bench.fill(%s, 110)", rows)
    source.execute("COMMIT")
    setup.serve()
    return setup.job(setup.pull, setup.look)


DIMENSIONS = (
    Dimension(name="files", size=200, measure=_of_files),
    Dimension(name="GTID intervals", size=10_000, measure=_of_intervals),
    Dimension(name="users", size=100, measure=_of_users),
    Dimension(name="channels", size=3, measure=_of_channels),
    Dimension(name="replicas", size=20, measure=_of_replicas),
    Dimension(name="bytes of a row", size=4_000_000, measure=_of_one_row),
    Dimension(name="rows of a transaction", size=50_000, measure=_of_one_transaction),
)
HEAD = ("", "size", "seconds", "CPU s", "memory MB", "hold ms", "CPU", "memory")


def faults(small: Reading, large: Reading) -> list[str]:
    """Sentences about what grew faster than the job or blocked the event loop."""
    found = []
    if _growth(small.cpu_seconds, large.cpu_seconds, CPU_SECONDS_MIN) > TIMES * MARGIN:
        found.append("its CPU time grows faster")
    if _growth(small.memory_bytes, large.memory_bytes, MEMORY_BYTES_MIN) > TIMES * MARGIN:
        found.append("its memory grows faster")
    held = max(small.hold_seconds, large.hold_seconds)
    if held > HOLD_SECONDS_MAX:
        found.append(f"the event loop was held for up to {held * 1000:.0f} ms")
    return found


def _growth(small: float, large: float, least: float) -> float:
    return max(large, least) / max(small, least)


def _measured(dimension: Dimension, size: int) -> Reading:
    directory = Path(tempfile.mkdtemp(prefix="kingbus-growth-"))
    try:
        with ExitStack() as stack:
            return dimension.measure(Setup(directory, stack), size)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _lines(dimension: Dimension, small: Reading, large: Reading) -> Iterator[Sequence[str]]:
    grown = (
        f"{_growth(small.cpu_seconds, large.cpu_seconds, CPU_SECONDS_MIN):.1f} x",
        f"{_growth(small.memory_bytes, large.memory_bytes, MEMORY_BYTES_MIN):.1f} x",
    )
    for times, reading, more in ((1, small, ("", "")), (TIMES, large, grown)):
        yield (
            dimension.name if times == 1 else "",
            str(dimension.size * times),
            f"{reading.seconds:.2f}",
            f"{reading.cpu_seconds:.2f}",
            f"{reading.memory_bytes / 1e6:.0f}",
            f"{reading.hold_seconds * 1000:.0f}",
            *more,
        )


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Measure the chosen dimensions; 1 if something grows faster than its job."""
    names = [each.name for each in DIMENSIONS]
    parser.add_argument("--only", action="append", choices=names, help="this dimension; repeatable")
    parser.add_argument("--scale", type=float, default=1.0, help="all sizes times this (1)")
    given = parser.parse_args(words)
    environment.fetch("modern")
    lines: list[Sequence[str]] = [HEAD]
    wrong = []
    for dimension in DIMENSIONS:
        if given.only and dimension.name not in given.only:
            continue
        size = max(1, round(dimension.size * given.scale))
        scaled = Dimension(name=dimension.name, size=size, measure=dimension.measure)
        small, large, found = _judged(scaled)
        lines += _lines(scaled, small, large)
        wrong += [f"{dimension.name}: {each}" for each in found]
    sys.stdout.write("\n".join([*aligned(lines), "", *wrong, ""]).lstrip("\n"))
    return 1 if wrong else 0


def _judged(dimension: Dimension) -> tuple[Reading, Reading, list[str]]:
    """The first attempt without a fault, or the last one."""
    for left in reversed(range(TRIES)):
        small, large = (partial(_measured, dimension, dimension.size * n)() for n in (1, TIMES))
        found = faults(small, large)
        say(f"{dimension.name}: {'; '.join(found) or 'grows with the job'}")
        if not found or not left:
            return small, large, found
    raise AssertionError
