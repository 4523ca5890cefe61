"""A source, a relay and a replica that outlive a seed, because starting them takes long."""

import contextlib
import random
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import pymysql

from tests.drills.adopt.databases import Database
from tests.drills.adopt.situations import find_installation
from tests.support import catalogue
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80, MYSQL_84
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

Connection = pymysql.connections.Connection

_COMMAND_SECONDS = 120
_TIME_ZONES = ("+00:00", "-08:00", "+05:45", "+13:00")
_SETTINGS = (
    ("max_allowed_packet", str(2**20)),
    ("group_concat_max_len", "4"),
    ("div_precision_increment", "0"),
    ("max_sort_length", "64"),
    ("sql_mode", "PAD_CHAR_TO_FULL_LENGTH"),
    ("{isolation}", "READ-UNCOMMITTED"),
    ("{isolation}", "READ-COMMITTED"),
    ("{isolation}", "SERIALIZABLE"),
)
"""Defaults that the catalogue lacks, and that change what a SELECT returns or locks."""


@dataclass(frozen=True, slots=True)
class Versions:
    """The names of the source's and the replica's installation."""

    source: str
    replica: str

    def __str__(self) -> str:
        return self.source if self.source == self.replica else f"{self.source} to {self.replica}"


VERSIONS = (
    Versions(MYSQL_9, MYSQL_9),
    Versions(MARIADB, MARIADB),
    Versions(MYSQL_57, MYSQL_80),
    Versions(MYSQL_80, MYSQL_84),
)


class Site:
    """A source, a relay of one node, and a replica that `instance add` has moved under it."""

    def __init__(self, world: World, versions: Versions, *, extra: Sequence[str] = ()) -> None:
        """Start everything. `extra` are lines of [mysqld] for both servers."""
        installation = find_installation(versions.source)
        self.source = world.server(installation, "source", server_id=1, extra=extra)
        self.is_mariadb = versions.source == MARIADB
        self.is_mixed = versions.source != versions.replica
        parallel = catalogue.named("parallel-applier").entries[0]
        installation = find_installation(versions.replica)
        extra = [*parallel.lines_for(installation), *extra]
        self.replica = world.server(installation, "replica", server_id=2, extra=extra)
        self.source.execute("CREATE DATABASE first_transaction")

        cluster = world.cluster(count=1, segment_size="16MB")
        cluster.start_receiver(self.source, flavor="mariadb" if self.is_mariadb else "mysql")
        cluster.start_listeners()
        self._node = cluster.leader()
        self.replica.change_source(host=self.source.host, port=self.source.port)
        self.replica.start_replica()
        self.catch_up()
        wait_for(
            lambda: self.source.gtid_executed() in self._node.status()["executed_gtid_set"],
            what="the relay to catch up",
        )
        added = self.command("instance", "add", self.replica_address, "--as", ADMIN_USER)
        assert added.returncode == 0, added.stderr

    @property
    def replica_address(self) -> str:
        return f"{self.replica.host}:{self.replica.port}"

    @property
    def environment(self) -> dict[str, str]:
        """Return the variables with which a command finds the relay and logs in at the servers."""
        return {"KINGBUS_ADMIN": self._node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        return run_kingbus(*words, environment=self.environment, seconds=_COMMAND_SECONDS)

    def catch_up(self) -> None:
        """Wait until the replica has applied everything that the source has now."""
        gtids = self.source.gtid_executed()

        def has_caught_up() -> bool:
            error = self.replica.replica_status()["Last_SQL_Error"]
            assert not error, f"the replica has stopped: {error}"
            return self.replica.has_executed(gtids)

        wait_for(has_caught_up, what="the replica to catch up", seconds=60, every=0.03)

    @contextlib.contextmanager
    def unlogged_session(self) -> Iterator[Connection]:
        """Open a session whose writes change the replica alone and leave no GTID."""
        name = "read_only" if self.is_mariadb else "super_read_only"
        before = self.replica.value(f"SELECT @@global.{name}")
        self.replica.execute(f"SET GLOBAL {name} = 0")
        with connect(self.replica) as session:
            session.query("SET sql_log_bin = 0")
            yield session
        self.replica.execute(f"SET GLOBAL {name} = {before}")

    @contextlib.contextmanager
    def untidy_defaults(self, chance: random.Random) -> Iterator[None]:
        """Give each server its own time zone and other drawn defaults for new sessions."""
        with contextlib.ExitStack() as stack:
            zones = chance.sample(_TIME_ZONES, 2)
            for server, zone in zip((self.source, self.replica), zones, strict=True):
                database = Database(server)
                stack.callback(database.restore_globals)
                database.set_globals({"time_zone": zone} | self._draw_defaults(chance, server))
            yield

    def _draw_defaults(self, chance: random.Random, server: MySQLServer) -> dict[str, str]:
        configuration = catalogue.draw(
            chance, server.installation, where=lambda entry: entry.is_dynamic and entry.suits_any_drill
        )
        isolation = "tx_isolation" if self.is_mariadb else "transaction_isolation"
        drawn = chance.sample(_SETTINGS, 2)
        return configuration.dynamic_settings(server.installation) | {
            name.format(isolation=isolation): value for name, value in drawn
        }


def connect(server: MySQLServer, **options: Any) -> Connection:
    """Open a session that no untidy default affects, and that accepts odd values."""
    session = server.connect(init_command=catalogue.tidy_session(server.installation), **options)
    session.query("SET sql_mode = 'ALLOW_INVALID_DATES', time_zone = '+00:00'")
    return session


def run(session: Connection, statement: str) -> list[tuple[Any, ...]]:
    with session.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())
