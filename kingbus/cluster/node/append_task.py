"""The background task that performs all writes to the node's Raft log, in the order in which the Raft algorithm
requests them.

Waiting requests are combined into one write, and their responses are delivered once the write is durable. The same task
truncates the log and installs snapshots (`compaction`), so that neither happens during a write. On a full disk the task
waits for space and delivers nothing. This module must not depend on the Raft core, or on who gets the responses.

`combine_queued_writes` implements the group commit, and does no I/O. Requests are taken strictly in order, and their
Raft responses may be sent once the write is durable. A request that only advances the commit index causes no write,
because after a restart that index can be recovered from the applied state.

While the task is idle, `write_single_entry` writes single entries directly, which saves a task switch. The task takes
over if such a write fails, or if other work arrives before a slow write has ended (decisions/0044-the-fast-path.md).
"""

import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

import trio

from kingbus.base import metrics
from kingbus.base.threads import RaftLogWriterThread
from kingbus.cluster.node.compaction import LogCompaction
from kingbus.cluster.node.machine import DiskSpaceWaiter, DurableRaftLog, ThreadRunner
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.cluster.storage.log import RaftLogWriteRequest
from kingbus.raft.types import Entry, HardState, Message, Snapshot

LOG_IDLE_THRESHOLD_SECONDS = 1.0
"""After this many seconds without a write, the Raft log counts as idle. It then records on disk that all its entries
are durable (`DurableRaftLog.note_idle`), so that later damage to them can be recognized.
"""

SnapshotInstaller = Callable[[Snapshot, Callable[[], Awaitable[None]]], Awaitable[None]]
"""A function that installs a Raft snapshot, replacing the node's log, state and membership. Its second argument is a
callback that replaces the log on disk, and must be called.
"""

COMBINED_WRITE_BYTES_MAX = 64 << 20
"""The maximum size of one combined write to the Raft log. The limit bounds how long the first entry in the write waits
for its acknowledgement.
"""


@dataclass(slots=True)
class _SlowLogWrite:
    """The state of a fast-path write of one Raft log entry that is still running in the writer thread. The event loop
    normally waits for such a write, but this write took too long.
    """

    entry: Entry
    hard_state: HardState
    responses: Sequence[Message]
    resume_fast_path: Callable[[], bool]
    is_running: bool = True


class RaftLogAppendTask:
    """A background task that writes Raft entries and the hard state (term, vote and commit index) to the Raft log in
    batches.

    `recorded` is the hard state that is already on disk. The callback `deliver` receives the Raft response messages
    once their writes are durable.
    """

    def __init__(
        self,
        *,
        log: DurableRaftLog,
        compaction: LogCompaction,
        runner: ThreadRunner,
        recorded: HardState,
        install: SnapshotInstaller,
        deliver: Callable[[Sequence[Message]], None],
        room: DiskSpaceWaiter | None = None,
        writer: RaftLogWriterThread | None = None,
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
        self._late: _SlowLogWrite | None = None
        # Whether the log-writing task is waiting for new requests. The separate writer thread may still be busy with a
        # slow write.
        self._is_waiting = False
        # An exception that occurred in the completion callback of a slow log write. A callback cannot raise to any
        # caller, so the log-writing task raises the exception later.
        self._failure: Exception | None = None
        self._idle_at = math.inf
        # The durations of the single-entry log writes since the last Raft tick, which the next tick exports as metrics.
        self._fast_path_seconds: list[float] = []
        # This is the `perf_counter` time at which the running Raft log write began, or None if no write is running. A
        # worker thread may set it.
        self._writing_since: float | None = None
        # This is the trio time at which the running Raft log write began, or None if no write is running.
        self._write_began: float | None = None
        self._write_seconds = 0.0

    @property
    def running_write_seconds(self) -> float:
        """For how many seconds the current write to the Raft log has been running; 0 if no write is running."""
        since = self._writing_since
        return 0.0 if since is None else time.perf_counter() - since

    @property
    def write_seconds(self) -> float:
        """The duration in seconds of the latest Raft log write, or its elapsed time if it is still running. 0 for a
        fast-path write that finished while the event loop waited for it.
        """
        began = self._write_began
        return self._write_seconds if began is None else trio.current_time() - began

    def _record_write_duration(self) -> None:
        self._write_seconds, self._write_began = self.write_seconds, None

    def put(self, message: Message) -> None:
        """Queue a storage request from the Raft algorithm, so that its entries, vote or snapshot are written to the
        Raft log on disk.
        """
        if self._is_waiting and not self._work.is_set() and self._has_only_hard_state(message):
            hard_state = HardState(message.term, message.vote, message.commit)
            if (hard_state.term, hard_state.vote) == (self._saved.term, self._saved.vote):
                # Skip the disk write, because only the Raft commit index has changed, not the term or the vote. The
                # next log write stores the new index.
                self._latest = hard_state
                if hard_state == self._saved or self._idle_at != math.inf:
                    return
        self._queue.append(message)
        self._wake()

    def _has_only_hard_state(self, message: Message) -> bool:
        """Return whether a storage request from the Raft algorithm contains only the term, vote and commit index, with
        no entries, snapshot or responses to send.

        Responses that a still running write will send anyway are ignored, because Raft repeats them in later requests.
        """
        promised = () if self._late is None else self._late.responses
        return not (message.entries or message.snapshot) and all(response in promised for response in message.responses)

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
        """Write one Raft entry to the log without switching to the log-writing task, which must be idle. Return whether
        the entry is durable already.

        If the write takes too long to wait for, the callback `resume` is called when the write ends. The Raft messages
        from `responses` are then delivered, unless `resume` returns True to say that the caller has handled the entry
        itself.
        """
        writer = self._writer
        assert self.is_idle and writer is not None
        self._latest = hard_state
        if not writer.run(self._log.write_single_entry, entry, hard_state):
            self._late = _SlowLogWrite(entry, hard_state, responses(), resume)
            self._writing_since, self.is_idle = time.perf_counter(), False
            self._write_began = trio.current_time()
            writer.call_when_write_ends(partial(self._publish_and_ack_slow_write, self._late))
            return False
        self._log.publish_single_entry(entry, hard_state)
        self._saved, self._write_seconds = hard_state, 0.0
        self._fast_path_seconds += (writer.seconds,)
        return True

    def _publish_and_ack_slow_write(self, late: _SlowLogWrite) -> None:
        """Make the entry of a slow Raft log write visible to readers once the write has ended, and send the Raft
        responses that waited for the write.

        If the write failed or other requests are queued, the log-writing task does this instead. This method is a
        callback of the event loop, and runs in no task.
        """
        if late is not self._late or not self._is_waiting or self._work.is_set():
            return
        assert self._writer is not None
        if self._writer.finish() is not None:
            self._wake()
            return
        self._late, self._writing_since, self.is_idle = None, None, True
        try:
            self._publish_slow_write_entry(late)
            if not late.resume_fast_path():
                self._deliver(late.responses)
        except Exception as error:  # noqa: BLE001  # the task raises it
            self._failure = error
            self._wake()

    def _publish_slow_write_entry(self, late: _SlowLogWrite) -> None:
        assert self._writer is not None
        self._log.publish_single_entry(late.entry, late.hard_state)
        self._saved = late.hard_state
        self._record_write_duration()
        self._fast_path_seconds.append(self._writer.seconds)

    def export_inline_write_metrics(self) -> None:
        """On each Raft tick, export the durations of the fast-path log writes since the last tick as metrics. If there
        were such writes, restart the timer after which the Raft log counts as idle.
        """
        if not self._fast_path_seconds:
            return
        for seconds in self._fast_path_seconds:
            metrics.STORAGE_FSYNC_SECONDS.observe(seconds)
        self._fast_path_seconds.clear()
        if self._idle_at == math.inf:
            # Wake the log-writing task. It is sleeping without a timeout, and would otherwise never notice the idle
            # deadline that is set below.
            self._wake()
        self._idle_at = trio.current_time() + LOG_IDLE_THRESHOLD_SECONDS

    def recheck_disk_space(self) -> None:
        """Ask the log-writing task to check for free disk space again, once its current write has ended."""
        self._rechecks_room = True
        self._wake()

    def request_log_truncation(self) -> None:
        """Wake the log-writing task so that it deletes the Raft entries of purged binlog files, once any running write
        has ended.
        """
        self._wake()

    async def run(self) -> None:
        """Write the queued Raft entries to the log until cancelled. Errors of the log and of the state machine are
        raised.
        """
        try:
            while True:
                await self._wait_for_storage_requests()
                if self._failure is not None:
                    raise self._failure
                self._work = trio.Event()
                if self._late is not None:
                    await self._await_and_finish_slow_write(self._late)
                    self._late = None
                if self._queue:
                    await self._write_queued_messages()
                if self._compaction.is_to_be_cut:
                    await self._retry_on_full_disk(self._compaction.truncate_log)
                # Perform a requested check of free disk space now. The check normally runs when the Raft log is idle,
                # which never happens on a busy follower.
                if self._rechecks_room:
                    self._rechecks_room = False
                    await self._save_hard_state_and_mark_idle()
        finally:
            self.is_idle = self._is_waiting = False
            if self._late is not None and self._late.is_running:
                # Wait for the running write even when cancelled, because the log must not be closed during a write.
                with trio.CancelScope(shield=True):
                    await self._wait_for_slow_write(self._late)

    async def _wait_for_storage_requests(self) -> None:
        self._idle_at = trio.current_time() + LOG_IDLE_THRESHOLD_SECONDS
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
                await self._save_hard_state_and_mark_idle()

    async def _write_queued_messages(self) -> None:
        gathered = combine_queued_writes(self._queue, self._saved)
        if gathered.hard_state is not None:
            self._latest = gathered.hard_state
        write = RaftLogWriteRequest(
            entries=gathered.entries, hard_state=self._latest, snapshot=gathered.snapshot, must_sync=True
        )
        if gathered.snapshot is not None:
            await self._install(gathered.snapshot, lambda: self._write(write))
        elif gathered.needs_disk_write:
            await self._write(write)
        # Send the Raft acknowledgements and votes only after the log write, because they promise other members that the
        # data is durable.
        self._deliver(gathered.responses)

    async def _await_and_finish_slow_write(self, late: _SlowLogWrite) -> None:
        error = await self._wait_for_slow_write(late)
        if isinstance(error, DiskFullError):
            await self._write(RaftLogWriteRequest(entries=[late.entry], hard_state=late.hard_state))
        elif error is not None:
            raise error
        if self._queue or not late.resume_fast_path():
            self._deliver(late.responses)

    async def _wait_for_slow_write(self, late: _SlowLogWrite) -> Exception | None:
        assert self._writer is not None
        error = await self._runner(self._writer.finish)
        late.is_running, self._writing_since = False, None
        if error is None:
            self._publish_slow_write_entry(late)
        return error

    async def _write(self, write: RaftLogWriteRequest) -> None:
        self._write_began = trio.current_time()
        seconds = await self._retry_on_full_disk(lambda: self._runner(self._write_and_measure_seconds, write))
        self._record_write_duration()
        metrics.STORAGE_FSYNC_SECONDS.observe(seconds)
        self._log.publish(write)
        if write.hard_state is not None:
            self._saved = write.hard_state

    async def _retry_on_full_disk[T](self, action: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await action()
            except DiskFullError as error:
                if self._room is None:
                    raise
                await self._room.wait_for_log_space(error)

    def _write_and_measure_seconds(self, write: RaftLogWriteRequest) -> float:
        with self._track_write_time():
            self._log.write(write)
            return self.running_write_seconds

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

    async def _save_hard_state_and_mark_idle(self) -> None:
        if self._latest != self._saved:
            await self._write(RaftLogWriteRequest(hard_state=self._latest))
        await self._runner(self._mark_log_idle)


@dataclass(slots=True)
class CombinedWrite:
    """Several requests to the Raft log combined into one disk write, with the Raft responses to send once the write is
    durable.
    """

    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    responses: list[Message] = field(default_factory=list)
    needs_disk_write: bool = False
    """Whether these combined Raft storage requests need a disk write, because they have entries, a snapshot, or a
    new term or vote. A new commit index alone needs no write.
    """


def combine_queued_writes(queue: deque[Message], saved: HardState) -> CombinedWrite:
    """Remove Raft storage requests from the queue, and combine them into one log write. `saved` is the term, vote and
    commit index that are on disk now.

    Entries that a later request overwrites are left out. A snapshot replaces the whole log, so requests before a
    snapshot are never combined with it.
    """
    assert queue
    gathered = CombinedWrite()
    state = saved
    size = 0
    while queue and size < COMBINED_WRITE_BYTES_MAX:
        message = queue[0]
        if message.snapshot is not None:
            if gathered.responses or gathered.entries or gathered.hard_state is not None:
                break
            gathered.snapshot = message.snapshot
        queue.popleft()
        if message.term or message.vote or message.commit:
            state = HardState(message.term, message.vote, message.commit)
            gathered.hard_state = state
        if message.entries:
            _append_replacing_conflicts(gathered.entries, message.entries)
            size += sum(len(entry.data) for entry in message.entries)
        gathered.responses += message.responses
    gathered.needs_disk_write = bool(
        gathered.entries or gathered.snapshot is not None or state.term != saved.term or state.vote != saved.vote
    )
    return gathered


def _append_replacing_conflicts(held: list[Entry], added: list[Entry]) -> None:
    """Append the Raft entries `added` to the list `held`. Entries of `held` with the same or higher indexes are removed
    first, because a new leader has overwritten them.
    """
    if held and added[0].index <= held[-1].index:
        del held[max(0, added[0].index - held[0].index) :]
    assert not held or added[0].index == held[-1].index + 1, (held[-1].index, added[0].index)
    held += added
