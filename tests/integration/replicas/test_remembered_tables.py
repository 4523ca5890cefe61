"""Libraries deliver the right rows when the source gives its table numbers anew, or changes `binlog_checksum`."""

import json
import re
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from typing import Any

import pymysql
import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from tests.drills.clients import toolchains
from tests.support import servers
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode
from tests.support.installations import MARIADB, Installation
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.filterwarnings("ignore:'db' is deprecated")]

DATABASES = ("north", "south")
INSERTS = 60
"""Enough for the table numbers of two runs to overlap, whatever else the server opens."""
Rows = list[tuple[str, int]]


@dataclass
class Site:
    """A source with `orders` in two databases, and a node whose readers all begin at `offset` or `gtids`."""

    world: World
    stack: ExitStack
    source: MySQLServer
    node: KingbusNode
    is_mariadb: bool
    offset: tuple[str, int]
    gtids: str
    written: Rows = field(default_factory=list)
    readers: list[tuple[Callable[[], Rows], tuple[str, ...]]] = field(default_factory=list)

    def write(self, *databases: str) -> set[int]:
        """Insert into the tables, each time under a new table number. Return the numbers in the current file."""
        for database in databases:
            self.source.execute(f"FLUSH LOCAL TABLES {database}.orders")
            self.written.append((database, len(self.written) + 1))
            self.source.execute(f"INSERT INTO {database}.orders VALUES ({len(self.written)})")
        events = self.source.execute(f"SHOW BINLOG EVENTS IN '{self.source.binlog_files()[-1]}'")
        return set(map(int, re.findall(r"table_id: (\d+)", str(events))))

    def wait_for_readers(self) -> None:
        for number, (read, databases) in enumerate(self.readers):
            wanted = [row for row in self.written if row[0] in databases]
            wait_for(lambda read=read, wanted=wanted: read() == wanted, what=f"{wanted} at {number}", explain=read)

    def python(self, user: str, *, by_gtid: bool = False, node: KingbusNode | None = None) -> None:
        """Attach a reader of `north` that stays connected, or reconnects as the library does by itself."""
        node = node or self.node
        login = {"host": node.host, "port": node.listen_port, "user": user, "password": LISTENER_PASSWORD}
        start: dict[str, Any] = {"log_file": self.offset[0], "log_pos": self.offset[1], "resume_stream": True}
        if by_gtid:
            start = {"auto_position": self.gtids, "is_mariadb": self.is_mariadb}
        stream = BinLogStreamReader(
            {**login, "ssl_disabled": True},
            100 + len(self.readers),
            blocking=True,
            only_events=[WriteRowsEvent],
            only_schemas=["north"],
            **start,
        )
        rows: Rows = []

        def read() -> None:
            with suppress(pymysql.MySQLError), closing(stream):
                for event in stream:
                    rows.extend((event.schema, *row["values"].values()) for row in event.rows)

        threading.Thread(target=read, daemon=True).start()
        self.readers.append((rows.copy, ("north",)))

    def zongji(self, user: str, *, by_gtid: bool = False) -> None:
        """Attach a reader of all tables. It exits when its queries fail, and is started again at its last commit."""
        try:
            program = toolchains.node_reader()
        except toolchains.UnreachableError as error:
            pytest.skip(str(error))
        options = {"host": self.node.host, "port": self.node.listen_port, "user": user, "password": LISTENER_PASSWORD}
        options |= {"mode": "gtid" if by_gtid else "position", "gtids": self.gtids}
        options |= {"file": self.offset[0], "position": self.offset[1], "server-id": 100 + len(self.readers)}
        path = self.world.directory / f"zongji-{len(self.readers)}"
        output = path.with_suffix(".out")

        def start() -> subprocess.Popen[bytes]:
            path.write_text("".join(f"{name}={value}\n" for name, value in options.items()))
            with output.open("a") as out:
                started = self.stack.enter_context(subprocess.Popen([*program, str(path)], stdout=out))
            self.stack.callback(started.kill)
            return started

        process = start()

        def read() -> Rows:
            nonlocal process
            has_exited = process.poll() is not None
            lines = [json.loads(line) for line in output.read_text().split("\n")[:-1]]
            if has_exited:
                for end in [each for each in lines if each["kind"] == "end"][-1:]:
                    options.update(mode="position", file=end["file"], position=end["position"])
                process = start()
            return [(each["table"].split(".")[0], each["values"]["id"]) for each in lines if each["kind"] == "row"]

        self.readers.append((read, DATABASES))


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as entered:
        yield entered


def begin(world: World, stack: ExitStack, installation: Installation, *extra: str) -> Site:
    """Start a site whose users `plain` and `filtered` may query the source, which logs no names of columns."""
    is_mariadb = installation.name == MARIADB
    source = world.server(installation, "source", server_id=1, extra=["binlog_row_metadata=MINIMAL", *extra])
    for database in DATABASES:
        source.execute(f"CREATE DATABASE {database}")
        # A row is shorter than a checksum, so a reader loses it if it wrongly cuts one off.
        source.execute(f"CREATE TABLE {database}.orders (id SMALLINT PRIMARY KEY)")
    source.execute(f"CREATE USER queries IDENTIFIED BY '{LISTENER_PASSWORD}'")
    source.execute("GRANT SELECT, REPLICATION CLIENT ON *.* TO queries")
    source.restart()
    (world.directory / "archive").mkdir()
    cluster = world.cluster(count=1, archive={"to": str(world.directory / "archive")})
    cluster.start_receiver(source)
    cluster.start_listeners()
    node, secret = cluster.leader(), world.directory / "password"
    secret.write_text(LISTENER_PASSWORD)
    options = "--role", "replication", "--password-file", str(secret), "--queries-as", "queries"
    for user, *tables in (("plain",), ("filtered", "--tables", "north.*,south.*")):
        done = node.command("user", "create", user, *options, "--queries-password-file", str(secret), *tables)
        assert done.returncode == 0, done.stderr
    return Site(world, stack, source, node, is_mariadb, source.binlog_position(), source.gtid_executed())


def attach_all(site: Site, attach: Callable[..., None]) -> None:
    for user in ("plain", "filtered"):
        for by_gtid in (False, True):
            attach(site, user, by_gtid=by_gtid)


def purge_to_archive(node: KingbusNode) -> None:
    def is_purged() -> bool:
        files = node.get("/binlog/files")
        if all(file["archived"] for file in files[:-1]):
            node.command("binlog", "purge", "--to", files[-1]["name"])
        return len(files) == 1

    wait_for(is_purged, what="the purge")


READERS = pytest.mark.parametrize(
    ("attach", "flavor"),
    [
        pytest.param(Site.python, "mysql", id="python-mysql"),
        pytest.param(Site.python, "mariadb", id="python-mariadb", marks=pytest.mark.thorough),
        pytest.param(Site.zongji, "mysql", id="zongji-mysql", marks=pytest.mark.thorough),
        pytest.param(Site.zongji, "mariadb", id="zongji-mariadb", marks=pytest.mark.thorough),
    ],
)


@READERS
def test_rows_keep_their_tables_through_restarts_of_the_source(
    world: World, stack: ExitStack, modern: Installation, attach: Callable[..., None], flavor: str
) -> None:
    """Some readers are connected at the shutdown and at the crash, and others read across both from the archive."""
    site = begin(world, stack, modern if flavor == "mysql" else servers.mariadb())
    attach_all(site, attach)
    before = site.write(*["north"] * INSERTS)
    site.wait_for_readers()

    site.source.restart()
    assert before & site.write(*["south"] * INSERTS, "north")
    site.wait_for_readers()
    site.source.kill9()
    site.source.start()
    assert before & site.write(*DATABASES * INSERTS)
    site.wait_for_readers()

    purge_to_archive(site.node)
    attach_all(site, attach)
    site.wait_for_readers()


@READERS
def test_readers_go_on_through_files_without_checksums(
    world: World, stack: ExitStack, modern: Installation, attach: Callable[..., None], flavor: str
) -> None:
    """Readers that come later begin in a file with checksums, which only the archive has."""
    site = begin(world, stack, modern if flavor == "mysql" else servers.mariadb())
    attach_all(site, attach)
    site.write(*DATABASES)
    site.wait_for_readers()

    site.source.execute("SET GLOBAL binlog_checksum = NONE")
    site.write(*DATABASES)
    site.wait_for_readers()
    purge_to_archive(site.node)
    attach_all(site, attach)
    site.wait_for_readers()

    site.source.execute("SET GLOBAL binlog_checksum = CRC32")
    site.write(*DATABASES)
    site.wait_for_readers()


@pytest.mark.thorough
def test_python_library_goes_on_when_checksums_begin(world: World, stack: ExitStack, modern: Installation) -> None:
    site = begin(world, stack, modern, "binlog_checksum=NONE")
    site.python("plain")
    site.write(*DATABASES)
    site.wait_for_readers()

    site.source.execute("SET GLOBAL binlog_checksum = CRC32")
    site.write(*DATABASES)
    site.wait_for_readers()
    site.python("plain")
    site.wait_for_readers()


@pytest.mark.thorough
def test_rows_keep_their_tables_behind_a_relay_of_a_relay(world: World, stack: ExitStack, modern: Installation) -> None:
    site = begin(world, stack, modern)
    second = world.cluster(count=1, directory="second")
    login = {"mysql_user": LISTENER_USER, "mysql_password": LISTENER_PASSWORD}
    second.leader().ask("PUT", "/binlog/syncer/start", {"mysql_addr": site.node.listen_address, **login})
    second.start_listeners()
    second.wait_for_gtids(site.gtids, site.source)
    site.python(LISTENER_USER, node=second.leader())
    before = site.write(*["north"] * INSERTS)
    site.wait_for_readers()

    site.source.set_extra(["binlog_checksum=NONE"])
    site.source.restart()
    assert before & site.write(*["south"] * INSERTS, "north")
    site.wait_for_readers()
