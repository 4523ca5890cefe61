"""An upgrade under Debezium and python-mysql-replication; see `scripts/drill upgrade --help`."""

import contextlib
import subprocess
from collections.abc import Callable, Collection
from dataclasses import dataclass

from tests.drills.clients import accounts
from tests.drills.primary import databases, judges, tables
from tests.drills.primary.databases import Dump
from tests.drills.primary.lives import DEBEZIUM, PYTHON, Settings
from tests.drills.primary.readers import Connector
from tests.drills.primary.tables import FIRST_ID, ORDERS
from tests.drills.primary.writers import COUNTERS, Writers
from tests.drills.upgrade.releases import Installed
from tests.drills.upgrade.rolling import upgrade_member
from tests.drills.upgrade.sites import address
from tests.support.installations import MYSQL_84
from tests.support.processes import THIS_TREE
from tests.support.proxy import Proxy
from tests.support.scenes.member_tls import restart
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

_EARLY, _LATE, _NEVER = "stopped before the change of primary", "stopped after it", "never stopped"


@dataclass(frozen=True, slots=True)
class _Reader:
    kind: str
    habit: str
    connector: Connector

    def __str__(self) -> str:
        return f"{self.kind}, {self.habit}"


class ConnectorUpgrade:
    """`violations` lists those after which it could go on; the others are raised."""

    def __init__(self, world: World, commit: str, say: Callable[[str], None], *, has_gtids: bool) -> None:
        self.violations: list[str] = []
        self._world, self._say, self._has_gtids = world, say, has_gtids
        self._installed = Installed(commit, world.directory / "installed")
        self._released = self._installed.version()
        say(f"{commit} is installed from git, as {self._released}; connectors with{'' if has_gtids else 'out'} GTIDs:")
        self._servers = [self._start_server(number) for number in (1, 2, 3)]
        """The primary, and then each server that replicates from the one before it."""
        for source, standby in zip(self._servers, self._servers[1:], strict=False):
            start = Dump({}, *source.binlog_position())
            databases.attach(standby, start, has_gtids=has_gtids, host=source.host, port=source.port)
        self._writers = Writers(self._servers[0], [each for each in tables.ALL if each is not ORDERS])
        self._cluster = world.cluster(program=self._installed.program, election_timeout="3s")
        self._cluster.start_receiver(self._servers[0], mode="gtid" if has_gtids else "position")
        self._cluster.start_listeners()
        self._readers: list[_Reader] = []
        self._awake: list[_Reader] = []

    def run(self) -> None:
        with self._writers, contextlib.ExitStack() as stack:
            self._writers.wait_for_more()
            for habit in (_EARLY, _LATE, _NEVER):
                self._start_readers(stack, habit)
            self._write_in_new_file()
            self._write_in_new_file()
            self._judge("at the release")
            self._stop(self._select(_EARLY))
            self._change_primary(self._released_kingbus)
            self._judge("after a change of primary at the release")
            self._stop(self._select(_LATE))
            for node in self._cluster:
                upgrade_member(self._cluster, node, THIS_TREE, run=self._kingbus, released=self._released)
                self._write_in_new_file()
            self._wake_and_judge("after the upgrade")
            # The next start is from an offset that the connector has built from the release's.
            self._stop(self._readers)
            for node in self._cluster:
                restart(node, THIS_TREE)
            self._wake_and_judge("after a restart of the members and the connectors")
            self._stop(self._select(_EARLY))
            self._change_primary(self._kingbus)
            self._wake_and_judge("after a further change of primary")
        self._cluster.wait_equal()

    def _kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self._cluster.nodes[0].command(*words, seconds=180)

    def _released_kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self._installed.run(*words, environment={"KINGBUS_ADMIN": self._cluster.nodes[0].admin_url})

    # The servers.

    def _start_server(self, number: int) -> MySQLServer:
        settings = Settings(version=MYSQL_84, gtid_mode="ON" if self._has_gtids else "OFF")
        server = databases.start(self._world, f"db{number}", settings, server_id=number)
        first_rows = {table: [(FIRST_ID, 0, *[None] * len(table.values))] for table in tables.ALL}
        databases.load(server, Dump({**first_rows, ORDERS: COUNTERS}))
        return server

    def _write_in_new_file(self) -> None:
        self._servers[0].execute("FLUSH BINARY LOGS")
        self._writers.wait_for_more()
        self._deliver_mark()

    def _change_primary(self, run: Callable[..., subprocess.CompletedProcess[str]]) -> None:
        """Promote the next server, whose later files then have names that the former one has used."""
        old, new = self._servers.pop(0), self._servers[0]
        self._writers.wait_for_more()
        with self._writers.paused():
            old.execute("SET GLOBAL super_read_only = ON")
            end = old.binlog_position()
            wait_for(lambda: databases.has_applied(new, end), what="the standby", explain=new.replica_status)
            databases.detach(new)
            done = run("source", "failover", f"--to={address(new)}", "--wait=45s")
            assert done.returncode == 0, done.stdout + done.stderr
            self._writers.server = new
        old.kill9()
        self._writers.wait_for_more()
        self._write_in_new_file()
        self._write_in_new_file()
        self._say(
            f"  the relay's files: {' '.join(each['name'] for each in self._cluster.leader().get('/binlog/files'))}"
        )

    # The connectors.

    def _start_readers(self, stack: contextlib.ExitStack, habit: str) -> None:
        """Start one connector of each kind, with a snapshot. A user of its own keeps each from vouching for another."""
        kinds = {"Debezium": DEBEZIUM, "python-mysql-replication": PYTHON}
        kinds |= {"python-mysql-replication by GTID": PYTHON} if self._has_gtids else {}
        for kind, name in kinds.items():
            user, node = f"cdc{len(self._readers)}", self._cluster.nodes[len(self._readers) % 3]
            login = accounts.create_at_relay(self._cluster, name=user)
            self._wait_for_user(user)
            door = stack.enter_context(Proxy(node.host, node.listen_port))
            directory, by_gtid = self._world.directory / user, kind.endswith("GTID")
            connector = Connector(name, door, login, directory, wanted=tables.ALL, by_gtid=by_gtid)
            self._readers.append(_Reader(kind, habit, stack.enter_context(connector)))
            self._awake.append(self._readers[-1])
        self._deliver_mark()

    def _wait_for_user(self, user: str) -> None:
        def has_it() -> bool:
            return all(user in {each["name"] for each in node.get("/users")} for node in self._cluster)

        wait_for(has_it, what=f"the user {user} at each member")

    def _select(self, habit: str) -> list[_Reader]:
        return [each for each in self._readers if each.habit == habit]

    def _deliver_mark(self) -> int:
        """Write an order, wait until each running connector has it or has been refused, and return its id."""
        mark = self._writers.mark()

        def list_lacking() -> list[str]:
            for each in self._awake:
                each.connector.supervise()
            return [str(each) for each in self._awake if not _is_done(each.connector, mark)]

        wait_for(lambda: not list_lacking(), what=f"the order {mark}", seconds=180, every=0.5, explain=list_lacking)
        return mark

    def _stop(self, readers: Collection[_Reader]) -> None:
        with self._writers.paused():
            # A connector that delivers the second mark has stored its offset after the first.
            marks = [self._deliver_mark() for _ in range(2)]
            for each in readers:
                each.connector.stop(marks[-1])
        self._awake = [each for each in self._awake if each not in readers]

    def _wake_and_judge(self, when: str) -> None:
        self._awake = list(self._readers)
        self._judge(when)

    def _judge(self, when: str) -> None:
        """Replay all that each running connector has ever delivered, and compare that with the primary's tables."""
        self._writers.wait_for_more()
        with self._writers.paused():
            self._deliver_mark()
            rows = databases.read_rows(self._servers[0], tables.ALL)
            holdings = {each: each.connector.read_holding() for each in self._awake}
        faults = {each: judges.judge(held, rows, None, has_gtids=self._has_gtids) for each, held in holdings.items()}
        for each in filter(faults.get, faults):
            self.violations.append(text := f"{when}, {each}: {faults[each]}")
            self._say(f"VIOLATION: {text}")
        right = sum(not fault for fault in faults.values())
        self._say(f"{when}, {right} of {len(faults)} connectors have got each change of the primary's {len(rows)} rows")


def _is_done(connector: Connector, mark: int) -> bool:
    return connector.has_mark(mark) or bool(connector.find_error())
