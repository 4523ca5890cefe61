"""Installing a snapshot through crashes: a real database, a disk that loses power."""

import pytest

from kingbus.base.pb.record_pb2 import Members, RelayState
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogWriteRequest
from kingbus.cluster.storage.snapshot_files import (
    UnreadableSnapshotError,
    decode_snapshot_payload,
    encode_snapshot_payload,
    resume_snapshot_install,
)
from kingbus.cluster.storage.state_store import StateDatabaseWrite, StateStore
from kingbus.raft.types import ConfState, HardState, Snapshot
from tests.support.storage.logs import append, entry
from tests.support.storage.simulated_disk import PowerLostError

MEMBERS = Members(cluster_id=1, index=60)
STATE = RelayState(version=1, index=50, epoch=4)
SNAPSHOT = Snapshot(50, 3, ConfState((1, 2)), encode_snapshot_payload(MEMBERS, STATE.SerializeToString()), 60)
VOTE = HardState(7, 2, 30)


@pytest.fixture
def directory(tmp_path):
    with DataDirectory.open_or_create(tmp_path / "node") as opened:
        yield opened


@pytest.fixture
def database(tmp_path):
    opened = StateStore.open(tmp_path / "state")
    yield opened
    opened.close()


def test_snapshot_data_round_trips_and_invalid_data_raises():
    """Membership and state; anything else is refused, also of a later version."""
    assert decode_snapshot_payload(SNAPSHOT) == (MEMBERS, STATE.SerializeToString())
    for data in (b"\xff\xff", b"", b"\x08\x02"):
        with pytest.raises(UnreadableSnapshotError, match="index 5"):
            decode_snapshot_payload(Snapshot(5, 1, ConfState(), data))


def test_snapshot_recovery_changes_nothing_if_no_install_was_interrupted(logs, directory, database):
    """Without a mark neither log nor database changes."""
    store = logs.open()
    append(store, entry(1), hard_state=VOTE.__class__(7, 2, 1))
    assert resume_snapshot_install(directory, database, store) is None
    assert (store.first_index(), store.last_index(), database.applied()) == (1, 1, 0)


def test_finishing_an_interrupted_install_raises_the_term_to_the_snapshot_term(logs, directory, database):
    """A member that joins may crash before it has written any; with term 0 it could not vote."""
    store = logs.open()
    database.begin_snapshot_install(SNAPSHOT)
    resume_snapshot_install(directory, database, store)
    assert store.initial_state()[0] == HardState(SNAPSHOT.term, 0, SNAPSHOT.index)


def filled(logs):
    store = logs.open()
    for index in range(1, 31):
        append(store, entry(index, b"x" * 500, term=7), hard_state=HardState(7, 2, index))
    return store


def test_a_snapshot_install_survives_a_power_loss_at_any_log_operation(logs, directory, database):
    """The old log or the new one is there, its vote with it; the next start does the rest."""
    crashes = 0
    while True:
        logs.disk = type(logs.disk)(seed=crashes)
        store = filled(logs)
        database.write(StateDatabaseWrite(applied=30, term=7))
        database.begin_snapshot_install(SNAPSHOT)
        logs.disk.operations_left = crashes
        try:
            write = RaftLogWriteRequest(snapshot=SNAPSHOT, hard_state=HardState(7, 2, 50))
            store.write(write)
            store.publish(write)
            store.note_idle()
            lost = False
        except PowerLostError, StorageError:
            lost = True
        logs.disk.lose_power()

        again = logs.open()
        assert again.initial_state()[0].term == 7
        assert again.initial_state()[0].vote == 2
        if again.first_index() == 1:
            assert [each.index for each in again.read(1, 31, 1 << 30)] == list(range(1, 31))
        # And once more, in the middle of repeating it.
        logs.disk.operations_left = crashes // 2
        try:
            resume_snapshot_install(directory, database, again)
        except PowerLostError, StorageError:
            assert database.installing() == SNAPSHOT
        logs.disk.lose_power()

        last = logs.open()
        resume_snapshot_install(directory, database, last)
        assert database.installing() is None
        assert (last.first_index(), last.last_index(), last.term(50)) == (51, 50, 3)
        assert last.initial_state() == (HardState(7, 2, 50), ConfState((1, 2)))
        assert (database.applied(), database.checkpoint()) == (50, STATE)
        assert database.members() == MEMBERS
        last.close()
        assert len(logs.segment_paths()) == 1
        crashes += 1
        if not lost:
            break
    assert crashes > 5


def test_entries_after_an_installed_snapshot_are_kept(logs, directory, database):
    """Where only the state is missing, the log is left alone."""
    store = filled(logs)
    database.begin_snapshot_install(SNAPSHOT)
    append(store, entry(51, b"new", term=3), snapshot=SNAPSHOT, hard_state=HardState(7, 2, 51))
    store.abandon()
    store = logs.open()

    assert resume_snapshot_install(directory, database, store) == SNAPSHOT
    assert (store.first_index(), store.last_index()) == (51, 51)
    assert store.initial_state()[0] == HardState(7, 2, 51)
    assert database.applied() == 50
