"""Delete every data directory of a cluster under load, and go on from its archive; 10 times.

    scripts/drill lost-cluster
    scripts/drill lost-cluster --times 2 --open-every 5
    scripts/drill lost-cluster --store azure --encrypt

Three nodes with an archive are under load and feed two real replicas, one by GTID and one by file and position. All
nodes are killed and their directories deleted. The first one is restored from the archive, the others join it, and the
replicas must end equal to the source. The output shows how many seconds before each loss the restored log ended; the
exit status is 1 if one is above `--open-every` + 5 s.

With `--store azure` or `gcs`, the archive is in an emulator. Before the first loss, the leader is killed while the
store has only some parts of a large file, and the next leader must archive that file.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from kingbus.archive.files.archived_file import object_key_for_binlog_file
from kingbus.archive.files.file_upload import PART_BYTES
from kingbus.archive.store import Store
from kingbus.base.security.secrets import ClusterKeyring
from scripts.runner import environment, untimed_option
from scripts.runner.summary import conclude
from tests.support import emulators, processes, workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster
from tests.support.lost_cluster import configure, go_on, is_archived, lose, restore
from tests.support.proxy import Proxy
from tests.support.servers import MySQLServer, modern
from tests.support.waiting import wait_for

LOGIN: dict[str, Any] = {"user": LISTENER_USER, "password": LISTENER_PASSWORD}
SLACK_SECONDS = 5.0
PREFIX = "lost/cluster"
LARGE_FILE_TRANSACTIONS = 6
"""Each has 8 MiB, as a part of an upload has."""
_SERVERS = {"directory": (), "azure": ("azurite",), "gcs": ("fake-gcs",)}


def _kill_uploading_leader(cluster: KingbusCluster, source: MySQLServer, store: Store, link: Proxy) -> None:
    """Kill the leader amid the upload of a large file, over a slow `link`; the next one must archive the file."""
    workload.large_transactions(source, LARGE_FILE_TRANSACTIONS)
    written = source.gtid_executed()
    wait_for(lambda: is_archived(cluster, source, written), what="the open file", seconds=180, explain=cluster.logs)
    key = object_key_for_binlog_file(source.binlog_files()[-1], "none")
    leader, before = cluster.leader(), link.uploaded
    link.upload_rate = PART_BYTES
    source.execute("FLUSH BINARY LOGS")
    # A part begins only when the store has confirmed the one before it.
    wait_for(lambda: link.uploaded - before > 2.5 * PART_BYTES, what="the third part", every=0.02, explain=cluster.logs)
    assert leader.is_leader(), f"{leader.name} no longer leads, so the kill would miss the upload"
    leader.kill9()
    link.cut()
    sent = link.uploaded - before
    assert store.size(key) is None, f"{key} was complete before the kill"
    link.upload_rate = None
    size = wait_for(lambda: store.size(key), what=f"{key} from the next leader", seconds=120, explain=cluster.logs)
    wait_for(lambda: cluster.leader().get("/archive")["files_behind"] == 0, what="the catalogue", explain=cluster.logs)
    leader.start()
    verified = cluster.leader().command("archive", "verify", seconds=180)
    assert verified.returncode == 0, verified.stdout + verified.stderr
    _say(f"{leader.name} was killed after {sent:,} of the {size:,} bytes of {key}; the next leader archived it")


def _round(cluster: KingbusCluster, source: MySQLServer, place: str, open_every: float, part: float) -> float:
    """Lose and restore once, under load; how many seconds of it the archive lacked.

    `part` of an interval goes by between what is known to be archived and the loss.
    """
    began = source.gtid_executed()
    with workload.Writer(source, pause_seconds=0.001) as writer:
        writer.wait_for_more(100)
        reached = source.gtid_executed()
        wait_for(
            lambda: is_archived(cluster, source, reached),
            what="the archive to have what was written at first",
            seconds=2 * open_every + 30,
            explain=lambda: cluster.leader().get("/archive"),
        )
        lose_at = time.monotonic() + part * open_every
        wait_for(lambda: time.monotonic() >= lose_at, what="the loss", seconds=2 * open_every)
        lost = restore(cluster.nodes[0], place, lose(cluster))
        assert source.value("SELECT GTID_SUBSET(%s, %s)", began, lost.facts["executed_gtid_set"])
        go_on(cluster)
        writer.wait_for_more(100)
    return lost.seconds


def _run(given: argparse.Namespace, directory: Path, stack: ExitStack) -> int:
    archive: dict[str, object] = {"open-every": f"{given.open_every}s"}
    if given.store == "directory":
        emulator, place = None, str(directory / "archive")
        Path(place).mkdir()
    else:
        link = stack.enter_context(Proxy("127.0.0.1", 0))
        emulator = stack.enter_context(emulators.BY_NAME[given.store](directory, link))
        os.environ.update(emulator.environment)  # nodes and commands inherit it
        place, archive["endpoint"] = emulator.url(PREFIX), emulator.endpoint
    archive["to"] = place
    installation = modern()
    source = stack.enter_context(MySQLServer(installation, directory / "source", server_id=1))
    workload.make_tables(source)
    if given.encrypt:
        ClusterKeyring.generate_random_key().store(key_file := directory / "archive.key")
        archive["encrypt"] = {"key-file": str(key_file)}
    cluster = KingbusCluster(directory / "cluster", settings={"archive": archive})
    configure(cluster, source, directory)
    stack.enter_context(cluster)
    replicas = []
    for number in (2, 3):
        replica = MySQLServer(installation, directory / f"replica{number}", server_id=number)
        replicas.append(stack.enter_context(replica))
        by_position: dict[str, Any] = {"auto_position": False, "file": source.binlog_files()[0]}
        replica.change_source(
            host="127.0.0.1", port=cluster.nodes[0].listen_port, **LOGIN, **(by_position if number == 3 else {})
        )
        replica.start_replica()
    if emulator is not None:
        _kill_uploading_leader(cluster, source, emulator.open_store(PREFIX), link)
    wrong = 0
    for number in range(1, given.times + 1):
        part = number / given.times
        seconds = _round(cluster, source, place, given.open_every, part)
        for replica in replicas:
            replica.wait_for_gtids(source.gtid_executed())
            wrong += replica.checksums() != source.checksums()
        wrong += not given.untimed and seconds > given.open_every + SLACK_SECONDS
        _say(f"{number}: the archive ended {seconds:.1f} s before the loss; {wrong} faults so far")
        if number % 3 == 0:
            source.execute("FLUSH BINARY LOGS")
    return wrong


def _say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Run it in a directory of its own."""
    parser.add_argument("--times", type=int, default=10, help="so often (10)")
    parser.add_argument("--open-every", type=int, default=10, help="seconds between uploads of the open file (10)")
    parser.add_argument("--encrypt", action="store_true", help="with an encrypted archive")
    parser.add_argument("--store", choices=_SERVERS, default="directory", help="where the archive is (directory)")
    untimed_option.add(parser)
    given = parser.parse_args(words)
    environment.fetch("modern", *_SERVERS[given.store])
    processes.fork_kingbus()
    directory = Path(tempfile.mkdtemp(prefix="kingbus-lost-"))
    try:
        with ExitStack() as stack:
            is_wrong = bool(_run(given, directory, stack))
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    return conclude(1, "run", int(is_wrong))
