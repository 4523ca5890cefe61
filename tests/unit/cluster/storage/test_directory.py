"""The data directory: one process, one format, one identity."""

import json
import subprocess
import sys
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.cluster.storage.crash_scan import discard_torn
from kingbus.cluster.storage.directory import DATA_DIRECTORY_FORMAT_VERSION, DataDirectory, NodeIdentity
from kingbus.cluster.storage.errors import (
    CorruptRecordError,
    DirectoryInUseError,
    DiskFullError,
    NewerDataFormatError,
    StorageError,
    WrongNodeIdentityError,
)
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.raft.types import HardState
from tests.support.small_disk import small_disk
from tests.support.storage.logs import append, entry

IDENTITY = NodeIdentity(name="n1", member_id=0xAB, cluster_id=2**64 - 1, created="2026-01-02T03:04:05Z")

HOLDER = """
import sys
from pathlib import Path
from kingbus.cluster.storage.directory import DataDirectory
DataDirectory.open_or_create(Path(sys.argv[1]))
print("held", flush=True)
sys.stdin.read()
"""


def open_log(directory):
    return RaftLogStore.open(directory.log_path, segment_bytes=4096, reserve_bytes=1 << 20)


def test_member_identity_survives_reopening_the_data_directory(tmp_path):
    """It is there at the next opening, exactly."""
    with DataDirectory.open_or_create(tmp_path / "a" / "b") as directory:
        assert directory.identity is None
        directory.write_identity_file(IDENTITY)
        directory.write_identity_file(IDENTITY)
        assert directory.identity == IDENTITY

    with DataDirectory.open_existing(tmp_path / "a" / "b") as directory:
        assert directory.identity == IDENTITY
    stored = json.loads((tmp_path / "a" / "b" / "identity.json").read_text())
    assert stored["member_id"] == "00000000000000ab"


def test_data_directory_refuses_a_different_member_name_or_id(tmp_path):
    """Every part is compared, and the error names both."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        directory.require_matching_identity(name="anything")
        directory.write_identity_file(IDENTITY)
        directory.require_matching_identity(name="n1", member_id=0xAB, cluster_id=2**64 - 1)

        with pytest.raises(WrongNodeIdentityError, match="with name n1, not n2"):
            directory.require_matching_identity(name="n2")
        with pytest.raises(WrongNodeIdentityError, match="member id 00000000000000ab, not 0000000"):
            directory.require_matching_identity(member_id=1)
        with pytest.raises(WrongNodeIdentityError, match="cluster id ffffffffffffffff"):
            directory.require_matching_identity(cluster_id=1)
        with pytest.raises(WrongNodeIdentityError):
            directory.write_identity_file(NodeIdentity(name="n2", member_id=1, cluster_id=1))


@pytest.mark.process
def test_data_directory_locked_by_another_process_cannot_be_opened(tmp_path):
    """The error tells which process has the directory; when that ends, the next one may."""
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    with holder:
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(DirectoryInUseError, match=f"data directory {tmp_path} is in use by process {holder.pid}"):
            DataDirectory.open_or_create(tmp_path)
        holder.kill()

    DataDirectory.open_or_create(tmp_path).close()


def test_data_directory_reports_no_log_until_the_first_raft_log_write(tmp_path):
    """An empty log is no log: a member that never wrote may still start or join."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        assert not directory.has_log
        log = open_log(directory)
        log.close()
        assert not directory.has_log

        log = open_log(directory)
        append(log, hard_state=HardState(1, 0, 0))
        log.close()

        assert directory.has_log


def test_a_torn_first_write_does_not_count_as_a_log(tmp_path):
    """Entries without a hard state behind them: nobody was told of them, so they may go."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        log = open_log(directory)
        append(log, entry(1), entry(2), hard_state=HardState(1, 0, 2))
        log.abandon()
        (path,) = directory.log_path.glob("*-*.segment")
        whole = path.read_bytes()
        assert directory.has_log
        assert not directory.has_torn_log
        assert not discard_torn(directory.log_path)

        end = len(whole.rstrip(b"\0")) - 10
        path.write_bytes(whole[:end] + bytes(len(whole) - end))
        assert not directory.has_log
        assert directory.has_torn_log
        assert discard_torn(directory.log_path)

        assert not directory.has_torn_log
        open_log(directory).close()
        assert not directory.has_log


def test_corrupt_first_write_that_was_synced_is_not_treated_as_a_torn_write(tmp_path):
    """What had been durable is not forgotten, whatever is left of it."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        log = open_log(directory)
        append(log, entry(1), entry(2), hard_state=HardState(1, 0, 2))
        end = log.total_record_bytes
        log.close()
        (path,) = directory.log_path.glob("*-*.segment")
        data = bytearray(path.read_bytes())
        data[end - 10] ^= 1
        path.write_bytes(data)

        for question in ("has_log", "has_torn_log"):
            with pytest.raises(CorruptRecordError):
                getattr(directory, question)
        with pytest.raises(CorruptRecordError):
            discard_torn(directory.log_path)


def test_multi_segment_log_is_detected_without_reading_the_segments(tmp_path):
    """More than one segment is enough."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        log = open_log(directory)
        for index in range(1, 6):
            append(log, entry(index, bytes(3000)))
        log.close()
        for path in directory.log_path.glob("*-*.segment"):
            path.write_bytes(b"")

        assert directory.has_log


def test_data_directory_with_a_newer_format_version_is_refused(tmp_path):
    """And the lock is free afterwards."""
    DataDirectory.open_or_create(tmp_path).close()
    (tmp_path / "FORMAT").write_text("7\n")

    for _ in range(2):
        with pytest.raises(
            NewerDataFormatError, match="has format version 7; this version knows up to format version 1"
        ):
            DataDirectory.open_or_create(tmp_path)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("FORMAT", "one"),
        ("FORMAT", ""),
        ("FORMAT", "0"),
        ("FORMAT", "1\x1d"),
        ("FORMAT", "1" * 5000),
        ("identity.json", ""),
        ("identity.json", "[]"),
        ("identity.json", '{"name": "a", "member_id": "x", "cluster_id": "1"}'),
        ("identity.json", '{"name": "a", "member_id": 1, "cluster_id": "1"}'),
    ],
)
def test_corrupt_metadata_file_error_names_the_file(tmp_path, name, text):
    """One clear error that names the file."""
    DataDirectory.open_or_create(tmp_path).close()
    (tmp_path / name).write_text(text)

    with pytest.raises(CorruptRecordError, match=name):
        DataDirectory.open_or_create(tmp_path)


@given(data=st.one_of(st.binary(max_size=12), st.text("0123456789 \n\t\x1d-+_").map(str.encode)))
def test_invalid_format_file_gives_an_error_naming_the_directory(tmp_path_factory, data):
    """Nobody meets another error than those two."""
    directory = tmp_path_factory.mktemp("format")
    (directory / "FORMAT").write_bytes(data)

    problem = ""
    try:
        DataDirectory.open_or_create(directory).close()
    except (CorruptRecordError, NewerDataFormatError) as error:
        problem = str(error)
    if problem:
        assert str(directory) in problem
    else:
        assert int(data) == DATA_DIRECTORY_FORMAT_VERSION


def test_write_file_replaces_atomically_with_the_requested_mode(tmp_path):
    """With the mode asked for, and without leftovers."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        (tmp_path / "key.new").write_text("left by a crash")
        directory.write_file("key", b"secret", mode=0o600)
        directory.write_file("key", b"other", mode=0o600)

    assert (tmp_path / "key").read_bytes() == b"other"
    assert (tmp_path / "key").stat().st_mode & 0o777 == 0o600
    assert sorted(path.name for path in tmp_path.iterdir()) == ["FORMAT", "LOCK", "key"]


def test_opening_an_existing_data_directory_does_not_create_a_missing_one(tmp_path):
    """A mistyped path is an error, not a new data directory."""
    with pytest.raises(StorageError, match="not a data directory"):
        DataDirectory.open_existing(tmp_path / "typo")
    with pytest.raises(StorageError, match="not a data directory"):
        DataDirectory.open_existing(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_unusable_data_directory_path_raises_storage_error(tmp_path):
    """The operating system's own words, and the path."""
    (tmp_path / "file").write_text("x")

    with pytest.raises(StorageError, match="cannot use the data directory"):
        DataDirectory.open_or_create(tmp_path / "file" / "d")


def test_cluster_identity_replaced_by_a_forced_recovery_survives_reopening(tmp_path):
    """With the clusters that it was before; replicas are served under the first of them."""
    later = replace(IDENTITY, cluster_id=7, origin_id=5, former_ids=(5, 6))
    with DataDirectory.open_or_create(tmp_path) as directory:
        directory.write_identity_file(IDENTITY)
        assert directory.identity.original_cluster_id == IDENTITY.cluster_id
        directory.replace_identity(later)
    with DataDirectory.open_existing(tmp_path) as directory:
        assert directory.identity == later
        assert directory.identity.original_cluster_id == 5


def test_bit_flips_in_the_identity_file_are_detected(tmp_path):
    """Any bit of any value: ids, and what people read. Without a sum it is an earlier version's."""
    whole = IDENTITY.encode()
    for at in range(len(whole)):
        for bit in range(8):
            data = bytearray(whole)
            data[at] ^= 1 << bit
            try:
                found = NodeIdentity.decode(bytes(data))
            except ValueError:
                continue
            assert found == IDENTITY, (at, bit)
    fields = json.loads(whole)
    del fields["crc"]
    assert NodeIdentity.decode(json.dumps(fields).encode()) == IDENTITY


def test_unfinished_restore_directory_can_be_opened_only_by_another_restore(tmp_path):
    """Nobody opens the directory but the next restore, which begins with nothing."""
    path = tmp_path / "data"
    with DataDirectory.open_for_restore(path) as directory:
        (directory.log_path).mkdir()
        (directory.log_path / "segment").write_text("half")
        directory.write_file("log-start", b"half")
    for opened in (DataDirectory.open_or_create, DataDirectory.open_existing):
        with pytest.raises(StorageError, match="was not finished"):
            opened(path)
    identity = NodeIdentity(name="a", member_id=1, cluster_id=2)
    with DataDirectory.open_for_restore(path) as directory:
        assert {each.name for each in path.iterdir()} == {"FORMAT", "LOCK", "restoring"}
        directory.finish_restore(identity)
    with DataDirectory.open_existing(path) as directory:
        assert directory.identity == identity


@pytest.mark.process
def test_a_file_write_on_a_full_disk_fails_and_keeps_the_old_content(tmp_path):
    """A full disk is an error of its own, and the previous content stays."""
    with small_disk(tmp_path / "disk", megabytes=1) as disk, DataDirectory.open_or_create(disk.path) as directory:
        directory.write_file("log-start", b"old")
        disk.fill()
        with pytest.raises(DiskFullError, match=r"cannot write .*/log-start: .*No space left"):
            directory.write_file("log-start", b"new")
        assert (disk.path / "log-start").read_bytes() == b"old"


@pytest.mark.parametrize("left", [["LOCK", "FORMAT.new"], ["LOCK", "FORMAT", "restoring.new"]])
def test_a_restore_can_be_repeated_after_an_early_interruption(tmp_path, left):
    """Wherever it ended, the same command works again, and nothing of the first one stays."""
    for name in left:
        (tmp_path / name).write_text("1\n" if name == "FORMAT" else "")
    with DataDirectory.open_for_restore(tmp_path):
        assert {each.name for each in tmp_path.iterdir()} == {"FORMAT", "LOCK", "restoring"}


def test_restore_requires_an_empty_directory(tmp_path):
    """What somebody else keeps there stays, and nothing is added."""
    (tmp_path / "lost+found").mkdir()
    with DataDirectory.open_for_restore(tmp_path):
        pass
    other = tmp_path / "other"
    other.mkdir()
    (other / "restoring").write_text("somebody's")
    with pytest.raises(StorageError, match=r"is not empty: it has restoring"):
        DataDirectory.open_for_restore(other)
    assert [each.name for each in other.iterdir()] == ["restoring"]
