"""What is outside the cluster: a managed primary with its application, and three readers of the relay."""

import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pymysql

from tests.drills.kubernetes.hosts import LAN
from tests.drills.kubernetes.pauses import Pauses
from tests.drills.primary import databases, judges, tables
from tests.drills.primary.lives import DEBEZIUM, PYTHON, REPLICA, Settings
from tests.drills.primary.providers import Provider
from tests.drills.primary.readers import Connector, Replica
from tests.support.proxy import Proxy
from tests.support.servers import MySQLServer, unverified_tls
from tests.support.waiting import wait_for
from tests.support.world import World

_LOOK_EVERY_SECONDS = 0.25
_REPLICA_ID = 100


@dataclass(frozen=True, slots=True)
class Login:
    """Where and as whom a reader connects, always with TLS."""

    host: str
    port: int
    user: str
    password: str

    def connect(self) -> pymysql.Connection:
        where = {"host": self.host, "port": self.port, "connect_timeout": 5, "read_timeout": 30}
        return pymysql.connect(**where, user=self.user, password=self.password, ssl=unverified_tls())


class _Connector(Connector):
    """It is restarted however often it ends, as a pod would be."""

    def __init__(self, name: str, login: Login, directory: Path, server_id: int) -> None:
        given = {"user": login.user, "password": login.password, "server-id": str(server_id)}
        given |= {"tls": "yes", "patience": "5", "debezium.database.ssl.mode": "required"}
        given |= {"debezium.connect.timeout.ms": "5000"}
        super().__init__(name, login, given, directory, wanted=tables.ALL)

    def supervise(self) -> None:
        self.restarts = 0
        super().supervise()

    def change_password(self, password: str) -> None:
        self._options["password"] = password


class _Replica(Replica):
    """The supervising thread and the scenes take turns at its one connection."""

    def __init__(self, server: MySQLServer, login: Login, *, has_gtids: bool) -> None:
        self.server, self._is_stopped = server, False
        dump = databases.take_dump(login.connect())
        databases.load(server, dump)
        where = {"host": login.host, "port": login.port, "user": login.user, "password": login.password}
        databases.attach(server, dump, has_gtids=has_gtids, tls=True, **where)

    def count_changes(self) -> int:
        return int(self.server.value(f"SELECT SUM(version) FROM {tables.ORDERS.name} WHERE id < 10"))

    def change_password(self, password: str) -> None:
        self.server.execute("CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = %s", password)


class Pipeline:
    """The application writes from the start. `stack` ends everything."""

    def __init__(self, directory: Path, stack: ExitStack, settings: Settings) -> None:
        self.stack = stack
        self._world = World(directory=directory, started=[])
        stack.callback(self._world.end)
        self.provider = Provider(self._world, settings)
        self.writers = stack.enter_context(self.provider.writers)
        self.door = self.open_door()
        self._readers: dict[str, _Connector | _Replica] = {}
        self._pauses: dict[str, Pauses] = {}
        self._lock = threading.RLock()
        self._failure: Exception | None = None
        self._has_ended = threading.Event()
        # Connectors end with the thread that has started them.
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)
        self._supervisor.start()

    @property
    def address(self) -> str:
        """The primary's address, as pods reach it."""
        return f"{self.door.host}:{self.door.port}"

    def open_door(self) -> Proxy:
        """Let pods reach the provider's present address."""
        endpoint = self.provider.endpoint
        self.door = self.stack.enter_context(Proxy(endpoint.host, endpoint.port, at=LAN))
        return self.door

    def attach_readers(self, login: Login) -> None:
        """Let each take a snapshot, and wait until it streams."""
        settings, directory = self.provider.settings, self._world.directory
        server = databases.start(self._world, REPLICA, settings, server_id=_REPLICA_ID)
        readers = {REPLICA: _Replica(server, login, has_gtids=settings.has_gtids)}
        for number, name in enumerate((DEBEZIUM, PYTHON), _REPLICA_ID + 1):
            readers[name] = self.stack.enter_context(_Connector(name, login, directory / name, number))
        self.stack.callback(self._end_supervision)
        with self._lock:
            self._readers = readers
        self.relay_mark()
        self.relay_mark()

    def begin_measuring(self) -> None:
        with self._lock:
            self._pauses = {name: Pauses() for name in self._readers}

    def longest_pauses(self) -> dict[str, float]:
        """Return the seconds of each reader since `begin_measuring`."""
        with self._lock:
            return {name: each.longest for name, each in self._pauses.items()}

    @contextmanager
    def readers_stopped(self, *names: str, password: str = "") -> Iterator[None]:
        """Stop readers, by default all. They then go on from their offsets. That time is no pause."""
        with self.writers.paused():
            last = self.relay_mark()
            with self._lock:
                stopped = {name: self._readers.pop(name) for name in names or list(self._readers)}
                measured = {name: self._pauses.pop(name).longest for name in stopped}
                for reader in stopped.values():
                    reader.stop(last)
        yield
        with self._lock:
            for reader in stopped.values() if password else ():
                reader.change_password(password)
            self._readers |= stopped
        self.relay_mark()
        with self._lock:
            self._pauses |= {name: Pauses(longest) for name, longest in measured.items()}

    def relay_mark(self) -> int:
        """Write a row, wait until all readers have it, and return its id."""
        mark = self.writers.mark()

        def list_lacking() -> list[str]:
            with self._lock:
                assert self._failure is None, self._failure
                errors = {name: error for name, each in self._readers.items() if (error := each.find_error())}
                assert not errors, f"readers have stopped for good: {errors}"
                return [name for name, each in self._readers.items() if not each.has_mark(mark)]

        wait_for(
            lambda: not list_lacking(), what=f"readers to get row {mark}", seconds=120, every=0.3, explain=list_lacking
        )
        return mark

    def judge(self) -> int:
        """Fail unless every reader has the primary's rows, and got each change once. Return their number."""
        self.writers.wait_for_more()
        with self.writers.paused():
            self.relay_mark()
            rows = databases.read_rows(self.provider.primary, tables.ALL)
            with self._lock:
                holdings = {name: each.read_holding() for name, each in self._readers.items()}
        for name, held in holdings.items():
            fault = judges.judge(held, rows, None, has_gtids=self.provider.settings.has_gtids)
            assert not fault, f"{name}: {fault}"
        return len(rows)

    def _supervise(self) -> None:
        while not self._has_ended.wait(_LOOK_EVERY_SECONDS):
            with self._lock:
                try:
                    for name, reader in self._readers.items():
                        reader.supervise()
                        if name in self._pauses:
                            commits = self.writers.commits
                            self._pauses[name].observe(
                                time.monotonic(), progress=reader.count_changes(), commits=commits
                            )
                except (AssertionError, pymysql.Error) as error:
                    self._failure = self._failure or error

    def _end_supervision(self) -> None:
        self._has_ended.set()
        self._supervisor.join()
