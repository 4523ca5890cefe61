"""Room that is held back, and a database that lives on it when the disk is full."""

import random
import threading
from pathlib import Path

import pytest

from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.cluster.storage.ballast import DiskBallastFile, compute_ballast_file_bytes
from kingbus.cluster.storage.database import Database, DatabaseWriteBatch
from kingbus.cluster.storage.errors import FatalStorageError, NotEnoughSpaceError
from kingbus.cluster.storage.state_store import StateDatabaseWrite, StateStore
from tests.support.small_disk import small_disk
from tests.support.storage.simulated_disk import SimulatedDisk

PATH = Path("/data/ballast")
SIZE = 1000


def test_emergency_disk_space_file_is_allocated_only_if_it_fits_and_can_be_released():
    """Only where there is room for it and a little more."""
    disk = SimulatedDisk(capacity=1200)
    ballast = DiskBallastFile(PATH, SIZE, files=disk)
    assert not ballast.try_reserve_space()
    assert disk.names(PATH.parent) == []

    disk.capacity = 1300
    assert ballast.try_reserve_space()
    assert disk.free_bytes(PATH.parent) == 300
    assert ballast.release()
    assert not ballast.is_held
    assert not ballast.release()
    disk.capacity = 100
    assert not ballast.try_reserve_space()


def test_emergency_disk_space_file_survives_a_restart():
    """On a full disk too; one of another size is made anew."""
    disk = SimulatedDisk(capacity=1300)
    assert DiskBallastFile(PATH, SIZE, files=disk).try_reserve_space()
    disk.capacity = 1000

    assert DiskBallastFile(PATH, SIZE, files=disk).try_reserve_space()
    assert DiskBallastFile(PATH, SIZE // 2, files=disk).try_reserve_space()
    assert disk.file_bytes(PATH) == SIZE // 2


def test_emergency_disk_space_file_is_sized_by_the_segment_size():
    """Enough for the database to be opened, and not much of a small disk."""
    assert compute_ballast_file_bytes(1 << 20) == 8 << 20
    assert compute_ballast_file_bytes(256 << 20) == compute_ballast_file_bytes(4 << 30) == 64 << 20


class FullOnce(Database):
    """RocksDB on a disk that is full until the ballast is given up; then it has room."""

    full = False

    def _write(self, batch, *, sync):
        if self.full and self._ballast is not None and self._ballast.is_held:
            raise RuntimeError("IO error: No space left on device: While appending to file")
        super()._write(batch, sync=sync)


@pytest.fixture
def ballast(tmp_path):
    made = DiskBallastFile(tmp_path / "ballast", SIZE)
    assert made.try_reserve_space()
    return made


def test_database_write_on_a_full_disk_succeeds_after_emergency_space_is_released(tmp_path, ballast):
    """The database is opened again, has what it had, and takes the same write once."""
    database = FullOnce(tmp_path / "state", ballast=ballast)
    store = StateStore(database)
    store.write(StateDatabaseWrite(applied=1, batches=[(1, BatchRow(file=1))]))
    database.full = True

    store.write(StateDatabaseWrite(applied=2, batches=[(2, BatchRow(file=2))], deleted_batch_indexes=[7]))

    assert not ballast.is_held
    assert [index for index, _ in store.read_batch_metadata_rows(0, 0, 10)] == [1, 2]
    assert store.applied() == 2
    store.close()


def test_full_disk_is_fatal_once_the_emergency_space_is_used_up(tmp_path, ballast, monkeypatch):
    """There is nothing left to give up: the process must end, in RocksDB's words."""

    class Full(Database):
        def _write(self, batch, *, sync):
            raise RuntimeError("IO error: No space left on device")

    monkeypatch.setattr("kingbus.cluster.storage.database.REGAIN_SECONDS", 0)
    for each in (None, ballast):
        database = Full(tmp_path / "state", ballast=each)
        with pytest.raises(FatalStorageError, match="No space left"):
            database.write(DatabaseWriteBatch())
        database.close()
    assert not ballast.is_held


def test_a_database_that_cannot_be_opened_reports_the_cause(tmp_path, ballast):
    """It gives the ballast up first."""

    class Closed(Database):
        def _open_at_all(self):
            raise RuntimeError("IO error: No space left on device: MANIFEST")

    with pytest.raises(NotEnoughSpaceError, match="cannot be opened"):
        Closed(tmp_path / "state", ballast=ballast)
    assert not ballast.is_held


@pytest.mark.process
@pytest.mark.parametrize("comes_back", [True, False])
def test_write_waits_if_another_process_takes_the_released_emergency_space(tmp_path, monkeypatch, comes_back):
    """The write waits for it. If that is in vain, all errors name the disk, and nothing is lost."""
    monkeypatch.setattr("kingbus.cluster.storage.database.REGAIN_SECONDS", 60 if comes_back else 0)
    with small_disk(tmp_path / "disk", megabytes=40) as disk:

        class Taken(DiskBallastFile):
            def release(self):
                was_held = super().release()
                disk.empty()
                if was_held:
                    disk.fill()
                return was_held

        ballast = Taken(disk.path / "ballast", 8 << 20)
        assert ballast.try_reserve_space()
        database, batch = Database(disk.path / "state", ballast=ballast), DatabaseWriteBatch()
        batch.put(b"key", b"value")
        database.write(batch, sync=True)
        disk.fill()
        batch.put(b"large", bytes(12 << 20))
        if comes_back:
            database.write(batch)
            assert database.get(b"large")
        else:
            for use in (lambda: database.write(batch), lambda: database.get(b"key"), database.sync):
                with pytest.raises(FatalStorageError, match="No space left"):
                    use()
        database.close()
        if not comes_back:
            disk.empty()
        database = Database(disk.path / "state")
        assert database.get(b"key") == b"value"
        database.close()


@pytest.mark.process
def test_rocksdb_survives_a_full_disk_by_releasing_the_emergency_space(tmp_path):
    """The real thing: it goes on with the ballast, is opened again on the full disk, and has all.

    Reads in other threads see nothing of it.
    """
    with small_disk(tmp_path / "disk", megabytes=40) as disk:
        ballast = DiskBallastFile(disk.path / "ballast", 8 << 20)
        assert ballast.try_reserve_space()
        store = StateStore.open(disk.path / "state", ballast=ballast)
        store.write(StateDatabaseWrite(applied=1, batches=[(1, BatchRow(file=1))]), sync=True)
        disk.fill()
        stop, failures = threading.Event(), []

        def read():
            while not stop.is_set():
                try:
                    assert store.read_batch_metadata_rows(0, 0, 10)[0][0] == 1
                except Exception as error:  # noqa: BLE001 - told to the test
                    failures.append(error)
                    return

        reader = threading.Thread(target=read)
        reader.start()
        index = 1
        while ballast.is_held:
            index += 1
            assert index < 100_000, "the disk is not full"
            row = BatchRow(file=index, gtids=random.Random(index).randbytes(2000))
            store.write(StateDatabaseWrite(applied=index, batches=[(index, row)]))
        for _ in range(100):
            index += 1
            store.write(StateDatabaseWrite(applied=index, batches=[(index, BatchRow(file=index))]))
        stop.set()
        reader.join()
        assert failures == []
        store.close()
        store = StateStore.open(disk.path / "state", ballast=ballast)
        assert store.applied() == index
        assert [each for each, _ in store.read_batch_metadata_rows(0, 0, 1 << 20)] == list(range(1, index + 1))
        assert not ballast.try_reserve_space()
        disk.empty()
        assert ballast.try_reserve_space()
        store.close()
