"""The readers of the relay: a real replica, and connectors that are restarted whenever they end."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

import pymysql

from tests.drills.cdc.consumers import RESTARTS_MAX, Consumer
from tests.drills.primary import databases, judges, tables
from tests.drills.primary.judges import Holding
from tests.drills.primary.lives import DEBEZIUM, FILTERED, ONLY_TABLES, PYTHON
from tests.drills.primary.offsets import Offset, find_relays_name
from tests.drills.primary.tables import OLD_ORDERS, ORDERS, PAYMENTS, Table
from tests.drills.primary.writers import find_orders, note_of
from tests.support.passwords import LISTENER_PASSWORD, LISTENER_USER
from tests.support.proxy import Proxy
from tests.support.servers import MySQLServer

LISTS = {ONLY_TABLES: (ORDERS, OLD_ORDERS), FILTERED: (ORDERS, PAYMENTS)}
"""The tables of the readers that do not want all."""
_SETTINGS = {
    "debezium.retriable.restart.connector.wait.ms": 1000,
    "debezium.poll.interval.ms": 100,
    "debezium.database.ssl.mode": "disabled",
    "debezium.database.include.list": ",".join(tables.DATABASES),
    "debezium.decimal.handling.mode": "string",
}
_FATAL = re.compile(r"^.*(?:\(1236, |Error code: 1236|no longer available on the server).*$", re.MULTILINE)
"""How the connectors report error 1236, and how Debezium refuses an offset that the relay lacks."""
_SNAPSHOT_MODE = "debezium.snapshot.mode"
_CANNOT_DECODE = 3
"""An exit status of the reader by python-mysql-replication."""


class Reader(Protocol):
    """What the drill asks of every reader."""

    def supervise(self) -> None:
        """Start it again if it has ended or was stopped, unless it has got an error."""

    def stop(self, last: int = 0) -> None:
        """Stop it until the next `supervise`. It may not have stored its offset after the order `last`."""

    def prepare_for(self, statements: Sequence[str], last: int) -> None:
        """Do what the manual says for statements that change tables and never come. The relay ends with `last`."""

    def has_mark(self, mark: int) -> bool:
        """Return whether it has this order."""

    def find_error(self) -> str:
        """Return the error that has ended its stream for good, or ""."""

    def read_holding(self) -> Holding:
        """Return all that it has."""


class Connector(Consumer):
    """Debezium or python-mysql-replication. It begins with a snapshot through the relay, or at `place`."""

    def __init__(
        self,
        name: str,
        door: Proxy,
        login: Mapping[str, str],
        directory: Path,
        place: tuple[str, int] | None = None,
        *,
        wanted: Sequence[Table] = (ORDERS,),
        by_gtid: bool = False,
    ) -> None:
        """Nothing is started before the context is entered. `directory` is created. Debezium ignores `by_gtid`."""
        directory.mkdir()
        options = {"tables": ",".join(table.name for table in wanted), "keeps": "gtids" if by_gtid else "every place"}
        options |= {"only-tables": "orders"} if name == ONLY_TABLES else {}
        super().__init__(name if name == DEBEZIUM else PYTHON, door, {**_SETTINGS, **options, **login}, directory)
        self.name = name
        self._wanted = wanted
        self._has_snapshot = place is None
        self._read_log_characters = 0
        self._repeatable: list[int] = []
        self._changes_before_recovery = 0
        if place:
            self._options |= {"mode": "position", "file": place[0], "position": place[1], "server-id": door.port + 1}

    def supervise(self) -> None:
        assert self._process is not None
        if self._reading.counts.total() > self._changes_before_recovery:
            # Only the starts before the first change read the schema anew.
            self._options.pop(_SNAPSHOT_MODE, None)
        status = self._process.poll()
        if status is None or self.find_error():
            return
        assert status != _CANNOT_DECODE, f"{self.name} cannot decode what it was sent: {self._last_words()}"
        self.restarts += 1
        assert self.restarts <= RESTARTS_MAX, f"{self.name} keeps ending: {self._last_words()}"
        stored = [each for each in self.ended().transactions if each.place[0]]
        if not stored:
            self.restart()
        elif stored[-1].gtids:
            self.restart(mode="gtid", gtids=stored[-1].gtids)
        else:
            log = self._log.read_text(errors="replace")
            named, self._read_log_characters = find_relays_name(log[self._read_log_characters :]), len(log)
            self.restart(mode="position", file=named or stored[-1].place[0], position=stored[-1].place[1])

    def stop(self, last: int = 0) -> None:
        self.kill()
        self.restarts = 0
        # Debezium stores its offset after it has delivered a change. The others print the two together.
        self._repeatable += [last] if self.name == DEBEZIUM else []

    def prepare_for(self, statements: Sequence[str], last: int) -> None:
        # python-mysql-replication takes the types from the log.
        if self.name == DEBEZIUM:
            self.stop(last)
            Path(f"{self._options['state']}.history").unlink()
            self._options[_SNAPSHOT_MODE], self._changes_before_recovery = "recovery", self._reading.counts.total()

    def has_mark(self, mark: int) -> bool:
        return self.has(note_of(mark))

    def find_error(self) -> str:
        found = _FATAL.findall(self._log.read_text(errors="replace"))
        # `supervise` follows the advice for an offset with two meanings.
        return next((each for each in found if self.name == DEBEZIUM or not find_relays_name(each)), "")

    def read_holding(self) -> Holding:
        with self._lock:
            changes = [change for each in self._reading.transactions if each.is_whole for change in each.changes]
        held = judges.replay(changes, self._wanted, has_snapshot=self._has_snapshot, repeatable=self._repeatable)
        held.error = self.find_error()
        return held

    def is_at_head(self) -> bool:
        """Return whether it has stored a position after its last change, or stores none at such places."""
        with self._lock:
            last = self._reading.transactions[-1]
        return bool(last.gtids) or self.name == DEBEZIUM or (last.is_whole and not last.changes)

    def list_offsets(self) -> list[Offset]:
        """Return each position that it has stored at a file's edge, and those of the transactions beside it."""
        with self._lock:
            stored = [each for each in self._reading.transactions if each.is_whole]
        had, offsets = set[int](), []
        for at, each in enumerate(stored):
            had.update(number for change in each.changes for number in find_orders(change))
            if at == 0 or not all(other.changes for other in stored[at - 1 : at + 2]):
                offsets.append(Offset(f"stored by {self.name}", frozenset(had), *each.place))
        return list(dict.fromkeys(offsets))


class Replica:
    """A server that is loaded from a dump through the relay, and replicates by GTID if the primary has GTIDs."""

    def __init__(self, server: MySQLServer, door: Proxy, login: Mapping[str, str], *, has_gtids: bool) -> None:
        """Replace whatever the server has."""
        self.server = server
        self._is_stopped = False
        self._source = {"host": door.host, "port": door.port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
        databases.detach(server)
        connection = pymysql.connect(
            host=door.host, port=door.port, user=login["user"], password=login["password"], ssl_disabled=True
        )
        dump = databases.take_dump(connection)
        databases.load(server, dump)
        databases.attach(server, dump, has_gtids=has_gtids, **self._source)

    def use_gtids(self) -> None:
        """Take the last step of the manual's "Switching GTIDs on"."""
        self.server.stop_replica()
        old = self.server.is_old
        self.server.execute(f"CHANGE {'MASTER TO MASTER' if old else 'REPLICATION SOURCE TO SOURCE'}_AUTO_POSITION = 1")
        self.server.start_replica()

    def supervise(self) -> None:
        if self._is_stopped:
            self._is_stopped = False
            self.server.start_replica()
        elif name := find_relays_name(self._read_error()):
            position = self.server.replica_status()["Exec_Source_Log_Pos"]
            self.server.stop_replica()
            self.server.change_source(auto_position=False, file=name, position=position, **self._source)
            self.server.start_replica()

    def stop(self, last: int = 0) -> None:
        self._is_stopped = True
        self.server.stop_replica()

    def prepare_for(self, statements: Sequence[str], last: int) -> None:
        databases.run_unlogged(self.server, *statements)

    def has_mark(self, mark: int) -> bool:
        return databases.has_row(self.server, mark)

    def find_error(self) -> str:
        # `supervise` follows the advice for an offset with two meanings.
        return "" if find_relays_name(error := self._read_error()) else error

    def _read_error(self) -> str:
        status = self.server.replica_status()
        assert not status["Last_SQL_Errno"], f"the replica cannot apply what it was sent: {status['Last_SQL_Error']}"
        has_applied_all = "has read all relay log" in status["Replica_SQL_Running_State"]
        return str(status["Last_IO_Error"]) if status["Replica_IO_Running"] == "No" and has_applied_all else ""

    def read_holding(self) -> Holding:
        error = self.find_error()
        return Holding(databases.read_rows(self.server, tables.ALL), error=error)
