"""Wraps the RocksDB operations that kingbus needs. No other module imports the Python binding, rocksdict.

Keys and values are raw bytes. The binding holds Python's GIL while it writes, so write batches must be small. It
releases the GIL while it syncs the write-ahead log, so a durable write is a plain write followed by that sync, and must
run in a thread.

After a write fails on a full disk, RocksDB refuses every operation. The database is then closed, the ballast file (a
placeholder that holds emergency space) is deleted, and the database is reopened to repeat the write. Reads in other
threads wait meanwhile, and later writes wait until the ballast file exists again.

Unsynced writes survive a crash of the process. A crash of the machine may lose the newest writes, but never an earlier
write without all later ones.

RocksDB's errors are translated into kingbus errors that tell an operator what to do. The Python binding raises plain
exceptions, so errors are recognized by their text. That text has RocksDB's status code ("Corruption", "IO error",
"Invalid argument"), the affected file or operation, and for an IO error the operating system's message.

RocksDB's MANIFEST and write-ahead log files are checked for one kind of damage that would make RocksDB hang on opening.
If a damaged byte turns a record's type into one of the types for recycled log files, RocksDB 9.8 reads that record
again and again. kingbus never recycles log files, so such a type is reported as corruption. All other damage is left to
RocksDB's checksums. Only record headers are read. The files consist of 32 KiB blocks, which hold records of crc (u32),
length (u16), type (u8) and data; see "Write Ahead Log File Format" in RocksDB's manual.
"""

import struct
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from threading import Condition
from typing import Final

from rocksdict import AccessType, BlockBasedOptions, Cache, Checkpoint, DBCompressionType, Options, Rdict, WriteBatch

from kingbus.base.files import make_directory_durably
from kingbus.base.log import get_logger
from kingbus.cluster.storage.ballast import DiskBallastFile
from kingbus.cluster.storage.errors import (
    CorruptRecordError,
    DamagedDatabaseError,
    DirectoryInUseError,
    FatalStorageError,
    NewerDataFormatError,
    NotEnoughSpaceError,
    StorageError,
)

_log = get_logger("storage")

WRITE_BUFFER_BYTES = 8 << 20
WRITE_BUFFER_BYTES_MIN = 256 << 10
DISK_TO_WRITE_BUFFER_RATIO = 8
"""One RocksDB write buffer takes at most 1/8 of the disk space that is set aside for the database.
The write-ahead log then has room for three buffers, and the rest of the space is for table files.
"""
BLOCK_CACHE_BYTES = 8 << 20
WAL_BYTES_MAX = 32 << 20
OPEN_FILES_MAX = 64
INFO_LOG_FILE_BYTES_MAX = 1 << 20
KEYS_PER_VERIFICATION_READ = 4096
"""While the RocksDB database is being verified, this many keys are read at a time. That takes about a millisecond,
after which other threads can get Python's GIL.
"""
REGAIN_SECONDS = 5.0
"""How many seconds a RocksDB write keeps retrying if the disk is still full after the emergency space (the ballast
file) was freed. The database cannot be read meanwhile, so the node exits after this time.
"""
REOPEN_PAUSE_SECONDS = 0.1
FLUSH_WAIT_SECONDS_MAX = 2.0
FLUSH_POLL_SECONDS = 0.005
DAMAGE_MARKER_FILE = "DAMAGED"
"""The name of the marker file that kingbus writes into RocksDB's directory when it finds the database corrupt, so that
the next start replaces the database.
"""

_DISK_FULL_MESSAGES: Final = ("no space left on device", "disk quota exceeded")
_LOCKED_BY_THIS_PROCESS_MESSAGE: Final = "lock hold by current process"
_LOCK_FILE_MESSAGE: Final = "while lock file"
_LOCKED_BY_OTHER_PROCESS_MESSAGE: Final = "resource temporarily unavailable"
_PERMISSION_MESSAGES: Final = ("permission denied", "operation not permitted", "read-only file system")
_NEWER_VERSION_MESSAGE: Final = "newer version of rocksdb"
_CORRUPTION_PREFIX: Final = "corruption:"
_MISSING_FILE_MESSAGE: Final = "no such file or directory"
_TOO_MANY_FILES_MESSAGE: Final = "too many open files"

_ROCKSDB_LOG_BLOCK_BYTES: Final = 32 << 10
_RECORD_HEADER_STRUCT = struct.Struct("<IHB")
_RECYCLED_RECORD_TYPES: Final = frozenset({5, 6, 7, 8, 11})


def _build_rocksdb_options(disk_bytes: int | None) -> Options:
    buffer = WRITE_BUFFER_BYTES
    if disk_bytes is not None:
        buffer = max(min(buffer, disk_bytes // DISK_TO_WRITE_BUFFER_RATIO), WRITE_BUFFER_BYTES_MIN)
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(buffer)
    # Allow three write buffers: one that is being filled, one that is being flushed, and a spare.
    options.set_max_write_buffer_number(3)
    options.set_max_total_wal_size(min(WAL_BYTES_MAX, 4 * buffer))
    options.set_max_open_files(OPEN_FILES_MAX)
    options.set_max_background_jobs(2)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_target_file_size_base(buffer)
    options.set_level_compaction_dynamic_level_bytes(True)
    # Keep only one small file of RocksDB's diagnostic LOG, because operators have no use for it.
    options.set_keep_log_file_num(1)
    options.set_max_log_file_size(INFO_LOG_FILE_BYTES_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_max_manifest_file_size(min(4 << 20, buffer))
    # Preallocate only 64 KiB for RocksDB's MANIFEST file. The default of 4 MiB would count against the node's disk
    # budget (`reserve-data-size`).
    options.set_manifest_preallocation_size(64 << 10)
    table = BlockBasedOptions()
    table.set_block_cache(Cache(BLOCK_CACHE_BYTES))
    table.set_cache_index_and_filter_blocks(True)
    table.set_bloom_filter(10, False)
    options.set_block_based_table_factory(table)
    return options


class DatabaseWriteBatch:
    """A list of RocksDB puts and deletes that are written atomically and in order. Unlike RocksDB's own WriteBatch,
    this object can be written again after a failure.
    """

    __slots__ = ("_steps",)

    def __init__(self) -> None:
        self._steps: list[tuple[Callable[..., None], tuple[bytes, ...]]] = []

    def put(self, key: bytes, value: bytes) -> None:
        self._steps.append((WriteBatch.put, (key, value)))

    def delete(self, key: bytes) -> None:
        self._steps.append((WriteBatch.delete, (key,)))

    def delete_range(self, start: bytes, stop: bytes) -> None:
        """Delete all keys from `start` up to, but not including, `stop`."""
        self._steps.append((WriteBatch.delete_range, (start, stop)))

    def extend(self, other: DatabaseWriteBatch) -> None:
        """Append the changes of another batch to this batch."""
        self._steps += other._steps

    def to_rocksdb_batch(self) -> WriteBatch:
        """Build a new RocksDB `WriteBatch` from the changes, because RocksDB accepts each batch only once."""
        batch = WriteBatch(raw_mode=True)
        for function, arguments in self._steps:
            function(batch, *arguments)
        return batch


class Database:
    """An open RocksDB database. Any thread may read, but only one thread at a time may write.

    Methods use the RocksDB handle only inside `_borrow_rocksdb_handle` and keep no iterator, so that the database can
    be closed and reopened safely.
    """

    def __init__(
        self,
        path: Path,
        *,
        disk_bytes: int | None = None,
        ballast: DiskBallastFile | None = None,
        read_only: bool = False,
    ) -> None:
        """Open or create the RocksDB database at `path`.

        `disk_bytes` is the disk space set aside for the database; it scales the write buffers, but is not enforced.
        `ballast` is a placeholder file that is deleted if the disk is full. Raises DirectoryInUseError,
        NotEnoughSpaceError, DamagedDatabaseError, CorruptRecordError, or StorageError with RocksDB's message.
        """
        self.path = path
        self._disk_bytes = disk_bytes
        self.is_read_only = read_only
        self.damage = ""
        self._ballast = ballast
        self._gate = Condition()
        self._users = 0
        self._closed = False
        # The error message if RocksDB could not be reopened after the disk filled up, and otherwise "". Once this is
        # set, every operation fails.
        self._lost = ""
        try:
            if not read_only:
                make_directory_durably(path)
            self._db = self._open_freeing_ballast_if_full()
        except StorageError:
            raise
        except Exception as error:
            raise self._record_if_corruption(translate_open_error(path, error)) from error

    def _open_freeing_ballast_if_full(self) -> Rdict:
        try:
            return self._open_at_all()
        except Exception as error:
            if not is_disk_full_error(error) or self._ballast is None or not self._ballast.release():
                raise
            _log.error(
                "the disk is full: the ballast file (emergency space) was deleted so that the database can be opened"
            )
            return self._open_at_all()

    def _open_at_all(self) -> Rdict:
        reject_logs_that_hang_rocksdb(self.path)
        options = _build_rocksdb_options(self._disk_bytes)
        if self.is_read_only:
            return Rdict(str(self.path), options, access_type=AccessType.read_only())
        return Rdict(str(self.path), options)

    @contextmanager
    def _borrow_rocksdb_handle(self) -> Iterator[Rdict]:
        with self._gate:
            if self._lost:
                raise StorageError(self._lost)
            if self._closed:
                raise StorageError("it is closed")
            self._users += 1
        try:
            yield self._db
        finally:
            with self._gate:
                self._users -= 1
                self._gate.notify_all()

    def _retry_if_disk_full(self, operation: str, change: Callable[[], None]) -> None:
        """Run the RocksDB write `change`. If the disk is full, free the emergency space (the ballast file), reopen the
        database and retry. `operation` names the write in error messages. This call blocks.
        """
        try:
            change()
        except Exception as error:
            if not is_disk_full_error(error) or self._ballast is None:
                raise self._translate_rocksdb_error(operation, error) from error
            _log.error(
                "the disk is full: the ballast file (emergency space) was deleted so that the "
                "database can finish a write"
            )
            with self._gate:
                self._gate.wait_for(lambda: not self._users)
                # Another thread closed the database for good while this thread waited, so fail instead of reopening it.
                if self._closed:
                    raise self._translate_rocksdb_error(operation, error) from error
                self._reopen_and_retry_write(self._ballast, operation, change)

    def _reopen_and_retry_write(self, ballast: DiskBallastFile, operation: str, change: Callable[[], None]) -> None:
        deadline = time.monotonic() + REGAIN_SECONDS
        while not self._lost:
            # Close RocksDB before freeing disk space. Otherwise RocksDB's automatic error recovery would use up the
            # space that reopening the database needs.
            # Ignore an error from closing RocksDB, which only reports the full disk again.
            with suppress(Exception):
                self._db.close()
            try:
                # Delete the ballast file (emergency disk space) before every retry, not just the first, because another
                # part of the node may have recreated the file meanwhile.
                ballast.release()
                self._db = self._open_at_all()
                return change()
            except Exception as error:  # noqa: BLE001 - raised below
                if not is_disk_full_error(error) or time.monotonic() >= deadline:
                    self._lost = str(error) or repr(error)
            time.sleep(REOPEN_PAUSE_SECONDS)
        raise self._translate_rocksdb_error(operation, StorageError(self._lost))

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""
        try:
            with self._borrow_rocksdb_handle() as db:
                value = db.get(key)
        except Exception as error:
            raise self._translate_rocksdb_error("reading", error) from error
        assert value is None or isinstance(value, bytes)
        return value

    def scan_key_range(self, start: bytes, stop: bytes, *, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` key-value pairs with `start` <= key < `stop`, in key order."""
        found: list[tuple[bytes, bytes]] = []
        for key, value in self._iterate_items(start, backwards=False):
            if len(found) >= limit or key >= stop:
                break
            found.append((key, value))
        return found

    def last(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """Return the key-value pair with the greatest key from `start` to `stop` inclusive, or None."""
        for key, value in self._iterate_items(stop, backwards=True):
            return (key, value) if key >= start else None
        return None

    def _iterate_items(self, key: bytes, *, backwards: bool) -> Iterator[tuple[bytes, bytes]]:
        # Do not let the RocksDB iterator escape from this function, because a live iterator keeps the database's
        # directory locked even after `close`.
        try:
            with self._borrow_rocksdb_handle() as db:
                last = key
                for found, value in db.items(backwards=backwards, from_key=key):
                    assert isinstance(found, bytes)
                    yield found, value
                    last = found
                _raise_if_iteration_hit_damage(db, last, backwards=backwards)
        except AssertionError, GeneratorExit:
            raise
        except Exception as error:
            raise self._translate_rocksdb_error("reading", error) from error

    def new_batch(self) -> DatabaseWriteBatch:
        """Return an empty batch of RocksDB changes, to be filled and then passed to `write`."""
        return DatabaseWriteBatch()

    def write(self, batch: DatabaseWriteBatch, *, sync: bool = False) -> None:
        """Write a batch of changes to RocksDB atomically. Raises FatalStorageError if that fails.

        With `sync`, the call blocks until this batch and all earlier ones are on disk. Other threads may see the
        changes before that.
        """
        self._retry_if_disk_full("writing", partial(self._write, batch, sync=sync))

    def _write(self, batch: DatabaseWriteBatch, *, sync: bool) -> None:
        made = batch.to_rocksdb_batch()
        with self._borrow_rocksdb_handle() as db:
            db.write(made)
            if sync:
                # Sync the write-ahead log separately instead of using RocksDB's write option `sync`, with which the
                # Python binding would hold the GIL until the disk answers.
                db.flush_wal(sync=True)

    def sync(self) -> None:
        """Make all earlier writes durable. This call blocks, and may run concurrently with writes."""
        self._retry_if_disk_full("syncing", self._sync)

    def _sync(self) -> None:
        with self._borrow_rocksdb_handle() as db:
            db.flush_wal(sync=True)

    @contextmanager
    def checkpoint(self, path: Path) -> Iterator[Database]:
        """Create a RocksDB checkpoint (a consistent copy of the database) in a new directory, and yield the checkpoint
        opened for reading.

        This call blocks. The checkpoint shares this database's files but not its cache, so corruption found in the
        checkpoint is reported as corruption of this database.
        """
        try:
            self._flush_buffers_with_timeout()
            with self._borrow_rocksdb_handle() as db:
                Checkpoint(db).create_checkpoint(str(path))
        except Exception as error:
            failure = self._translate_rocksdb_error("copying", error)
            if isinstance(failure, DamagedDatabaseError):
                raise failure from error
            # Raise an ordinary StorageError, because a failed checkpoint need not end the process.
            raise StorageError(str(failure)) from error
        try:
            with closing(Database(path, read_only=True)) as copy:
                yield copy
        except (DamagedDatabaseError, CorruptRecordError) as error:
            raise self._record_if_corruption(DamagedDatabaseError(self.path, str(error))) from error

    def _flush_buffers_with_timeout(self) -> None:
        """Start a background flush of RocksDB's write buffers, and wait up to `FLUSH_WAIT_SECONDS_MAX` for the flush to
        finish.

        This runs before a checkpoint is created. The checkpoint would otherwise do the flush itself while holding
        Python's GIL, which stalls all other threads.
        """
        with self._borrow_rocksdb_handle() as db:
            db.flush(wait=False)
        deadline = time.monotonic() + FLUSH_WAIT_SECONDS_MAX
        while time.monotonic() < deadline:
            with self._borrow_rocksdb_handle() as db:
                if not db.property_int_value("rocksdb.num-immutable-mem-table"):
                    return
            time.sleep(FLUSH_POLL_SECONDS)

    def verify_all_checksums(self) -> None:
        """Check the RocksDB database for corruption by reading all keys, which makes RocksDB verify every block's
        checksum. Raises DamagedDatabaseError if a block is damaged. This call blocks.
        """
        try:
            with self._borrow_rocksdb_handle() as db:
                _raise_if_iteration_hit_damage(db, _find_last_readable_key(db), backwards=False)
        except Exception as error:
            raise self._translate_rocksdb_error("reading", error) from error

    def disk_bytes(self) -> int:
        """Return the disk space in bytes that the RocksDB database uses, including its write-ahead log and preallocated
        space. This call blocks.
        """
        return measure_directory_bytes(self.path)

    def close(self) -> None:
        """Close the RocksDB database and release its directory lock. This call blocks; calling it again is harmless.

        Operations that other threads are running finish first, and later operations fail. Without that wait, an open
        iterator would keep the lock, and a running sync would make the close fail.
        """
        with self._gate:
            if self._closed:
                return
            self._closed = True
            self._gate.wait_for(lambda: not self._users)
            try:
                self._db.close()
            except Exception as error:
                # Ignore a failure to close RocksDB on a full disk. No data is lost, because anything that could not be
                # flushed is still in the write-ahead log.
                if self._lost or is_disk_full_error(error):
                    return
                # Do not raise if closing RocksDB reveals corruption. `_translate_rocksdb_error` has written a marker
                # file, which makes the next start replace the database.
                if not isinstance(self._translate_rocksdb_error("closing", error), DamagedDatabaseError):
                    raise

    def _translate_rocksdb_error(self, operation: str, error: Exception) -> StorageError:
        return self._record_if_corruption(translate_operation_error(self.path, operation, error))

    def _record_if_corruption(self, error: StorageError) -> StorageError:
        """Return `error` unchanged. If the error reports RocksDB corruption, first write the marker file DAMAGED, which
        makes the node's next start replace the database.
        """
        if isinstance(error, DamagedDatabaseError) and not self.is_read_only:
            self.damage = str(error)
            with suppress(OSError):
                (self.path / DAMAGE_MARKER_FILE).write_text(f"{error}\n")
        return error


def measure_directory_bytes(path: Path) -> int:
    """Return the disk space in bytes used by the files directly in a directory, or 0 if the directory is missing. This
    call blocks.
    """
    total = 0
    for each in path.glob("*"):
        # Skip a file that has disappeared, because RocksDB may remove files at any time.
        with suppress(FileNotFoundError):
            found = each.stat()
            total += max(found.st_size, found.st_blocks * 512)
    return total


def _find_last_readable_key(db: Rdict) -> bytes:
    keys, last = db.keys(), deque[object]([b""])
    while more := deque[object](islice(keys, KEYS_PER_VERIFICATION_READ), maxlen=1):
        last = more
    assert isinstance(last[0], bytes)
    return last[0]


def _raise_if_iteration_hit_damage(db: Rdict, last: bytes, *, backwards: bool) -> None:
    """After a RocksDB iteration has ended at the key `last`, raise RocksDB's error if the cause was corruption and not
    the end of the data.

    The Python binding's iterators stop silently in both cases, so the last step is repeated with a raw iterator whose
    status can be checked.
    """
    iterator = db.iter()
    if backwards:
        iterator.seek_for_prev(last)
        if iterator.valid() and iterator.key() == last:
            iterator.prev()
    else:
        iterator.seek(last)
        if iterator.valid() and iterator.key() == last:
            iterator.next()
    try:
        iterator.status()
    finally:
        # Drop the iterator explicitly, because an exception's traceback would keep it alive, and a live iterator keeps
        # RocksDB's directory locked.
        del iterator


def is_disk_full_error(error: Exception) -> bool:
    """Return whether a RocksDB error says that the disk is full or a quota is exceeded."""
    return any(words in str(error).lower() for words in _DISK_FULL_MESSAGES)


def translate_open_error(path: Path, error: Exception) -> StorageError:
    """Translate RocksDB's error from opening the database into the StorageError to raise."""
    text = str(error).lower()
    if is_disk_full_error(error):
        return NotEnoughSpaceError(
            f"the disk is full: the database {path} cannot be opened: {error}",
            hint="free some space on that disk; a few MiB are enough for the node to serve "
            "the binlog that it already has",
        )
    if _LOCKED_BY_THIS_PROCESS_MESSAGE in text or (
        _LOCK_FILE_MESSAGE in text and _LOCKED_BY_OTHER_PROCESS_MESSAGE in text
    ):
        return DirectoryInUseError(f"the database {path} is in use: {error}")
    found = _translate_error_by_message(path, error)
    return found or StorageError(f"cannot open the database {path}: {error}")


def translate_operation_error(path: Path, operation: str, error: Exception) -> StorageError:
    """Translate an exception from an `operation` (such as "writing") on the open RocksDB database into a StorageError
    with advice for the operator. An unrecognized error becomes FatalStorageError, which ends the process.
    """
    return _translate_error_by_message(path, error) or FatalStorageError(f"{operation} the database {path}: {error}")


def _translate_error_by_message(path: Path, error: Exception) -> StorageError | None:
    text = str(error).lower()
    if any(words in text for words in _PERMISSION_MESSAGES):
        return StorageError(
            f"no permission to use the database {path}: {error}",
            hint="the user that runs this node must own the data directory and everything in it",
        )
    if _TOO_MANY_FILES_MESSAGE in text:
        return StorageError(
            f"the database {path} cannot be used: {error}",
            hint="raise the limit of open files (ulimit -n, LimitNOFILE)",
        )
    if _NEWER_VERSION_MESSAGE in text:
        return NewerDataFormatError(f"the database {path} was written by a later version: {error}")
    if text.startswith(_CORRUPTION_PREFIX) or _MISSING_FILE_MESSAGE in text:
        return DamagedDatabaseError(path, str(error))
    return None


def reject_logs_that_hang_rocksdb(directory: Path) -> None:
    """Before RocksDB opens the database in `directory`, scan its MANIFEST and write-ahead log files for a damaged
    record type that would make RocksDB hang. Raises CorruptRecordError if there is one, and OSError. This call blocks.
    """
    for path in (*directory.glob("MANIFEST-*"), *directory.glob("*.log")):
        with path.open("rb") as opened:
            begin = 0
            while block := opened.read(_ROCKSDB_LOG_BLOCK_BYTES):
                _reject_recycled_record_types(path, begin, block)
                begin += len(block)


def _reject_recycled_record_types(path: Path, begin: int, block: bytes) -> None:
    at = 0
    while at + _RECORD_HEADER_STRUCT.size <= len(block):
        _, length, kind = _RECORD_HEADER_STRUCT.unpack_from(block, at)
        if kind in _RECYCLED_RECORD_TYPES:
            raise CorruptRecordError(
                path, begin + at, f"RocksDB's log file has a record of kind {kind}, which this database never writes"
            )
        if not kind:
            # Stop checking this block of RocksDB's log at a record of type 0. That is either unwritten space, or damage
            # that RocksDB's own checksum will detect.
            return
        at += _RECORD_HEADER_STRUCT.size + length
