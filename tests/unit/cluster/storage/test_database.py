"""What RocksDB says of a database that it cannot use, as an operator is told it."""

import os
import re
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kingbus.cluster.storage.database import (
    DAMAGE_MARKER_FILE,
    Database,
    translate_open_error,
    translate_operation_error,
)
from kingbus.cluster.storage.errors import (
    DamagedDatabaseError,
    DirectoryInUseError,
    FatalStorageError,
    NewerDataFormatError,
    NotEnoughSpaceError,
    StorageError,
)
from tests.support import installations

KEYS = 200


def write(database: Database, numbers: range) -> None:
    batch = database.new_batch()
    for number in numbers:
        batch.put(b"%06d" % number, os.urandom(300))
    database.write(batch)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A closed database with two tables."""
    made = tmp_path / "state"
    for numbers in (range(KEYS // 2), range(KEYS // 2, KEYS)):
        database = Database(made)
        write(database, numbers)
        database._flush_buffers_with_timeout()
        database.close()
    return made


def flip(path: Path, at: int) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 0xFF
    path.write_bytes(data)


def table(path: Path) -> Path:
    return min(path.glob("*.sst"))


def manifest(path: Path) -> Path:
    return next(path.glob("MANIFEST-*"))


DAMAGES = {
    "a table's index": lambda path: flip(table(path), table(path).stat().st_size - 300),
    "a table's end": lambda path: flip(table(path), table(path).stat().st_size - 20),
    "a table cut short": lambda path: os.truncate(table(path), 100),
    "a table gone": lambda path: table(path).unlink(),
    "CURRENT": lambda path: (path / "CURRENT").write_text("rubbish"),
    "CURRENT empty": lambda path: os.truncate(path / "CURRENT", 0),
    "CURRENT gone": lambda path: (path / "CURRENT").unlink(),
    "MANIFEST": lambda path: flip(manifest(path), 30),
    "MANIFEST empty": lambda path: os.truncate(manifest(path), 0),
    "MANIFEST gone": lambda path: manifest(path).unlink(),
}


@pytest.mark.parametrize("damage", DAMAGES.values(), ids=DAMAGES)
def test_corrupt_database_raises_on_open_and_leaves_a_damage_marker(path: Path, damage) -> None:
    """Whatever file it is in; and it is noted for the next start."""
    damage(path)
    with pytest.raises(DamagedDatabaseError, match=f"the database {path} is damaged: "):
        Database(path)
    assert "is damaged" in (path / DAMAGE_MARKER_FILE).read_text()


def test_scan_over_a_corrupt_block_raises_instead_of_returning_fewer_rows(path: Path) -> None:
    """In a block that only a scan reads: the rows behind it are not simply missing."""
    flip(table(path), 500)
    database = Database(path)
    try:
        with pytest.raises(DamagedDatabaseError, match="checksum"):
            database.scan_key_range(b"0", b"9", limit=KEYS)
        with pytest.raises(DamagedDatabaseError, match="checksum"):
            database.last(b"0", b"000003")
        with pytest.raises(DamagedDatabaseError, match="checksum"):
            database.get(b"%06d" % 3)
        assert len(database.scan_key_range(b"%06d" % (KEYS // 2), b"9", limit=KEYS)) == KEYS // 2
    finally:
        database.close()
    assert "is damaged" in (path / DAMAGE_MARKER_FILE).read_text()


def test_opening_a_database_in_use_fails_without_marking_it_damaged(path: Path) -> None:
    """By this process or another; the directory is not called damaged."""
    database = Database(path)
    try:
        with pytest.raises(DirectoryInUseError, match="is in use"):
            Database(path)
    finally:
        database.close()
    assert not (path / DAMAGE_MARKER_FILE).exists()


def test_a_file_at_the_database_path_is_a_storage_error(path: Path) -> None:
    """It is none of the things that have a remedy of their own."""
    shutil.rmtree(path)
    path.write_text("x")
    with pytest.raises(StorageError, match="cannot open the database"):
        Database(path)


LOCK = "IO error: While lock file: /d/LOCK: "


@pytest.mark.parametrize(
    ("text", "kind", "words"),
    [
        (LOCK + "Resource temporarily unavailable", DirectoryInUseError, "stop that process"),
        (LOCK + "Permission denied", StorageError, "must own the data directory"),
        (LOCK + "No locks available", StorageError, "cannot open the database"),
        ("IO error: While open a file: /d/9.sst: Read-only file system", StorageError, "user"),
        ("IO error: While open a file: /d/9.sst: Too many open files", StorageError, "LimitNOFILE"),
        ("IO error: While appending: /d/9.log: No space left on device", NotEnoughSpaceError, ""),
        ("IO error: While pread: /d/blocks/9.sst: Input/output error", StorageError, "cannot open"),
        ("Corruption: written by a newer version of RocksDB?", NewerDataFormatError, "later version"),
        ("Corruption: block checksum mismatch", DamagedDatabaseError, "is damaged"),
    ],
)
def test_each_kind_of_open_failure_gets_its_own_error_and_explanation(
    text: str, kind: type[StorageError], words: str
) -> None:
    """By the words of RocksDB and the operating system, not by a part of a path or of another."""
    found = translate_open_error(Path("/d"), Exception(text))
    assert type(found) is kind
    assert words in found.explain()
    assert text in str(found)


def test_io_error_on_an_open_database_is_a_fatal_storage_error() -> None:
    """Unless more is known of it."""
    error = Exception("IO error: While fdatasync: /d/9.log: Input/output error")
    assert type(translate_operation_error(Path("/d"), "writing", error)) is FatalStorageError


def test_other_threads_run_during_a_synced_write(path: Path) -> None:
    """With so long an interval, a thread runs only if another one releases the interpreter lock."""
    database, go, has_run = Database(path), threading.Event(), threading.Event()
    other = threading.Thread(target=lambda: go.wait() and has_run.set())
    interval, deadline = sys.getswitchinterval(), time.monotonic() + 10
    sys.setswitchinterval(30)
    try:
        other.start()
        go.set()
        while not has_run.is_set() and time.monotonic() < deadline:
            database.write(database.new_batch(), sync=True)
        assert has_run.is_set()
    finally:
        sys.setswitchinterval(interval)
        other.join()
        database.close()


WRITES = """
import os, pathlib, sys
from kingbus.cluster.storage.database import Database

database = Database(pathlib.Path(sys.argv[1]))
for sync in (False, True, True):
    batch = database.new_batch()
    batch.put(b"key", b"value")
    database.write(batch, sync=sync)
    os.write(1, b"returned")
os._exit(0)
"""


@pytest.mark.process
def test_a_synced_write_returns_after_the_sync(tmp_path: Path) -> None:
    """As the system sees it. The first sync of a new log covers its name in the directory, too."""
    traced = [*installations.program("strace"), "-y", "-e", "trace=write,fsync,fdatasync", sys.executable, "-c", WRITES]
    done = subprocess.run([*traced, tmp_path / "db"], capture_output=True, text=True, check=True)
    steps = {
        "write": r"write\(\d+<.*\.log>",
        "sync": r"f(data)?sync\(\d+<.*\.log>",
        "directory": r"fsync\(\d+<.*/db>",
        "return": r"write\(1<",
    }
    seen = [step for line in done.stderr.splitlines() for step in steps if re.match(steps[step], line)]
    assert " ".join(seen).endswith("write return write sync directory return write sync return")


def test_a_database_can_be_reopened_although_threads_read_while_it_closed(path: Path) -> None:
    """An iterator that outlived `close` would keep the database's lock."""

    def read(database: Database, has_read: threading.Event) -> None:
        while True:
            assert len(database.scan_key_range(b"", b"9", limit=KEYS)) == KEYS
            has_read.set()

    for _ in range(10):
        database, events = Database(path), [threading.Event() for _ in range(3)]
        with ThreadPoolExecutor(len(events)) as threads:
            readers = [threads.submit(read, database, each) for each in events]
            have_read = all(each.wait(60) for each in events)
            database.close()
            Database(path).close()
        assert have_read
        for reader in readers:
            with pytest.raises(StorageError, match="it is closed"):
                reader.result()
