"""What reading a log costs if it was stored as it was committed, and as large entries.

At scale 1 the log has 200,000 one-row transactions (`--entries`) in twenty tables. Committing them
one by one would take too long, so the source's file is filled with copies, and a fixture writes the
entries as the receiver would. A second node pulls the finished file. Both are measured once their
background work is done.

Seconds are CPU time of the node, or of the source. The benchmark sends the commands' requests
itself, so their start does not count.

* catch-up: a dump of everything by GTID; filtered: by a user who may read one table
* reconnect: a dump that lacks only the last five transactions
* find: a table that four transactions change, the last GTID, or one CREATE TABLE
* later log of an undo: all after an early DELETE; the plan leaves that out, over the first 10 MB
* export, archiver: the whole file, without compression

The part fails unless both nodes give the same answers, and export and archive equal the source's
file. A row gets no further turn after 3 s. A reader is stopped after `--row-seconds`, the source's
dump after 5 s; the time is then scaled to the whole log, and the report says so.
"""

import filecmp
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import zip_longest
from pathlib import Path

from scripts.benchmark import catalogue, log_readers
from scripts.benchmark.catalogue import AS_COMMITTED, AS_LARGE_ENTRIES, OF_THE_SOURCE, form_name
from scripts.benchmark.committed_logs import (
    BUSY_TABLE,
    QUIET_TABLE,
    SETTLE_SECONDS_MAX,
    Shop,
    StoredShop,
    has_notes,
    is_noted,
    wait_idle,
    wait_noted,
    wait_settled,
)
from scripts.benchmark.figures import MB, Series
from scripts.benchmark.log_readers import SECONDS_MAX, Answer, IsOver, after
from scripts.benchmark.readers import login_of
from scripts.benchmark.revisions import Product
from scripts.benchmark.runs import Measured, say
from scripts.benchmark.watching import Watch, exact_cpu_seconds
from scripts.benchmark.workloads import make_source
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.relayed_files import wait_for_end
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

SETTINGS = {"segment-size": "16MB", "reserve-data-size": "20GB"}
"""Small segments, so that the last one, which stays as it was written, hardly counts."""
_REPEAT_SECONDS = 3.0
"""A row that has taken this long gets no further turn."""
_SOURCE_SECONDS = 5.0
_FIRST_LOOK_SECONDS = 3.0
_USER, _PASSWORD = "one-table", "a-twentieth-of-the-rows"

Reader = Callable[[IsOver], Answer]


def measure(products: Sequence[Product], turns: int, directory: Path, *, entries: int, row_seconds: float) -> Measured:
    """One node."""
    measured = Measured(part=catalogue.COMMITTED_PART, series={product.name: Series() for product in products})
    with make_source(directory / "source") as source:
        stored = StoredShop(source, directory, products, settings=SETTINGS, transactions=entries)
        measured.load = stored.shop.load
        source.restart()  # closes the file, and lets the source serve all of it
        answers: dict[str, Answer] = {}
        for product in products:
            series = measured.series[product.name]
            run = _Run(source, stored.shop, series, answers, turns, row_seconds)
            with KingbusCluster(
                directory / "large", count=1, settings=product.configured(SETTINGS), program=product.program
            ) as cluster:
                cluster.start_receiver(source)
                cluster.start_listeners()
                cluster.wait_for_gtids(source.gtid_executed(), source, seconds=SECONDS_MAX)
                run.read(cluster, AS_LARGE_ENTRIES)
            shutil.rmtree(directory / "large")
            with stored.run_by(product) as cluster, Watch([cluster.nodes[0].pid]) as watch:
                run.settle(cluster.nodes[0])
                run.read_source()
                run.read(cluster, AS_COMMITTED)
            series.add(catalogue.LEADER_MEMORY, watch.usage.anonymous_bytes / MB, watch.usage)
    return measured


@dataclass(frozen=True, slots=True)
class _Run:
    """One product. `answers` has the first of each row, which all later ones must agree with."""

    source: MySQLServer
    shop: Shop
    series: Series
    answers: dict[str, Answer]
    turns: int
    row_seconds: float

    def settle(self, node: KingbusNode) -> None:
        """The work in the background after a start with this log."""
        began = exact_cpu_seconds(node.pid)

        def record(name: str) -> None:
            each = (exact_cpu_seconds(node.pid) - began) / self.shop.load.transactions * 1e6
            self.series.add(name, each)
            say(f"{name}: {each:.1f} µs")

        if has_notes(node):
            # The gauge is 0 until the node has first looked at its log.
            has_looked = after(_FIRST_LOOK_SECONDS)
            wait_for(lambda: not is_noted(node) or has_looked(), what="the gauge", every=0.2)
            wait_noted([node])
            record(catalogue.NOTES_CPU)
        wait_settled([node])
        record(catalogue.SETTLING_CPU)

    def read_source(self) -> None:
        """The references."""
        login = login_of(self.source)
        readers: dict[str, Reader] = {
            catalogue.CATCHES_UP: partial(log_readers.catch_up, login),
            catalogue.CATCHES_UP_TLS: partial(log_readers.catch_up, login, tls=True),
            catalogue.RECONNECTS: lambda _: log_readers.reconnect(login, self.shop),
        }
        for what, reader in readers.items():
            self._row(what, OF_THE_SOURCE, self.source.pid, reader, _SOURCE_SECONDS)

    def read(self, cluster: KingbusCluster, form: str) -> None:
        """All rows of one form."""
        (node,) = cluster
        wait_for_end(cluster, self.source)
        _create_user(node)
        wait_settled([node])
        for what, size in (
            (catalogue.LOG_ON_DISK, node.metric("kingbus_storage_bytes")),
            (catalogue.INDEX_ON_DISK, _bytes_in(node.data_dir / "state")),
        ):
            self.series.add(form_name(what, form), 100 * size / self.shop.load.binlog_bytes)
        first = f"{self.shop.uuid}:1"
        log_readers.find(node, after(SECONDS_MAX), gtid=first, limit=1)  # builds the route
        for what, reader in _readers(node, self.shop).items():
            wait_idle([node])
            self._row(what, form, node.pid, reader, self.row_seconds)
        archive = node.directory / "archive"
        node.stop()
        node.configure(archive={"to": str(archive)})
        node.start()
        wait_idle([node])
        archive.mkdir()  # only now, so that the archiver does not work during the start
        reader = partial(_archived, node, self.shop, archive)
        self._turn(catalogue.ARCHIVER, form, node.pid, reader, self.row_seconds)
        node.kill9()
        shutil.rmtree(archive)

    def _row(self, what: str, form: str, pid: int, reader: Reader, seconds: float) -> None:
        is_enough = after(_REPEAT_SECONDS)
        for _ in range(self.turns):
            self._turn(what, form, pid, reader, seconds)
            if is_enough():
                break

    def _turn(self, what: str, form: str, pid: int, reader: Reader, seconds: float) -> None:
        """Record the CPU time for the whole log, by the part that was read."""
        name, began = form_name(what, form), exact_cpu_seconds(pid)
        answer = reader(after(seconds if what in self.answers else SECONDS_MAX))
        used = exact_cpu_seconds(pid) - began
        whole = self.answers.setdefault(what, answer)
        if not answer.agrees_with(whole):
            pairs = zip_longest(answer.parts, whole.parts)
            own, other = next(pair for pair in pairs if pair[0] != pair[1])
            raise AssertionError(f"{name} has {own!r:.300} instead of {other!r:.300}")
        share = 1.0 if answer.is_whole else answer.amount / whole.amount
        if what == catalogue.PLAN_WITHOUT:
            share = log_readers.planned_share(self.shop)
        if share < 1:
            why = "" if answer.is_whole else f", stopped after {seconds:g} s"
            self.series.remarks[name] = f"from the first {share:.1%} of the log{why}"
        self.series.add(name, used / share)
        say(f"{name}: {self.shop.load.binlog_bytes * share / used / MB:.1f} MB per CPU second")


def _readers(node: KingbusNode, shop: Shop) -> dict[str, Reader]:
    login, find = login_of(node), partial(log_readers.find, node)
    return {
        catalogue.CATCHES_UP: partial(log_readers.catch_up, login),
        catalogue.CATCHES_UP_TLS: partial(log_readers.catch_up, login, tls=True),
        catalogue.CATCHES_UP_FILTERED: partial(log_readers.catch_up, (login[0], _USER, _PASSWORD)),
        catalogue.RECONNECTS: lambda _: log_readers.reconnect(login, shop),
        catalogue.FIND_TABLE: partial(find, table=QUIET_TABLE),
        catalogue.FIND_GTID: partial(find, gtid=f"{shop.uuid}:{shop.last}"),
        catalogue.FIND_STATEMENT: partial(find, statement="shop.drafts"),
        catalogue.LATER_LOG: partial(log_readers.later_log, node, shop),
        catalogue.PLAN_WITHOUT: lambda _: log_readers.plan_without(node, shop),
        catalogue.EXPORT: partial(log_readers.export, node, shop),
    }


def _create_user(node: KingbusNode) -> None:
    secret = node.directory / "password"
    secret.write_text(_PASSWORD)
    options = "--role", "replication", "--tables", BUSY_TABLE, "--password-file", str(secret)
    done = node.command("user", "create", _USER, *options)
    assert done.returncode == 0, done.stderr


def _bytes_in(directory: Path) -> int:
    total = 0
    for file in directory.rglob("*"):
        with suppress(FileNotFoundError):  # renamed or removed meanwhile
            total += file.stat().st_size if file.is_file() else 0
    return total


def _archived(node: KingbusNode, shop: Shop, archive: Path, is_over: IsOver) -> Answer:
    """Wait for the archiver; its copy must be the source's file."""
    size = shop.file.stat().st_size

    def has_ended() -> bool:
        amount = _bytes_in(archive)  # asking the node would cost it CPU time
        return bool(node.get("/archive")["files"]) if amount >= size else amount > MB and is_over()

    wait_for(has_ended, what="the archiver", seconds=SETTLE_SECONDS_MAX, explain=node.output)
    if not node.get("/archive")["files"]:
        return Answer(parts=[], amount=_bytes_in(archive), is_whole=False)
    copy = archive / "files" / shop.file.name
    assert filecmp.cmp(copy, shop.file, shallow=False), "the archive differs from the source's file"
    return Answer(parts=[], amount=size)
