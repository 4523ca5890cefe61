"""Serves replicas that need binlog files which the node has already purged, first from the archive and then from the
node's local files.

For each binlog dump (the stream of events to a replica), this module decides whether the archive is needed. It retries
while the archive's storage is unavailable, and chooses the replica's error if the retries fail. It implements
`server_context.BinlogDumpRunner` by wrapping the dumper for local files, and must not depend on connections or
statements.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import trio

from kingbus.archive.errors import ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.extended_log import BinlogReaderWithArchive, BinlogStateWithArchive
from kingbus.base import metrics
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.log import get_logger
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.protocol import errors
from kingbus.relay.log.ended_log import PointInTimeState
from kingbus.relay.replicas.dump.dump import run_binlog_dump
from kingbus.relay.replicas.dump.gtid_start import complete_connector_gtids
from kingbus.relay.replicas.dump.mariadb_start import needs_events_before_file
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRefusedError, DumpRequest, refused
from kingbus.relay.replicas.dump.session import DumpSession
from kingbus.relay.replicas.dump.start import DumpStartPosition
from kingbus.relay.replicas.dump.start_search import ServerIdProvider
from kingbus.relay.replicas.server.context import BinlogDumpRunner
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from kingbus.relay.state.gaps import gtids_purged_before_first_file

REPLICAS_SERVED_FROM_ARCHIVE_MAX: Final = 16
"""The maximum number of replicas that a node serves from the archive at the same time. Each such replica takes about 20
MB of memory in the node's own process.
"""
STORE_RETRY_TIMEOUT_SECONDS: Final = 30.0
"""How long reads from an unavailable archive are retried while a replica waits for events. The replica receives nothing
meanwhile, so its heartbeat period also caps this time.
"""
READ_RETRY_DELAY_SECONDS_MIN: Final = 0.1
"""The first delay before retrying a failed read from the archive. It is short so that a retry fits even into a
replica's short heartbeat period.
"""
READ_RETRY_DELAY_SECONDS_MAX: Final = 1.0
CATALOGUE_CACHE_SECONDS: Final = 5.0
"""If a replica asks for a binlog file that is not in the cached list of archived files, the list is reloaded, unless it
was loaded less than this many seconds ago.
"""

_log = get_logger("archive")


@dataclass(eq=False, repr=False, kw_only=True)
class ArchiveAwareBinlogDumper:
    """Streams binlog events to replicas, from the archive if the node has already purged the requested files, and
    otherwise from the local files.
    """

    archiver: Archiver
    runner: ThreadRunner
    dumper: BinlogDumpRunner
    identity: ServerIdProvider
    retry_for_seconds: float = STORE_RETRY_TIMEOUT_SECONDS

    def __post_init__(self) -> None:
        self._log, self._catalogue = self.archiver.log, self.archiver.catalogue
        self._free = REPLICAS_SERVED_FROM_ARCHIVE_MAX
        self._first_file_when_listed = 1
        """The ordinal of the node's oldest file when a dump last had the archive listed."""
        self.state = BinlogStateWithArchive(lambda: self._log.state, self._catalogue)
        """The binlog files and GTID sets that are offered to replicas: the node's local files plus the archived files
        before them.
        """

    async def __call__(self, request: DumpRequest, *, sink: ReplicaStreamWriter, progress: DumpProgress) -> None:
        request = replace(request, open_second_log_reader=partial(self._open_log_with_archive, request))
        if not await self._needs_archive(request):
            with self._translate_archive_errors():
                await self.dumper(request, sink=sink, progress=progress)
            return
        if not self._free:
            raise _build_retryable_dump_refusal(
                "this node already serves the maximum number of replicas from the archive"
            )
        self._free -= 1
        try:
            await self._serve_from_archive(request, sink=sink, progress=progress)
        finally:
            self._free += 1

    async def _serve_from_archive(
        self, request: DumpRequest, *, sink: ReplicaStreamWriter, progress: DumpProgress
    ) -> None:
        def passed() -> None:
            progress.needs_no_local_log_file = False

        progress.needs_no_local_log_file = True
        log = self._open_log_with_archive(request, passed, outlines=True)
        with self._translate_archive_errors():
            await run_binlog_dump(log, request, sink=sink, identity=self.identity, progress=progress)

    def _open_log_with_archive(
        self, request: DumpRequest, passed: Callable[[], None] = lambda: None, *, outlines: bool = False
    ) -> BinlogReaderWithArchive:
        return BinlogReaderWithArchive(
            self._log,
            self._catalogue,
            refresh=partial(self._read_archive_with_retries, self.archiver.reload_catalogue, request),
            fetch=partial(self._fetch_archived_chunk, request),
            passed=passed,
            outlines=outlines,
        )

    @contextmanager
    def _translate_archive_errors(self) -> Iterator[None]:
        try:
            yield
        except ArchiveStorageError as error:
            raise _build_retryable_dump_refusal(f"the archive cannot be reached: {error}") from error
        except DamagedObjectError as error:
            _log.error("the archive is damaged", error=error.explain())
            raise refused(errors.fatal_dump_error(f"the archive is damaged: {error}")) from error
        except DumpRefusedError as error:
            raise self._make_purge_error_retryable(error) from None

    def _make_purge_error_retryable(self, error: DumpRefusedError) -> DumpRefusedError:
        """Choose the error for a replica whose binlog file was purged from the node while the replica was reading it.

        If the purged files are or may be in the archive, return a retryable error, so that the replica reconnects and
        continues from the archive. The original error 1236 would stop the replica permanently. Other errors are
        returned unchanged.
        """
        stops = errors.DumpStopReason
        if error.stop not in {stops.PURGED, stops.PURGED_MEANWHILE, stops.BEFORE_START}:
            return error
        is_archived = error.stop is errors.DumpStopReason.PURGED_MEANWHILE and self._has_last_purged_file()
        if not is_archived and not self._is_catalogue_behind_purge():
            return error
        return _build_retryable_dump_refusal(
            "the binlog file being sent was purged from this node, but the replica can continue from the archive"
        )

    async def _needs_archive(self, request: DumpRequest) -> bool:
        """Return whether a replica's binlog request starts in a file that only the archive still has. Raises
        DumpRefusedError if the archive cannot be read to find out.
        """
        if not self._starts_before_local_log(request):
            return False
        if self._starts_in_archive(request):
            return True
        # List the archive up to twice, because a listing may be stale or incomplete, and wrongly reporting a binlog
        # file as purged would stop the replica permanently.
        for _ in range(0 if self._is_catalogue_fresh() and not self._is_catalogue_behind_purge() else 2):
            first = self._log.state.files[0].ordinal
            try:
                await self._read_archive_with_retries(self.archiver.reload_catalogue, request)
            except ArchiveStorageError as error:
                raise _build_retryable_dump_refusal(f"the archive cannot be reached: {error}") from error
            self._first_file_when_listed = max(first, self._first_file_when_listed)
            if self._starts_in_archive(request):
                return True
        if self._is_catalogue_behind_purge():
            raise _build_retryable_dump_refusal("files were purged from this node while it listed the archive")
        if request.file_name or request.gtid_set is not None:
            with self._translate_archive_errors():
                self._catalogue.require_all_encryption_keys()
        return False

    def _starts_before_local_log(self, request: DumpRequest) -> bool:
        """Return whether a replica asks for a binlog file or for transactions that are not among this node's local
        binlog files.
        """
        state = self._log.state
        if not state.files:
            return False
        if request.end is not None and state.file(request.end.ordinal) is None:
            return True
        if request.file_name:
            return state.find_file_by_name(request.file_name) is None
        if request.gtid_set is None:
            # A replica that requests neither a binlog file nor a GTID set starts at the oldest file, which may exist
            # only in the archive.
            return True
        # A replica need not have the transactions that an operator declared lost with `kingbus source give-up`. A
        # point-in-time recovery does need them, because it may restore to a time before that command.
        given_up = request.select_needless_gtids(state) if request.end is None else GtidSet()
        if isinstance(request.gtid_set, MariadbGtidPosition):
            return needs_events_before_file(request.gtid_set, state.files[0], state, given_up)
        completed = complete_connector_gtids(request.gtid_set, state) if request.is_library else None
        return not (completed or request.gtid_set).contains(gtids_purged_before_first_file(state).subtract(given_up))

    def _has_last_purged_file(self) -> bool:
        return self._catalogue.file(self._log.state.files[0].ordinal - 1) is not None

    def _is_catalogue_behind_purge(self) -> bool:
        """Return whether the last purged file may be in the archive without this node's knowledge.

        A follower learns of the leader's uploads only by listing the archive.
        """
        files = self._log.state.files
        return bool(files) and files[0].ordinal > self._first_file_when_listed and not self._has_last_purged_file()

    def _is_catalogue_fresh(self) -> bool:
        at = self._catalogue.read_at
        return at is not None and trio.current_time() - at < CATALOGUE_CACHE_SECONDS

    def _starts_in_archive(self, request: DumpRequest) -> bool:
        session = DumpSession(request, server_id=self.identity.server_id)
        end = request.end
        try:
            found = session.start(self.state if end is None else PointInTimeState(lambda: self.state, end))
        except DumpRefusedError as error:
            # If the replica needs transactions that are missing from the binlog history, serve it through the archive
            # anyway. Only the archive may have a record of that gap, so only then can the replica's error name the gap.
            # The same holds for a name that an archived file shares with a later one.
            return error.stop in {errors.DumpStopReason.GAP_REACHED, errors.DumpStopReason.SHARED_NAME}
        held = self._log.state.files
        return isinstance(found, DumpStartPosition) and found.file.ordinal < held[0].ordinal

    async def _fetch_archived_chunk(self, request: DumpRequest, file: ArchivedFile, number: int) -> bytes:
        async def once() -> bytes:
            return await self.runner(file.read_chunk, self._catalogue.store, number)

        return await self._read_archive_with_retries(once, request)

    async def _read_archive_with_retries[T](self, call: Callable[[], Awaitable[T]], request: DumpRequest) -> T:
        """Run an archive read for a replica, retrying after each ArchiveStorageError. Re-raise the error once the retry
        timeout or the replica's heartbeat period would be exceeded.
        """
        timeout = min(self.retry_for_seconds, request.heartbeat_period_s or math.inf)
        give_up_at = trio.current_time() + timeout
        backoff = ExponentialBackoff(READ_RETRY_DELAY_SECONDS_MIN, READ_RETRY_DELAY_SECONDS_MAX)
        while True:
            try:
                return await call()
            except ArchiveStorageError:
                metrics.ARCHIVE_ERRORS.inc()
                if trio.current_time() + backoff.delay > give_up_at:
                    raise
            await trio.sleep(backoff.next_delay())


def _build_retryable_dump_refusal(why: str) -> DumpRefusedError:
    """Build a refusal with error 1105 instead of 1236, so that the replica reconnects after its retry interval."""
    return refused(errors.internal_error(f"{why}; try again later"))
