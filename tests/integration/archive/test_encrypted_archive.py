"""An encrypted archive shows no row, and gives every byte back to whoever has the key."""

import re
from contextlib import ExitStack

import pytest

from kingbus.base.security.secrets import ClusterKeyring
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, run_kingbus
from tests.support.installations import Installation
from tests.support.lost_cluster import is_archived
from tests.support.s3_server import BUCKET, S3Server
from tests.support.scenes.archives import keys, wait_archived
from tests.support.servers import assert_same_binlog, fetch_binlogs
from tests.support.stopped_node import purge
from tests.support.waiting import wait_for
from tests.support.world import World

MARKER = "a-row-that-nobody-may-read"


@pytest.mark.parametrize("kind", ["directory", pytest.param("s3", marks=pytest.mark.thorough)])
def test_closed_and_open_binlogs_are_archived_encrypted(world: World, modern: Installation, kind: str) -> None:
    (place := world.directory / "archive").mkdir()
    (key := ClusterKeyring.generate_random_key()).store(key_file := world.directory / "archive.key")
    to, options = str(place), {"open-every": "1s", "encrypt": {"key-file": str(key_file)}}
    with ExitStack() as stack:
        if kind == "s3":
            to = f"s3://{BUCKET}/one"
            options |= {"endpoint": stack.enter_context(S3Server(place)).endpoint}
            options |= keys(world.directory)
        source = world.server(modern, "source", server_id=1)
        workload.make_tables(source)
        cluster = world.cluster(count=1, archive={"to": to, **options})
        cluster.start_receiver(source)
        (node,) = cluster.nodes
        source.execute("CREATE DATABASE secret")
        source.execute("CREATE TABLE secret.t (id INT PRIMARY KEY, text LONGTEXT)")
        source.execute("INSERT INTO secret.t VALUES (1, REPEAT(%s, 400000))", MARKER)  # two parts
        source.execute("FLUSH BINARY LOGS")
        source.execute("INSERT INTO secret.t VALUES (2, %s)", MARKER)
        names, executed = source.binlog_files(), source.gtid_executed()
        wait_archived(cluster, len(names) - 1)
        wait_for(lambda: is_archived(cluster, source, executed), what="the open file")
        node.stop()

        objects = [each for each in place.rglob("*") if each.is_file()]
        assert {"files", "open", "catalogue"} <= {each.parent.name for each in objects}
        for secret in (MARKER, executed.partition(":")[0]):
            assert not [each for each in objects if secret.encode() in each.read_bytes()]

        config, plain = ("--config", str(node.config_file)), world.directory / "plain"
        done = run_kingbus("archive", "decrypt", *config, "--to", str(plain))
        assert done.returncode == 0, done.stderr
        original = next((world.directory / "source").rglob(names[-2]))
        assert (plain / names[-2]).read_bytes() == original.read_bytes()
        assert MARKER.encode() in (plain / names[-1]).read_bytes()

        ClusterKeyring.generate_random_key().store(key_file)
        for words in (
            ("config", "check", str(node.config_file)),
            ("archive", "verify", *config),
            ("storage", "restore", "--from", to, *config, "--data-dir", str(plain / "data")),
        ):
            done = run_kingbus(*words)
            line = done.stderr.splitlines()[-1]
            assert done.returncode
            assert f"is encrypted with key {key.key_id}, but" in line

        key.store(key_file)
        file = next(place.rglob(names[-2]))
        stored = bytearray(file.read_bytes())
        stored[9 << 20] ^= 1
        file.write_bytes(stored)
        done = run_kingbus("archive", "verify", *config)
        assert done.returncode == 1
        assert f"files/{names[-2]}: block 143 is not what was archived" in done.stdout


def test_losing_an_old_archive_key_affects_only_files_encrypted_with_that_key(
    world: World, modern: Installation
) -> None:
    (place := world.directory / "archive").mkdir()
    old, new = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    old.store(key_file := world.directory / "archive.key")
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=1, archive={"to": str(place), "encrypt": {"key-file": str(key_file)}})
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes

    def archive_a_file() -> str:
        before = source.gtid_executed()
        workload.small_transactions(source, 3)
        source.execute("FLUSH BINARY LOGS")
        wait_archived(cluster, len(source.binlog_files()) - 1)
        return f"{before.partition(':')[0]}:{int(before.rpartition('-')[2]) + 1}"

    early = archive_a_file()
    node.stop()
    new.with_decrypt_only_key(old).store(key_file)
    node.start()
    late = archive_a_file()
    *_, locked, readable, _ = source.binlog_files()
    new.store(key_file)
    purge(cluster, node.get("/binlog/files")[-1]["first_index"])
    wait_for(lambda: len(node.get("/binlog/files")) == 1, what="the purge")

    login = {"port": node.listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
    (fetched,) = fetch_binlogs([readable], world.directory / "raw", **login)
    assert_same_binlog(fetched, source.binlog_path(readable))
    with pytest.raises(Exception, match=f"{old.key_id}.*try again later"):
        fetch_binlogs([locked], world.directory / "raw", **login)
    assert readable in node.command("binlog", "find", "--gtid", late).stdout
    done = node.command("binlog", "find", "--gtid", early)
    assert done.returncode and f"{readable} is the oldest" in done.stderr
    done = node.command("archive", "list")
    assert done.returncode == 1 and old.key_id in done.stderr and readable in done.stdout

    source.execute("FLUSH BINARY LOGS")
    wait_archived(cluster, 2)
    node.stop()
    config = ("--config", str(node.config_file))
    restored = str(world.directory / "restored")
    restore = ("storage", "restore", "--from", str(place), *config, "--data-dir", restored)
    assert f"--first-file {readable}" in run_kingbus(*restore).stderr
    done = run_kingbus(*restore, "--first-file", readable)
    assert done.returncode == 0, done.stderr

    done = run_kingbus("archive", "decrypt", *config, "--to", str(world.directory / "plain"))
    assert done.returncode == 1 and f"{locked} is left out" in done.stderr
    assert_same_binlog(world.directory / "plain" / readable, source.binlog_path(readable))

    done = run_kingbus("archive", "verify", *config)
    assert done.returncode == 1
    for entry in re.findall(rf"(catalogue/\S+): decrypting this object needs key {old.key_id}", done.stdout):
        (place / entry).unlink()
    # The old key may have written a piece of these files. A leader that had kept running would have deleted it.
    for name in (locked, readable):
        for piece in place.glob(f"open/*-{name}-*"):
            piece.unlink()
    for words in (("archive", "verify", *config), ("config", "check", str(node.config_file))):
        done = run_kingbus(*words)
        assert done.returncode == 0, done.stdout + done.stderr
