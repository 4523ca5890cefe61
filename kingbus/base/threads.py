"""Runs blocking calls outside the trio event loop: a limited pool of worker threads, and a dedicated thread for small
writes to the Raft log.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from time import perf_counter

import trio

CONSECUTIVE_SLOW_LOG_WRITES_MAX = 3
"""The event loop normally blocks briefly for each small Raft log write, to save a task switch.
After this many writes in a row have exceeded `LOOP_BLOCK_FOR_WRITE_SECONDS_MAX`, the loop stops blocking until a write
is fast again.
"""
LOOP_BLOCK_FOR_WRITE_SECONDS_MAX = 0.002
"""The longest time in seconds for which the event loop blocks until the writer thread has written a small Raft log
entry. After that, the loop continues with other tasks and is notified when the write ends.
"""


class BlockingCallRunner:
    """Runs blocking functions for trio tasks in worker threads, at most `threads` at a time; further calls wait.

    A cancelled task normally waits until its function returns. With `abandoned`, the task is cancelled at once and the
    function runs on unattended. Use that for calls whose result is not needed and which could delay a shutdown.
    """

    def __init__(self, threads: int, *, abandoned: bool = False) -> None:
        self._limiter = trio.CapacityLimiter(threads)
        self._abandoned = abandoned

    async def __call__[*Ts, T](self, function: Callable[[*Ts], T], *args: *Ts) -> T:
        return await trio.to_thread.run_sync(function, *args, limiter=self._limiter, abandon_on_cancel=self._abandoned)


class RaftLogWriterThread:
    """A dedicated thread that writes single small entries to the Raft log with little latency.
    The event loop blocks briefly for each write, which avoids a task switch if the disk is fast.

    Two locks hand each write to the thread and signal its end. The event loop does not do the write itself, because a
    stalled disk would then block the whole node.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        """The duration in seconds of this thread's last write to the Raft log."""
        self._job: tuple[Callable[..., None], object, object] | None = None
        self._error: Exception | None = None
        # The number of consecutive Raft log writes that took longer than `LOOP_BLOCK_FOR_WRITE_SECONDS_MAX`.
        self._slow_writes = 0
        self._begun, self._ended = threading.Lock(), threading.Lock()
        self._begun.acquire()
        self._ended.acquire()
        self._has_ended = False
        self._is_writing = False
        self._listeners: list[tuple[trio.lowlevel.TrioToken, Callable[[], None]]] = []
        self._is_closed = False
        self._thread = threading.Thread(target=self._run_writer_loop, name="log writer", daemon=True)
        self._thread.start()

    def run[T, U](self, write: Callable[[T, U], None], first: T, second: U) -> bool:
        """Start writing one Raft entry in the writer thread, wait briefly, and return whether the write succeeded
        within that wait. After False, the caller must call `finish` to get the outcome.
        """
        self._job, self._is_writing = (write, first, second), True
        waits = self._slow_writes < CONSECUTIVE_SLOW_LOG_WRITES_MAX
        self._begun.release()
        self._has_ended = waits and self._ended.acquire(timeout=LOOP_BLOCK_FOR_WRITE_SECONDS_MAX)
        return self._has_ended and self._error is None

    def call_when_write_ends(self, callback: Callable[[], None]) -> None:
        """Arrange for `callback` to be called on the event loop when the running Raft log write ends. Use this after
        `run` has returned False.
        """
        self._listeners.append((trio.lowlevel.current_trio_token(), callback))
        if not self._is_writing:
            self._schedule_write_end_callback()

    def _schedule_write_end_callback(self) -> None:
        """Tell the event loop that the writer thread has finished its Raft log write, by scheduling the callback
        registered with `call_when_write_ends`.

        Both threads may call this method at the same time; the atomic `pop` ensures that the callback is scheduled only
        once.
        """
        with suppress(IndexError, trio.RunFinishedError):
            token, callback = self._listeners.pop()
            token.run_sync_soon(callback)

    def finish(self) -> Exception | None:
        """Block until the running log write has ended, and return its error, or None if it succeeded."""
        if not self._has_ended:
            self._has_ended = self._ended.acquire()
        return self._error

    def close(self) -> None:
        """Stop the writer thread, and block until it has finished any Raft log write in progress and exited."""
        self._is_closed = True
        if self._begun.locked():
            self._begun.release()
        self._thread.join()

    def _run_writer_loop(self) -> None:
        while not self._is_closed and self._begun.acquire() and not self._is_closed:
            assert self._job is not None
            (write, first, second), self._error = self._job, None
            began = perf_counter()
            try:
                write(first, second)
            except Exception as error:  # noqa: BLE001  # `finish` passes it on
                self._error = error
            self.seconds = perf_counter() - began
            self._slow_writes = self._slow_writes + 1 if self.seconds > LOOP_BLOCK_FOR_WRITE_SECONDS_MAX else 0
            self._is_writing = False
            # Call the waiting callback before signalling that the write has ended. After that signal the event loop may
            # start the next write and register a new callback, which must not be called yet.
            if self._listeners:
                self._schedule_write_end_callback()
            self._ended.release()
