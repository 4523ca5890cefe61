"""Semi-sync at a real source: its variables, and commits that wait."""

import contextlib
from dataclasses import dataclass

import pymysql

from tests.support import servers, workload
from tests.support.cluster import KingbusCluster
from tests.support.installations import Installation
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for


@dataclass(frozen=True, kw_only=True)
class Spelling:
    """What a server calls the two sides, and how it gets them."""

    installation: Installation
    flavor: str
    source: str
    replica: str
    source_settings: tuple[str, ...]
    replica_settings: tuple[str, ...]

    def status(self, server: MySQLServer, name: str) -> str:
        """Of the side that the server is, such as `clients` of a source."""
        [row] = server.execute("SHOW GLOBAL STATUS LIKE %s", f"Rpl_semi_sync_{name}")
        return str(row[1])

    def of_source(self, source: MySQLServer, name: str) -> str:
        return self.status(source, f"{self.source}_{name}")

    def of_replica(self, replica: MySQLServer) -> str:
        return self.status(replica, f"{self.replica}_status")

    def switch_on(self, source: MySQLServer) -> None:
        """From now on it waits for as long as it takes: ten minutes are more than any test."""
        source.execute(f"SET GLOBAL rpl_semi_sync_{self.source}_timeout = 600000")
        source.execute(f"SET GLOBAL rpl_semi_sync_{self.source}_enabled = ON")


def new_names() -> Spelling:
    """MySQL from 8.0.26 on: source and replica, plugins."""
    return Spelling(
        installation=servers.modern(),
        flavor="mysql",
        source="source",
        replica="replica",
        source_settings=(
            "plugin_load_add=semisync_source.so",
            "loose_rpl_semi_sync_source_wait_point=AFTER_SYNC",
            "loose_rpl_semi_sync_source_wait_no_replica=ON",
            "loose_rpl_semi_sync_source_enabled=OFF",
        ),
        replica_settings=("plugin_load_add=semisync_replica.so", "loose_rpl_semi_sync_replica_enabled=ON"),
    )


def old_names() -> Spelling:
    """Master and slave, as MariaDB has them, without a plugin."""
    return Spelling(
        installation=servers.mariadb(),
        flavor="mariadb",
        source="master",
        replica="slave",
        source_settings=(
            "rpl_semi_sync_master_wait_point=AFTER_SYNC",
            "rpl_semi_sync_master_wait_no_slave=ON",
            "rpl_semi_sync_master_enabled=OFF",
        ),
        replica_settings=("rpl_semi_sync_slave_enabled=ON",),
    )


def wait_acknowledging(cluster: KingbusCluster, spelling: Spelling, source: MySQLServer) -> None:
    """Until the source counts the relay among those that acknowledge."""
    wait_for(
        lambda: spelling.of_source(source, "clients") == "1",
        what="the source to have one replica that acknowledges",
        explain=lambda: source.execute("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync%%'"),
    )


class Committing(workload.WritingThread):
    """Inserts its own numbers, and keeps those whose commit came back to it."""

    def __init__(self, source: MySQLServer, first: int) -> None:
        super().__init__()
        self._source = source
        self._next = first
        self.returned: list[int] = []

    def _write(self) -> None:
        with contextlib.closing(self._source.connect()) as connection:
            while not self._stop.is_set():
                try:
                    with connection.cursor() as cursor:
                        cursor.execute("INSERT INTO shop.orders (id, item) VALUES (%s, 'x')", (self._next,))
                except pymysql.err.OperationalError, pymysql.err.InterfaceError, OSError:
                    return  # the source is dead, and whether this one is there nobody knows
                self.returned.append(self._next)
                self._next += 1


def committing(source: MySQLServer, turn: int) -> list[Committing]:
    """Four writers whose numbers no other turn has."""
    return [Committing(source, (1 + turn * 8 + at) * 1_000_000) for at in range(4)]


def wait_returning(writers: list[Committing], cluster: KingbusCluster) -> None:
    """Until the load is on: fifty commits of each have returned."""

    def is_on() -> bool:
        assert not any(each.failure for each in writers)
        return min(len(each.returned) for each in writers) >= 50

    wait_for(is_on, what="commits to return", explain=cluster.logs)


def held(server: MySQLServer) -> set[int]:
    return {int(row[0]) for row in server.execute("SELECT id FROM shop.orders")}


def wait_held(server: MySQLServer, returned: set[int]) -> None:
    """Until it has every row whose commit returned; those that it lacks are named."""
    wait_for(
        lambda: returned <= held(server),
        what=f"{len(returned)} rows that were acknowledged",
        every=0.2,
        tolerate=(pymysql.err.ProgrammingError, pymysql.err.OperationalError),  # no table yet
        explain=server.replica_errors,
    )
