"""The database of what follows from the log."""

import gc
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import MemberContext
from kingbus.base.pb.record_pb2 import BatchRow, FileRow, Members, RelayState
from kingbus.cluster.storage.database import Database
from kingbus.cluster.storage.errors import CorruptRecordError, DirectoryInUseError, NewerDataFormatError, StorageError
from kingbus.cluster.storage.keys import (
    FORMAT_VERSION_KEY,
    MEMBERS_KEY,
    batch_metadata_key,
    binlog_file_metadata_key,
    extract_key_index_or_ordinal,
    latest_relay_state_key,
)
from kingbus.cluster.storage.state_store import BUFFERED_BATCH_ROWS_MAX, StateDatabaseWrite, StateStore
from kingbus.raft.types import ConfState, Snapshot


@pytest.fixture
def store(tmp_path):
    opened = StateStore.open(tmp_path / "state")
    yield opened
    opened.close()


def rows(*indexes):
    return [(index, BatchRow(file=1, start_position=index)) for index in indexes]


def indexes(found):
    return [index for index, _ in found]


def test_new_state_store_has_no_applied_index_checkpoint_members_or_rows(store):
    """Nothing applied, nothing known."""
    assert store.applied() == 0
    assert store.checkpoint() is None
    assert store.members() is None
    assert store.read_batch_metadata_rows(0, 0, 10) == []
    assert store.find_batch_row_at_or_before(0, 10) is None
    assert store.file_rows(0) == []


def test_all_written_state_is_read_back_after_reopening(tmp_path):
    """After closing and opening: the applied index and all that was written with it."""
    state = RelayState(version=1, channel=0, index=7, epoch=3, names_used=["a", "b"])
    members = Members(cluster_id=1, index=5, members=[MemberContext(member_id=9, name="n")])
    store = StateStore.open(tmp_path)
    store.write(
        StateDatabaseWrite(
            applied=8,
            term=2,
            batches=rows(7, 8),
            files=[FileRow(ordinal=1, name="binlog.1"), FileRow(ordinal=2, name="binlog.2")],
            checkpoint=state,
            members=members,
        )
    )
    store.close()

    store = StateStore.open(tmp_path)

    assert store.read_applied_index_and_term() == (8, 2)
    assert store.checkpoint() == state
    assert store.members() == members
    assert store.read_batch_metadata_rows(0, 0, 10) == rows(7, 8)
    assert store.read_batch_metadata_rows(0, 8, 1) == rows(8)
    assert 9 not in dict(store.read_batch_metadata_rows(0, 9, 1))
    assert [row.name for row in store.file_rows(0)] == ["binlog.1", "binlog.2"]
    store.close()


def test_batch_rows_are_returned_in_log_index_order(store):
    """Also where indexes get another length in bytes; a limit cuts; channels are apart."""
    wanted = [1, 255, 256, 65_536, 2**32, 2**63]
    store.write(StateDatabaseWrite(applied=1, batches=rows(*reversed(wanted))))
    store.write(StateDatabaseWrite(applied=2, channel=1, batches=rows(3)))

    assert indexes(store.read_batch_metadata_rows(0, 0, 100)) == wanted
    assert indexes(store.read_batch_metadata_rows(0, 256, 2)) == [256, 65_536]
    assert indexes(store.read_batch_metadata_rows(1, 0, 100)) == [3]
    assert store.find_batch_row_at_or_before(0, 65_535)[0] == 256
    assert store.find_batch_row_at_or_before(0, 0) is None
    assert store.find_batch_row_at_or_before(1, 2**64 - 1)[0] == 3
    assert store.find_batch_row_at_or_before(2, 9) is None


@pytest.mark.parametrize("gone", [range(3, 6), [3, 4, 5, 99]])
def test_state_write_applies_deletes_before_puts(store, gone):
    """A range or a list, of rows that may never have been."""
    store.write(StateDatabaseWrite(applied=8, batches=rows(*range(1, 9)), files=[FileRow(ordinal=4)]))
    store.write(
        StateDatabaseWrite(applied=9, deleted_batch_indexes=gone, batches=rows(4), deleted_file_ordinals=[4, 5])
    )

    assert indexes(store.read_batch_metadata_rows(0, 0, 100)) == [1, 2, 4, 6, 7, 8]
    assert store.file_rows(0) == []


def test_checkpoints_are_per_channel(store):
    """Each channel has its newest."""
    store.write(StateDatabaseWrite(applied=1, checkpoint=RelayState(index=1)))
    store.write(StateDatabaseWrite(applied=2, channel=5, checkpoint=RelayState(channel=5, index=2)))
    store.write(StateDatabaseWrite(applied=3, checkpoint=RelayState(index=3)), sync=True)

    assert store.checkpoint(0).index == 3
    assert store.checkpoint(5).index == 2


def test_closing_releases_the_lock(tmp_path):
    """Iterators are not left behind: after any read the directory can be opened again."""
    for _ in range(3):
        store = StateStore.open(tmp_path)
        store.write(StateDatabaseWrite(applied=1, batches=rows(1, 2, 3)))
        assert len(store.read_batch_metadata_rows(0, 0, 1)) == 1
        assert store.find_batch_row_at_or_before(0, 2) is not None
        with pytest.raises(DirectoryInUseError):
            StateStore.open(tmp_path)
        store.close()
        store.close()
        gc.collect()


def test_state_store_with_a_newer_format_version_is_refused(tmp_path):
    """And the lock is free afterwards."""
    StateStore.open(tmp_path).close()
    database = Database(tmp_path)
    batch = database.new_batch()
    batch.put(FORMAT_VERSION_KEY, (2).to_bytes(4, "little"))
    database.write(batch)
    database.close()

    for _ in range(2):
        with pytest.raises(NewerDataFormatError, match="has format 2"):
            StateStore.open(tmp_path)


def test_an_undecodable_value_is_reported_with_its_key_and_type(tmp_path):
    """The key and the kind."""
    StateStore.open(tmp_path).close()
    database = Database(tmp_path)
    batch = database.new_batch()
    batch.put(MEMBERS_KEY, b"\xff\xff\xff")
    database.write(batch)
    database.close()
    store = StateStore.open(tmp_path)

    with pytest.raises(CorruptRecordError, match="key 6d has no valid Members"):
        store.members()
    store.close()


def test_unusable_database_path_raises_storage_error(tmp_path):
    """The path, and the words of who refused."""
    (tmp_path / "file").write_text("x")

    with pytest.raises(StorageError, match="cannot open the database"):
        StateStore.open(tmp_path / "file" / "state")


def test_rocksdb_keeps_a_single_info_log_file_across_reopenings(tmp_path):
    """Its text log is one small file, also after many openings."""
    for _ in range(4):
        StateStore.open(tmp_path).close()

    assert len([path for path in tmp_path.iterdir() if path.name.startswith("LOG")]) == 1


@settings(max_examples=50)
@given(
    first=st.tuples(st.integers(0, 2**32 - 1), st.integers(0, 2**64 - 1)),
    second=st.tuples(st.integers(0, 2**32 - 1), st.integers(0, 2**64 - 1)),
)
def test_database_keys_sort_by_channel_and_then_by_number(first, second):
    """By channel, then by number; and the kinds of rows never meet."""
    for make in (batch_metadata_key, binlog_file_metadata_key):
        assert (make(*first) < make(*second)) == (first < second)
        assert extract_key_index_or_ordinal(make(*first)) == first[1]
    assert (
        len(
            {batch_metadata_key(*first)[:1], binlog_file_metadata_key(*first)[:1], latest_relay_state_key(first[0])[:1]}
        )
        == 3
    )


SNAPSHOT = Snapshot(50, 3, ConfState((1, 2), (3,)), b"data", 60)


def fill(store):
    store.write(
        StateDatabaseWrite(
            applied=8,
            term=2,
            batches=rows(7, 8),
            files=[FileRow(ordinal=1), FileRow(ordinal=2)],
            starts=[(1, RelayState(index=3)), (2, RelayState(index=6))],
            checkpoint=RelayState(index=8),
            members=Members(index=1),
        )
    )


def test_state_saved_at_a_binlogs_start_is_deleted_when_the_binlog_is_purged(store):
    """Kept by ordinal, until the file is purged."""
    fill(store)
    assert store.start(0, 2) == RelayState(index=6)
    assert store.start(1, 2) is None

    store.write(StateDatabaseWrite(applied=9, deleted_file_ordinals=[1]))

    assert store.start(0, 1) is None
    assert store.start(0, 2) == RelayState(index=6)


def test_snapshot_install_replaces_the_whole_state_atomically(tmp_path):
    """The mark stays over a restart, until the state is the snapshot's and nothing else's."""
    store = StateStore.open(tmp_path)
    fill(store)
    assert store.installing() is None
    store.begin_snapshot_install(SNAPSHOT)
    store.close()
    store = StateStore.open(tmp_path)
    assert store.installing() == SNAPSHOT
    assert store.applied() == 8
    assert indexes(store.read_batch_metadata_rows(0, 0, 10)) == [7, 8]

    state, members = RelayState(index=50, epoch=4), Members(cluster_id=1, index=60)
    store.finish_snapshot_install(SNAPSHOT, state=state, members=members)

    for _ in range(2):
        assert store.installing() is None
        assert store.read_applied_index_and_term() == (50, 3)
        assert store.checkpoint() == state
        assert store.members() == members
        assert store.read_batch_metadata_rows(0, 0, 10) == []
        assert store.file_rows(0) == []
        assert store.start(0, 1) is store.start(0, 2) is None
        store.close()
        store = StateStore.open(tmp_path)
    store.close()


def test_state_store_accepts_writes_after_a_sync(store):
    """It makes durable what came before, and disturbs nothing."""
    fill(store)
    store.sync()
    store.write(StateDatabaseWrite(applied=9))
    assert store.applied() == 9


def defer(store, *at):
    for index, row in rows(*at):
        store.buffer_batch_row(0, index, 3, row)


def after_a_crash(store, tmp_path):
    """The applied index and the rows that a process finds if this one dies now."""
    found = StateStore.open_for_reading(shutil.copytree(store.path, tmp_path / "copy"))
    try:
        return found.read_applied_index_and_term(), indexes(found.read_batch_metadata_rows(0, 0, 1000))
    finally:
        found.close()
        shutil.rmtree(tmp_path / "copy")


def test_buffered_index_rows_are_flushed_before_any_read_sync_or_close(store, tmp_path):
    snapshot = Snapshot(index=90, term=4, conf_state=ConfState())
    uses = [
        store.write_buffered_rows,
        store.applied,
        partial(store.read_batch_metadata_rows, 0, 1, 1),
        partial(store.find_batch_row_at_or_before, 0, 1),
        store.sync,
        partial(store.begin_snapshot_install, snapshot),
        store.close,
    ]
    for index, use in enumerate(uses, 1):
        defer(store, index)
        assert after_a_crash(store, tmp_path)[1] == list(range(1, index))
        use()
        assert after_a_crash(store, tmp_path) == ((index, 3), list(range(1, index + 1)))


def test_later_delete_or_snapshot_install_overrides_buffered_index_rows(store):
    defer(store, 1, 2, 3)
    store.write(StateDatabaseWrite(applied=4, term=5, deleted_batch_indexes=range(2, 4)))
    assert (store.read_applied_index_and_term(), indexes(store.read_batch_metadata_rows(0, 0, 9))) == ((4, 5), [1])
    defer(store, 5)
    snapshot = Snapshot(index=90, term=6, conf_state=ConfState())
    store.finish_snapshot_install(snapshot, state=RelayState(index=90), members=Members())
    assert (store.read_applied_index_and_term(), store.read_batch_metadata_rows(0, 0, 9)) == ((90, 6), [])


def test_buffered_index_rows_are_flushed_when_the_buffer_limit_is_reached(store, tmp_path):
    defer(store, *range(1, BUFFERED_BATCH_ROWS_MAX + 2))
    assert after_a_crash(store, tmp_path)[0] == (BUFFERED_BATCH_ROWS_MAX, 3)


def test_reader_threads_see_all_previously_buffered_index_rows(store):
    with ThreadPoolExecutor(4) as threads:
        reads = []
        for index in range(1, 500):
            defer(store, index)
            reads.append(threads.submit(store.find_batch_row_at_or_before, 0, index))
    assert [each.result()[0] for each in reads] == list(range(1, 500))
    assert store.applied() == 499
