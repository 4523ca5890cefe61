"""Measure how long a restored server takes to apply binary logs up to an end.

    scripts/bench recovery-speed                        64,000 transactions: five minutes
    scripts/bench recovery-speed --transactions 16000   quicker

Two empty servers with durable settings apply the same binary logs: one replicates from a recovery
with parallel workers, the other gets them by `mysqlbinlog | mysql`. Their tables must be equal in
the end.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from kingbus.recover.run.steps import REPLICA_WORKERS_MIN
from scripts.benchmark.runs import say, settle
from scripts.benchmark.tables import aligned
from scripts.benchmark.workloads import SMALL_ROW, make_source, make_tables
from scripts.runner import environment
from tests.support import installations
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer, modern

DURABLE = ("sync_binlog=1", "innodb_flush_log_at_trx_commit=1")
SECONDS_MAX = 3600.0


def by_recovery(server: MySQLServer, node: KingbusNode, last: str) -> float:
    """Seconds from the start of replication until everything is applied."""
    recovery = node.ask("POST", "/recoveries", {"after": last})
    server.change_source(host="127.0.0.1", port=node.listen_port, user=recovery["user"], password=recovery["password"])
    began = time.monotonic()
    server.start_replica()
    server.wait_for_gtids(recovery["end"]["gtid_set"], seconds=SECONDS_MAX)
    return time.monotonic() - began


def by_mysqlbinlog(server: MySQLServer, files: Sequence[Path]) -> float:
    """Seconds that the pipe takes."""
    began = time.monotonic()
    with subprocess.Popen([*installations.tool("mysqlbinlog"), *map(str, files)], stdout=subprocess.PIPE) as reader:
        subprocess.run(
            [
                *installations.tool("mysql"),
                f"--host={server.host}",
                f"--port={server.port}",
                f"--user={ADMIN_USER}",
                "--ssl-mode=DISABLED",
                "--get-server-public-key",
            ],
            stdin=reader.stdout,
            env={**os.environ, "MYSQL_PWD": ADMIN_PASSWORD},
            check=True,
            timeout=SECONDS_MAX,
        )
    return time.monotonic() - began


def measure(transactions: int, workers: int, directory: Path) -> tuple[float, float]:
    """Seconds from the recovery, and by `mysqlbinlog | mysql`."""
    with ExitStack() as stack:
        source = stack.enter_context(make_source(directory / "source"))
        make_tables(source)
        source.execute("CALL bench.fill(%s, %s)", transactions, SMALL_ROW)
        last = source.gtid_executed()
        cluster = stack.enter_context(KingbusCluster(directory / "cluster", count=1))
        cluster.start_receiver(source)
        cluster.start_listeners()
        cluster.wait_for_gtids(last, source, seconds=SECONDS_MAX)
        gtid = f"{source.server_uuid()}:{last.rpartition('-')[2]}"
        files = [source.binlog_path(name) for name in source.binlog_files()]
        source.stop()
        say(f"recovery: {transactions} transactions are in the log")
        extra = (*DURABLE, f"replica_parallel_workers={workers}")
        seconds, checksums = [], []
        for number, way in enumerate(("recovery", "pipe"), 2):
            server = MySQLServer(modern(), directory / way, server_id=number, extra=extra)
            with server:
                settle()
                if way == "recovery":
                    seconds.append(by_recovery(server, cluster.nodes[0], gtid))
                else:
                    seconds.append(by_mysqlbinlog(server, files))
                checksums.append(server.checksums())
            say(f"recovery: {way}: {seconds[-1]:.1f} s")
        assert checksums[0] == checksums[1], "both have the same rows"
        return seconds[0], seconds[1]


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Run it in a directory of its own."""
    parser.add_argument("--transactions", type=int, default=64_000, help="of one row (64000)")
    parser.add_argument(
        "--workers",
        type=int,
        default=REPLICA_WORKERS_MIN,
        help=f"of the restored server ({REPLICA_WORKERS_MIN}, as `kingbus recover run` sets)",
    )
    given = parser.parse_args(words)
    environment.fetch("modern")
    directory = Path(tempfile.mkdtemp(prefix="kingbus-recovery-speed-"))
    try:
        recovery, pipe = measure(given.transactions, given.workers, directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    lines = [
        ["", "s", "transactions/s", "times the pipe"],
        ["recovery", f"{recovery:.1f}", f"{given.transactions / recovery:.0f}"],
        ["mysqlbinlog | mysql", f"{pipe:.1f}", f"{given.transactions / pipe:.0f}"],
    ]
    lines[1].append(f"{pipe / recovery:.1f}")
    lines[2].append("1.0")
    sys.stdout.write("\n".join(aligned(lines)) + "\n")
    return 0
