"""Replace all three members of a full, sealed cluster in turn, under semi-sync writes.

    scripts/drill members
    scripts/drill members --kills     also kill -9 newcomer and donor at the steps of each copy

Real nodes store one entry for each commit until they purge. Then each member, the leader last, loses its directory and
is replaced by the manual's commands. It is a violation if

* a new member does not start from a copy, or serves a file that differs from the source's;
* the cluster holds less history than before, by more than the segment and the file that a purge
  may take at once;
* a directory, without its ballast, takes more than the reserve;
* a commit is not acknowledged, or waits more than 2 s. With --kills such stalls are only counted:
  without the donor there is no majority.
"""

import argparse
import os
import re
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import httpx

from kingbus.cluster.storage.layout import COPY_STAGING_DIRECTORY, PENDING_FILE_OPERATIONS_FILE
from scripts.benchmark.committed_logs import wait_settled
from scripts.benchmark.large_row import SEMI_SYNC, semi_sync_status, wait_for_relay
from scripts.benchmark.workloads import make_source, make_tables
from scripts.runner import environment, untimed_option
from scripts.runner.summary import conclude
from tests.support import processes
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, run_kingbus
from tests.support.servers import MySQLServer, assert_same_binlog, fetch_binlogs
from tests.support.waiting import wait_for
from tests.support.workload import WritingThread

MB = 1 << 20
SEGMENT_BYTES, FILE_BYTES = MB, MB // 2
STALL_SECONDS = 2.0
_PAUSE_SECONDS = 0.005
_LOOK_SECONDS = 0.05
_FILL_SECONDS_MAX, _JOIN_SECONDS_MAX = 3600.0, 180.0
_KEY_NAME = "cluster.key"
_DONOR = re.compile(r"copy.*?(?:from |donor=)(n\d)")
_INSTALLED = "copy installed"

_say = partial(print, flush=True)


class Writer(WritingThread):
    """Commits one row after another; `waits` has the seconds of each commit."""

    def __init__(self, source: MySQLServer, *, pause: float) -> None:
        """Nothing is written before the context is entered."""
        super().__init__()
        self._source, self._pause = source, pause
        self.waits: list[float] = []

    def _write(self) -> None:
        with closing(self._source.connect()) as connection:
            while not self._stop.wait(self._pause):
                began = time.perf_counter()
                connection.query("INSERT INTO bench.rows_of_it (v) VALUES (RANDOM_BYTES(200))")
                self.waits.append(time.perf_counter() - began)


class Peaks(WritingThread):
    """Notes the most bytes that each node's directory takes."""

    def __init__(self, cluster: KingbusCluster) -> None:
        """It looks while its context lasts."""
        super().__init__()
        self.most = dict.fromkeys(cluster, 0)

    def _write(self) -> None:
        while not self._stop.wait(_LOOK_SECONDS):
            for node, most in self.most.items():
                self.most[node] = max(most, _taken(node.data_dir))


def _taken(directory: Path) -> int:
    """A file with two names counts once."""
    sizes = {}
    for folder, _, names in os.walk(directory):
        for name in set(names) - {"ballast"}:
            with suppress(FileNotFoundError):
                facts = Path(folder, name).stat()
                sizes[facts.st_ino] = 512 * facts.st_blocks
    return sum(sizes.values())


def _history(node: KingbusNode) -> dict[str, int]:
    return {each["name"]: each["size"] for each in node.get("/binlog/files")}


def _write_until_purge(source: MySQLServer, cluster: KingbusCluster) -> None:
    node = cluster.leader()
    oldest = min(_history(node))
    with Writer(source, pause=0) as writer:
        wait_for(lambda: oldest not in _history(node), what="a purge", seconds=_FILL_SECONDS_MAX, every=1)
    _say(f"{len(cluster.nodes)} of 3 members: a purge after {len(writer.waits)} commits")


def _wait_joined(cluster: KingbusCluster, node: KingbusNode) -> None:
    cluster.wait_voter(node.name, seconds=_JOIN_SECONDS_MAX)
    wait_for(
        lambda: all(each.request("GET", "/ready").status == 200 for each in cluster),
        what="all members to be ready",
        seconds=_JOIN_SECONDS_MAX,
        every=0.2,
        tolerate=(httpx.HTTPError,),
        explain=cluster.logs,
    )


def _fill(source: MySQLServer, cluster: KingbusCluster) -> None:
    """One node stores most of the log, because that is three times as fast."""
    first = cluster.nodes[0]
    cluster.start_receiver(source, semi_sync=True)
    wait_for_relay(source, cluster)
    _write_until_purge(source, cluster)
    for name in ("n2", "n3"):
        node = cluster.newcomer(name)
        node.start(via=first.admin_url, token=first.ask("POST", "/tokens", {})["token"])
        _wait_joined(cluster, node)
    for node in cluster:
        node.configure(initial_cluster=",".join(f"{each.name}={each.peer_url}" for each in cluster))
    cluster.start_listeners()
    _write_until_purge(source, cluster)


def _kill_at_steps(cluster: KingbusCluster, node: KingbusNode, size: int) -> None:
    """The steps are seen from outside, so a fast copy may get past one."""
    staging = node.data_dir / COPY_STAGING_DIRECTORY
    steps: list[tuple[str, bool, Callable[[], bool]]] = [
        ("as the copy begins", True, lambda: bool(_DONOR.search(node.output()))),
        ("after a quarter", False, lambda: _taken(staging) > size // 4),
        ("after half", True, lambda: _taken(staging) > size // 2),
        ("after three quarters", False, lambda: _taken(staging) > 3 * size // 4),
        ("as it installs", False, (node.data_dir / PENDING_FILE_OPERATIONS_FILE).exists),
    ]

    def is_due(is_reached: Callable[[], bool]) -> bool:
        return is_reached() or _INSTALLED in node.output()

    for step, is_of_donor, is_reached in steps:
        wait_for(
            partial(is_due, is_reached),
            what=f"the moment {step}",
            seconds=_JOIN_SECONDS_MAX,
            every=0.001,
            explain=cluster.logs,
        )
        said = node.output()
        is_late = _INSTALLED in said
        name = _DONOR.findall(node.log.read_text())[-1] if is_of_donor else node.name
        victim = next(each for each in cluster if each.name == name)
        victim.kill9()
        _say(f"  killed {name} {'after the installation' if is_late else step}")
        victim.launch()
        if is_late:
            return


def _replace(cluster: KingbusCluster, node: KingbusNode, *, kills: bool) -> Iterator[str]:
    """Yields the violations."""
    _say(f"replacing {node.name}, {'the leader' if node.is_leader() else 'a follower'}")
    node.kill9()
    size, began = _taken(node.data_dir / "log"), time.perf_counter()
    shutil.rmtree(node.data_dir)
    node.log.rename(node.log.with_suffix(".old"))
    done = cluster.leader().command("member", "replace", node.name)
    assert done.returncode == 0, done.stderr
    node.launch()
    if kills:
        _kill_at_steps(cluster, node, size)
    _wait_joined(cluster, node)
    donors = dict.fromkeys(_DONOR.findall(node.log.read_text()))
    _say(f"  it votes after {time.perf_counter() - began:.1f} s; donors: {', '.join(donors)}")
    if not donors:
        yield f"{node.name} did not start from a copy"


def _compare(source: MySQLServer, cluster: KingbusCluster) -> Iterator[str]:
    """What each member serves with the source's files; then what it stores."""
    cluster.wait_for_gtids(source.gtid_executed(), source)
    wait_settled(cluster.nodes)
    for node in cluster:
        names = list(_history(node))
        target, port = node.directory / "served", node.listen_port
        for file in fetch_binlogs(names, target, port=port, user=LISTENER_USER, password=LISTENER_PASSWORD):
            is_open = file.name == names[-1]
            try:
                assert_same_binlog(file, source.binlog_path(file.name), is_open=is_open)
            except AssertionError as error:
                yield str(error)
        _say(f"{node.name}: compared {len(names)} files with the source's")
    cluster.stop()
    for node in cluster:
        key = f"--cluster-key-file={node.directory.parent / _KEY_NAME}"
        done = run_kingbus("storage", "verify", f"--data-dir={node.data_dir}", key)
        if done.returncode:
            yield f"storage verify of {node.name}: {done.stdout}{done.stderr}"


def _drill(source: MySQLServer, cluster: KingbusCluster, *, reserve: int, kills: bool, untimed: bool) -> Iterator[str]:
    """Yields the violations."""
    _fill(source, cluster)
    before = sum(_history(cluster.leader()).values())
    with Writer(source, pause=_PAUSE_SECONDS) as writer, Peaks(cluster) as peaks:
        for node in (*cluster.followers(), cluster.leader()):
            yield from _replace(cluster, node, kills=kills)
            held = sum(_history(node).values())
            _say(f"  {held / MB:.1f} MiB of history; {before / MB:.1f} after an ordinary purge")
            if held < before - SEGMENT_BYTES - FILE_BYTES:
                yield f"replacing {node.name} purged history"
    for node, most in peaks.most.items():
        _say(f"{node.name} took at most {most / MB:.1f} of {reserve // MB} MiB")
        if most > reserve:
            yield f"{node.name} exceeded its reserve"
    stalls = sum(each > STALL_SECONDS for each in writer.waits)
    _say(
        f"{len(writer.waits)} commits, {stalls} stalled, the longest waited"
        f" {max(writer.waits):.2f} s; load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores"
    )
    if stalls and not (kills or untimed):
        yield f"{stalls} commits waited more than {STALL_SECONDS:g} s"
    if semi_sync_status(source, "no_tx"):
        yield "the source committed without an acknowledgement"
    yield from _compare(source, cluster)


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Run the drill once. Its directory stays if something was wrong."""
    parser.add_argument("--reserve-mb", type=int, default=32, help="of each member (32)")
    parser.add_argument("--kills", action="store_true", help="interrupt each copy")
    untimed_option.add(parser)
    given = parser.parse_args(words)
    environment.fetch("modern")
    processes.fork_kingbus()
    directory = Path(tempfile.mkdtemp(prefix="kingbus-members-"))
    _say(f"in {directory}")
    key_file = directory / _KEY_NAME
    key_file.touch(mode=0o600)
    key_file.write_text(secrets.token_hex(32))
    settings = {
        "reserve-data-size": f"{given.reserve_mb}MB",
        "segment-size": f"{SEGMENT_BYTES // MB}MB",
        "cluster-key-file": str(key_file),
        "at-rest": {"encrypt": "cluster-key"},
    }
    with (
        make_source(directory / "source", *SEMI_SYNC, f"max_binlog_size={FILE_BYTES}") as source,
        KingbusCluster(directory, count=1, settings=settings) as cluster,
    ):
        make_tables(source)
        reserve = given.reserve_mb * MB
        violations = list(_drill(source, cluster, reserve=reserve, kills=given.kills, untimed=given.untimed))
    for violation in violations:
        _say(f"VIOLATION: {violation}")
    if not violations:
        shutil.rmtree(directory)
    return conclude(len(cluster.nodes), "replacement", len(violations))
