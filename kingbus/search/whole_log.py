"""Presents the archived binlog files and the local log as one continuous log, for searches, exports
and other readers that are not replicas.

This module decides how long requests to an unavailable archive (S3 or a directory) are retried, and
how many threads may wait for it.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from kingbus.archive.errors import ArchiveKeyError, StoreError
from kingbus.relay.served_rows import ReadableBinlog

if TYPE_CHECKING:
    from kingbus.archive.archived_file import ArchivedFile
    from kingbus.archive.archiver import Archiver

STORE_RETRY_TOTAL_SECONDS: Final = 20.0
STORE_RETRY_PAUSE_SECONDS: Final = 1.0
STORE_TIMEOUT_SECONDS: Final = 300.0
"""The timeout of one request to the archive's storage (S3 or a directory).

A timeout is needed because a network mount can hang for ever. It is long because the first listing
of a large archive takes minutes.
"""
ARCHIVE_READER_THREADS: Final = 2
"""The most threads that read the archive at once. Decompressing a chunk keeps a processor busy."""

_archive_thread_limiter = trio.lowlevel.RunVar[trio.CapacityLimiter]("archive readers")
_T = TypeVar("_T")


async def open_log_with_archive(
    live: ReadableBinlog,
    archive: "Archiver | None",
    *,
    retry_for_seconds: float = STORE_RETRY_TOTAL_SECONDS,
    answer_seconds: float = STORE_TIMEOUT_SECONDS,
) -> ReadableBinlog:
    """Return a view of archive and log as one log, for one reader that only moves forward.

    Raises StoreError if the archive's content is unknown and cannot be queried. A request to the
    store counts as failed after `answer_seconds`.
    """
    if archive is None:
        return live
    from kingbus.archive.extended_log import LogWithArchive

    catalogue = archive.catalogue

    async def call_with_timeout(call: Callable[[], Awaitable[_T]]) -> _T:
        with trio.move_on_after(answer_seconds):
            return await call()
        raise StoreError(
            f"{catalogue.store.display_location} has not answered for {answer_seconds:g} s"
        )

    refresh = partial(
        _retry_store_call, partial(call_with_timeout, archive.refresh), retry_for_seconds
    )

    async def fetch(file: "ArchivedFile", number: int) -> bytes:
        read = partial(file.read_chunk, catalogue.store, number)
        in_thread = partial(
            trio.to_thread.run_sync, read, abandon_on_cancel=True, limiter=_get_thread_limiter()
        )
        return await _retry_store_call(
            partial(call_with_timeout, in_thread), STORE_RETRY_TOTAL_SECONDS
        )

    held = live.state.files
    if held and catalogue.file(held[0].ordinal - 1) is None:
        # Reload the archive's catalogue, because another node may have archived and purged the
        # previous file a moment ago.
        await refresh()
    return LogWithArchive(live, catalogue, refresh=refresh, fetch=fetch)


def _get_thread_limiter() -> trio.CapacityLimiter:
    """Return this event loop's limiter for threads that read the archive.

    Each loop has its own, because a thread that outlives its loop never returns its token.
    """
    try:
        return _archive_thread_limiter.get()
    except LookupError:
        _archive_thread_limiter.set(trio.CapacityLimiter(ARCHIVE_READER_THREADS))
        return _archive_thread_limiter.get()


async def _retry_store_call(call: Callable[[], Awaitable[_T]], seconds_max: float) -> _T:
    """Call the archive's store, and retry for up to `seconds_max` while the call fails. Raises the
    last StoreError.
    """
    give_up_at = trio.current_time() + seconds_max
    while True:
        try:
            return await call()
        except ArchiveKeyError:
            raise  # Do not retry, because waiting does not fix a wrong encryption key.
        except StoreError:
            if trio.current_time() + STORE_RETRY_PAUSE_SECONDS > give_up_at:
                raise
        await trio.sleep(STORE_RETRY_PAUSE_SECONDS)
