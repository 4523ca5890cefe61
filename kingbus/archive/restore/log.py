"""Writes the Raft log and the state database of a new cluster from archived binlog files.

The Raft log begins with a snapshot of the relay's state before the first file. The files' events follow as Raft
entries, with a recorded source connection before each source server's files. The same code as in a running node applies
and checks the entries.

The code is synchronous, and only for a stopped node. Threads read only a few chunks ahead, so memory is bounded. This
module must not depend on the rest of the data directory, or on what the user requested.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from threading import Event
from typing import Final

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.file_stream import ArchivedFileBatchParser
from kingbus.archive.restore.plan import RestoreError, RestorePlan, build_damaged_file_hint
from kingbus.archive.store import Store
from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import (
    AcceptGap,
    Command,
    ReceiverSession,
    SourceChoice,
    SourcePlace,
    SourceSkip,
)
from kingbus.cluster.node.core import to_raft_conf_state
from kingbus.cluster.node.machine import CommittedEntryBatch
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.snapshot_files import encode_snapshot_payload, write_log_start_snapshot_file
from kingbus.cluster.storage.state_store import StateStore
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.raft.types import Entry, EntryType, HardState, Snapshot
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata
from kingbus.relay.state.choice import copy_with_next_revision
from kingbus.relay.state.command import encode_command
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import missing_before, select_waivable_gtids
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.used_names import UsedBinlogNames

RESTORED_RAFT_TERM: Final = 1
"""The Raft term of all restored entries. The node starts the next term when it elects itself."""
READ_AHEAD_CHUNKS: Final = 4
"""How many chunks of archived binlog files a restore downloads in advance while it writes the current chunk to disk."""
RETRY_DELAYS: Final = (1.0, 2.0, 4.0, 8.0, 15.0, 30.0, *([60.0] * 9))
"""The pauses in seconds between attempts to download a chunk of an archived binlog file during a restore. They add up
to ten minutes, because giving up means repeating the whole restore.
"""
REPORTED_RETRY_DELAY_SECONDS_MIN: Final = 15.0
"""During a restore, a failed download from the archive is reported to the user only if the pause before the next
attempt is at least this many seconds.
"""

_FileChunk = tuple[ArchivedFile, bytes]
_RetryWaitCallback = Callable[[float, ArchiveStorageError], object]


class RestoredLogWriter:
    """Restores archived binlog files into a new node's empty Raft log and empty state database."""

    def __init__(
        self, plan: RestorePlan, cluster: Cluster, *, directory: DataDirectory, database: StateStore, log: RaftLogStore
    ) -> None:
        """Prepare the restore of archived binlog files by writing the Raft snapshot with which the new log begins.
        `cluster` is the new cluster, with this node as its only member. Blocks.
        """
        self._plan = plan
        (self._member,) = cluster
        self._log = log
        self._database = database
        self._write_initial_snapshot(cluster, directory)
        self.relays = RelayStateMachine.load(database=database, log=log, runner=_forbid_thread_use)
        self._next_sequence = 0
        self.newest = plan.files_to_restore[-1]
        """The last binlog file restored from the archive. If the source was still writing that file, it may be larger
        than when the restore was planned.
        """

    def _write_initial_snapshot(self, cluster: Cluster, directory: DataDirectory) -> None:
        """Begin the restored Raft log with a snapshot of the state before the first restored binlog file, as if this
        member had received that snapshot from a leader.
        """
        index = self._plan.snapshot_raft_index
        state = RelayState()
        state.skip_log_entry(index)
        state.drawn_identity = self._plan.relay_identity_seed
        state.backups = self._plan.registered_backups
        state.names_used = UsedBinlogNames(self._plan.names)
        # Store a long list of used binlog file names in the compact format.
        state.packs_names = state.should_compact_file_names
        state.executed = self._plan.files_to_restore[0].gtids_before.copy()
        flavor = self._plan.sources[self._plan.files_to_restore[0].row.epoch].flavor
        if state.names_used and flavor == MARIADB:
            # Record that the source is MariaDB. Otherwise a relay that has earlier binlog files but no recorded source
            # connection assumes MySQL.
            state.source = ReceiverSession(flavor=flavor)
        state.fallen = self._plan.files_to_restore[0].row.fallen
        state.purged = state.executed.copy()
        state.accepted_gap = missing_before(self._plan.files_to_restore[0].row)
        state.gap_keeps_files = bool(state.accepted_gap)
        state.restored_given_up = self._plan.declared_lost_gtids
        record = state.to_record()
        snapshot = Snapshot(
            index=index,
            term=RESTORED_RAFT_TERM,
            conf_state=to_raft_conf_state(cluster),
            data=encode_snapshot_payload(cluster.to_record(), record.SerializeToString()),
            conf_index=index,
        )
        write = RaftLogWriteRequest(snapshot=snapshot, hard_state=HardState(RESTORED_RAFT_TERM, self._member.id, index))
        self._log.write(write)
        self._log.publish(write)
        write_log_start_snapshot_file(directory, snapshot)
        self._database.finish_snapshot_install(snapshot, state=record, members=cluster.to_record())

    def restore_files(
        self,
        store: Store,
        *,
        pause: Callable[[float], object] | None = None,
        renewed: Callable[[ArchivedFile], ArchivedFile] = lambda file: file,
        report: Callable[[str], object] = lambda _: None,
    ) -> Iterator[int]:
        """Download the planned binlog files from the archive and write them to the Raft log, yielding the size of each
        written chunk. Blocks.

        `pause` waits before a failed download is retried, and returns early if the restore has ended. `renewed` returns
        a file's current metadata just before the file is read. `report` receives progress messages, from other threads,
        while the archive is unavailable. Raises RestoreError, ArchiveStorageError and storage errors.
        """
        has_ended = Event()

        def wait(seconds: float, error: ArchiveStorageError) -> object:
            if seconds >= REPORTED_RETRY_DELAY_SECONDS_MIN:
                report(f"{error}; trying again in {seconds:.0f} s")
            return (pause or has_ended.wait)(seconds)

        with ThreadPoolExecutor(READ_AHEAD_CHUNKS) as threads:
            try:
                files = (_download_with_retries(partial(renewed, file), wait) for file in self._plan.files_to_restore)
                chunks = _iter_chunks_with_prefetch(threads, store, files, wait)
                yield from self._write_binlog_files_to_raft_log(chunks, store.display_location)
            finally:
                has_ended.set()
                threads.shutdown(wait=False, cancel_futures=True)
        self._append_places(self._plan.places.build_next_after_end)
        # Write the list of replicas with table filters only after all events. The list is part of the Raft command that
        # selects the source server, and after that command the log accepts events only from the selected server.
        copies = self._plan.files_to_restore[-1].origin.copies
        if self._plan.filtered_replicas or copies:
            choice = copy_with_next_revision(self.relays.state.choice or SourceChoice())
            choice.filtered.extend(self._plan.filtered_replicas or ())
            for own, originals in copies:
                choice.copies.add(own=GtidSet.parse(own).encode(), originals=GtidSet.parse(originals).encode())
            self._append_raft_entries([encode_command(Command(source_choice=choice))])
        self._log.note_idle()
        self._database.sync()

    def _write_binlog_files_to_raft_log(self, chunks: Iterator[_FileChunk], shown: str) -> Iterator[int]:
        epoch = -1
        for file in self._plan.files_to_restore:
            if file.row.missing_before and not self.relays.state.is_empty:
                gap = AcceptGap(gtids=file.row.missing_before, keeps_files=True)
                self._append_raft_entries([encode_command(Command(accept_gap=gap))])
            if file.row.epoch != epoch:
                epoch = file.row.epoch
                uuid = self._plan.sources[epoch].source_uuid
                self._append_places(partial(self._plan.places.build_next_before, row=file.row, server_uuid=uuid))
                self._append_source_session_entry(epoch)
            try:
                file, data = next(chunks)  # noqa: PLW2901 - as it is now
                stream = ArchivedFileBatchParser(file, gtid_mode=self._plan.gtid_mode)
                for left in range(len(file.stored_chunk_sizes) - 1, -1, -1):
                    self._append_event_batches(stream.feed(data))
                    yield len(data)
                    if left:
                        _, data = next(chunks)
                self._append_event_batches(stream.finish())
            except DamagedObjectError as error:
                hint = build_damaged_file_hint(self._plan, file)
                raise RestoreError(f"{shown}: {error}", hint=hint) from error
            self._waive_gtids_up_to(file)
            self._verify_restored_file(file)
            self._record_trailing_skipped_range(file)
            self.newest = file

    def _append_places(self, build_next: Callable[[RelayState], SourcePlace | None]) -> None:
        while (place := build_next(self.relays.state)) is not None:
            choice = copy_with_next_revision(self.relays.state.choice or SourceChoice())
            choice.place.CopyFrom(place)
            self._append_raft_entries([encode_command(Command(source_choice=choice))])
            if self.relays.state.epoch != place.epoch:
                raise RestoreError(f"the archive's record of the place that begins epoch {place.epoch} is damaged")

    def _waive_gtids_up_to(self, file: ArchivedFile) -> None:
        """Waive what the archived cluster had waived by the end of this file."""
        waived = GtidSet.parse(file.origin.waived_gtids).intersect(file.after)
        if gtids := select_waivable_gtids(self.relays.state, waived):
            self._append_raft_entries(
                [encode_command(Command(accept_gap=AcceptGap(gtids=gtids.encode(), waives=True)))]
            )

    def _append_source_session_entry(self, epoch: int) -> None:
        session = copy_protobuf_message(self._plan.sources[epoch])
        # Leave the member id of this recorded source connection empty, because the binlog files come from the archive
        # and no member received them from a source.
        session.epoch = epoch
        if self.relays.state.is_empty:
            session.start_set = self._plan.files_to_restore[0].gtids_before.encode()
        self._append_raft_entries([encode_command(Command(receiver_session=session))])
        self._next_sequence = 0

    def _append_event_batches(self, batches: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]) -> None:
        state = self.relays.state
        data = []
        for _, batch in batches:
            meta = copy_protobuf_message(batch.batch_metadata)
            meta.session, meta.sequence = state.session, self._next_sequence
            self._next_sequence += 1
            data.append(encode_command(Command(event_batch=meta), batch.packets))
        if data:
            self._append_raft_entries(data)

    def _record_trailing_skipped_range(self, file: ArchivedFile) -> None:
        """If the source never sent the last events of this binlog file, because the relay already had those
        transactions, record the skipped byte range in the Raft log. A replica's position may be at the end of that
        range.
        """
        state = self.relays.state
        if state.visible.position < file.row.end_position:
            skip = SourceSkip(
                session=state.session,
                sequence=self._next_sequence,
                epoch=state.epoch,
                file_name=file.row.name,
                start_position=state.visible.position,
                end_position=file.row.end_position,
            )
            self._next_sequence += 1
            self._append_raft_entries([encode_command(Command(source_skip=skip))])

    def _append_raft_entries(self, data: Sequence[bytes]) -> None:
        """Append entries to the restored Raft log, mark them as committed, and apply them. For speed, nothing is
        fsynced until the restore ends.
        """
        first = self._log.last_index() + 1
        entries = [Entry(RESTORED_RAFT_TERM, first + at, EntryType.NORMAL, each) for at, each in enumerate(data)]
        last = entries[-1].index
        write = RaftLogWriteRequest(
            entries=entries, hard_state=HardState(RESTORED_RAFT_TERM, self._member.id, last), must_sync=False
        )
        self._log.write(write)
        self._log.publish(write)
        self.relays.apply(CommittedEntryBatch(entries=entries))

    def _verify_restored_file(self, file: ArchivedFile) -> None:
        """Check a binlog file after restoring it from the archive. Raises RestoreError unless it is now the relay's
        newest file, and the executed GTID set matches the set that the archive records.
        """
        state = self.relays.state
        held = state.files[-1] if state.files else None
        if held is None or (held.ordinal, held.served_name, state.next_sequence) != (
            file.row.ordinal,
            file.row.served_name,
            self._next_sequence,
        ):
            raise RestoreError(
                f"the archived binlog file {file.row.served_name} does not continue the previous file",
                hint=build_damaged_file_hint(self._plan, file),
            )
        if state.executed != file.after:
            raise RestoreError(
                f"{file.row.served_name} has other transactions than the archive's catalogue records for that file",
                hint=build_damaged_file_hint(self._plan, file),
            )


def _iter_chunks_with_prefetch(
    threads: ThreadPoolExecutor, store: Store, files: Iterable[ArchivedFile], pause: _RetryWaitCallback
) -> Iterator[_FileChunk]:
    """Yield all chunks of the archived binlog files in order, while threads download the next chunks. `pause` waits
    before a failed download is retried, and returns whether to give up.
    """
    reading: deque[tuple[ArchivedFile, Future[bytes]]] = deque()

    def next_read() -> _FileChunk:
        file, chunk = reading.popleft()
        return file, chunk.result()

    for file in files:
        for number in range(len(file.stored_chunk_sizes)):
            read = partial(_read_chunk, store, file, number)
            reading.append((file, threads.submit(_download_with_retries, read, pause)))
            if len(reading) > READ_AHEAD_CHUNKS:
                yield next_read()
    while reading:
        yield next_read()


def _download_with_retries[T](read: Callable[[], T], pause: _RetryWaitCallback) -> T:
    for seconds in RETRY_DELAYS:
        try:
            return read()
        except ArchiveEncryptionKeyError:
            raise  # Do not retry, because waiting does not fix a wrong or missing encryption key.
        except ArchiveStorageError as error:
            if pause(seconds, error):
                raise
    return read()


def _read_chunk(store: Store, file: ArchivedFile, number: int) -> bytes:
    try:
        return file.read_chunk(store, number)
    except ArchiveStorageError:
        if _is_object_missing(store, file):
            raise DamagedObjectError(f"{file.key} is missing") from None
        raise


def _is_object_missing(store: Store, file: ArchivedFile) -> bool:
    """Return whether the archive is reachable but lacks the object of this binlog file. Always False for a file that
    the source had not closed yet, because such a file is stored as several objects.
    """
    try:
        return file.row.closed and store.size(file.key) is None
    except ArchiveStorageError:
        return False


async def _forbid_thread_use[*Ts, T](function: Callable[[*Ts], T], *args: *Ts) -> T:
    raise AssertionError(f"nobody reads while a log is restored: {function} {args}")
