"""Stores in RocksDB the results of applying the Raft log: metadata of binlog events and files, the saved replicated
state, the cluster membership and the applied index.

All of this can be derived from the log, so writes are not synced. Each write is atomic, so after a machine crash the
database has an older applied index with matching data, and the log is applied again from there. Before log entries are
purged, the data must be synced.

The metadata of small event batches is buffered in memory, and written before any other write, sync, close or dependent
read, so callers never notice the delay.

A Raft snapshot replaces everything: `begin_snapshot_install` writes a synced marker, and `finish_snapshot_install`
writes the new state and removes the marker atomically. If the marker is found at startup, the installation is repeated.
"""

import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from typing import Self

from google.protobuf.message import DecodeError, Message

from kingbus.base.pb import raft_pb2
from kingbus.base.pb.record_pb2 import BatchRow, FileRow, Members, RelayState, Span
from kingbus.cluster.storage.ballast import DiskBallastFile
from kingbus.cluster.storage.database import Database, DatabaseWriteBatch
from kingbus.cluster.storage.errors import CorruptRecordError, NewerDataFormatError, StorageError
from kingbus.cluster.storage.keys import (
    APPLIED_INDEX_KEY,
    CHANNEL_NUMBER_MAX,
    FORMAT_VERSION_KEY,
    INSTALLING_SNAPSHOT_KEY,
    KEY_NUMBER_MAX,
    MEMBERS_KEY,
    batch_metadata_key,
    binlog_file_metadata_key,
    extract_key_channel,
    extract_key_index_or_ordinal,
    file_start_state_key,
    latest_relay_state_key,
    span_byte_layout_key,
    span_summary_key,
)
from kingbus.raft.types import Snapshot
from kingbus.raft_protobuf import snapshot_from_pb, snapshot_to_pb

FORMAT_VERSION = 1
BINLOG_FILE_SCAN_ROWS_MAX = 1_000_000
"""The row limit for the RocksDB scan that lists all stored binlog files. The limit is far above the number of files
that a node's disk space can hold.
"""

CHANNEL_SCAN_ROWS_MAX = 1000
"""The row limit for the RocksDB scan that lists the replication channels. The limit is far above the number of channels
that a cluster may have.
"""

BUFFERED_BATCH_ROWS_MAX = 256
"""The metadata of up to this many small batches of binlog events is buffered in memory before it is written to RocksDB.
Writing that many takes about a millisecond.
"""

_APPLIED_INDEX_STRUCT = struct.Struct("<QQ")

_FORMAT_VERSION_STRUCT = struct.Struct("<I")
_KEY_BUILDERS_BY_LOG_INDEX = (batch_metadata_key, span_summary_key, span_byte_layout_key)
"""The functions that build those RocksDB keys which contain a Raft log index. All rows with such keys are deleted when
their log entries are purged.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class StateDatabaseWrite:
    """The RocksDB changes that result from applying the Raft log up to entry `applied`, whose term is `term`.

    Deletions happen before insertions. `deleted_batch_indexes` are log indexes, some of which may never have had a row;
    a `range` is deleted in one operation. `checkpoint` replaces the replication channel's saved relay state. `starts`
    are the relay states just before new binlog files, by file sequence number, and are deleted with those files.
    """

    applied: int
    term: int = 0
    channel: int = 0
    batches: Sequence[tuple[int, BatchRow]] = ()
    deleted_batch_indexes: Sequence[int] = ()
    files: Sequence[FileRow] = ()
    deleted_file_ordinals: Sequence[int] = ()
    starts: Sequence[tuple[int, RelayState]] = ()
    checkpoint: RelayState | None = None
    members: Members | None = None
    other_channel_writes: Sequence[StateDatabaseWrite] = ()
    """The RocksDB changes that the same Raft log entries cause for other replication channels, to be written atomically
    with this one. Their `applied`, `term`, `members` and `removed_channel_number` are ignored.
    """
    removed_channel_number: int = 0
    """The number of a replication channel whose stored data this write deletes, or 0 if no channel is removed."""


class StateStore:
    """The node's RocksDB database with the results of applying the Raft log, such as binlog metadata and the applied
    index. Create it with `StateStore.open`. Any thread may read.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        # The metadata of binlog event batches that is buffered for a later write to RocksDB, as (replication channel,
        # Raft log index, term, metadata).
        self._deferred: list[tuple[int, int, int, BatchRow]] = []
        # Held while the buffered rows in `_deferred` are being written to RocksDB, so that two threads do not write and
        # remove the same rows.
        self._writing = Lock()

    @property
    def path(self) -> Path:
        """The directory that holds the RocksDB database's files."""
        return self._database.path

    @property
    def corruption_message(self) -> str:
        """The error message for corruption that a read or write has found in the RocksDB database, or "" if none was
        found.
        """
        return self._database.damage

    @classmethod
    def open(cls, directory: Path, *, disk_bytes: int | None = None, ballast: DiskBallastFile | None = None) -> Self:
        """Open the node's RocksDB database in `directory`, or create it. This call blocks.

        `disk_bytes`, the disk space set aside for the database, scales its write buffers. `ballast` is a placeholder
        file that is deleted if the disk is full. Raises DirectoryInUseError, NewerDataFormatError, NotEnoughSpaceError
        and StorageError.
        """
        return cls._check_version_and_wrap(Database(directory, disk_bytes=disk_bytes, ballast=ballast))

    @classmethod
    def open_for_reading(cls, directory: Path) -> Self:
        """Open the RocksDB database of a stopped node read-only, for an offline tool. This call blocks, changes nothing
        on disk, and raises the same errors as `open`.
        """
        return cls._check_version_and_wrap(Database(directory, read_only=True))

    @classmethod
    def _check_version_and_wrap(cls, database: Database) -> Self:
        """Wrap an open RocksDB database in a `StateStore`, after checking its format version.

        A new database gets the current version. A database from a newer kingbus version is closed, and
        NewerDataFormatError is raised.
        """
        try:
            version = database.get(FORMAT_VERSION_KEY)
            if version is None and not database.is_read_only:
                batch = database.new_batch()
                batch.put(FORMAT_VERSION_KEY, _FORMAT_VERSION_STRUCT.pack(FORMAT_VERSION))
                database.write(batch, sync=True)
            elif version is not None and (found := _FORMAT_VERSION_STRUCT.unpack(version)[0]) > FORMAT_VERSION:
                raise NewerDataFormatError(
                    f"{database.path} has format {found}; this version knows up to {FORMAT_VERSION}"
                )
        except BaseException:
            database.close()
            raise
        return cls(database)

    def close(self) -> None:
        """Write any rows that are still buffered in memory to RocksDB, and close the database.
        Calling this method again is harmless.
        """
        # Ignore a failure to write the buffered rows to RocksDB, because the next start recreates them by applying the
        # Raft log again.
        with suppress(StorageError):
            self.write_buffered_rows()
        self._deferred.clear()
        self._database.close()

    def disk_bytes(self) -> int:
        """Return the disk space in bytes that the RocksDB database uses. This call blocks."""
        return self._database.disk_bytes()

    def buffer_batch_row(self, channel: int, index: int, term: int, row: BatchRow) -> None:
        """Buffer the metadata of the binlog events in Raft log entry `index` in memory, to be written to RocksDB later.
        That write also records `index` as applied.

        Call this on the event loop, and only while the disk has space for a `write`. Raises FatalStorageError.
        """
        self._deferred.append((channel, index, term, row))
        if len(self._deferred) >= BUFFERED_BATCH_ROWS_MAX:
            self.write_buffered_rows()

    def write_buffered_rows(self) -> None:
        """Write the rows that `buffer_batch_row` has buffered in memory to RocksDB. This method is thread-safe. If it
        raises FatalStorageError, the rows stay buffered.
        """
        if self._deferred:
            self._write(self._database.new_batch())

    def _write(self, batch: DatabaseWriteBatch, *, sync: bool = False) -> None:
        """Write the rows that are buffered in memory and then `batch` to RocksDB, in one atomic write.

        Readers write any buffered rows before they read. Including the rows here means that, if this write finds the
        disk full, no rows are left for a reader to write without free space.
        """
        with self._writing:
            # Copy the list of buffered rows, because the event loop may append to it during the write. The rows are
            # removed from the list only once they can be read from RocksDB.
            rows = self._deferred[:]
            whole = self._database.new_batch()
            for channel, index, _, row in rows:
                whole.put(batch_metadata_key(channel, index), row.SerializeToString())
            if rows:
                whole.put(APPLIED_INDEX_KEY, _APPLIED_INDEX_STRUCT.pack(*rows[-1][1:3]))
            whole.extend(batch)
            self._database.write(whole, sync=sync)
            del self._deferred[: len(rows)]

    def write(self, changes: StateDatabaseWrite, *, sync: bool = False) -> None:
        """Write the results of applying Raft log entries to RocksDB in one atomic batch, together with the new applied
        index. Raises FatalStorageError if the disk fails.

        Without `sync`, this call is fast enough for the event loop; with `sync`, it blocks until the data is on disk.
        """
        batch = self._database.new_batch()
        if changes.removed_channel_number:
            for key in (*_KEY_BUILDERS_BY_LOG_INDEX, binlog_file_metadata_key, file_start_state_key):
                first = key(changes.removed_channel_number, 0)
                batch.delete_range(first, key(changes.removed_channel_number, KEY_NUMBER_MAX))
            batch.delete(latest_relay_state_key(changes.removed_channel_number))
        for part in (changes, *changes.other_channel_writes):
            self._add_channel_changes(batch, part)
        if changes.members is not None:
            batch.put(MEMBERS_KEY, changes.members.SerializeToString())
        batch.put(APPLIED_INDEX_KEY, _APPLIED_INDEX_STRUCT.pack(changes.applied, changes.term))
        self._write(batch, sync=sync)

    def _add_channel_changes(self, batch: DatabaseWriteBatch, changes: StateDatabaseWrite) -> None:
        channel = changes.channel
        if isinstance(changes.deleted_batch_indexes, range) and changes.deleted_batch_indexes.step == 1:
            gone = changes.deleted_batch_indexes
            for key in _KEY_BUILDERS_BY_LOG_INDEX if gone else ():
                batch.delete_range(key(channel, gone.start), key(channel, gone.stop))
        else:
            for index in changes.deleted_batch_indexes:
                batch.delete(batch_metadata_key(channel, index))
        for ordinal in changes.deleted_file_ordinals:
            batch.delete(binlog_file_metadata_key(channel, ordinal))
            batch.delete(file_start_state_key(channel, ordinal))
        for index, row in changes.batches:
            batch.put(batch_metadata_key(channel, index), row.SerializeToString())
        for file in changes.files:
            batch.put(binlog_file_metadata_key(channel, file.ordinal), file.SerializeToString())
        for ordinal, start in changes.starts:
            batch.put(file_start_state_key(channel, ordinal), start.SerializeToString())
        if changes.checkpoint is not None:
            assert changes.checkpoint.channel == channel, (changes.checkpoint.channel, channel)
            batch.put(latest_relay_state_key(channel), changes.checkpoint.SerializeToString())

    def write_entry_group_summaries(
        self, channel: int, spans: Sequence[tuple[Span, bytes]], *, replaces: int = 0
    ) -> None:
        """Store summaries of spans in RocksDB. A span is a group of small Raft log entries that is read at once.

        Each item has a span's summary and its encoded byte layout, or b"". If the first span extends a stored span,
        `replaces` is that span's previous last index, whose layout is deleted. Only one thread may write at a time.
        """
        batch = self._database.new_batch()
        if replaces:
            batch.delete(span_byte_layout_key(channel, replaces))
        for span, layout in spans:
            batch.put(span_summary_key(channel, span.first_index), span.SerializeToString())
            if layout:
                batch.put(span_byte_layout_key(channel, span.last_index), layout)
        self._write(batch)

    def replace_members(self, members: Members) -> None:
        """Overwrite the list of cluster members in RocksDB, and sync the change. Use this only while the node is
        stopped. This call blocks.
        """
        batch = self._database.new_batch()
        batch.put(MEMBERS_KEY, members.SerializeToString())
        self._write(batch, sync=True)

    def sync(self) -> None:
        """Write any buffered rows, and sync all earlier RocksDB writes to disk. This call blocks, and may run
        concurrently with `write`.
        """
        self.write_buffered_rows()
        self._database.sync()

    @contextmanager
    def create_and_open_checkpoint(self, path: Path) -> Iterator[StateStore]:
        """Make a consistent copy (a RocksDB checkpoint) of the state database in the new directory `path`, and yield
        the copy opened for reading. Any thread may call this.
        """
        self.write_buffered_rows()
        with self._database.checkpoint(path) as copy:
            yield StateStore(copy)

    def verify_all_checksums(self) -> None:
        """Read the whole database so that RocksDB verifies its checksums. This call blocks, and raises
        DamagedDatabaseError.
        """
        self._database.verify_all_checksums()

    def begin_snapshot_install(self, snapshot: Snapshot) -> None:
        """Write a synced marker to RocksDB that says that this Raft snapshot is about to replace the node's log and
        state, so that a restart after a crash can finish the installation. This call blocks.
        """
        # Write the buffered rows before the synced write below. If they were still buffered, a read on the event loop
        # would try to write them, and would block until that sync ends.
        self.write_buffered_rows()
        batch = self._database.new_batch()
        batch.put(INSTALLING_SNAPSHOT_KEY, snapshot_to_pb(snapshot).SerializeToString())
        self._write(batch, sync=True)

    def installing(self) -> Snapshot | None:
        """Return the Raft snapshot whose installation on this node was begun but not finished, for example because of a
        crash, or None.
        """
        message = self._read_protobuf(raft_pb2.Snapshot, INSTALLING_SNAPSHOT_KEY)
        return None if message is None else snapshot_from_pb(message)

    def finish_snapshot_install(self, snapshot: Snapshot, *, state: RelayState, members: Members) -> None:
        """Replace the whole content of the RocksDB database with a Raft snapshot's state, and remove the "installation
        in progress" marker, in one synced atomic write. This call blocks.

        `state` is as of the snapshot's log index, and `members` as of its `conf_index`. With several replication
        channels, each channel's state has its own index.
        """
        assert state.index == snapshot.index or state.others or state.channels, (state.index, snapshot.index)
        batch = self._database.new_batch()
        for key in (*_KEY_BUILDERS_BY_LOG_INDEX, binlog_file_metadata_key, file_start_state_key):
            batch.delete_range(key(0, 0), key(CHANNEL_NUMBER_MAX, KEY_NUMBER_MAX))
        batch.delete_range(latest_relay_state_key(0), latest_relay_state_key(CHANNEL_NUMBER_MAX))
        own = RelayState()
        own.CopyFrom(state)
        own.ClearField("others")
        for record in (own, *state.others):
            # Also store the snapshot as the relay state at the start of the binlog file that was open when the snapshot
            # was taken. This node has no earlier state for that file.
            if record.HasField("file"):
                kept = file_start_state_key(record.channel, record.file.ordinal)
                batch.put(kept, record.SerializeToString())
            if record is own and own.index != snapshot.index:
                own.applied = snapshot.index
            batch.put(latest_relay_state_key(record.channel), record.SerializeToString())
        batch.put(MEMBERS_KEY, members.SerializeToString())
        batch.put(APPLIED_INDEX_KEY, _APPLIED_INDEX_STRUCT.pack(snapshot.index, snapshot.term))
        batch.delete(INSTALLING_SNAPSHOT_KEY)
        self._write(batch, sync=True)

    def start(self, channel: int, ordinal: int) -> RelayState | None:
        """Return the replicated state that was saved just before the replication channel's `ordinal`-th binlog file
        began, or None if it is not stored.
        """
        return self._read_protobuf(RelayState, file_start_state_key(channel, ordinal))

    def applied(self) -> int:
        """Return the index of the last Raft log entry whose results are stored in this database, or 0 for a new
        database.
        """
        return self.read_applied_index_and_term()[0]

    def read_applied_index_and_term(self) -> tuple[int, int]:
        """Return the index and term of the last Raft log entry whose results are stored in this database, or (0, 0) for
        a new database.
        """
        self.write_buffered_rows()
        value = self._database.get(APPLIED_INDEX_KEY)
        if value is None:
            return 0, 0
        index, term = _APPLIED_INDEX_STRUCT.unpack(value)
        return index, term

    def checkpoint(self, channel: int = 0) -> RelayState | None:
        """Return the most recently saved state (GTID sets, current binlog file, configuration) of a replication
        channel, or None if none was saved. The state's `index` says up to which Raft log entry it is current.
        """
        return self._read_protobuf(RelayState, latest_relay_state_key(channel))

    def list_non_default_channel_numbers(self) -> list[int]:
        """Return the numbers of the replication channels that have a saved state in RocksDB, except for the default
        channel 0.
        """
        pairs = self._database.scan_key_range(
            latest_relay_state_key(1), latest_relay_state_key(CHANNEL_NUMBER_MAX), limit=CHANNEL_SCAN_ROWS_MAX
        )
        return [extract_key_channel(key) for key, _ in pairs]

    def members(self) -> Members | None:
        """Return the list of cluster members that was last written to RocksDB, or None if none is stored."""
        return self._read_protobuf(Members, MEMBERS_KEY)

    def read_batch_metadata_rows(self, channel: int, first_index: int, limit: int) -> list[tuple[int, BatchRow]]:
        """Return the stored metadata of up to `limit` Raft log entries with binlog events, from `first_index` on, each
        with its log index.
        """
        self.write_buffered_rows()
        pairs = self._database.scan_key_range(
            batch_metadata_key(channel, first_index), batch_metadata_key(channel, KEY_NUMBER_MAX), limit=limit
        )
        return [
            (extract_key_index_or_ordinal(key), self._parse_protobuf_value(BatchRow, key, value))
            for key, value in pairs
        ]

    def find_batch_row_at_or_before(self, channel: int, index: int) -> tuple[int, BatchRow] | None:
        """Find the last Raft log entry at or before `index` that has stored metadata about its binlog events.

        Returns the entry's index and that metadata, or None.
        """
        self.write_buffered_rows()
        pair = self._database.last(batch_metadata_key(channel, 0), batch_metadata_key(channel, index))
        if pair is None:
            return None
        return extract_key_index_or_ordinal(pair[0]), self._parse_protobuf_value(BatchRow, *pair)

    def spans(self, channel: int, first_index: int, limit: int) -> list[Span]:
        """Return up to `limit` stored summaries of "spans" that begin at the Raft log index `first_index` or later, in
        log order. A span is about 1 MiB of consecutive small log entries, which a reader can fetch at once or skip in a
        search.
        """
        pairs = self._database.scan_key_range(
            span_summary_key(channel, first_index), span_summary_key(channel, KEY_NUMBER_MAX), limit=limit
        )
        return [self._parse_protobuf_value(Span, key, value) for key, value in pairs]

    def find_last_entry_group_summary(self, channel: int, index: int = KEY_NUMBER_MAX) -> Span | None:
        """Return the stored summary of the newest "span" that begins at or before the Raft log index `index`, or None.
        A span is about 1 MiB of consecutive small log entries, which a reader can fetch at once or skip in a search.
        """
        pair = self._database.last(span_summary_key(channel, 0), span_summary_key(channel, index))
        return None if pair is None else self._parse_protobuf_value(Span, *pair)

    def read_entry_group_layout(self, channel: int, last_index: int) -> bytes | None:
        """Return the encoded description of where a "span's" binlog events lie in the Raft log's files, or None if none
        is stored. A span is about 1 MiB of consecutive small log entries; `last_index` is its last entry.
        """
        return self._database.get(span_byte_layout_key(channel, last_index))

    def file_rows(self, channel: int) -> list[FileRow]:
        """Return the metadata that RocksDB holds for a replication channel's closed binlog files, oldest first."""
        pairs = self._database.scan_key_range(
            binlog_file_metadata_key(channel, 0),
            binlog_file_metadata_key(channel, KEY_NUMBER_MAX),
            limit=BINLOG_FILE_SCAN_ROWS_MAX,
        )
        return [self._parse_protobuf_value(FileRow, key, value) for key, value in pairs]

    def _read_protobuf[M: Message](self, kind: type[M], key: bytes) -> M | None:
        value = self._database.get(key)
        return None if value is None else self._parse_protobuf_value(kind, key, value)

    def _parse_protobuf_value[M: Message](self, kind: type[M], key: bytes, value: bytes) -> M:
        try:
            return kind.FromString(value)
        except DecodeError as error:
            raise CorruptRecordError(
                self._database.path,
                0,
                f"the RocksDB key {key.hex()} has no valid {kind.__name__} message as its value: {error}",
            ) from None
