"""Presents the archived binlog files and the local log as one continuous log, for searches, exports and other readers
that are not replicas.

This module decides how long requests to an unavailable archive are retried, and how many threads
may wait for it.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError
from kingbus.relay.log.served_rows import ReadableBinlog

if TYPE_CHECKING:
    from kingbus.archive.files.archived_file import ArchivedFile
    from kingbus.archive.node.archiver import Archiver

ARCHIVE_RETRY_TOTAL_SECONDS: Final = 20.0
ARCHIVE_RETRY_PAUSE_SECONDS: Final = 1.0
ARCHIVE_REQUEST_TIMEOUT_SECONDS: Final = 300.0
"""The timeout of one request to the archive's storage.

A timeout is needed because a network mount can hang for ever. It is long because the first listing of a large archive
takes minutes.
"""
ARCHIVE_READER_THREADS: Final = 2
"""The maximum number of threads that read archived binlog files at once. The limit is low because decompression
occupies a CPU core.
"""

_archive_thread_limiter = trio.lowlevel.RunVar[trio.CapacityLimiter]("archive readers")


async def open_log_with_archive(
    live: ReadableBinlog,
    archive: Archiver | None,
    *,
    retry_for_seconds: float = ARCHIVE_RETRY_TOTAL_SECONDS,
    answer_seconds: float = ARCHIVE_REQUEST_TIMEOUT_SECONDS,
) -> ReadableBinlog:
    """Return a reader that presents the archived binlog files and the local binlog `live` as one log, for one caller
    that only reads forwards.

    Raises ArchiveStorageError if the archive's files are unknown and cannot be listed. A request to the archive's
    storage fails after `answer_seconds`.
    """
    if archive is None:
        return live
    from kingbus.archive.node.extended_log import BinlogReaderWithArchive

    catalogue = archive.catalogue

    async def call_with_timeout[T](call: Callable[[], Awaitable[T]]) -> T:
        with trio.move_on_after(answer_seconds):
            return await call()
        raise ArchiveStorageError(f"{catalogue.store.display_location} has not answered for {answer_seconds:g} s")

    refresh = partial(
        _retry_archive_storage_call, partial(call_with_timeout, archive.reload_catalogue), retry_for_seconds
    )

    async def fetch(file: ArchivedFile, number: int) -> bytes:
        read = partial(file.read_chunk, catalogue.store, number)
        in_thread = partial(
            trio.to_thread.run_sync, read, abandon_on_cancel=True, limiter=_get_archive_thread_limiter()
        )
        return await _retry_archive_storage_call(partial(call_with_timeout, in_thread), ARCHIVE_RETRY_TOTAL_SECONDS)

    held = live.state.files
    if held and catalogue.file(held[0].ordinal - 1) is None:
        # The binlog file before the oldest local file is not in the cached list of archived files. Reload the list,
        # because another node may have just archived that file.
        await refresh()
    return BinlogReaderWithArchive(live, catalogue, refresh=refresh, fetch=fetch)


def _get_archive_thread_limiter() -> trio.CapacityLimiter:
    """Return the limiter for threads that read archived binlog files, creating one for each Trio event loop.

    The limiter is not global, because a thread that outlives its event loop never releases its slot.
    """
    try:
        return _archive_thread_limiter.get()
    except LookupError:
        _archive_thread_limiter.set(trio.CapacityLimiter(ARCHIVE_READER_THREADS))
        return _archive_thread_limiter.get()


async def _retry_archive_storage_call[T](call: Callable[[], Awaitable[T]], seconds_max: float) -> T:
    """Run `call`, a request to the binlog archive's storage, and retry on ArchiveStorageError for
    up to `seconds_max`. Then raise the last ArchiveStorageError.
    """
    give_up_at = trio.current_time() + seconds_max
    while True:
        try:
            return await call()
        except ArchiveEncryptionKeyError:
            raise  # Do not retry, because waiting does not fix a wrong encryption key.
        except ArchiveStorageError:
            if trio.current_time() + ARCHIVE_RETRY_PAUSE_SECONDS > give_up_at:
                raise
        await trio.sleep(ARCHIVE_RETRY_PAUSE_SECONDS)
