"""The append task, which performs all writes to the node's log, in the Raft core's order.

Waiting messages are combined into one write, and their responses are delivered once the write is
durable. The same task truncates the log and installs snapshots (`compaction`), so that neither
happens during a write. On a full disk the task waits for space and delivers nothing. This module
must not depend on the core, or on who gets the responses.

While the task is idle, `write_single_entry` writes single entries without it. The task takes over
if such a write fails, or if other work arrives before a slow write has ended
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

LOG_IDLE_SECONDS = 1.0
"""After this many seconds without a write, the Raft log marks its end on disk (`Log.note_idle`)."""


_T = TypeVar("_T")

SnapshotInstaller = Callable[[Snapshot, Callable[[], Awaitable[None]]], Awaitable[None]]
"""A function that installs a snapshot: it replaces log, state and membership. It must call its
second argument to replace the log.
"""


@dataclass(slots=True)
class _LateWrite:
    """A write of a single Raft entry that took too long for the event loop to wait for, and
    continues in the writer thread.
    """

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
        install: SnapshotInstaller,
        deliver: Callable[[Sequence[Message]], None],
        room: DiskSpace | None = None,
        writer: Writer | None = None,
    ) -> None:
        self.is_idle = False
        """Whether the task that writes the Raft log is waiting and has nothing left to write."""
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
        # This is true while the task waits for work, even if the writer thread is still busy.
        self._is_waiting = False
        # This holds an error from the callback of a slow write, until the task raises it.
        self._failure: Exception | None = None
        self._idle_at = math.inf
        # These are the durations of the fast-path writes since the last Raft tick.
        self._steady_seconds: list[float] = []
        # The writing thread sets this to the time at which its current write began.
        self._writing_since: float | None = None
        # This is the time at which the current write began, by the event loop's clock.
        self._write_began: float | None = None
        self._write_seconds = 0.0

    @property
    def writing_seconds(self) -> float:
        """How long the current write has been running; 0 if there is none."""
        since = self._writing_since
        return 0.0 if since is None else time.perf_counter() - since

    @property
    def write_seconds(self) -> float:
        """The duration so far of the latest Raft log write, or 0 if that write was quick enough for
        the event loop to block on it.
        """
        began = self._write_began
        return self._write_seconds if began is None else trio.current_time() - began

    def _record_write_duration(self) -> None:
        self._write_seconds, self._write_began = self.write_seconds, None

    def put(self, message: Message) -> None:
        """Queue a message of the Raft core whose entries, vote or snapshot must be written to the
        log.
        """
        if self._is_waiting and not self._work.is_set() and self._has_only_hard_state(message):
            hard_state = HardState(message.term, message.vote, message.commit)
            if (hard_state.term, hard_state.vote) == (self._saved.term, self._saved.vote):
                # Only the commit index has changed, which is the usual case at a tick. Keep the
                # index in memory, and let the next write store it.
                self._latest = hard_state
                if hard_state == self._saved or self._idle_at != math.inf:
                    return
        self._queue.append(message)
        self._wake()

    def _has_only_hard_state(self, message: Message) -> bool:
        """Return whether `message` carries nothing but Raft's term, vote and commit index.

        While a slow write is running, the Raft core repeats that write's response. Such a repeated
        response does not count as new content.
        """
        promised = () if self._late is None else self._late.responses
        return not (message.entries or message.snapshot) and all(
            response in promised for response in message.responses
        )

    def _wake(self) -> None:
        self.is_idle = False
        self._work.set()

    def write_single_entry(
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
        if not writer.run(self._log.write_single_entry, entry, hard_state):
            self._late = _LateWrite(entry, hard_state, responses(), resume)
            self._writing_since, self.is_idle = time.perf_counter(), False
            self._write_began = trio.current_time()
            writer.call_when_write_ends(partial(self._complete_late_write, self._late))
            return False
        self._log.publish_single_entry(entry, hard_state)
        self._saved, self._write_seconds = hard_state, 0.0
        self._steady_seconds += (writer.seconds,)
        return True

    def _complete_late_write(self, late: _LateWrite) -> None:
        """Publish a slow log write that has just ended, and send its responses. If the write failed
        or other work is waiting, leave that to the append task.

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
            self._publish_late_write(late)
            if not late.resume():
                self._deliver(late.responses)
        except Exception as error:  # noqa: BLE001  # the task raises it
            self._failure = error
            self._wake()

    def _publish_late_write(self, late: _LateWrite) -> None:
        assert self._writer is not None
        self._log.publish_single_entry(late.entry, late.hard_state)
        self._saved = late.hard_state
        self._record_write_duration()
        self._steady_seconds.append(self._writer.seconds)

    def tick(self) -> None:
        """Export the durations of the recent single-entry writes as metrics, and restart the timer
        that detects an idle log.
        """
        if not self._steady_seconds:
            return
        for seconds in self._steady_seconds:
            metrics.STORAGE_FSYNC_SECONDS.observe(seconds)
        self._steady_seconds.clear()
        if self._idle_at == math.inf:
            # Wake the task, which is waiting without a deadline, so that it picks up the new idle
            # deadline.
            self._wake()
        self._idle_at = trio.current_time() + LOG_IDLE_SECONDS

    def recheck_disk_space(self) -> None:
        """Have the log check for free disk space again, after the current write."""
        self._rechecks_room = True
        self._wake()

    def cut(self) -> None:
        """Wake the task so that it removes purged entries from the start of the Raft log, after the
        current write.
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
                    await self._finish_late_write(self._late)
                    self._late = None
                if self._queue:
                    await self._write_queued_messages()
                if self._compaction.is_to_be_cut:
                    await self._retry_on_full_disk(self._compaction.cut)
                # Check the free disk space here, because a busy follower never reaches the idle
                # check.
                if self._rechecks_room:
                    self._rechecks_room = False
                    await self._flush_when_idle()
        finally:
            self.is_idle = self._is_waiting = False
            if self._late is not None and self._late.is_running:
                # Wait for the running write even when cancelled, because the log must not be closed
                # during a write.
                with trio.CancelScope(shield=True):
                    await self._wait_for_writer(self._late)

    async def _wait_for_work(self) -> None:
        self._idle_at = trio.current_time() + LOG_IDLE_SECONDS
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
                await self._flush_when_idle()

    async def _write_queued_messages(self) -> None:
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
        # Send the responses only now, because they promise that the write is on disk.
        self._deliver(gathered.responses)

    async def _finish_late_write(self, late: _LateWrite) -> None:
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
            self._publish_late_write(late)
        return error

    async def _write(self, write: LogWrite) -> None:
        self._write_began = trio.current_time()
        seconds = await self._retry_on_full_disk(lambda: self._runner(self._timed_write, write))
        self._record_write_duration()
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
                await self._room.wait_for_log_space(error)

    def _timed_write(self, write: LogWrite) -> float:
        with self._track_write_time():
            self._log.write(write)
            return self.writing_seconds

    def _mark_log_idle(self) -> None:
        with self._track_write_time():
            self._log.note_idle()

    @contextmanager
    def _track_write_time(self) -> Iterator[None]:
        self._writing_since = time.perf_counter()
        try:
            yield
        finally:
            self._writing_since = None

    async def _flush_when_idle(self) -> None:
        if self._latest != self._saved:
            await self._write(LogWrite(hard_state=self._latest))
        await self._runner(self._mark_log_idle)
