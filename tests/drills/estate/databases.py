"""A database server of the estate, and what an administrator does to it, in either dialect.

Servers outlive a drill: starting MySQL takes longer than most drills do.
"""

import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import pymysql

from tests.support import servers
from tests.support.mariadb import MariaDBServer
from tests.support.promotions import reconnect
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

TABLE = "shop.ledger"
_APPLICATION = "shop"
_ANSWER_SECONDS = 60


class _MySQL(MySQLServer):
    def connect(self, **options: Any) -> pymysql.Connection[Any]:
        return super().connect(**{"read_timeout": _ANSWER_SECONDS, **options})


class _MariaDB(_MySQL, MariaDBServer):
    pass


class Database:
    """One server. Its configuration file follows its role, so that a restart keeps that."""

    def __init__(self, flavor: str, name: str, directory: Path, server_id: int) -> None:
        self.name = name
        self.is_mariadb = flavor == "mariadb"
        kind, find = (_MariaDB, servers.mariadb) if self.is_mariadb else (_MySQL, servers.modern)
        self.server = kind(find(), directory / name, server_id=server_id, is_lean=True)
        self.address = f"{self.server.host}:{self.server.port}"
        self.is_frozen = False
        self.follows = ""
        """`relay`, `source`, or nothing."""
        self.is_stopped = False
        """Its replication was stopped on purpose."""
        self.is_errant = False
        self.is_writable = False
        """By its role; it stays so for a former source until somebody sees to that."""
        self.was_put_back = False
        self._first_id = server_id
        self._is_strict = True
        self._semi_sync = f"rpl_semi_sync_{'master' if self.is_mariadb else 'source'}"
        self._snapshot = self.server.directory / "snapshot"
        self._configure(is_writable=False, semi_sync=False)

    @property
    def is_up(self) -> bool:
        return self.server.is_running and not self.is_frozen

    def reset(self, *, is_strict: bool) -> None:
        """Make it an empty, read-only server that has no history."""
        self.follows = ""
        self.is_stopped = self.is_errant = self.was_put_back = False
        self._is_strict = is_strict
        self.bring_up()
        self.demote()
        if self.is_mariadb:
            self._set_id(self._first_id)
            self._run(f"SET GLOBAL gtid_strict_mode = {is_strict}")
        self._load((), "")

    # Its process.

    def kill(self) -> None:
        self.server.kill9()
        self.is_frozen = False

    def freeze(self) -> None:
        os.kill(self.server.pid, signal.SIGSTOP)
        self.is_frozen = True

    def bring_up(self) -> None:
        """Wake it or start it, whichever it needs."""
        if self.is_frozen:
            os.kill(self.server.pid, signal.SIGCONT)
            self.is_frozen = False
        if not self.server.is_running:
            self.server.start()
            if self.follows and not self.is_stopped:
                self.server.start_replica()

    def take_snapshot(self) -> None:
        """Copy its files as they are in one instant, as a snapshot of its disk would."""
        shutil.rmtree(self._snapshot, ignore_errors=True)
        self._snapshot.mkdir()
        self.freeze()
        folders = self.server.data_dir, self.server.binlog_dir
        subprocess.run(["cp", "-a", "--sparse=always", *folders, self._snapshot], check=True)
        self.bring_up()

    def put_back(self) -> None:
        """Replace the files of the killed server with the snapshot."""
        for folder in (self.server.data_dir, self.server.binlog_dir):
            shutil.rmtree(folder)
            (self._snapshot / folder.name).rename(folder)
        self.was_put_back = True

    # Its role.

    def promote(self, *, semi_sync: bool) -> None:
        self.detach()
        self.set_semi_sync(semi_sync)
        self.set_read_only(False)
        self.note_promotion(semi_sync=semi_sync)

    def note_promotion(self, *, semi_sync: bool) -> None:
        self.follows, self.is_stopped, self.is_errant = "", False, False
        self._configure(is_writable=True, semi_sync=semi_sync)

    def note_fence(self) -> None:
        reconnect(self.server)
        self._configure(is_writable=False, semi_sync=False)

    def demote(self) -> None:
        # In this order: read_only waits for commits, and those may wait for an acknowledgement.
        self.set_semi_sync(False)
        self.set_read_only(True)
        if not self.is_mariadb:
            self._run("RESET PERSIST", "SET GLOBAL super_read_only = OFF")
        self._configure(is_writable=False, semi_sync=False)

    def set_semi_sync(self, is_on: bool) -> None:
        self._run(f"SET GLOBAL {self._semi_sync}_enabled = {is_on}")

    def set_read_only(self, is_on: bool) -> None:
        self._run(f"SET GLOBAL read_only = {is_on}")

    def detach(self) -> None:
        if self.is_mariadb:
            self._run("STOP ALL SLAVES")
            for name, *_ in self.server.execute("SHOW ALL SLAVES STATUS"):
                self._run(f"RESET SLAVE '{name}' ALL")
        else:
            self._run("STOP REPLICA", "RESET REPLICA ALL")

    def forget_source_lists(self) -> None:
        """They outlast RESET REPLICA ALL, and `kingbus replica sql` would add the same again."""
        if not self.is_mariadb:
            self._run("SELECT asynchronous_connection_failover_reset()")

    def attach(self, port: int, *, user: str, password: str) -> None:
        self.detach()
        self.server.change_source(host=self.server.host, port=port, user=user, password=password)
        if not self.is_stopped:
            self.server.start_replica()

    def resume(self) -> None:
        self.is_stopped = False
        self.server.start_replica()

    def suspend(self) -> None:
        self.is_stopped = True
        self.server.stop_replica()

    def relax(self) -> None:
        """Switch MariaDB's gtid_strict_mode off for the rest of the drill."""
        self._is_strict = False
        self._configure(is_writable=False, semi_sync=False)
        self._run("STOP SLAVE", "SET GLOBAL gtid_strict_mode = OFF")
        if not self.is_stopped:
            self.server.start_replica()

    def count_own_writes(self) -> None:
        """Before a former source replicates: MariaDB's position as a replica leaves them out."""
        if self.is_mariadb:
            self.detach()
            self._run("SET GLOBAL gtid_slave_pos = @@gtid_current_pos")

    def rebuild(self, donor: Database) -> None:
        """Load a dump of the donor. It is detached afterwards."""
        self.demote()
        if self.was_put_back:
            self._take_new_identity()
        self._load(*donor.dump())
        self.is_errant = self.was_put_back = False

    def purge(self) -> bool:
        """Purge the closed files; whether all are gone. One stays while a dump reads it."""
        self._run(f"PURGE BINARY LOGS TO '{self.server.binlog_files()[-1]}'")
        return len(self.server.binlog_files()) == 1

    def rotate(self) -> None:
        self._run("FLUSH NO_WRITE_TO_BINLOG BINARY LOGS")

    # Its data.

    def connect_application(self) -> pymysql.Connection[Any]:
        """A connection that read_only keeps from writing, and that waits as long as it takes."""
        return self.server.connect(user=_APPLICATION, password=_APPLICATION, read_timeout=None)

    def checksum(self) -> tuple[Any, ...]:
        return self.server.execute(f"CHECKSUM TABLE {TABLE}")[0]

    def entries(self) -> set[int]:
        return {int(row[0]) for row in self.server.execute(f"SELECT id FROM {TABLE}")}

    def dump(self) -> tuple[tuple[tuple[Any, ...], ...], str]:
        """Its rows and their GTIDs, without a lock, for which a semi-sync source may never be free.

        MySQL shows a commit a moment before its GTID, so the two must stay the same for a while.
        """
        seen = [self._dump()]

        def is_steady() -> bool:
            seen.append(self._dump())
            return self.is_mariadb or seen[-3:] == [seen[-1]] * 3

        wait_for(is_steady, what=f"a dump of {self.name}")
        return seen[-1]

    def _dump(self) -> tuple[tuple[tuple[Any, ...], ...], str]:
        self._run("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        rows = self.server.execute(f"SELECT * FROM {TABLE}")
        if self.is_mariadb:
            at = dict(self.server.execute("SHOW STATUS LIKE 'binlog_snapshot_%'"))
            place = at["Binlog_snapshot_file"], int(at["Binlog_snapshot_position"])
            gtids = str(self.server.value("SELECT BINLOG_GTID_POS(%s, %s)", *place))
            # The binary log of a server that was just rebuilt is empty.
            gtids = gtids or str(self.server.value("SELECT @@gtid_slave_pos"))
        else:
            gtids = self.server.gtid_executed()
        self._run("COMMIT")
        return rows, gtids

    def _load(self, rows: tuple[tuple[Any, ...], ...], gtids: str) -> None:
        monitor = "SLAVE MONITOR" if self.is_mariadb else "REPLICATION CLIENT"
        self.detach()
        self._run(
            "SET sql_log_bin = 0",
            "CREATE DATABASE IF NOT EXISTS shop",
            f"CREATE TABLE IF NOT EXISTS {TABLE} (id INT PRIMARY KEY, written_at VARCHAR(20))",
            f"DELETE FROM {TABLE}",
            f"CREATE USER IF NOT EXISTS {_APPLICATION} IDENTIFIED BY '{_APPLICATION}'",
            f"GRANT INSERT ON {TABLE} TO {_APPLICATION}",
            f"GRANT {monitor} ON *.* TO {servers.REPLICATION_USER}",
        )
        if rows:
            self._run(f"INSERT INTO {TABLE} VALUES {', '.join(map(repr, rows))}")
        if self.is_mariadb:
            self._run("RESET MASTER", f"SET GLOBAL gtid_slave_pos = '{gtids}'")
        else:
            self.forget_source_lists()
            self._run("RESET BINARY LOGS AND GTIDS", f"SET GLOBAL gtid_purged = '{gtids}'")
        self._run("SET sql_log_bin = 1")

    def _take_new_identity(self) -> None:
        """The manual asks for it, because the old one has written some GTIDs twice."""
        if self.is_mariadb:
            self._set_id(self.server.server_id + 10)
        else:
            self.kill()
            (self.server.data_dir / "auto.cnf").unlink()
            self.server.start()

    def _set_id(self, server_id: int) -> None:
        """Other connections that are open keep the old one."""
        self.server.server_id = server_id
        self._run(f"SET GLOBAL server_id = {server_id}", f"SET SESSION server_id = {server_id}")

    def _configure(self, *, is_writable: bool, semi_sync: bool) -> None:
        self.is_writable = is_writable
        strict = f"gtid_strict_mode={int(self._is_strict)}"
        self.server.set_extra(
            [
                strict if self.is_mariadb else "plugin_load_add=semisync_source.so",
                f"read_only={int(not is_writable)}",
                f"{self._semi_sync}_enabled={int(semi_sync)}",
                f"{self._semi_sync}_timeout=3600000",
                f"{self._semi_sync}_wait_point=AFTER_SYNC",
                f"report_host={self.server.host}",
                f"report_port={self.server.port}",
            ]
        )

    def _run(self, *statements: str) -> None:
        for statement in statements:
            self.server.execute(statement)


class Pool:
    """The five servers of each flavor, made at the first use."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._made: dict[str, list[Database]] = {}

    def of(self, flavor: str) -> list[Database]:
        if flavor not in self._made:
            names = enumerate(("db1", "db2", "db3", "direct", "replica"), start=1)
            directory = self.directory / flavor
            self._made[flavor] = [Database(flavor, name, directory, id_) for id_, name in names]
        return self._made[flavor]

    def end(self) -> None:
        """Kill and remove all servers. Later drills get new ones."""
        for flavor, databases in self._made.items():
            for database in databases:
                database.kill()
            shutil.rmtree(self.directory / flavor, ignore_errors=True)
        self._made.clear()
