"""The log with the archive before it, for readers other than replicas.

Decides how long an unavailable store is retried, and how many threads wait for it.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from kingbus.archive.errors import ArchiveKeyError, StoreError
from kingbus.relay.served_rows import Readable

if TYPE_CHECKING:
    from kingbus.archive.archived_file import ArchivedFile
    from kingbus.archive.archiver import Archiver

RETRY_FOR_SECONDS: Final = 20.0
RETRY_SECONDS: Final = 1.0
ANSWER_SECONDS: Final = 300.0
"""The timeout of a request to the archive's store.

A mount can hang for ever, but the first reading of a large catalogue takes minutes too.
"""
THREADS: Final = 2
"""The most threads that read the archive at once. Decompressing a chunk keeps a processor busy."""

_limiter = trio.lowlevel.RunVar[trio.CapacityLimiter]("archive readers")
_T = TypeVar("_T")


async def whole_log(
    live: Readable,
    archive: "Archiver | None",
    *,
    retry_for_seconds: float = RETRY_FOR_SECONDS,
    answer_seconds: float = ANSWER_SECONDS,
) -> Readable:
    """Return a view of archive and log as one log, for one reader that only moves forward.

    Raises StoreError if the archive's content is unknown and cannot be queried. A request to the
    store counts as failed after `answer_seconds`.
    """
    if archive is None:
        return live
    from kingbus.archive.extended_log import ExtendedLog

    catalogue = archive.catalogue

    async def in_time(call: Callable[[], Awaitable[_T]]) -> _T:
        with trio.move_on_after(answer_seconds):
            return await call()
        raise StoreError(f"{catalogue.store.shown} has not answered for {answer_seconds:g} s")

    refresh = partial(_with_retries, partial(in_time, archive.refresh), retry_for_seconds)

    async def fetch(file: "ArchivedFile", number: int) -> bytes:
        read = partial(file.chunk, catalogue.store, number)
        in_thread = partial(
            trio.to_thread.run_sync, read, abandon_on_cancel=True, limiter=_threads()
        )
        return await _with_retries(partial(in_time, in_thread), RETRY_FOR_SECONDS)

    held = live.state.files
    if held and catalogue.file(held[0].ordinal - 1) is None:
        # Reload the archive's catalogue, because another node may have archived and purged the
        # previous file a moment ago.
        await refresh()
    return ExtendedLog(live, catalogue, refresh=refresh, fetch=fetch)


def _threads() -> trio.CapacityLimiter:
    """Return this event loop's limiter for threads that read the archive.

    Each loop has its own, because a thread that outlives its loop never returns its token.
    """
    try:
        return _limiter.get()
    except LookupError:
        _limiter.set(trio.CapacityLimiter(THREADS))
        return _limiter.get()


async def _with_retries(call: Callable[[], Awaitable[_T]], seconds_max: float) -> _T:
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
            if trio.current_time() + RETRY_SECONDS > give_up_at:
                raise
        await trio.sleep(RETRY_SECONDS)
