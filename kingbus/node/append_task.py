"""The append task, which performs all writes to the node's log, in the Raft core's order.

Waiting messages are combined into one write, and their responses are delivered once the write is
durable. The same task truncates the log and installs snapshots (`compaction`), so that neither
happens during a write. On a full disk the task waits for space and delivers nothing. This module
must not depend on the core, or on who gets the responses.

While the task is idle, `write_steady` writes single entries without it. The task takes over if such
a write fails, or if other work arrives before a slow write has ended
(decisions/0044-the-steady-path.md).
"""

import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import trio

from kingbus import metrics
from kingbus.node.compaction import LogCompaction
from kingbus.node.machine import DiskSpace, Log, Runner, Writer
from kingbus.node.writes import gather
from kingbus.raft.types import Entry, HardState, Message, Snapshot
from kingbus.storage.errors import NoRoomError
from kingbus.storage.log import LogWrite

IDLE_SECONDS = 1.0
"""After this time without a write, `Log.note_idle` is called, which marks the log's end."""


_T = TypeVar("_T")

Install = Callable[[Snapshot, Callable[[], Awaitable[None]]], Awaitable[None]]
"""A function that installs a snapshot: it replaces log, state and membership. It must call its
second argument to replace the log.
"""


@dataclass(slots=True)
class _LateWrite:
    """A write of the steady path that the event loop has stopped waiting for."""

    entry: Entry
    hard_state: HardState
    responses: Sequence[Message]
    resume: Callable[[], bool]
    is_running: bool = True


class AppendTask:
    """Writes the entries and hard state from the Raft core to the log, in batches.

    `recorded` is the hard state that the log already has. `deliver` receives the responses whose
    writes are durable.
    """

    def __init__(
        self,
        *,
        log: Log,
        compaction: LogCompaction,
        runner: Runner,
        recorded: HardState,
        install: Install,
        deliver: Callable[[Sequence[Message]], None],
        room: DiskSpace | None = None,
        writer: Writer | None = None,
    ) -> None:
        self.is_idle = False
        """Whether the task is waiting and has nothing left to do."""
        self._writer = writer
        self._log = log
        self._compaction = compaction
        self._runner = runner
        self._install = install
        self._deliver = deliver
        self._room = room
        self._rechecks_room = False
        self._saved = recorded
        self._latest = recorded
        self._queue: deque[Message] = deque()
        self._work = trio.Event()
        self._late: _LateWrite | None = None
        self._is_waiting = False  # the task waits for work; a late write may be running
        self._failure: Exception | None = None  # raised by the callbacks after a late write
        self._idle_at = math.inf
        self._steady_seconds: list[float] = []  # steady write durations since the last tick
        self._writing_since: float | None = None  # set by the thread that writes
        self._write_began: float | None = None  # the write's start by the event loop's clock
        self._write_seconds = 0.0

    @property
    def writing_seconds(self) -> float:
        """How long the current write has been running; 0 if there is none."""
        since = self._writing_since
        return 0.0 if since is None else time.perf_counter() - since

    @property
    def write_seconds(self) -> float:
        """The duration so far of the latest write, or 0 if the event loop waited for it in
        place.
        """
        began = self._write_began
        return self._write_seconds if began is None else trio.current_time() - began

    def _end_write(self) -> None:
        self._write_seconds, self._write_began = self.write_seconds, None

    def put(self, message: Message) -> None:
        """Queue a message to be written."""
        if self._is_waiting and not self._work.is_set() and self._adds_nothing(message):
            hard_state = HardState(message.term, message.vote, message.commit)
            if (hard_state.term, hard_state.vote) == (self._saved.term, self._saved.vote):
                # Only the commit index changed, as at most ticks of the steady path. The next write
                # will store it.
                self._latest = hard_state
                if hard_state == self._saved or self._idle_at != math.inf:
                    return
        self._queue.append(message)
        self._wake()

    def _adds_nothing(self, message: Message) -> bool:
        """Return whether `message` has nothing to write or deliver apart from a hard state.

        During a late write the core repeats that write's response, which does not count as new.
        """
        promised = () if self._late is None else self._late.responses
        return not (message.entries or message.snapshot) and all(
            response in promised for response in message.responses
        )

    def _wake(self) -> None:
        self.is_idle = False
        self._work.set()

    def write_steady(
        self,
        entry: Entry,
        hard_state: HardState,
        responses: Callable[[], Sequence[Message]],
        resume: Callable[[], bool],
    ) -> bool:
        """Write one entry directly while the task `is_idle`, and return whether it is durable.

        If the write is still running, `resume` is called when it ends. The `responses` are then
        delivered, unless `resume` returns True because the steady path has continued by itself.
        """
        writer = self._writer
        assert self.is_idle and writer is not None
        self._latest = hard_state
        if not writer.run(self._log.write_steady, entry, hard_state):
            self._late = _LateWrite(entry, hard_state, responses(), resume)
            self._writing_since, self.is_idle = time.perf_counter(), False
            self._write_began = trio.current_time()
            writer.when_ended(partial(self._complete_late_write, self._late))
            return False
        self._log.publish_steady(entry, hard_state)
        self._saved, self._write_seconds = hard_state, 0.0
        self._steady_seconds += (writer.seconds,)
        return True

    def _complete_late_write(self, late: _LateWrite) -> None:
        """Complete a late write as if it had been in time, unless the task has to take over.

        This is a callback of the event loop, and runs in no task.
        """
        if late is not self._late or not self._is_waiting or self._work.is_set():
            return
        assert self._writer is not None
        if self._writer.finish() is not None:
            self._wake()
            return
        self._late, self._writing_since, self.is_idle = None, None, True
        try:
            self._publish(late)
            if not late.resume():
                self._deliver(late.responses)
        except Exception as error:  # noqa: BLE001  # the task raises it
            self._failure = error
            self._wake()

    def _publish(self, late: _LateWrite) -> None:
        assert self._writer is not None
        self._log.publish_steady(late.entry, late.hard_state)
        self._saved = late.hard_state
        self._end_write()
        self._steady_seconds.append(self._writer.seconds)

    def tick(self) -> None:
        """Export the durations of the steady path's writes, and restart the idle timer."""
        if not self._steady_seconds:
            return
        for seconds in self._steady_seconds:
            metrics.STORAGE_FSYNC_SECONDS.observe(seconds)
        self._steady_seconds.clear()
        if self._idle_at == math.inf:
            self._wake()  # make the task wait again, this time with a deadline
        self._idle_at = trio.current_time() + IDLE_SECONDS

    def recheck_room(self) -> None:
        """Have the log check for free disk space again, after the current write."""
        self._rechecks_room = True
        self._wake()

    def cut(self) -> None:
        """Request a cut of the log's start after the current write; see
        `LogCompaction.note_purge`.
        """
        self._wake()

    async def run(self) -> None:
        """Perform queued writes until cancelled. Raises errors of the log and the state machine."""
        try:
            while True:
                await self._wait_for_work()
                if self._failure is not None:
                    raise self._failure
                self._work = trio.Event()
                if self._late is not None:
                    await self._finish(self._late)
                    self._late = None
                if self._queue:
                    await self._append()
                if self._compaction.is_to_be_cut:
                    await self._retry_on_full_disk(self._compaction.cut)
                if self._rechecks_room:  # checked here because a busy follower is never idle
                    self._rechecks_room = False
                    await self._write_idle()
        finally:
            self.is_idle = self._is_waiting = False
            if self._late is not None and self._late.is_running:
                with trio.CancelScope(shield=True):  # the log must not be closed during a write
                    await self._wait_for_writer(self._late)

    async def _wait_for_work(self) -> None:
        self._idle_at = trio.current_time() + IDLE_SECONDS
        if self._queue:
            self._work.set()
        while True:
            self.is_idle, self._is_waiting = not self._work.is_set(), True
            with trio.move_on_at(self._idle_at):
                await self._work.wait()
            self.is_idle = self._is_waiting = False
            if self._work.is_set() or self._late is not None:
                return
            if trio.current_time() >= self._idle_at:
                self._idle_at = math.inf
                await self._write_idle()

    async def _append(self) -> None:
        gathered = gather(self._queue, self._saved)
        if gathered.hard_state is not None:
            self._latest = gathered.hard_state
        write = LogWrite(
            entries=gathered.entries,
            hard_state=self._latest,
            snapshot=gathered.snapshot,
            must_sync=True,
        )
        if gathered.snapshot is not None:
            await self._install(gathered.snapshot, lambda: self._write(write))
        elif gathered.needs_write:
            await self._write(write)
        # The write is durable now.
        self._deliver(gathered.responses)

    async def _finish(self, late: _LateWrite) -> None:
        error = await self._wait_for_writer(late)
        if isinstance(error, NoRoomError):
            await self._write(LogWrite(entries=[late.entry], hard_state=late.hard_state))
        elif error is not None:
            raise error
        if self._queue or not late.resume():
            self._deliver(late.responses)

    async def _wait_for_writer(self, late: _LateWrite) -> Exception | None:
        assert self._writer is not None
        error = await self._runner(self._writer.finish)
        late.is_running, self._writing_since = False, None
        if error is None:
            self._publish(late)
        return error

    async def _write(self, write: LogWrite) -> None:
        self._write_began = trio.current_time()
        seconds = await self._retry_on_full_disk(lambda: self._runner(self._timed_write, write))
        self._end_write()
        metrics.STORAGE_FSYNC_SECONDS.observe(seconds)
        self._log.publish(write)
        if write.hard_state is not None:
            self._saved = write.hard_state

    async def _retry_on_full_disk(self, action: Callable[[], Awaitable[_T]]) -> _T:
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
