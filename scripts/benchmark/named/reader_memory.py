"""Measure a node's memory while many readers meet one large transaction. Exits 1 if a target is missed.

    scripts/bench reader-memory                         all rows: about a quarter of an hour
    scripts/bench reader-memory --only compressed       the two rows that have the target for growth
    scripts/bench reader-memory --megabytes 20 --readers 24

The transaction writes random bytes, nine tenths to one table and a tenth to another. Of every 12 readers, one stalls
although it should get all of it, one gets the tenth, and the others have three filters that exclude it; every 60th gets
all. In a row with `plain`, those who should get all have no filter. The node is restarted for each row, and its peak
is the kernel's count of resident memory (VmHWM). A row ends when all readers that read have the next transaction.

Targets: with --readers the node stays below 600 MB, and with ten times as many it grows by at most 1 MB for each.
"""

import argparse
import contextlib
import re
import resource
import selectors
import socket
import ssl
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from scripts.benchmark.runs import say
from scripts.benchmark.tables import aligned
from scripts.benchmark.workloads import make_source
from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.raw_reader import open_dump
from tests.support.servers import MySQLServer

PEAK_MB_MAX, GROWTH_MB_MAX = 600, 1.0
PASSWORD = "one-of-many-readers"
TABLES_BY_USER = {
    "all": "bench.*",
    "tenth": "bench.tenth,bench.marks",
    **{f"none{number}": f"bench.marks,tenant{number}.*" for number in range(3)},
    "plain": "",
}
_SECONDS_MAX = 1800


@dataclass(frozen=True, slots=True, kw_only=True)
class Scene:
    """A transaction, and how its readers meet it."""

    name: str
    is_compressed: bool = False
    row_bytes: int = 1000
    is_live: bool = True
    tls: bool = False
    widest_user: str = "all"


COMPRESSED = Scene(name="compressed", is_compressed=True)
SCENES = (
    COMPRESSED,
    Scene(name="compressed-behind-tls", is_compressed=True, is_live=False, tls=True),
    Scene(name="compressed-large-rows", is_compressed=True, row_bytes=10_000_000),
    Scene(name="large-rows-plain-tls", row_bytes=10_000_000, tls=True, widest_user="plain"),
    Scene(name="small-rows-behind", is_live=False),
)


@contextlib.contextmanager
def site(directory: Path) -> Iterator[tuple[MySQLServer, KingbusCluster]]:
    """Start a source, and a node that has the readers' users."""
    with make_source(directory / "source") as source, KingbusCluster(directory / "cluster", count=1) as cluster:
        source.execute("CREATE DATABASE bench")
        for table in ("most", "tenth", "marks"):
            source.execute(f"CREATE TABLE bench.{table} (id INT AUTO_INCREMENT PRIMARY KEY, v LONGBLOB)")
        cluster.start_receiver(source)
        cluster.start_listeners()
        secret = directory / "password"
        secret.write_text(PASSWORD)
        for user, tables in TABLES_BY_USER.items():
            options = ("--role", "replication", "--password-file", str(secret), *(("--tables", tables) * bool(tables)))
            cluster.nodes[0].command("user", "create", user, *options).check_returncode()
        yield source, cluster


def measure(source: MySQLServer, cluster: KingbusCluster, scene: Scene, readers: int, size: int) -> tuple[float, float]:
    """Return the node's peak in MB before the readers meet a transaction of `size` bytes, and afterwards."""
    node, before, mark = cluster.nodes[0], source.gtid_executed(), uuid.uuid4().hex
    if not scene.is_live:
        _write(source, scene, size, mark)
    cluster.wait_for_gtids(source.gtid_executed(), source, seconds=_SECONDS_MAX)
    node.stop()
    node.start()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as writer:
        idle, reading = _peak_mb(node), []
        for number in range(readers):
            user = _user_of_reader(number, scene)
            dump = open_dump(
                port=node.listen_port,
                user=user,
                password=PASSWORD,
                gtid_set=before,
                heartbeat_seconds=30,
                tls=scene.tls,
            )
            stack.enter_context(dump)
            if number % 12:
                reading.append(dump)
        written = writer.submit(_write, source, scene, size, mark) if scene.is_live else None
        received = _read_until(reading, mark.encode())
        if written is not None:
            written.result()
        assert max(received) > size > min(received), "a reader has got the transaction, and another has not"
        return idle, _peak_mb(node)


def _user_of_reader(number: int, scene: Scene) -> str:
    if not number % 12 or number % 60 == 2:
        return scene.widest_user
    return "tenth" if number % 12 == 1 else f"none{number % 3}"


def _write(source: MySQLServer, scene: Scene, size: int, mark: str) -> None:
    source.execute("TRUNCATE bench.most")
    source.execute("SET SESSION binlog_transaction_compression = %s", scene.is_compressed)
    source.execute("SET SESSION cte_max_recursion_depth = 1e8 DIV 1, group_concat_max_len = 1e9 DIV 1")
    # RANDOM_BYTES returns at most 1,024 bytes.
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %s)"
    value = "RANDOM_BYTES(1000)" if scene.row_bytes == 1000 else "GROUP_CONCAT(RANDOM_BYTES(1000) SEPARATOR '')"
    each, tenth = scene.row_bytes // 1000, max(size // 10 // scene.row_bytes, 1)
    source.execute("BEGIN")
    for table, rows in (("most", size // scene.row_bytes - tenth), ("tenth", tenth)):
        for _ in range(1 if each == 1 else rows):
            insert = f"INSERT INTO bench.{table} (v) {numbers} SELECT {value} FROM n"
            source.execute(insert, rows if each == 1 else each)
    source.execute("COMMIT")
    source.execute("SET SESSION binlog_transaction_compression = OFF")
    source.execute("INSERT INTO bench.marks (v) VALUES (%s)", mark)


def _read_until(dumps: Sequence[socket.socket], mark: bytes) -> list[int]:
    """Read all dumps until each has sent `mark`. Return how many bytes each has sent."""
    tails, received = dict.fromkeys(dumps, b""), dict.fromkeys(dumps, 0)
    deadline = time.monotonic() + _SECONDS_MAX
    with selectors.DefaultSelector() as selector:
        for dump in dumps:
            dump.setblocking(False)
            selector.register(dump, selectors.EVENT_READ, dump)
        while selector.get_map():
            assert time.monotonic() < deadline, f"{len(selector.get_map())} readers lack the next transaction"
            for key, _ in selector.select(1):
                with contextlib.suppress(BlockingIOError, ssl.SSLWantReadError):
                    data = key.data.recv(1 << 20)
                    assert data, f"a dump has ended with {tails[key.data]!r}"
                    received[key.data] += len(data)
                    tails[key.data] = (tails[key.data] + data[-4096:])[-4096:]
                    if mark in tails[key.data]:
                        selector.unregister(key.data)
    return list(received.values())


def _peak_mb(node: KingbusNode) -> float:
    (peak,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())
    return int(peak) * 1024 / 1e6


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Measure each scene, and the compressed one again with ten times the readers."""
    parser.add_argument("--megabytes", type=int, default=200, help="of the transaction (200)")
    parser.add_argument("--readers", type=int, default=120, help="of the node (120)")
    parser.add_argument("--only", action="append", choices=[each.name for each in SCENES], help="these rows")
    given = parser.parse_args(words)
    environment.fetch("modern")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    lines, misses = [["", "readers", "idle MB", "peak MB", "target"]], 0
    with tempfile.TemporaryDirectory(prefix="kingbus-reader-memory-") as directory, site(Path(directory)) as servers:
        for scene in (each for each in SCENES if each.name in (given.only or [each.name])):
            limit: float = PEAK_MB_MAX
            for readers in (given.readers, 10 * given.readers)[: 2 if scene is COMPRESSED else 1]:
                idle, peak = measure(*servers, scene, readers, given.megabytes * 10**6)
                verdict = f"≤ {limit:.0f}: {'met' if peak <= limit else 'MISSED'}"
                lines.append([scene.name, str(readers), f"{idle:.0f}", f"{peak:.0f}", verdict])
                say(" ".join(lines[-1]))
                misses += peak > limit
                limit = peak + 9 * readers * GROWTH_MB_MAX
    sys.stdout.write("\n".join(aligned(lines)) + "\n")
    return conclude(len(lines) - 1, "row", misses)
