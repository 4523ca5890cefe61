"""Checking a whole log."""

import pytest

from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import CorruptRecordError, DirectoryInUseError, StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.verify import verify_raft_log_records
from tests.support.storage.logs import append, commit, entry


def test_verify_counts_all_entries_of_an_intact_log_and_changes_nothing(logs):
    """Progress rises to the whole, every entry is counted, and nothing is changed."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 21):
        append(store, entry(index, bytes(1500)), hard_state=commit(index - 1))
    append(store, entry(20, b"other", term=2))
    store.close()
    before = {path: bytes(inode.data) for path, inode in logs.disk.names_now.items()}

    reports = list(verify_raft_log_records(logs.directory, files=logs.disk))

    done = [report.verified_bytes for report in reports]
    assert done == sorted(done)
    assert done[-1] == reports[-1].total_bytes
    assert (reports[-1].entries, reports[-1].last_index) == (21, 20)
    assert reports[-1].problem is None
    assert reports[-1].torn_tail_bytes == 0
    assert {path: bytes(inode.data) for path, inode in logs.disk.names_now.items()} == before


def test_the_first_damaged_location_is_reported(logs):
    """File and offset; what is behind it is not read."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 21):
        append(store, entry(index, bytes(1500)))
    store.close()
    path = logs.segment_paths()[3]
    logs.disk.flip_bit(path, 2000, 1)

    *_, last = verify_raft_log_records(logs.directory, files=logs.disk)

    assert isinstance(last.problem, CorruptRecordError)
    assert last.problem.path == path
    assert last.problem.offset <= 2000
    assert "the record's body does not verify" in str(last.problem)
    assert last.last_index < 12


def test_verify_reports_an_unsynced_tail_without_treating_it_as_corruption(logs):
    """It is told, and opening would cut it."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1))
    append(store, entry(2, bytes(500)))
    end = store.total_record_bytes
    logs.disk.kill_process()
    logs.disk.flip_bit(logs.segment_paths()[0], end - 3, 1)

    *_, last = verify_raft_log_records(logs.directory, files=logs.disk)

    assert last.problem is None
    assert 0 < last.torn_tail_bytes < 600
    assert last.last_index == 1


def test_verify_refuses_a_log_that_is_locked_or_missing(tmp_path):
    """One clear error, before anything is read."""
    with DataDirectory.open_or_create(tmp_path) as directory:
        log = RaftLogStore.open(directory.log_path, segment_bytes=4096, reserve_bytes=8192)
        with pytest.raises(DirectoryInUseError):
            list(verify_raft_log_records(directory.log_path))
        log.close()

    assert [report.problem for report in verify_raft_log_records(tmp_path / "log")][-1] is None
    with pytest.raises(StorageError, match="cannot read the log"):
        list(verify_raft_log_records(tmp_path / "typo"))
    (tmp_path / "empty").mkdir()
    with pytest.raises(StorageError, match="holds no log"):
        list(verify_raft_log_records(tmp_path / "empty"))


def test_verify_names_the_corrupt_segment_and_not_an_already_purged_segment(logs):
    """It is named, and not a segment that the purge removed, of which the damaged one tells."""
    store = logs.open()
    for index in range(1, 21):
        append(store, entry(index, b"x" * 500), hard_state=commit(index))
    last = logs.segment_paths()[-1]
    damaged = store.stored(store.last_index()).offset + 100
    store.truncate_before(store.last_index() - 2)
    append(store, entry(21, b"y" * 50), hard_state=commit(21))
    store.close()
    assert logs.segment_paths()[-1] == last
    logs.disk.flip_bit(last, damaged, 3)

    problem = [report.problem for report in verify_raft_log_records(logs.directory, files=logs.disk)][-1]
    assert (problem.path, "had been durable" in str(problem)) == (last, True)
    with pytest.raises(CorruptRecordError, match="had been durable"):
        logs.open()
