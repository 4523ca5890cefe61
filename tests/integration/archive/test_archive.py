"""Files go to a real S3-compatible store, and come back to replicas that need them."""

import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import zstandard

from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.stores.directory import DirectoryStore
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.installations import Installation
from tests.support.s3_server import BUCKET, SECRET_KEY, S3Server
from tests.support.scenes.archives import archive_of, keys, wait_archived, write_files
from tests.support.servers import assert_same_binlog, fetch_binlogs
from tests.support.stopped_node import purge
from tests.support.versions import mysql_56_is_thorough
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

LOGIN = {"user": LISTENER_USER, "password": LISTENER_PASSWORD}


@mysql_56_is_thorough
def test_new_replica_reads_purged_binlogs_from_the_s3_archive(world: World, installation: Installation) -> None:
    """From the oldest file on, which no disk has any more, through any member, and over a change of leader; the store
    was away for a while, and nothing of its keys is in a log.
    """
    compression = "none" if installation.version >= (8,) else "zstd"
    server = S3Server(world.directory)
    world.started.append(server)
    source = world.server(installation, "source", server_id=1)
    workload.make_tables(source)
    archive = {
        "to": f"s3://{BUCKET}/one",
        "endpoint": server.endpoint,
        "compression": compression,
        **keys(world.directory),
    }
    cluster = world.cluster(archive=archive, initial_cluster_quorum="majority")  # The store is not up yet.
    cluster.start_receiver(source)
    cluster.start_listeners()
    write_files(source, 2)
    workload.giant_row(source)
    write_files(source, 1)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    wait_for(
        lambda: archive_of(cluster.leader())["error"],
        what="the leader to say that the store is away",
        explain=cluster.logs,
    )
    server.start()
    wait_archived(cluster, 2)
    cluster.leader().stop()
    write_files(source, 3)
    names = source.binlog_files()
    wait_archived(cluster, len(names) - 1)
    cluster.start()

    for name in names[:-1]:
        stored = server.bucket / "one/files" / name
        if compression == "zstd":
            packed = stored.with_name(f"{name}.zst").read_bytes()
            stored = world.directory / f"unpacked-{name}"
            unpacker = zstandard.ZstdDecompressor()
            stored.write_bytes(unpacker.stream_reader(packed, read_across_frames=True).readall())
        assert_same_binlog(stored, source.binlog_path(name))

    rows = cluster.leader().get("/binlog/files")
    follower, other = cluster.followers()
    other.stop()
    purge(cluster, rows[-2]["first_index"])
    other.start()
    wait_for(
        lambda: [row["name"] for row in follower.get("/binlog/files")] == names[-2:],
        what="the files to be purged",
        explain=follower.status,
    )
    wait_for(
        lambda: archive_of(follower)["files"] == len(names) - 1,
        what="the follower to know the archive",
        explain=lambda: archive_of(follower),
    )
    # By name and position, and by what it lacks.
    fetched = fetch_binlogs(names, world.directory / "raw", port=follower.listen_port, **LOGIN)
    for file in fetched:
        assert_same_binlog(file, source.binlog_path(file.name), is_open=file.name == names[-1])
    replica = world.server(installation, "replica", server_id=2)
    replica.change_source(host="127.0.0.1", port=follower.listen_port, **LOGIN)
    replica.start_replica()
    workload.small_transactions(source, 20)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()
    assert source.has_executed(replica.gtid_executed())
    assert follower.metric("kingbus_archive_read_bytes_total") > 0

    shown = follower.command("status").stdout
    assert f"s3://{BUCKET}/one/" in shown
    for path in (*world.directory.rglob("*.log"), *world.directory.rglob("*.segment")):
        assert SECRET_KEY.encode() not in path.read_bytes(), path


def test_replica_resumes_after_an_archive_directory_outage(world: World, modern: Installation) -> None:
    """A replica that needs the archive while it is away comes back by itself until it is there, and a purge by hand
    leaves what is not archived.
    """
    place = world.directory / "archive"
    place.mkdir()
    source, cluster = world.relayed(modern, count=1, archive={"to": str(place)})
    write_files(source, 3)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    names = source.binlog_files()
    wait_archived(cluster, len(names) - 1)
    (node,) = cluster.nodes
    purge(cluster, node.get("/binlog/files")[-1]["first_index"])
    for name in names[:-1]:
        assert_same_binlog(place / "files" / name, source.binlog_path(name))

    place.rename(place.with_name("elsewhere"))
    source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(source, 10)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    newest = source.binlog_files()[-1]
    done = node.command("binlog", "purge", "--to", newest)
    assert done.returncode == 0, done.stderr
    assert [row["name"] for row in node.get("/binlog/files")] == [names[-1], newest]

    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(host="127.0.0.1", port=node.listen_port, **LOGIN)
    replica.start_replica()
    wait_for(
        lambda: node.metric("kingbus_dump_refused_total") > 0,
        what="the replica to be told that the archive is away",
        seconds=90,
        explain=lambda: [replica.replica_status(), cluster.logs()],
    )
    place.with_name("elsewhere").rename(place)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()


def found_in(bucket: Path) -> dict[str, bytes]:
    """The files in an archive, as somebody finds them who has nothing else; and the GTIDs."""
    catalogue = ArchivedFileCatalogue(DirectoryStore(bucket, owner="test"))
    catalogue.update_cache(catalogue.load())
    assert not catalogue.damaged
    end = catalogue.last_archived_position()
    assert end is not None
    return {"gtids": str(end.executed).encode()} | {
        file.row.served_name: b"".join(
            file.read_chunk(catalogue.store, at) for at in range(len(file.stored_chunk_sizes))
        )
        for file in catalogue.files()
    }


def test_active_binlog_is_archived_within_seconds_despite_leader_failures(world: World, modern: Installation) -> None:
    """Seconds after it was written, while leaders die and files close. So the loss of all nodes costs seconds; and a
    source that is quiet does not make the archive look old.
    """
    server = S3Server(world.directory).start()
    world.started.append(server)
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    archive = {
        "to": f"s3://{BUCKET}/one",
        "endpoint": server.endpoint,
        "compression": "zstd",
        "open-every": "1s",
        **keys(world.directory),
    }
    cluster = world.cluster(archive=archive)
    cluster.start_receiver(source)

    def wait_recoverable() -> None:
        executed = source.gtid_executed()
        wait_for(
            lambda: archive_of(cluster.leader())["recoverable_gtid_set"] == executed,
            what=f"{executed} in the archive",
            seconds=30,
            explain=lambda: [archive_of(node) for node in cluster.running],
        )

    workload.small_transactions(source, 50)
    wait_recoverable()
    with workload.BurstWriter(source):
        cluster.leader().kill9()
        cluster.leader()
        source.execute("FLUSH BINARY LOGS")
        workload.large_transactions(source, 2)
    wait_recoverable()
    quiet = (datetime.now(UTC) + timedelta(seconds=2)).isoformat()  # later than what was written
    wait_for(
        lambda: archive_of(cluster.leader())["recoverable_until"] > quiet,
        what="the archive to be up to date although nothing is written",
        seconds=30,
        explain=lambda: archive_of(cluster.leader()),
    )
    assert cluster.leader().metric("kingbus_archive_recoverable_until_timestamp_seconds") > 0
    for node in cluster.running:
        node.kill9()
    found = found_in(server.bucket / "one")
    assert found.pop("gtids").decode() == source.gtid_executed()
    assert list(found) == source.binlog_files()
    for name, content in found.items():
        stored = world.directory / f"archived-{name}"
        stored.write_bytes(content)
        assert_same_binlog(stored, source.binlog_path(name), is_open=name == list(found)[-1])


def test_unresponsive_s3_endpoint_does_not_block_node_shutdown(world: World) -> None:
    """It takes connections and never answers; a node with such an archive ends in time."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        archive = {
            "to": f"s3://{BUCKET}/one",
            "endpoint": f"http://127.0.0.1:{silent.getsockname()[1]}",
            **keys(world.directory),
        }
        node = world.node("n1", archive=archive, initial_cluster_quorum="majority")
        node.start()
        silent.settimeout(30)
        # The start has asked, and then the archiver.
        with silent.accept()[0], silent.accept()[0]:
            assert node.stop(seconds=10) == 0
