"""How long a semi-sync commit takes if three nodes acknowledge it, and if a MySQL replica does."""

import selectors
import shutil
import socket
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from scripts.benchmark import catalogue
from scripts.benchmark.figures import Series
from scripts.benchmark.large_row import (
    SEMI_SYNC,
    semi_sync_status,
    start_waiting,
    stop_waiting,
    wait_for_relay,
)
from scripts.benchmark.revisions import Product
from scripts.benchmark.runs import Measured, in_turn, prepare_to_write, say
from scripts.benchmark.throughput import watched
from scripts.benchmark.workloads import SMALL_ROW, make_source, make_tables, purge_logs
from tests.support.cluster import KingbusCluster
from tests.support.servers import MySQLServer, modern

SETTINGS = {"segment-size": "64MB", "reserve-data-size": "8GB"}
_REPLICA = (
    "plugin_load_add=semisync_replica.so",
    "loose_rpl_semi_sync_replica_enabled=ON",
    # MySQL's defaults, which the servers of the tests do not have.
    "sync_binlog=1",
    "innodb_flush_log_at_trx_commit=1",
    "replica_parallel_workers=4",
)
_WARM_UP_SECONDS = 0.3
_SECONDS = 1.0
"""For each number of clients: hundreds of commits with one, thousands with many."""
_REPLY_SECONDS_MAX = 60.0
_QUERY = b"\x03INSERT INTO bench.rows_of_it (v) VALUES (REPEAT('a', %d))" % SMALL_ROW
_PACKET = len(_QUERY).to_bytes(4, "little") + _QUERY


def measure(products: Sequence[Product], turns: int, directory: Path) -> Measured:
    """One source, which waits for the replica and then for each product's cluster."""
    measured = Measured(part="semi-sync", series={product.name: Series() for product in products})
    connections = f"max_connections={2 * max(catalogue.CLIENTS)}"
    with (
        make_source(directory / "source", *SEMI_SYNC, connections) as source,
        MySQLServer(modern(), directory / "replica", server_id=2, extra=_REPLICA) as replica,
    ):
        say(f"semi-sync: up to {max(catalogue.CLIENTS)} clients")
        make_tables(source)
        make_tables(replica)
        for turn in range(turns):
            _by_replica(source, replica, measured)
            for product in in_turn(products, turn):
                _by_relay(source, directory / "three", product, measured.series[product.name])
            measured.tell(turn)
    return measured


def _by_replica(source: MySQLServer, replica: MySQLServer, measured: Measured) -> None:
    # It skips what was written without it: no row depends on another.
    replica.execute("RESET REPLICA ALL")
    replica.execute("RESET BINARY LOGS AND GTIDS")
    replica.execute("SET GLOBAL gtid_purged = %s", source.gtid_executed())
    replica.change_source(host=source.host, port=source.port, tls=True)
    replica.start_replica()
    start_waiting(source, explain=replica.replica_errors)
    prepare_to_write(0)
    for clients in catalogue.CLIENTS:
        milliseconds = _commit_milliseconds(source, clients)
        for series in measured.series.values():
            series.add(catalogue.commit_name(clients, catalogue.BY_REPLICA), milliseconds)
    assert not replica.replica_errors(), replica.replica_errors()
    replica.stop_replica()
    stop_waiting(source)


def _by_relay(source: MySQLServer, directory: Path, product: Product, series: Series) -> None:
    purge_logs(source)
    with KingbusCluster(
        directory, count=3, settings=product.configured(SETTINGS), program=product.program
    ) as cluster:
        cluster.start_receiver(source, semi_sync=True, tls={"mode": "required"})
        wait_for_relay(source, cluster)
        prepare_to_write(0)
        for clients in catalogue.CLIENTS:
            with watched(cluster) as watch:
                milliseconds = _commit_milliseconds(source, clients)
            name = catalogue.commit_name(clients, catalogue.BY_RELAY)
            series.add(name, milliseconds, watch.usage)
    stop_waiting(source)
    shutil.rmtree(directory)


def _commit_milliseconds(source: MySQLServer, clients: int) -> float:
    """The median. Fails if the source did not wait, because that would look fast."""
    with ExitStack() as stack:
        connections: list[Any] = [
            stack.enter_context(closing(source.connect())) for _ in range(clients)
        ]
        sockets = [connection._sock for connection in connections]  # noqa: SLF001
        _commit(sockets, _WARM_UP_SECONDS)
        yes, no = semi_sync_status(source, "yes_tx"), semi_sync_status(source, "no_tx")
        times = _commit(sockets, _SECONDS)
    if semi_sync_status(source, "yes_tx") == yes or semi_sync_status(source, "no_tx") != no:
        raise AssertionError("the source did not wait for acknowledgements")
    return statistics.median(times) * 1000


def _commit(sockets: Sequence[socket.socket], seconds: float) -> list[float]:
    """Each client commits one row after another for so long; the seconds of each commit.

    One loop over bare sockets: threads with a driver would mostly wait for the interpreter lock.
    """
    times: list[float] = []
    sent: dict[socket.socket, float] = {}

    def send(client: socket.socket) -> None:
        sent[client] = time.perf_counter()
        client.sendall(_PACKET)

    end = time.perf_counter() + seconds
    with selectors.DefaultSelector() as selector:
        for client in sockets:
            selector.register(client, selectors.EVENT_READ, client)
            send(client)
        while sent:
            ready = selector.select(_REPLY_SECONDS_MAX)
            assert ready, "a commit was not acknowledged"
            now = time.perf_counter()
            for key, _ in ready:
                reply = key.data.recv(4096)
                assert reply[3:5] == b"\x01\0", f"not an OK packet: {reply!r}"
                times.append(now - sent.pop(key.data))
                if now < end:
                    send(key.data)
    return times
