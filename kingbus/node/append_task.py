"""The append task: everything that the node writes to its log, in the core's order.

Waiting messages are combined into one write, and their responses are delivered once it is durable.
The same task cuts the log and installs snapshots (`compaction`), so that neither happens during a
write. On a full disk it waits for space and delivers nothing. Must not know the core, or who gets
the responses.

While the task has nothing to do, `flush` makes a small write without it; the task takes over if
that write is late or fails (decisions/0044-the-short-way.md).
"""

import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import trio

from kingbus import metrics
from kingbus.node.compaction import LogCompaction
from kingbus.node.machine import Log, QuickWrites, Room, Runner
from kingbus.node.writes import Gathered, gather, is_small
from kingbus.raft.types import HardState, Message, Snapshot
from kingbus.storage.errors import NoRoomError
from kingbus.storage.log import LogWrite

IDLE_SECONDS = 1.0
"""After this time without a write, `Log.note_idle` is called, which marks the log's end."""


_T = TypeVar("_T")

Install = Callable[[Snapshot, Callable[[], Awaitable[None]]], Awaitable[None]]
"""Replaces log, state and membership by a snapshot's; the second argument replaces the log."""


@dataclass(slots=True)
class _Taken:
    """What was taken off the queue for one write; with `result`, that write has begun."""

    gathered: Gathered
    write: LogWrite
    result: Future[float] | None = None


class AppendTask:
    """`recorded` is the log's hard state; `deliver` takes responses whose writes are durable."""

    def __init__(
        self,
        *,
        log: Log,
        compaction: LogCompaction,
        runner: Runner,
        recorded: HardState,
        install: Install,
        deliver: Callable[[Sequence[Message]], None],
        room: Room | None = None,
        quick: QuickWrites | None = None,
    ) -> None:
        self._quick = quick
        self._log = log
        self._compaction = compaction
        self._runner = runner
        self._install = install
        self._deliver = deliver
        self._room = room
        self._saved = recorded
        self._latest = recorded
        self._queue: deque[Message] = deque()
        self._work = trio.Event()
        self._is_waiting = False
        self._left: _Taken | None = None  # by `flush`, for the task
        self._idle_at = math.inf
        self._last_seconds = math.inf
        self._writing_since: float | None = None  # set by the thread that writes

    @property
    def writing_seconds(self) -> float:
        """For how long the present write has been going on; 0 without one."""
        since = self._writing_since
        return 0.0 if since is None else time.perf_counter() - since

    def put(self, message: Message) -> None:
        """Queue a message to be written; `flush` has to follow."""
        self._queue.append(message)

    def flush(self) -> None:
        """Write what is queued and deliver its responses: now if that is quick, otherwise later."""
        if not self._queue:
            return
        if not self._is_waiting or self._work.is_set() or not is_small(self._queue):
            self._work.set()
            return
        taken = self._take()
        if taken.gathered.needs_write and not self._write_quickly(taken):
            self._left = taken
            self._work.set()
            return
        if self._idle_at == math.inf:
            self._work.set()  # the task waits without a deadline
        self._idle_at = trio.current_time() + IDLE_SECONDS
        self._deliver(taken.gathered.responses)

    def _write_quickly(self, taken: _Taken) -> bool:
        """Returns whether the write is durable."""
        if self._quick is None:
            return False
        write = partial(self._timed_write, taken.write)
        result = taken.result = self._quick.begin(write, self._last_seconds)
        if result is None or not result.done() or result.exception() is not None:
            return False
        self._note_written(taken.write, result.result())
        return True

    def look_again(self) -> None:
        """There may be free disk space again: the log checks as soon as it is idle."""
        self._work.set()

    def cut(self) -> None:
        """Cut the log after the current write, as decided by `LogCompaction.note_purge`."""
        self._work.set()

    async def run(self) -> None:
        """Run until cancelled. Raises the errors of the log and the machine."""
        try:
            while True:
                await self._wait_for_work()
                self._work = trio.Event()
                if self._left is not None or self._queue:
                    await self._append(self._left or self._take())
                    self._left = None
                if self._compaction.is_to_be_cut:
                    await self._when_room(self._compaction.cut)
        finally:
            self._is_waiting = False
            await self._end_left()

    async def _end_left(self) -> None:
        """Wait for a late write, because the log must not be closed during one."""
        left = self._left
        if left is not None and left.result is not None:
            with trio.CancelScope(shield=True):
                if await self._runner(left.result.exception) is None:
                    self._log.publish(left.write)

    async def _wait_for_work(self) -> None:
        self._idle_at = trio.current_time() + IDLE_SECONDS
        if self._queue:
            self._work.set()
        while True:
            self._is_waiting = True
            with trio.move_on_at(self._idle_at):
                await self._work.wait()
            self._is_waiting = False
            if self._work.is_set():
                return
            if trio.current_time() >= self._idle_at:
                self._idle_at = math.inf
                await self._write_idle()

    def _take(self) -> _Taken:
        gathered = gather(self._queue, self._saved)
        if gathered.hard_state is not None:
            self._latest = gathered.hard_state
        return _Taken(
            gathered,
            LogWrite(
                entries=gathered.entries,
                hard_state=self._latest,
                snapshot=gathered.snapshot,
                must_sync=True,
            ),
        )

    async def _append(self, taken: _Taken) -> None:
        gathered = taken.gathered
        if gathered.snapshot is not None:
            await self._install(gathered.snapshot, lambda: self._write(taken.write))
        elif taken.result is not None:
            await self._finish(taken, taken.result)
        elif gathered.needs_write:
            await self._write(taken.write)
        # The write is durable now.
        self._deliver(gathered.responses)

    async def _finish(self, taken: _Taken, result: Future[float]) -> None:
        error = await self._runner(result.exception)
        taken.result = None
        if isinstance(error, NoRoomError):
            await self._write(taken.write)
        else:
            self._note_written(taken.write, result.result())

    async def _write(self, write: LogWrite) -> None:
        seconds = await self._when_room(lambda: self._runner(self._timed_write, write))
        self._note_written(write, seconds)

    def _note_written(self, write: LogWrite, seconds: float) -> None:
        self._last_seconds = seconds
        metrics.STORAGE_FSYNC_SECONDS.observe(seconds)
        self._log.publish(write)
        if write.hard_state is not None:
            self._saved = write.hard_state

    async def _when_room(self, action: Callable[[], Awaitable[_T]]) -> _T:
        while True:
            try:
                return await action()
            except NoRoomError as error:
                if self._room is None:
                    raise
                await self._room.for_log(error)

    def _timed_write(self, write: LogWrite) -> float:
        with self._writing():
            self._log.write(write)
            return self.writing_seconds

    def _note_idle(self) -> None:
        with self._writing():
            self._log.note_idle()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        self._writing_since = time.perf_counter()
        try:
            yield
        finally:
            self._writing_since = None

    async def _write_idle(self) -> None:
        if self._latest != self._saved:
            await self._write(LogWrite(hard_state=self._latest))
        await self._runner(self._note_idle)
