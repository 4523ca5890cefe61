"""A shop's binary log, and nodes that hold it as it was committed: one entry a transaction."""

import math
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from operator import sub
from pathlib import Path

from scripts.benchmark.figures import Load, number_of
from scripts.benchmark.revisions import Product
from scripts.benchmark.runs import say
from scripts.benchmark.watching import cpu_seconds
from scripts.benchmark.workloads import make_tables
from tests.support import repeated_binlog
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.committed_log import halt, store_as_committed
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

QUIET_TABLE, BUSY_TABLE = "shop.prices", "shop.t0"
TRANSACTION_BYTES = 468
"""On average."""
FILE_BYTES_MAX = 1_030_000_000
"""The source begins a new file at 1 GiB."""
SETTLE_SECONDS_MAX = 1800.0
_TABLES = 20
_ROUND = 100
"""The pattern of transactions repeats after so many."""
_SAMPLE_BYTES = 2 << 20
"""Written by the source itself before copies follow: more than a compressor looks back."""
_UNNOTED, _UNNOTED_BYTES_MAX = "kingbus_unnoted_bytes", 3 << 20
_IDLE_SHARE = 0.08
"""Of a core."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shop:
    """What is in the source's file. The mistake is a DELETE in the quiet table."""

    file: Path
    load: Load
    uuid: str
    mistake: int
    mistake_position: int
    last: int

    def through(self, number: int) -> str:
        """The set of all GTIDs up to this one."""
        return f"{self.uuid}:1-{number}"


class StoredShop:
    """A stopped cluster with a shop's log, which each product gets in the same state."""

    def __init__(
        self,
        source: MySQLServer,
        directory: Path,
        products: Sequence[Product],
        *,
        settings: Mapping[str, object],
        transactions: int,
    ) -> None:
        """The last product creates the cluster: the first one can open an older commit's."""
        self._settings, self._products = settings, products
        self._kept = directory / "kept"
        self._cluster = KingbusCluster(directory, count=1, settings=settings, program=products[-1].program)
        _make_schema(source)
        with self._cluster as cluster:
            cluster.start_receiver(source)
            cluster.start_listeners()
            cluster.wait_for_gtids(source.gtid_executed(), source)
            wait_idle(cluster.nodes)
            halt(cluster)
        self.shop = _write(source, transactions)
        size = self.shop.load.binlog_bytes / 1e6
        say(f"storing {self.shop.load.transactions} transactions, {size:.0f} MB")
        store_as_committed(cluster, source)
        self._kept.mkdir()
        for node in cluster:
            node.data_dir.rename(self._kept / node.name)

    @contextmanager
    def run_by(self, product: Product) -> Iterator[KingbusCluster]:
        """The running cluster. Once for each product, in their order."""
        take = shutil.move if product is self._products[-1] else shutil.copytree
        for node in self._cluster:
            take(self._kept / node.name, node.data_dir)
            node.use(product.program)
            node.configure(**product.configured(self._settings))
        with self._cluster as cluster:
            yield cluster
        for node in cluster:
            node.configure(**dict.fromkeys(product.settings), archive=None)
            shutil.rmtree(node.data_dir)


def _make_schema(source: MySQLServer) -> None:
    run = source.execute
    make_tables(source)
    repeated_binlog.prepare(source)
    run("CREATE DATABASE shop")
    for name in (QUIET_TABLE, *(f"shop.t{number}" for number in range(_TABLES))):
        run(f"CREATE TABLE {name} (id INT AUTO_INCREMENT PRIMARY KEY, n INT, v VARCHAR(200))")
        run(f"INSERT INTO {name} (n, v) VALUES " + ",".join(["(0, SHA2(RAND(), 512))"] * 200))
    body = "".join(f"{_transaction(place)};" for place in range(_ROUND))
    run(f"CREATE PROCEDURE shop.work(k INT) WHILE k > 0 DO {body} SET k = k - 1; END WHILE")


def _transaction(place: int) -> str:
    """Two inserts for each update."""
    table = f"shop.t{place % _TABLES}"
    insert = f"INSERT INTO {table} (n, v) VALUES (k, SHA2(RAND(), 512))"
    return insert if place % 3 else f"UPDATE {table} SET n = n + 1 WHERE id = 11 + k MOD 150"


def _write(source: MySQLServer, transactions: int) -> Shop:
    """The mistake, and then three stretches of work, each ending with the quiet table."""
    name, position = source.binlog_position()
    source.execute(f"DELETE FROM {QUIET_TABLE} WHERE id <= 10")
    mistake = number_of(source.gtid_executed())
    source.execute("CREATE TABLE shop.drafts (id INT)")
    rounds = max(1, round(transactions / 3 / _ROUND))
    sample = min(rounds, _SAMPLE_BYTES // (_ROUND * TRANSACTION_BYTES))
    copies, rest = divmod(rounds - sample, sample)
    for _ in range(3):
        _, start = source.binlog_position()
        source.execute("CALL shop.work(%s)", sample)
        if copies:
            repeated_binlog.repeat(source, start, copies)
        source.execute("CALL shop.work(%s)", rest)
        source.execute(f"UPDATE {QUIET_TABLE} SET n = n + 1 WHERE id = 50")
    last = number_of(source.gtid_executed())
    return Shop(
        file=source.binlog_path(name),
        load=Load(transactions=last - mistake + 1, binlog_bytes=source.binlog_position()[1]),
        uuid=source.server_uuid(),
        mistake=mistake,
        mistake_position=position,
        last=last,
    )


def has_notes(node: KingbusNode) -> bool:
    """Whether its revision makes any."""
    return _UNNOTED in node.metrics()


def is_noted(node: KingbusNode) -> bool:
    """Whether it lacks no notes but those of the newest entries."""
    return node.metric(_UNNOTED) < _UNNOTED_BYTES_MAX


def wait_noted(nodes: Sequence[KingbusNode]) -> None:
    """Wait until the nodes have the notes of their log, if they make any."""
    wait_for(
        lambda: all(map(is_noted, nodes)),
        what="the notes to be made",
        seconds=SETTLE_SECONDS_MAX,
        every=0.5,
        explain=lambda: [node.metric(_UNNOTED) for node in nodes],
    )


def wait_idle(nodes: Sequence[KingbusNode], *, period: float = 0.3) -> None:
    """Wait until each node has used next to no CPU for a period."""
    used = [-math.inf] * len(nodes)

    def is_idle() -> bool:
        nonlocal used
        before, used = used, [cpu_seconds([node.pid]) for node in nodes]
        return bool(max(map(sub, used, before, strict=False)) < _IDLE_SHARE * period)

    wait_for(is_idle, what="the nodes to be idle", seconds=SETTLE_SECONDS_MAX, every=period)


def wait_settled(nodes: Sequence[KingbusNode]) -> None:
    """Wait for the end of all work in the background, which may pause between its steps."""
    sizes: list[float] = []
    while sizes != (sizes := [node.metric("kingbus_storage_bytes") for node in nodes]):
        wait_noted(nodes)
        wait_idle(nodes, period=3.0)
    wait_noted(nodes)
