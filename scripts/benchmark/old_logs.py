"""A source and a single node with an old log: one entry for each transaction, packed and noted.

Making one takes minutes, so it is kept in a directory, and each measurement runs on a copy. The
node keeps its peer URL, so only one copy can run at a time.
"""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKey
from kingbus.cluster.storage.directory import NodeIdentity
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.packing import SegmentPacker
from kingbus.relay.state.command import head_bytes
from scripts.benchmark.committed_logs import SETTLE_SECONDS_MAX, wait_settled
from scripts.benchmark.large_row import SEMI_SYNC
from scripts.benchmark.runs import say
from scripts.benchmark.workloads import SMALL_ROW, make_source, make_tables
from tests.support import repeated_binlog
from tests.support.cluster import KingbusCluster
from tests.support.committed_log import halt, store_as_committed
from tests.support.servers import MySQLServer

FORMS = {"plain": {}, "sealed": {"encrypt": "cluster-key"}}
"""With their section `at-rest`."""
SAMPLE = 5000
"""Transactions that the source commits for each file; the others are copies of them."""
_FILE_ENTRIES = 2_000_000
_SEGMENT_BYTES, _RESERVE_BYTES = 64 << 20, 8 << 30
_KEY = bytes(range(32))
"""A key that protects nothing."""


class OldLog:
    """Kept in `shelf`, which may have it from an earlier run; `scratch` is for what runs."""

    def __init__(self, shelf: Path, scratch: Path, entries: int) -> None:
        self._kept, self._scratch, self._entries = shelf / str(entries), scratch, entries

    def prepare(self, form: str) -> None:
        """Make what is not kept yet. A directory gets its name once it is complete."""
        if not (self._kept / "unpacked").exists():
            say(f"storing {self._entries} entries")
            self._store()
        if not (self._kept / form).exists():
            say(f"packing and noting {self._entries} entries, {form}")
            cluster = self._copy_node("unpacked", form)
            _pack(cluster.nodes[0].data_dir, is_sealed=form == "sealed")
            with cluster:
                wait_settled(cluster.nodes)
                cluster.stop()
            self._keep(cluster, form)

    @contextmanager
    def running(self, form: str) -> Iterator[tuple[MySQLServer, KingbusCluster]]:
        """Copies of the source and the node, which pulls and can acknowledge commits."""
        self.prepare(form)
        cluster = self._copy_node(form, form)
        source = make_source(self._scratch / "source", *SEMI_SYNC)
        for part in (source.data_dir, source.binlog_dir):
            shutil.rmtree(part)
            shutil.copytree(self._kept / "source" / part.name, part)
        files = sorted(source.binlog_dir.glob("*.0*"))
        (source.binlog_dir / "mysql-bin.index").write_text("".join(f"{each}\n" for each in files))
        with source, cluster:
            cluster.start_receiver(source, semi_sync=True)
            _pull(cluster, source)
            yield source, cluster
        shutil.rmtree(self._scratch)

    def _store(self) -> None:
        shutil.rmtree(self._kept, ignore_errors=True)
        source = make_source(self._scratch / "source", *SEMI_SYNC)
        with source, self._cluster("plain") as cluster:
            make_tables(source)
            repeated_binlog.prepare(source)
            cluster.start_receiver(source)
            _pull(cluster, source)
            for done in range(0, self._entries, _FILE_ENTRIES):
                halt(cluster)
                _, start = source.binlog_position()
                source.execute("CALL bench.fill(%s, %s)", SAMPLE, SMALL_ROW)
                if copies := min(self._entries - done, _FILE_ENTRIES) // SAMPLE - 1:
                    repeated_binlog.repeat(source, start, copies)
                store_as_committed(cluster, source, in_place=True)
                source.restart()
                cluster.start()
                _pull(cluster, source)
            # The next source has another port.
            cluster.leader().ask("PUT", "/binlog/syncer/stop")
            cluster.stop()
            source.purge_closed_files()
            source.stop()
        self._kept.mkdir(parents=True)
        shutil.move(source.directory, self._kept / "source")
        (self._kept / "peer-url").write_text(cluster.nodes[0].peer_url)
        self._keep(cluster, "unpacked")

    def _cluster(self, form: str) -> KingbusCluster:
        key_file = self._scratch / "cluster.key"
        settings = {"cluster-key-file": str(key_file), "at-rest": FORMS[form]}
        cluster = KingbusCluster(self._scratch, count=1, settings=settings)
        key_file.touch(mode=0o600)
        key_file.write_text(_KEY.hex() + "\n")
        return cluster

    def _copy_node(self, name: str, form: str) -> KingbusCluster:
        cluster = self._cluster(form)
        node = cluster.nodes[0]
        node.peer_url = (self._kept / "peer-url").read_text()
        node.configure(initial_cluster=f"{node.name}={node.peer_url}")
        shutil.copytree(self._kept / name, node.data_dir)
        return cluster

    def _keep(self, cluster: KingbusCluster, name: str) -> None:
        moving = self._kept / "incomplete"
        shutil.rmtree(moving, ignore_errors=True)
        shutil.move(cluster.nodes[0].data_dir, moving)
        moving.rename(self._kept / name)
        shutil.rmtree(self._scratch)


def _pull(cluster: KingbusCluster, source: MySQLServer) -> None:
    """Bring the receiver into the source's open file."""
    source.execute("CALL bench.fill(1, %s)", SMALL_ROW)
    cluster.wait_for_gtids(source.gtid_executed(), source, seconds=SETTLE_SECONDS_MAX)


def _pack(data_dir: Path, *, is_sealed: bool) -> None:
    """Pack as a node does, which seals too, but without its rests."""
    identity = NodeIdentity.decode((data_dir / "identity.json").read_bytes())
    log = RaftLogStore.open(
        data_dir / "log",
        segment_bytes=_SEGMENT_BYTES,
        reserve_bytes=_RESERVE_BYTES,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        at_rest=LogEncodingSettings(
            key=LogEncryptionKey.of(ClusterKeyring.from_key_bytes(_KEY)) if is_sealed else None
        ),
    )
    with closing(log):
        packing = SegmentPacker(log, head_bytes)
        while packing.step(log.last_index()):
            pass
        for segment, _ in log.list_closed_segments():
            is_plain = segment.header.packed and not segment.header.key_id
            assert not (is_sealed and is_plain), f"{segment.path} was packed too early to be sealed"
