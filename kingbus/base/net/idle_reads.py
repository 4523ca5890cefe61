"""Reads latency-critical sockets directly from trio's idle loop, without waking the tasks that wait for them.

Waking a trio task takes about seventy function calls, which is more than handling a typical small transaction. So a
task that waits with `wait_readable` registers a callback that does the read in its place. The task still waits in trio,
so cancellation, closing and a busy event loop work as usual. See decisions/0044-the-fast-path.md.
"""

import contextlib
import contextvars
import random
import select
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from typing import Final

import trio

CONSECUTIVE_SOCKET_READS_MAX: Final = 32
"""The most socket reads that `IdleReadingClock` performs in a row before it returns to trio's event loop. Without this
limit, busy sockets would starve all of trio's other sockets.
"""
_SLEEP_SECONDS_MAX: Final = 3600.0


@dataclass(slots=True)
class _IdleReadRegistration:
    read_callback: Callable[[], bool]
    task_context: contextvars.Context
    waiter_cancel_scope: trio.CancelScope
    error: Exception | None = None


class IdleReadingClock(trio.abc.Clock, trio.abc.Instrument):
    """A trio clock that takes over the event loop's idle wait, so that it can read registered sockets without waking
    their tasks.

    This works because trio asks its clock how long to sleep exactly when no task can run. Create one clock just before
    each `trio.run`. The instrument `watch` is notified of these waits as if they were trio's own.
    """

    def __init__(self, watch: trio.abc.Instrument) -> None:
        self._watch = watch
        # Add a random offset to the monotonic time, as trio's own clock does. This also keeps several kingbus nodes on
        # one machine from running their periodic tasks at the same moment.
        self._offset = random.SystemRandom().uniform(10_000, 200_000)
        self._readers: dict[int, _IdleReadRegistration] = {}
        self._poll = select.poll()
        self._foreign = _list_epoll_descriptors()
        self._has_task = False
        self.is_usable = False
        """Whether this clock has found trio's epoll descriptor, which it needs in order to wait in trio's place. If
        not, sockets are read through trio's ordinary wait.
        """

    def start_clock(self) -> None:
        own = _list_epoll_descriptors() - self._foreign
        if len(own) == 1:
            self._poll.register(own.pop(), select.POLLIN)
            trio.lowlevel.add_instrument(self)
            self.is_usable = True

    def current_time(self) -> float:
        return self._offset + perf_counter()

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:  # noqa: ARG002
        self._has_task = True

    def deadline_to_sleep_time(self, deadline: float) -> float:
        readers, watch = self._readers, self._watch
        if not readers:
            return deadline - self.current_time()
        until = min(deadline - self._offset, perf_counter() + _SLEEP_SECONDS_MAX)
        self._has_task, reads = False, 0
        while reads < CONSECUTIVE_SOCKET_READS_MAX and (seconds := until - perf_counter()) > 0:
            watch.before_io_wait(seconds)
            ready, before = self._poll.poll(seconds * 1000), reads
            watch.after_io_wait(seconds)
            for descriptor, _ in ready:
                if descriptor in readers:
                    reader = readers[descriptor]
                    reads += 1
                    try:
                        if not reader.task_context.run(reader.read_callback):
                            reader.waiter_cancel_scope.cancel()
                    except Exception as error:  # noqa: BLE001  # its task raises it
                        reader.error = error
                        reader.waiter_cancel_scope.cancel()
                    if self._has_task:
                        # Stop polling and return a sleep time of 0, because the read callback has made a trio task
                        # runnable. That may be the socket's own task, whose wait was just cancelled.
                        return 0
            if reads == before:
                break
        return 0

    async def wait_readable(self, descriptor: int, read: Callable[[], bool]) -> bool:
        """Wait until the socket `descriptor` is readable, and return True.

        While the event loop is idle, the callback `read` handles incoming data and the waiting task is not woken. If
        that callback returns False, the wait ends and returns False.
        """
        if descriptor in self._readers:
            # Fall back to trio's normal wait. The descriptor number has been reused, and is still registered here for a
            # closed socket whose task has not yet cleaned up.
            await trio.lowlevel.wait_readable(descriptor)
            return True
        reader = _IdleReadRegistration(read, trio.lowlevel.current_task().context, trio.CancelScope())
        self._poll.register(descriptor, select.POLLIN)
        self._readers[descriptor] = reader
        try:
            with reader.waiter_cancel_scope:
                await trio.lowlevel.wait_readable(descriptor)
        finally:
            del self._readers[descriptor]
            self._poll.unregister(descriptor)
            if reader.error is not None:
                raise reader.error
        return not reader.waiter_cancel_scope.cancel_called


async def wait_readable(descriptor: int, read: Callable[[], bool]) -> bool:
    """Wait until the socket `descriptor` is readable, and return True.

    To avoid task switches, an `IdleReadingClock` handles data that arrives while the event loop is idle by calling
    `read`, without waking this task. If `read` returns False, this function returns False; if `read` raises, the
    exception is raised here. `read` runs outside any trio task. It may wake tasks, but must not make any trio deadline
    earlier.
    """
    clock = trio.lowlevel.current_clock()
    if type(clock) is IdleReadingClock and clock.is_usable:
        return await clock.wait_readable(descriptor, read)
    await trio.lowlevel.wait_readable(descriptor)
    return True


def _list_epoll_descriptors() -> set[int]:
    found = set()
    for link in Path("/proc/self/fd").glob("*"):
        with contextlib.suppress(OSError):
            if str(link.readlink()) == "anon_inode:[eventpoll]":
                found.add(int(link.name))
    return found
