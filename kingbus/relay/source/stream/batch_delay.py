"""Decides how long binlog events from the source are collected before they are proposed as one Raft log entry (a
batch). This module does no I/O.

A batch costs each node about the same whether it holds one transaction or a hundred. A lone transaction is proposed at
once, but events are delayed in three cases.

First, while earlier batches are uncommitted, new events share the next batch, as in a group commit. This wait is
limited, so that distant nodes still get several batches per round trip. The leader's disk write time does not count
towards the limit, because another batch would only queue behind that write.

Second, the source is sending a backlog, and the relay has merely read faster than it sends. Third, no commit waits for
semi-sync, and the last batch was proposed less than `batch-interval` ago.
"""

import math
from dataclasses import dataclass
from typing import Final

DELAY_PER_PENDING_BATCH_SECONDS: Final = 0.01
"""The delay before the next small batch of binlog events is proposed to the Raft log, for each batch that is still
being replicated.
"""
DISK_WRITE_WAIT_SECONDS_MAX: Final = 0.1
"""The longest time for which the next batch of binlog events is delayed to wait for the leader's disk write. If a write
takes longer, batches are proposed anyway, because the other nodes can commit them without the leader's disk.
"""
SMALL_BATCHES_IN_FLIGHT_MAX: Final = 8
"""While this many batches of binlog events are waiting for the Raft log to commit them, a further batch is proposed
only when it has reached its full size.
"""

BACKLOG_BURST_BYTES_MIN: Final = 12 << 10
"""If this many bytes arrive between two pauses in reading, the source is assumed to be sending a backlog. A source with
a backlog writes 16 KiB at a time, and less only at the end of its binary log.
"""
BACKLOG_READ_PAUSE_SECONDS: Final = 0.001
"""How long the relay pauses when the socket is empty but the source seems to be sending a backlog.
The backlog counts as finished if less than `BACKLOG_BURST_BYTES_MIN` arrives in this time.
"""
BACKLOG_BATCH_DELAY_SECONDS_MAX: Final = 0.01
"""The longest time that a transaction is held back so that more data from a streaming source can share its Raft log
entry.
"""

SKIP_READ_PAUSE_BYTES_MIN: Final = 256 << 10
"""If this many bytes arrived from the source at once, the relay skips the `batch-interval` pause before its next read,
because the socket's buffer might fill up during the pause.
"""
DISK_PAGE_BYTES: Final = 4096
SMALL_BATCH_INTERVAL_FACTOR: Final = 1.15
"""After a Raft log entry smaller than a disk page, the minimum pause between entries (`batch-interval`) is multiplied
by this factor, because each fsync writes a whole page anyway.
"""


@dataclass(frozen=True, slots=True)
class SourceReadPause:
    """A pause before the next read from the source, which lets more binlog events accumulate for one Raft log entry. It
    ends early when a pending entry is applied, unless the source is still streaming (`is_source_streaming`).
    """

    seconds: float
    is_source_streaming: bool = False


class EventBatchTimer:
    """Decides how long binlog events received from the source are collected before they are proposed as one Raft log
    entry (a batch). All times are in seconds, from the same clock.
    """

    def __init__(self, interval: float = 0.0) -> None:
        self.rests_until: float | None = None
        """The end of the `batch-interval` pause after the last batch of binlog events, or None if there is no pause.
        The pause is cut short if a commit at the source waits for an acknowledgement.
        """
        self._interval = interval
        # The number of bytes of binlog events proposed to the Raft log since the source's socket was last empty.
        self._proposed_bytes = 0
        self._proposed_at = -math.inf
        # The arrival time of the oldest bytes from the source that have not been proposed to the Raft log yet, or None.
        self._oldest_at: float | None = None
        self._received = 0  # This counts the bytes received since the last pause in reading.

    def received(self, count: int, now: float) -> None:
        """Record that `count` bytes were read from the source."""
        self._received += count
        if count and self._oldest_at is None:
            self._oldest_at = now

    def proposed(self, now: float, size: int = 0) -> None:
        """Record that `size` bytes of binlog events were proposed to the Raft log at time `now`.
        The delay for any received bytes that were not included starts again from `now`.
        """
        self._proposed_at, self.rests_until = now, None
        self._proposed_bytes += size
        if self._oldest_at is not None:
            self._oldest_at = now

    def drained(self, *, is_awaited: bool, is_midway: bool) -> None:
        """Decide whether to pause for `batch-interval` before the next read, after every complete transaction from the
        source has been proposed to the Raft log.

        There is no pause if the source's commits wait for the relay (`is_awaited`), if a transaction has only partly
        arrived (`is_midway`), or if a large backlog was just read.
        """
        size, self._proposed_bytes = self._proposed_bytes, 0
        if is_awaited or is_midway or size >= SKIP_READ_PAUSE_BYTES_MIN or not self._interval:
            self.rests_until = None
        elif size:
            stretch = SMALL_BATCH_INTERVAL_FACTOR if size < DISK_PAGE_BYTES else 1
            self.rests_until = self._proposed_at + self._interval * stretch

    def earliest_partial_batch_time(self, now: float, in_flight: int, write_seconds: float) -> float:
        """Return the earliest time at which a batch of binlog events that is not full may be proposed to the Raft log,
        while `in_flight` earlier batches are pending. The caller may propose sooner once those are applied.

        `write_seconds` is how long the leader's latest disk write has taken so far.
        """
        if in_flight >= SMALL_BATCHES_IN_FLIGHT_MAX:
            return now + DELAY_PER_PENDING_BATCH_SECONDS * SMALL_BATCHES_IN_FLIGHT_MAX
        if not in_flight:
            return self._proposed_at
        return (
            self._proposed_at
            + min(write_seconds, DISK_WRITE_WAIT_SECONDS_MAX)
            + DELAY_PER_PENDING_BATCH_SECONDS * in_flight
        )

    def pause(self, now: float, *, in_flight: int, is_awaited: bool, write_seconds: float) -> SourceReadPause | None:
        """When the source's socket is empty, return how long to wait for more binlog events, or None to propose the
        received events to the Raft log now.

        `is_awaited` means that the source waits for a semi-sync acknowledgement, so no more events are to be expected.
        """
        is_streaming = self._received >= BACKLOG_BURST_BYTES_MIN and not is_awaited
        self._received = 0
        if self._oldest_at is None:
            return None
        due = self.earliest_partial_batch_time(now, in_flight, write_seconds)
        if is_streaming and now < max(due, self._oldest_at + BACKLOG_BATCH_DELAY_SECONDS_MAX):
            return SourceReadPause(BACKLOG_READ_PAUSE_SECONDS, is_source_streaming=True)
        if now < due:
            return SourceReadPause(due - now)
        self._oldest_at = None
        return None
