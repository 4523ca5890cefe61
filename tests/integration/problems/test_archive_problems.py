"""Drills: an archive that cannot be written, lacks files or its key, is damaged or too large."""

import json
import re
import shutil
from pathlib import Path

import pytest

from kingbus.base.security.secrets import ClusterKeyring
from tests.support import backups, workload
from tests.support.installations import Installation
from tests.support.problem_drills import Operator, Seen, drills
from tests.support.scenes.archives import wait_archived, write_files
from tests.support.scenes.dumps import follow
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough


def repair(operator: Operator, seen: Seen, archive: Path) -> None:
    operator.was_told(seen, "move the named objects out of the archive, and a minute later")
    named = {archive / key for key in re.findall(r"(?:files|catalogue)/[\w.-]+", seen.text)}
    for path in named:
        path.rename(archive.parent / path.name)
    wait_for(lambda: all(map(Path.exists, named)), what="new objects", seconds=90)
    operator.follows(seen.choice("kingbus archive verify"))
    operator.is_ok(seconds=90)


@drills("archive-damaged", "archive-behind", "archive-gap")
def test_archive_problems_are_reported_with_working_fixes(world: World, modern: Installation) -> None:
    archive = world.directory / "archive"
    archive.mkdir()
    source = world.server(modern, "source", server_id=1, extra=("max_binlog_size=2M",))
    workload.make_tables(source)
    cluster = world.cluster(count=1, reserve_data_size="24MB", segment_size="2MB", archive={"to": str(archive)})
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes
    operator = Operator(node)

    def write_files(count: int) -> None:
        for _ in range(count):
            workload.small_transactions(source, 5)
            source.execute("FLUSH BINARY LOGS")
        workload.small_transactions(source, 1)
        cluster.wait_for_gtids(source.gtid_executed(), source)

    def restart(**settings: object) -> None:
        node.stop()
        node.configure(**settings)
        node.start()

    write_files(3)
    wait_archived(cluster, 3)
    file = max((archive / "files").iterdir())
    content = file.read_bytes()
    file.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    assert node.command("archive", "verify").returncode == 1
    repair(operator, operator.sees("archive-damaged"), archive)
    assert file.read_bytes() == content

    node.stop()
    entry = max((archive / "catalogue").iterdir())
    entry.write_text("{")
    node.start()
    repair(operator, operator.sees("archive-damaged"), archive)

    backups.dump(source, old := world.directory / "old.sql")
    operator.follows("kingbus backup note old --backup FILE", file=old)
    unmounted = archive.rename(world.directory / "unmounted")
    archive.write_text("no directory")
    write_files(2)
    operator.was_told(operator.sees("archive-behind"), "make the archive writable")
    workload.large_transactions(source, 30, row_bytes=128 << 10)  # more than the reserve
    seen = operator.sees("pull-held", severity="degraded")
    assert "remove the section `archive`" in seen.advice
    restart(archive=None)
    write_files(1)
    archive.unlink()
    unmounted.rename(archive)
    restart(archive={"to": str(archive)})
    operator.sees_no_more("archive-behind", seconds=120)

    seen = operator.sees("archive-gap")
    operator.was_told(seen, "make a new backup, and register it")
    backup = backups.dumped(source, world.directory)
    operator.follows(seen.choice("kingbus backup note"), file=backup.path)
    operator.sees_no_more("archive-gap")
    operator.follows(operator.sees("backup-incomplete").choice("kingbus backup forget"))
    operator.is_ok()

    write_files(1)
    replica = backup.restore(world, "replica", 2)
    follow(replica, node)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()


@drills("archive-not-shared", "archive-lost", "backup-incomplete")
def test_an_archive_that_is_split_or_loses_files_is_reported(world: World, modern: Installation) -> None:
    """A link stands for each machine's mount. That of the first leader is missing."""
    (shared := world.directory / "shared").mkdir()
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=3)
    mounts = {node.name: world.directory / f"mount-{node.name}" for node in cluster}
    first, second, _ = cluster.nodes
    for node in cluster:
        mounts[node.name].mkdir() if node is first else mounts[node.name].symlink_to(shared)
        node.stop()
        node.configure(archive={"to": str(mounts[node.name])})
        node.start()
    cluster.make_leader(first)
    cluster.start_receiver(source)
    cluster.start_listeners()
    operator = Operator(second)

    def write_and_purge() -> None:
        write_files(source, 2)
        workload.small_transactions(source, 1)
        cluster.wait_for_gtids(source.gtid_executed(), source)
        wait_archived(cluster, len(source.binlog_files()) - 1)
        operator.follows(f"kingbus binlog purge --to {source.binlog_files()[-1]} --yes")

    cluster.wait_for_gtids(old := source.gtid_executed(), source)
    operator.follows(f"kingbus backup note old --gtids {old}")
    write_and_purge()
    operator.was_told(operator.sees("archive-not-shared"), "after copying each machine's own files into it")
    first.stop()
    own = mounts[first.name]
    for path in own.glob("*/*"):
        if not (target := shared / path.relative_to(own)).exists():
            target.parent.mkdir(exist_ok=True)
            shutil.copy(path, target)
    shutil.rmtree(own)
    own.symlink_to(shared)
    first.start()
    operator.is_ok(seconds=120)
    operator.follows("kingbus archive verify")

    write_and_purge()
    for folder in ("catalogue", "files"):
        for path in sorted((shared / folder).iterdir())[:2]:
            path.unlink()
    seen = operator.sees("archive-lost")
    operator.follows(seen.choice("kingbus backup note"), file=backups.dumped(source, world.directory).path)
    operator.sees_no_more("archive-lost")
    operator.follows(operator.sees("backup-incomplete").choice("kingbus backup forget"))
    operator.is_ok()


@drills("archive-over-limit")
def test_status_explains_why_the_archive_cannot_shrink_below_its_size_limit(world: World, modern: Installation) -> None:
    """First the log holds the old files, and then a forgotten backup needs them."""
    (archive := world.directory / "archive").mkdir()
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=1, archive={"to": str(archive), "keep-size": 1})
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes
    operator = Operator(node)
    old = source.gtid_executed()
    for _ in range(3):
        workload.small_transactions(source, 5)
        source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(source, 1)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    wait_archived(cluster, len(source.binlog_files()) - 1)
    operator.follows(f"kingbus backup note old --gtids {old}")

    seen = operator.sees("archive-over-limit", seconds=150)
    assert "the log still holds" in seen.text
    operator.follows(seen.choice("kingbus binlog purge"))
    wait_for(lambda: "backup old" in str(operator.problems()), what="the next reason", seconds=60)
    operator.follows(operator.sees("archive-over-limit").choice("kingbus backup forget"))
    operator.is_ok()
    wait_for(
        lambda: len(list((archive / "files").iterdir())) == 1,
        what="all files but the newest to be deleted",
        seconds=200,
    )


@drills("archive-clear", "archive-key")
def test_an_unencrypted_archive_can_be_switched_to_encryption(world: World, modern: Installation) -> None:
    (archive := world.directory / "archive").mkdir()
    ClusterKeyring.generate_random_key().store(cluster_key := world.directory / "cluster.key")
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    clear = {"to": str(archive), "open-every": "1s"}
    cluster = world.cluster(
        count=1, archive=clear, cluster_key_file=str(cluster_key), at_rest={"encrypt": "cluster-key"}
    )
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes
    operator = Operator(node)

    def write_file() -> int:
        workload.small_transactions(source, 5)
        source.execute("FLUSH BINARY LOGS")
        workload.small_transactions(source, 1)
        cluster.wait_for_gtids(source.gtid_executed(), source)
        return len(source.binlog_files()) - 1

    def restart(section: object) -> None:
        node.stop()
        node.configure(archive=section)
        node.start()

    wait_archived(cluster, write_file())
    operator.was_told(operator.sees("archive-clear"), "set archive.encrypt.key-file on every")
    (key := ClusterKeyring.generate_random_key()).store(key_file := world.directory / "archive.key")
    restart(encrypted := {**clear, "encrypt": {"key-file": str(key_file)}})
    operator.is_ok()
    wait_archived(cluster, write_file())

    restart(clear)
    before = set(archive.rglob("*"))
    write_file()
    assert "archive.encrypt.key-file is not set" in operator.sees("archive-key").text
    ClusterKeyring.generate_random_key().store(key_file)
    restart(encrypted)
    operator.was_told(operator.sees("archive-key"), "copy the file in archive.encrypt.key-file")
    assert set(archive.rglob("*")) == before
    key.with_new_encryption_key(ClusterKeyring.generate_random_key()).store(key_file)  # rotated meanwhile
    operator.is_ok(seconds=150)

    wait_archived(cluster, write_file())
    told = operator.types(f"kingbus archive keys --config {node.config_file} --json")
    assert [use["state"] for use in json.loads(told.stdout)] == ["current", "needed", "clear text"]
    operator.follows("kingbus archive verify")
    operator.follows(f"kingbus binlog purge --to {source.binlog_files()[-1]} --yes")
    replica = world.server(modern, "replica", server_id=2)
    follow(replica, node)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()
