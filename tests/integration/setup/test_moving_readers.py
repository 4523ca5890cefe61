"""Readers of a managed primary move to a new relay, outlive a blue/green switch, and move back by the manual."""

import json
import re
import struct
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from tests.drills.clients import toolchains
from tests.drills.primary import databases, judges
from tests.drills.primary.lives import DEBEZIUM, PYTHON
from tests.drills.primary.readers import Connector
from tests.drills.primary.writers import COUNTERS, Writers
from tests.support import manual, servers
from tests.support.scenes.relay_site import ADMIN, ADMIN_PASSWORD, RelaySite, run_unlogged, start_managed
from tests.support.skips import lacks
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough

_ADMIN_LOGIN = {"user": ADMIN, "password": ADMIN_PASSWORD}
_TLS = {"tls": "yes", "debezium.database.ssl.mode": "required"}


@dataclass(frozen=True)
class Offset:
    file: str
    position: int
    gtids: str = ""


Conversion = Callable[[Offset], Offset]


class MovingConnector(Connector):
    """A connector whose address, login and stored offset an operator changes."""

    def move(self, address: Mapping[str, object], convert: Conversion | None = None) -> None:
        """Give the stopped connector another address and login, and start it."""
        self._options |= address
        if convert is None:
            self.supervise()
        elif self.name == DEBEZIUM:
            fields = json.loads(self._find_stored_offset())
            new = convert(Offset(fields["file"], fields["pos"], fields.get("gtids", "")))
            self._update_offset_file({"file": new.file} | ({"gtids": new.gtids} if new.gtids else {}))
            Path(f"{self._options['state']}.history").unlink()
            self._options["debezium.snapshot.mode"] = "recovery"
            self._changes_before_recovery = self._reading.counts.total()
            self.restart()
        else:
            last = [each for each in self.ended().transactions if each.place[0]][-1]
            new = convert(Offset(*last.place, last.gtids or ""))
            self.restart(
                mode="gtid" if new.gtids else "position", file=new.file, position=new.position, gtids=new.gtids
            )

    def forget_event_counts(self) -> None:
        if self.name == DEBEZIUM:
            self._update_offset_file({"event": 0, "row": 0})

    def _find_stored_offset(self) -> bytes:
        """Return the only value of Debezium's serialized map, which is JSON after its length."""
        (found,) = re.findall(rb'\{[^{}]*"pos":[^{}]*\}', Path(f"{self._options['state']}.offsets").read_bytes())
        return found

    def _update_offset_file(self, fields: Mapping[str, object]) -> None:
        path, old = Path(f"{self._options['state']}.offsets"), self._find_stored_offset()
        stored, new = path.read_bytes(), json.dumps({**json.loads(old), **fields}).encode()
        path.write_bytes(stored.replace(struct.pack(">I", len(old)) + old, struct.pack(">I", len(new)) + new))

    def count_snapshot_rows(self) -> int:
        with self._lock:
            return sum('"read"' in change for each in self._reading.transactions for change in each.changes)


class Journey:
    """Blue with its successor green behind one address, and a replica and two connectors that read there."""

    def __init__(self, world: World, *, has_gtids: bool, has_filter: bool) -> None:
        """With `has_filter`, the connectors' user has `--tables`, and they leave after an unpacked transaction."""
        self._has_gtids = has_gtids
        self._has_filter = has_filter
        self.blue, self.green, self.replica = (
            start_managed(world, servers.release("mysql-8.4"), name, number, has_gtids=has_gtids)
            for number, name in enumerate(("blue", "green", "reports"), 1)
        )
        for server in (self.blue, self.green, self.replica):
            run_unlogged(
                server,
                "CREATE DATABASE shop CHARACTER SET utf8mb4",
                f"CREATE TABLE {judges.TABLE} (id INT PRIMARY KEY, version INT, note VARCHAR(40))",
                f"CREATE TABLE {databases.HEARTBEATS} (id INT PRIMARY KEY, value BIGINT)",
                f"INSERT INTO {databases.HEARTBEATS} VALUES (1, 0)",
            )
        # Readers never get this heartbeat, and green purges it before they come.
        databases.beat(self.green, ["ROW"])
        self.green.execute("FLUSH BINARY LOGS")
        self.endpoint = world.proxy(self.blue)
        self.primary = {"host": self.endpoint.host, "port": self.endpoint.port, **_ADMIN_LOGIN}
        start = databases.Dump({}, *self.blue.binlog_position())
        databases.attach(self.green, start, has_gtids=has_gtids, host=self.blue.host, port=self.blue.port)
        databases.attach(self.replica, start, has_gtids=has_gtids, **self.primary)
        self.blue.execute(f"INSERT INTO {judges.TABLE} VALUES %s, %s, %s", *COUNTERS)
        self.writers = Writers(self.blue)
        self.site = RelaySite(world, self.endpoint)
        self.connectors = [
            MovingConnector(
                name,
                self.endpoint,
                _ADMIN_LOGIN | _TLS | {"server-id": str(server_id)},
                world.directory / name,
                by_gtid=has_gtids,
            )
            for server_id, name in enumerate((DEBEZIUM, PYTHON), 5401)
        ]

    def await_readers(self) -> int:
        """Commit an order, wait until every reader has it, and return its id."""
        mark = self.writers.mark()

        def have_mark() -> bool:
            for connector in self.connectors:
                connector.supervise()
                assert not connector.find_error()
            assert not self.replica.replica_status()["Last_SQL_Errno"], self.replica.replica_errors()
            return all(each.has_mark(mark) for each in self.connectors) and databases.has_row(self.replica, mark)

        wait_for(have_mark, what=f"all readers to get row {mark}", seconds=120, explain=self.replica.replica_errors)
        return mark

    def check_readers(self, *, then_stop: bool = False) -> None:
        """Check that every reader has the primary's rows, and has got each change once."""
        self.writers.wait_for_more()
        self.await_readers()
        with self.writers.paused():
            # Debezium has stored its offset after one order by the time that it delivers the next.
            self.await_readers()
            last = self.await_readers()
            rows = databases.read_rows(self.writers.server)
            assert databases.read_rows(self.replica) == rows
            for connector in self.connectors:
                assert not judges.judge(connector.read_holding(), rows, None, has_gtids=self._has_gtids), connector.name
                if then_stop:
                    connector.stop(last)
            if then_stop:
                self.replica.stop_replica()
        self.writers.wait_for_more()

    def move_in(self) -> None:
        """Set the relay up while the stopped readers fall behind, and give them only its address and login."""
        login = self.site.open_to_connectors(self.site.set_up())
        address = {"host": self.site.proxy.host, "port": self.site.proxy.port, **login}
        self._move_replica(address)
        if self._has_filter:
            (create,) = self.site.from_page("The connector's user", cdc="filtered")
            (password,) = re.findall(r"(?m)^\S+$", self.site.run(f"{create} --tables 'shop.*'"))
            self.site.proxy.connect({"user": "filtered", "password": password}).close()
            address |= {"user": "filtered", "password": password}
        self._move_connectors(address)

    def switch_over(self) -> None:
        """Do what the provider does. Blue logs a last heartbeat, which the readers get and green does not."""
        with self.writers.paused():
            end = self.blue.binlog_position()
            wait_for(lambda: databases.has_applied(self.green, end), what="green to catch up")
            databases.detach(self.green)
            databases.beat(self.blue, ["ROW"])
            end = self.blue.binlog_position()
            wait_for(lambda: databases.has_applied(self.replica, end), what="the replica to get the heartbeat")
            self.blue.execute("SET GLOBAL super_read_only = ON")
            self.endpoint.aim(self.green.host, self.green.port)
            self.endpoint.cut()
            self.writers.server = self.green
        self.green.execute("SET SESSION binlog_transaction_compression = %s", self._has_filter)

    def add_column(self) -> None:
        """Give Debezium's schema history an entry under a name that only the relay knows."""
        with self.writers.paused():
            self.green.execute(databases.ADD_COLUMN)
            self.writers.has_added_column = True

    def move_out(self) -> None:
        self.green.execute("SET SESSION binlog_transaction_compression = OFF")
        events = self.green.execute("SHOW BINLOG EVENTS IN %s", self.green.binlog_files()[-1])
        assert any(each[2] == "Transaction_payload" for each in events) == self._has_filter
        self.green.execute("PURGE BINARY LOGS TO %s", self.green.binlog_files()[1])
        page = manual.text_of("moving-out")
        heading, *lines = self.site.ask(manual.block(page, "A file and a position", "sh").strip()).splitlines()
        files = [dict(zip(re.split(r" {2,}", heading), re.split(r" {2,}", each), strict=True)) for each in lines]
        assert (files[0]["CURRENT SOURCE"], files[-1]["CURRENT SOURCE"]) == ("no", "yes")
        given_up = json.loads(self.site.run("kingbus source status --json"))["given_up_gtid_set"]

        def convert(offset: Offset) -> Offset:
            (file,) = [each for each in files if offset.file in {each["FILE"], each["FOR CONNECTORS"]}]
            assert file["CURRENT SOURCE"] == "yes"
            if not offset.gtids:
                assert offset.file not in self.green.binlog_files()
                return Offset(file["AT ITS SERVER"], offset.position)
            text = manual.block(page, "A GTID set", "sql")
            text = text.replace("READER_SET", offset.gtids).replace("GIVEN_UP_SET", given_up)
            with self.green.connect(**_ADMIN_LOGIN) as connection, connection.cursor() as cursor:
                for statement in text.split(";")[:-1]:
                    cursor.execute(statement)
                ((gtids,),) = cursor.fetchall()
            assert GtidSet.parse(gtids) != GtidSet.parse(offset.gtids)
            return Offset(file["AT ITS SERVER"], offset.position, gtids.replace("\n", ""))

        self._move_connectors(self.primary, convert)
        self._move_replica(self.primary, convert)
        for host in list(self.site.services):
            self.site.lose_machine(host)

    def _move_connectors(self, address: Mapping[str, object], convert: Conversion | None = None) -> None:
        for connector in self.connectors:
            if self._has_filter:
                connector.forget_event_counts()
            connector.move(address, convert)

    def _move_replica(self, address: Mapping[str, object], convert: Conversion | None = None) -> None:
        status = self.replica.replica_status()
        old = Offset(status["Relay_Source_Log_File"], status["Exec_Source_Log_Pos"], status["Executed_Gtid_Set"])
        new = convert(old) if convert else old
        if lacking := self.replica.execute("SELECT GTID_SUBTRACT(%s, %s)", new.gtids, old.gtids)[0][0]:
            self.replica.execute("SET GLOBAL gtid_purged = %s", f"+{lacking}")
        place = databases.Dump({}, new.file, new.position)
        databases.attach(self.replica, place, has_gtids=self._has_gtids, **address)


@pytest.mark.parametrize("tables", ["all", "filtered"])
@pytest.mark.parametrize("mode", ["gtid", "position"])
def test_readers_move_in_outlive_a_switch_and_move_out_without_a_snapshot(world: World, mode: str, tables: str) -> None:
    try:
        toolchains.java_program("debezium", "DebeziumReader")
    except toolchains.UnreachableError as error:
        lacks(f"Debezium cannot be built: {error}")
    journey = Journey(world, has_gtids=mode == "gtid", has_filter=tables == "filtered")
    with ExitStack() as stack:
        for each in (journey.writers, *journey.connectors):
            stack.enter_context(each)
        journey.check_readers(then_stop=True)
        snapshots = [each.count_snapshot_rows() for each in journey.connectors]
        assert all(snapshots)

        journey.move_in()
        journey.check_readers()
        journey.switch_over()
        journey.add_column()
        journey.check_readers(then_stop=True)

        journey.move_out()
        journey.check_readers()
        assert [each.count_snapshot_rows() for each in journey.connectors] == snapshots
