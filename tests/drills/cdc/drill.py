"""Connectors through killed leaders and a failover, judged by the rows that they end with."""

import argparse
import contextlib
import functools
import itertools
import random
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pymysql

from tests.drills.cdc.consumers import COMMANDS, EXACTLY_ONCE, Consumer, Maxwell
from tests.drills.cdc.copies import FIRST_ID, TABLES, Item
from tests.drills.cdc.flink_starts import FlinkStarts
from tests.drills.clients import accounts
from tests.drills.clients.program import say
from tests.drills.clients.toolchains import UnreachableError
from tests.support import servers
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.installations import MYSQL_9, MYSQL_57, Installation
from tests.support.proxy import Proxy
from tests.support.scenes import failover
from tests.support.waiting import wait_for
from tests.support.world import World

OTHER_TABLE = "staff.salaries"
ROWS = 10_000
NOTE_BYTES = 180
SNAPSHOT_BYTES = ROWS * NOTE_BYTES
MAXWELLS = ("maxwell-gtid", "maxwell-position")
SERVERS = dict.fromkeys(MAXWELLS, MYSQL_57)
"""For the connectors that are older than MySQL 9."""


class Drill:
    """A source whose tables are older than its log, a standby, three nodes and the consumers."""

    def __init__(self, world: World, installation: Installation, *user_options: str) -> None:
        """Start all but the consumers."""
        self._world = world
        self._installation = installation
        self._source = world.server(self._installation, "source", server_id=1)
        self._standby = world.server(self._installation, "standby", server_id=2)
        self._make_history()
        self._cluster = world.cluster()
        self._cluster.start_receiver(self._source)
        self._cluster.start_listeners()
        self._is_filtered = "--tables" in user_options
        self._login = accounts.create_at_relay(self._cluster, *user_options)
        self._node = self._cluster.leader()
        failover.attach(self._standby, self._node)
        self._consumers: list[Consumer] = []
        self._ids = itertools.count(ROWS + 1)
        self._random = random.Random(1)
        self._is_source_dying = False
        self._dumps: set[tuple[str, ...]] = set()
        """The users of the source's dumps, as seen after each write."""

    def run(self, names: Sequence[str]) -> list[str]:
        """A line for each result; AssertionError if something is wrong."""
        with contextlib.ExitStack() as stack:
            for name in names:
                if name in MAXWELLS:
                    self._bootstrap(name, stack, self._world.directory)
                else:
                    with self._writing():
                        self._snapshot_through_a_kill(name, stack)
            with self._writing():
                self._catch_up()
                say("killing the leader during the stream")
                self._kill(self._leader())
                self._recover()
                self._fail_over()
            with self._writing():
                self._catch_up()
                self._wait(self._have_checkpoints_moved, "checkpoints in the new source's files")
                say("restarting the consumers from their checkpoints")
                for consumer in self._consumers:
                    consumer.kill()
                self._catch_up()
            self._catch_up()
            lines = [self._judge(consumer) for consumer in self._consumers]
        lines += [f"begun after the failover, {self._begin_late(name)}" for name in names]
        assert self._dumps - {()} == {(servers.REPLICATION_USER,)}, f"dumps: {self._dumps}"
        return [*lines, "the source saw one dump, the relay's"]

    def _make_history(self) -> None:
        source = self._source
        # Some builds default to utf8mb3, a name that Maxwell 1.22 does not know.
        source.execute("CREATE DATABASE shop CHARACTER SET utf8mb4")
        source.execute("CREATE DATABASE staff")
        for table in (*TABLES, OTHER_TABLE):
            source.execute(f"CREATE TABLE {table} (id INT PRIMARY KEY, version INT, note VARCHAR(200))")
            source.execute(f"INSERT INTO {table} VALUES ({FIRST_ID}, 0, 'first')")
        rows = (f"({n}, 0, '{n:x>{NOTE_BYTES}}')" for n in range(FIRST_ID + 1, ROWS + 1))
        source.execute(f"INSERT INTO shop.items VALUES {','.join(rows)}")
        accounts.create_at_source(source)
        accounts.create_at_source(self._standby)
        self._standby.change_source(
            host=source.host, port=source.port, user=servers.REPLICATION_USER, password=servers.REPLICATION_PASSWORD
        )
        self._standby.start_replica()
        self._standby.wait_for_gtids(source.gtid_executed())
        self._standby.stop_replica()
        # The standby's file numbers stay far below these.
        for _ in range(40):
            source.execute("FLUSH BINARY LOGS")
        source.purge_closed_files()

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(self._write, stop)
            try:
                yield
            finally:
                stop.set()
            try:
                writer.result()
            except pymysql.OperationalError:
                if not self._is_source_dying:
                    raise
            self._is_source_dying = False

    def _write(self, stop: threading.Event) -> None:
        with self._source.connect(autocommit=False) as connection, connection.cursor() as cursor:
            while not stop.wait(0.05):
                changed, deleted = self._random.sample(range(FIRST_ID + 1, ROWS), 2)
                cursor.execute("INSERT INTO shop.items VALUES (%s, 0, 'new')", next(self._ids))
                cursor.execute("UPDATE shop.items SET version = version + 1 WHERE id IN (%s, %s)", (FIRST_ID, changed))
                cursor.execute("DELETE FROM shop.items WHERE id = %s", deleted)
                cursor.execute(f"UPDATE {OTHER_TABLE} SET version = version + 1")
                connection.commit()
                cursor.execute("SHOW PROCESSLIST")
                self._dumps.add(tuple(row[1] for row in cursor if "Binlog Dump" in row[4]))

    def _snapshot_through_a_kill(self, name: str, stack: contextlib.ExitStack) -> None:
        say(f"{name}: killing the leader during the snapshot")
        leader = self._leader()
        door = stack.enter_context(Proxy(leader.host, leader.listen_port, rate=SNAPSHOT_BYTES / 8))
        consumer = stack.enter_context(Consumer(name, door, self._login, self._world.directory))
        self._consumers.append(consumer)
        self._wait(lambda: door.passed > SNAPSHOT_BYTES / 3, f"a third of {name}'s snapshot")
        assert not consumer.restarts, f"{name} ended before any fault"
        self._kill(leader)
        # The rest of the snapshot may be in the door's buffers.
        door.cut()
        assert door.passed < SNAPSHOT_BYTES, "the snapshot was over before the kill"
        door.rate = None
        self._recover()
        # The first mark may have been part of the snapshot.
        self._catch_up()
        assert not consumer.copy().repeated, f"{name}'s stream began before its snapshot's position"

    @functools.cached_property
    def _maxwell_state(self) -> servers.MySQLServer:
        return self._world.server(self._installation, "maxwell-state", server_id=3)

    def _bootstrap(self, name: str, stack: contextlib.ExitStack, directory: Path) -> None:
        """Without writes: Maxwell's snapshot has no position, so versions could not be counted."""
        say(f"{name}: bootstrapping")
        door = stack.enter_context(Proxy(self._node.host, self._node.listen_port))
        # It stops at a row of a table whose columns its account may not see.
        options = {} if self._is_filtered else {"maxwell.filter": "blacklist: staff.*"}
        maxwell = Maxwell(name, door, self._login | options, directory, self._maxwell_state)
        self._consumers.append(stack.enter_context(maxwell))
        self._wait(maxwell.is_streaming, f"{name} to start")
        maxwell.bootstrap()
        self._wait(maxwell.is_bootstrapped, f"{name}'s bootstrap")

    def _have_checkpoints_moved(self) -> bool:
        """Maxwell stores no position that seems older than the one that it has."""
        number = self._source.binlog_files()[-1].rpartition(".")[2]
        maxwells = (each for each in self._consumers if isinstance(each, Maxwell))
        return all(each.stored_file().endswith(number) for each in maxwells)

    def _begin_late(self, name: str) -> str:
        """A new consumer, whose snapshot's file has another name at the relay."""
        say(f"{name}: a snapshot of the new source")
        directory = self._world.directory / "late"
        directory.mkdir(exist_ok=True)
        self._consumers = []
        with contextlib.ExitStack() as stack:
            if name in MAXWELLS:
                self._bootstrap(name, stack, directory)
            else:
                door = stack.enter_context(Proxy(self._node.host, self._node.listen_port))
                consumer = stack.enter_context(Consumer(name, door, self._login, directory))
                self._consumers.append(consumer)
            (consumer,) = self._consumers
            with self._writing():
                self._catch_up()
                # The first mark may have been part of the snapshot.
                self._catch_up()
            self._catch_up()
            assert not consumer.copy().repeated, f"{name}'s stream began before its snapshot"
            return self._judge(consumer)

    def _leader(self) -> KingbusNode:
        """The consumers' node, made the leader so that one kill hits both."""

        def leads() -> bool:
            if (leader := self._cluster.leader()) is not self._node:
                leader.request("POST", "/leader/transfer", {"name": self._node.name})
            return leader is self._node

        self._wait(leads, f"{self._node.name} to lead")
        return self._node

    def _kill(self, leader: KingbusNode) -> None:
        self._node = next(node for node in self._cluster if node is not leader)
        for consumer in self._consumers:
            consumer.door.aim(self._node.host, self._node.listen_port)
        leader.kill9()

    def _recover(self) -> None:
        self._catch_up()
        self._cluster.start()

    def _fail_over(self) -> None:
        old, new = self._source, self._standby
        say(f"killing the source at {old.binlog_files()[-1]}; next is {new.binlog_files()[-1]}")
        self._is_source_dying = True
        old.kill9()
        done = run_kingbus(
            *("source", "failover", "--to", failover.address(new)),
            *("--as", servers.ADMIN_USER, "--wait", "120s"),
            environment={
                "KINGBUS_ADMIN": self._cluster.leader().admin_url,
                "KINGBUS_TARGET_PASSWORD": servers.ADMIN_PASSWORD,
            },
            seconds=180,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        self._source = new

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        def supervised() -> bool:
            for consumer in self._consumers:
                consumer.supervise()
            return condition()

        wait_for(supervised, what=what, seconds=200, every=0.5, stretch=False)

    def _catch_up(self) -> None:
        number = next(self._ids)
        mark = f"mark-{number}."
        self._source.execute("INSERT INTO shop.marks VALUES (%s, 0, %s)", number, mark)
        for consumer in self._consumers:
            self._wait(functools.partial(consumer.has, mark), f"{consumer.name} to report {mark}")

    def _judge(self, consumer: Consumer) -> str:
        name, copy = consumer.name, consumer.copy()
        assert not copy.gaps, f"{name}: {copy.gaps[0]}"
        assert not (name in EXACTLY_ONCE and copy.repeated), f"{name}: {copy.repeated} came twice"
        assert not (self._is_filtered and consumer.has(OTHER_TABLE)), f"{name} got {OTHER_TABLE}"
        for table in TABLES:
            wanted = {Item(*row) for row in self._source.execute(f"SELECT * FROM {table}")}
            wrong = wanted ^ set(copy.tables[table].values())
            assert not wrong, f"{name}: {len(wrong)} rows of {table} differ, such as {min(wrong)}"
        files = list(dict.fromkeys(file for file, _ in consumer.places()))
        numbers = [int(file.rpartition(".")[2]) for file in files]
        assert numbers == sorted(numbers), f"{name}'s file numbers went back: {files}"
        return (
            f"{name}: {sum(len(copy.tables[table]) for table in TABLES)} rows equal the source's;"
            f" {copy.streamed} changes, none missed; {consumer.restarts} restarts"
            + (f"; read {', '.join(files)}" if files else "")
        )


def run(server: str, names: Sequence[str], given: argparse.Namespace) -> int:
    """Drill these connectors with one server, and return the exit status."""
    world = World(directory=Path(tempfile.mkdtemp(prefix="kingbus-cdc-")), started=[])
    try:
        for name in names:
            COMMANDS[name]()
        say(f"starting {server} and kingbus in {world.directory}")
        installation = servers.modern() if server == MYSQL_9 else servers.release(server)
        user_options = ["--tables", "shop.*"] if given.tables else []
        if given.flink_starts:
            lines = FlinkStarts(world, installation, *user_options).run()
        else:
            lines = Drill(world, installation, *user_options).run(names)
    except (AssertionError, UnreachableError) as error:
        say(f"failed: {error}\nlogs are in {world.directory}")
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        world.end()
    shutil.rmtree(world.directory)
    sys.stdout.write("\n".join(lines) + "\n")
    return 0
