"""The servers of a recovery drill. They outlive it: starting one takes longer than a drill does."""

import contextlib
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path

import pymysql

from tests.drills.recovery.workloads import Transaction
from tests.support import servers
from tests.support.mariadb import MariaDBServer
from tests.support.waiting import wait_for

_READERS = "SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"


class Database:
    """One server, in either dialect."""

    def __init__(self, flavor: str, name: str, directory: Path, server_id: int, *extra: str) -> None:
        self.name = name
        self.is_mariadb = flavor == "mariadb"
        kind = MariaDBServer if self.is_mariadb else servers.MySQLServer
        installation = servers.mariadb() if self.is_mariadb else servers.modern()
        self.server = kind(installation, directory / name, server_id=server_id, extra=extra, is_lean=True)

    def reset(self, binlog_format: str) -> None:
        """Make it an empty server that has no history."""
        if not self.server.is_running:
            self.server.start()
        wait_for(self._has_no_readers, what=f"the readers of {self.name} to be gone")
        if self.is_mariadb:
            self.run("STOP SLAVE", "RESET SLAVE ALL", "DROP DATABASE IF EXISTS shop")
            self.run("RESET MASTER", "SET GLOBAL gtid_slave_pos = ''")
        else:
            self.run("STOP REPLICA", "RESET REPLICA ALL", "DROP DATABASE IF EXISTS shop")
            self.run("RESET BINARY LOGS AND GTIDS")
        self.run(f"SET GLOBAL binlog_format = {binlog_format}")
        self.run(f"SET SESSION binlog_format = {binlog_format}")

    def run(self, *statements: str) -> None:
        for statement in statements:
            self.server.execute(statement)

    def commit(self, transaction: Transaction, pause: Callable[[], None] = lambda: None) -> None:
        """`pause` is called as late as possible before the commit."""
        if transaction.is_ddl:
            pause()
            self.run(*transaction.statements)
        else:
            self.run("BEGIN", *transaction.statements)
            pause()
            self.run("COMMIT")

    def replay(self, transactions: Iterable[Transaction]) -> None:
        """Run a workload from its start. What fails is rolled back, as an application would."""
        self.run("DROP DATABASE IF EXISTS shop")
        for transaction in transactions:
            try:
                self.commit(transaction)
            except pymysql.err.DatabaseError:
                self.run("ROLLBACK")

    def copy_table(self, table: str, donor: Database) -> None:
        """Make a table what it is on the donor, without a trace in the binary log."""
        self.run("SET sql_log_bin = 0", "USE shop", f"DROP TABLE IF EXISTS {table}")
        if donor.server.execute(f"SHOW TABLES FROM shop LIKE '{table}'"):
            self.run(donor.server.execute(f"SHOW CREATE TABLE shop.{table}")[0][1])
            for row in donor.server.execute(f"SELECT * FROM shop.{table}"):
                self.server.execute(f"INSERT INTO {table} VALUES %s", row)
        self.run("SET sql_log_bin = 1")

    def _has_no_readers(self) -> bool:
        readers = self.server.execute(_READERS)
        for (reader,) in readers:
            with contextlib.suppress(pymysql.err.DatabaseError):  # it has just ended
                self.run(f"KILL {reader}")
        return not readers


@dataclass(frozen=True, slots=True)
class Databases:
    """The reference is the source's replica first, if the backup is taken from one.

    `non_logging` is for one that does not log what it applies, and is made only if it is needed.
    """

    source: Database
    restored: Database
    reference: Database
    non_logging: Database | None = None

    @property
    def all(self) -> tuple[Database, ...]:
        return self.source, self.restored, self.reference, *filter(None, [self.non_logging])


class Pool:
    """The servers of each flavor, made at the first use."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._made: dict[str, Databases] = {}

    def of(self, flavor: str, *, replica_logs: bool = True) -> Databases:
        if flavor not in self._made:
            names = enumerate(("source", "restored", "reference"), start=1)
            made = [Database(flavor, name, self._directory / flavor, id_) for id_, name in names]
            self._made[flavor] = Databases(*made)
        if not (replica_logs or self._made[flavor].non_logging):
            replica = Database(flavor, "replica", self._directory / flavor, 4, "log_slave_updates=0")
            self._made[flavor] = replace(self._made[flavor], non_logging=replica)
        return self._made[flavor]

    def end(self) -> None:
        """Kill and remove all servers. Later drills get new ones."""
        for flavor, databases in self._made.items():
            for database in databases.all:
                database.server.kill9()
            shutil.rmtree(self._directory / flavor, ignore_errors=True)
        self._made.clear()
