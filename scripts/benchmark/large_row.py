"""How long a commit of a 16 MB row takes with semi-sync, with and without TLS to the source.

Three nodes acknowledge. A value is the median of nine commits after the first. TLS delivers 16 KiB
at a time, so work that is repeated for each delivery shows here and in no other part.
"""

import contextlib
import shutil
import statistics
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pymysql

from scripts.benchmark import catalogue
from scripts.benchmark.figures import Series
from scripts.benchmark.revisions import Product
from scripts.benchmark.runs import Measured, in_turn, prepare_to_write, say
from scripts.benchmark.throughput import watched
from scripts.benchmark.workloads import make_source, purge_logs
from tests.support.cluster import KingbusCluster
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

SETTINGS = {"segment-size": "64MB", "reserve-data-size": "8GB"}
SEMI_SYNC = (
    "plugin_load_add=semisync_source.so",
    "loose_rpl_semi_sync_source_wait_no_replica=ON",
    "loose_rpl_semi_sync_source_enabled=OFF",
)
"""For a source that can wait for a relay; `wait_for_relay` switches that on."""
_ROW_BYTES = 16_000_000
_COMMITS = 9
"""Of which the median counts."""
_SECONDS_MAX = 10
"""Then the source stops waiting, and that commit is the value: later ones would look fast."""
_MODES = {catalogue.LARGE_ROW_PLAIN: "disabled", catalogue.LARGE_ROW_TLS: "required"}


def measure(products: Sequence[Product], turns: int, directory: Path) -> Measured:
    """Three nodes; the source waits until a majority has the row."""
    measured = Measured(part="large-row", series={product.name: Series() for product in products})
    with make_source(directory / "source", "innodb_redo_log_capacity=2G", *SEMI_SYNC) as source:
        say(f"large-row: {_COMMITS} commits of {_ROW_BYTES} bytes, each way")
        source.execute("CREATE DATABASE bench")
        source.execute("CREATE TABLE bench.large (id INT AUTO_INCREMENT PRIMARY KEY, v LONGBLOB)")
        for turn in range(turns):
            for product in in_turn(products, turn):
                for name in in_turn(list(_MODES), turn):
                    _measure(source, directory / "three", product, measured, name)
            measured.tell(turn)
    return measured


def _measure(source: MySQLServer, directory: Path, product: Product, measured: Measured, name: str) -> None:
    stop_waiting(source)
    purge_logs(source)
    with KingbusCluster(directory, count=3, settings=product.configured(SETTINGS), program=product.program) as cluster:
        cluster.start_receiver(source, semi_sync=True, tls={"mode": _MODES[name]})
        wait_for_relay(source, cluster)
        source.execute("SET GLOBAL rpl_semi_sync_source_timeout = %s", _SECONDS_MAX * 1000)
        seconds = [_commit_seconds(source)]  # usually not counted: memory is new then
        # Three logs; the binary log, redo log and table of the source.
        prepare_to_write(6 * _COMMITS * _ROW_BYTES)
        with watched(cluster) as watch:
            while len(seconds) <= _COMMITS and seconds[-1] < _SECONDS_MAX:
                seconds.append(_commit_seconds(source))
        value = statistics.median(seconds[1:]) if seconds[-1] < _SECONDS_MAX else seconds[-1]
        measured.series[product.name].add(name, value * 1000, watch.usage)
    shutil.rmtree(directory)


def _commit_seconds(source: MySQLServer) -> float:
    began = time.perf_counter()
    insert(source, _ROW_BYTES)
    return time.perf_counter() - began


def wait_for_relay(source: MySQLServer, cluster: KingbusCluster) -> None:
    """From now on a commit returns when the cluster has it, however long that takes."""
    cluster.wait_for_gtids(source.gtid_executed(), source, seconds=300)
    start_waiting(source, explain=cluster.logs)


def semi_sync_status(source: MySQLServer, name: str) -> int:
    """One of the source's counters, such as `clients`."""
    return int(source.execute("SHOW GLOBAL STATUS LIKE %s", f"Rpl_semi_sync_source_{name}")[0][1])


def stop_waiting(source: MySQLServer) -> None:
    """Switch semi-sync off and end all dumps: an idle source is slow to notice who has left."""
    source.execute("SET GLOBAL rpl_semi_sync_source_enabled = OFF")
    for thread, _, _, _, command, *_ in source.execute("SHOW PROCESSLIST"):
        if command.startswith("Binlog Dump"):
            with contextlib.suppress(pymysql.err.MySQLError):  # it has ended meanwhile
                source.execute("KILL %s", thread)
    wait_for(lambda: not semi_sync_status(source, "clients"), what="the source's dumps to end")


def start_waiting(source: MySQLServer, *, explain: Callable[[], object]) -> None:
    """From now on a commit returns when the source's one replica has acknowledged it."""
    wait_for(
        lambda: semi_sync_status(source, "clients") == 1,
        what="the source to have a replica that acknowledges",
        explain=explain,
    )
    source.execute("SET GLOBAL rpl_semi_sync_source_timeout = 600000")
    source.execute("SET GLOBAL rpl_semi_sync_source_enabled = ON")


def insert(source: MySQLServer, size: int) -> None:
    """One transaction with one row of about that size."""
    source.execute("INSERT INTO bench.large (v) VALUES (REPEAT('a', %s))", size)
