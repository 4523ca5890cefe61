"""The estate of one drill: servers, relay and application, and who replicates from whom."""

import contextlib
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx

from tests.drills.estate.databases import Database
from tests.drills.estate.sequences import Drill
from tests.drills.estate.writers import Record, Writer
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, run_kingbus
from tests.support.proxy import Proxy
from tests.support.servers import ADMIN_PASSWORD, REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.waiting import DeadlineError, wait_for

_SETTINGS = {"heartbeat-interval": "100ms", "election-timeout": "600ms"}


class ViolationError(Exception):
    """The relay did not keep a promise."""


def linger(condition: Callable[[], object], seconds: float) -> bool:
    """Give something time to happen that need not happen; whether it did."""
    with contextlib.suppress(DeadlineError):
        return bool(wait_for(condition, what="", seconds=seconds, every=0.1, stretch=False))
    return False


class Estate:
    """`source` is the server that the application writes to, whatever the relay believes."""

    def __init__(self, drill: Drill, databases: list[Database], directory: Path) -> None:
        self.drill = drill
        self.databases = databases
        *self.candidates, self.reference, self.replica = databases
        self.source = self.candidates[0]
        self.cluster = KingbusCluster(directory, settings=_SETTINGS)
        self.endpoint = Proxy(self.source.server.host, self.source.server.port)
        self.record = Record()
        self.writer: Writer
        self.stale_writers: dict[Database, Writer] = {}
        """Those of applications that still write to a former source."""
        self.reuses_numbers = False
        """The operator was told to switch gtid_strict_mode off at replicas that have strays."""
        self._writers: list[Writer] = []
        self._diary = directory / "drill.log"

    def build(self) -> None:
        """Reset the servers, start a new relay, and begin to write."""
        for node in self.cluster:
            node.launch()
        for database in reversed(self.databases):
            database.reset(is_strict=self.drill.is_strict)
        for node in self.cluster:
            node.wait_ready()
        self.source.promote(semi_sync=self.drill.semi_sync)
        addresses = [each.address for each in self.candidates]
        if self.drill.naming == "address":
            addresses = [f"{self.endpoint.host}:{self.endpoint.port}"]
        self.note(", ".join(f"{each.name} is {each.address}" for each in self.databases))
        self.note(f"the relay is given {addresses}")
        self.cluster.start_receiver(
            self.source.server,
            mysql_addr=addresses[0],
            mysql_addrs=addresses,
            flavor=self.drill.flavor,
            semi_sync=self.drill.semi_sync,
        )
        self.cluster.start_listeners()
        self.writer = self.add_writer(self.source)
        wait_for(lambda: self.receiver().get("executed_gtid_set"), what="the first transaction")
        self.attach(self.replica, "relay")
        self.attach(self.reference, "source")
        for standby in self.standbys:
            self.attach(standby, self.drill.standbys)
        wait_for(lambda: all(each.entries() for each in self.databases), what="the first entry")

    def end(self) -> None:
        """End all but the servers."""
        for writer in self._writers:
            writer.end()
        self.cluster.__exit__()
        self.endpoint.__exit__()

    def note(self, text: str) -> None:
        """A line in the drill's own log, with the time as the nodes write it."""
        now = time.time()
        with self._diary.open("a") as diary:
            diary.write(f"{time.strftime('%T', time.gmtime(now))}.{now % 1 * 1000:03.0f} {text}\n")

    # The servers.

    @property
    def standbys(self) -> list[Database]:
        return [each for each in self.candidates if each is not self.source]

    def following(self, what: str) -> list[Database]:
        """The servers that are up, and meant to replicate from the `relay` or the `source` now."""
        return [each for each in self.databases if each.follows == what and each.is_up and not each.is_stopped]

    def attach(self, database: Database, to: str) -> None:
        database.follows = to
        if to == "relay":
            node = self.cluster.nodes[self.databases.index(database) % 3]
            database.attach(node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        else:
            port = self.source.server.port
            database.attach(port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)

    def rebuild(self, database: Database, donor: Database | None = None) -> None:
        self.note(f"{database.name} is rebuilt")
        if stale := self.stale_writers.pop(database, None):
            stale.end()
        self.writer.write(0)
        database.rebuild(donor or self.source)
        self.attach(database, database.follows or self.drill.standbys)

    def rejoin(self, former: Database) -> None:
        """Make a former source a standby. What only it has is for its new source to notice."""
        self.note(f"{former.name} becomes a standby")
        if stale := self.stale_writers.pop(former, None):
            stale.end()
        former.bring_up()
        former.demote()
        if former.was_put_back:
            self.rebuild(former)
            self.writer.write()
        else:
            former.count_own_writes()
            self.attach(former, self.drill.standbys)
            if self.reuses_numbers:
                former.relax()

    def move_to(self, new: Database) -> None:
        """Send the application, the address and the direct replicas to a promoted server."""
        self.note(f"{new.name} is the source")
        new.note_promotion(semi_sync=self.drill.semi_sync)
        self.source = new
        self.aim(new)
        self.writer.end()
        self.writer = self.add_writer(new)
        for each in self.databases:
            if each.follows == "source" and each.is_up:
                self.attach(each, "source")

    def aim(self, database: Database) -> None:
        """Move the address, which breaks its connections."""
        self.endpoint.aim(database.server.host, database.server.port)
        self.endpoint.cut()

    # The application.

    def add_writer(self, database: Database) -> Writer:
        self._writers.append(Writer(database, self.record))
        return self._writers[-1]

    def let_write(self, count: int, seconds: float = 1.0) -> None:
        """Go on once so many more commits are confirmed, or when the source holds them back."""
        goal = self.writer.confirmed + count
        self.writer.write()
        linger(lambda: self.writer.confirmed >= goal, seconds)

    def pause_writes(self) -> bool:
        """Whether the source has confirmed all; semi-sync may hold a commit back for long."""
        self.writer.write(0)
        return linger(lambda: self.writer.is_done, 3)

    # The relay.

    def receiver(self) -> dict[str, Any]:
        """The receiver's status, for pacing only; empty if there is no answer."""
        with contextlib.suppress(httpx.HTTPError):
            return dict(self.cluster.running[0].request("GET", "/binlog/syncer/status").data or {})
        return {}

    def kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run the command as an operator does who has the passwords in the environment."""
        environment = {
            "KINGBUS_ADMIN": self.cluster.running[0].admin_url,
            "KINGBUS_LOGINS": str(self._diary.with_name("no-logins.json")),
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD,
        }
        done = run_kingbus(*words, environment=environment, seconds=180)
        if "--json" not in words:
            told = f"{done.stdout}{done.stderr}".rstrip()
            self.note(f"$ kingbus {' '.join(words)}: exit {done.returncode}\n{told}")
        return done
