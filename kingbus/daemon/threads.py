"""Threads for blocking calls."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import TypeVar, TypeVarTuple

import trio

_Ts = TypeVarTuple("_Ts")
_T = TypeVar("_T")

QUICK_SECONDS = 0.001
"""After a write that took longer, the event loop does not wait for the next one."""
WAIT_SECONDS_MAX = 0.002
"""The longest that a disk can hold the event loop."""


class Threads:
    """Runs blocking calls in threads of its own, at most `threads` at a time; others wait.

    A cancelled caller waits for the end of its call, unless calls are `abandoned`. That is for
    calls whose result is not needed and that may take longer than a stop.
    """

    def __init__(self, threads: int, *, abandoned: bool = False) -> None:
        self._limiter = trio.CapacityLimiter(threads)
        self._abandoned = abandoned

    async def __call__(self, function: Callable[[*_Ts], _T], *args: *_Ts) -> _T:
        return await trio.to_thread.run_sync(
            function, *args, limiter=self._limiter, abandon_on_cancel=self._abandoned
        )


class QuickThread:
    """Implements `node.machine.QuickWrites`.

    The event loop does not write itself, because it could not give up on a disk that stalls.
    """

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="quick writes")

    def begin(self, write: Callable[[], float], last_seconds: float) -> Future[float] | None:
        if last_seconds > QUICK_SECONDS:
            return None
        result = self._thread.submit(write)
        with suppress(TimeoutError):
            result.exception(WAIT_SECONDS_MAX)
        return result
