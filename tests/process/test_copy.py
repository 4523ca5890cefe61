"""Members start from a peer's files: through kills at both ends, and after damage to the index."""

import sys
from contextlib import closing
from pathlib import Path

import httpx
from rocksdict import Options, Rdict

from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.daemon.copy.recipient import ENTRIES_BEHIND_FOR_FILE_COPY_MIN
from kingbus.raft.types import Entry, EntryType
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.processes import Program
from tests.support.proxy import Proxy
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "4MB"}
SLOW_DISK = """
import os, runpy, sys, time
from kingbus.daemon.copy.download import Download
from kingbus.cluster.storage.copy.staging import Staging

hold, write, init = sys.argv[1], Staging.write, Download.__init__

def held_write(staging, *arguments):
    while staging.done_bytes and os.path.exists(hold):
        time.sleep(0.01)
    write(staging, *arguments)

def held_init(*arguments, chunk_bytes, **named):
    init(*arguments, chunk_bytes=256 if os.path.exists(hold) else chunk_bytes, **named)

Staging.write, Download.__init__ = held_write, held_init
del sys.argv[: sys.argv.index("kingbus")]
runpy.run_module("kingbus", run_name="__main__")
"""
"""Runs a node whose copy gets no further than its first write while a file exists.

Meanwhile its reads are tiny, so that the node cannot fetch the whole copy ahead of that write.
"""


def lengthen_log(node: KingbusNode) -> None:
    assert node.stop() == 0
    opened = RaftLogStore.open(node.data_dir / "log", segment_bytes=4 << 20, reserve_bytes=64 << 20)
    with closing(opened) as log:
        last = log.last_index()
        term, indexes = log.term(last), range(last + 1, last + 2 * ENTRIES_BEHIND_FOR_FILE_COPY_MIN)
        write = RaftLogWriteRequest(entries=[Entry(term, each, EntryType.NORMAL, b"") for each in indexes])
        log.write(write)
        log.publish(write)
    node.start()
    wait_serving(node)


def compact_index(node: KingbusNode) -> None:
    """Leave no compaction due, since one would rewrite damaged tables from the block cache."""
    with closing(Rdict(str(node.data_dir / "state"), Options(raw_mode=True))) as database:
        database.compact_range(None, None)


def wait_serving(node: KingbusNode) -> None:
    wait_for(
        lambda: node.request("GET", "/ready").status == 200,
        what=f"{node.name} to be ready",
        tolerate=(httpx.HTTPError,),
    )


def wait_held(node: KingbusNode) -> str:
    """Returns the donor."""
    wait_for(lambda: (node.status()["copying"] or {}).get("done_bytes"), what="a part of the copy")
    return str(node.status()["copying"]["donor"])


def test_log_copy_to_a_new_member_survives_kills_and_repairs_an_index(tmp_path: Path) -> None:
    with KingbusCluster(tmp_path, count=1, settings=SMALL) as cluster:
        leader = cluster.leader()
        wait_serving(leader)
        lengthen_log(leader)
        donor = cluster.newcomer("n2")
        donor.start(via=leader.admin_url, learner=True)
        wait_serving(donor)
        assert "copy installed" in donor.output()
        assert donor.output().count("ready name=") == 1

        new, hold = cluster.newcomer("n3"), tmp_path / "hold"
        hold.touch()
        new.use(Program(prefix=(sys.executable, "-c", SLOW_DISK, str(hold))))
        new.start(via=leader.admin_url, learner=True)
        assert wait_held(new) == "n2"
        assert new.request("GET", "/ready").status == 503
        assert "copying from n2: " in leader.command("status").stdout
        new.kill9()
        new.start()
        wait_held(new)
        assert new.status()["last_index"] == 0
        donor.kill9()
        hold.unlink()
        wait_serving(new)
        assert '"copy installed" donor=n1' in new.output()
        assert not (new.data_dir / "copy").exists()
        assert new.stop() == 0

        # The reader that meets the damage is the next newcomer.
        compact_index(donor)
        donor.start()
        wait_serving(donor)
        for table in (donor.data_dir / "state").glob("*.sst"):
            with table.open("r+b") as file:
                file.write(b"rubbish")
        cluster.newcomer("n4").start(via=leader.admin_url, learner=True)
        wait_for(lambda: "n2 repaired its damaged index" in str(leader.get("/events")), what="the event")
        assert "copy installed" in donor.output()
        wait_serving(donor)
        wait_serving(cluster.nodes[-1])
        cluster.wait_equal()


def test_new_member_copies_the_log_from_a_nearby_leader_instead_of_a_distant_follower(tmp_path: Path) -> None:
    with KingbusCluster(tmp_path, count=1, settings=SMALL) as cluster:
        leader = cluster.leader()
        wait_serving(leader)
        lengthen_log(leader)
        far = cluster.newcomer("n2")
        far.start(via=leader.admin_url, learner=True)
        wait_serving(far)
        with Proxy(far.host, int(far.peer_url.rpartition(":")[2])) as link:
            link.delay_seconds = 0.3
            url = f"http://{link.host}:{link.port}"
            moved = leader.command("member", "update", far.name, "--peer-url", url)
            assert moved.returncode == 0, moved.stderr
            new = cluster.newcomer("n3")
            new.start(via=leader.admin_url, learner=True)
            wait_serving(new)
            assert '"copy installed" donor=n1' in new.output()
            assert "offering files" not in far.output()
