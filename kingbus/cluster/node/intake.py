"""Throttles the Raft append messages that a member receives while it catches up, so that its disk does not fill.

Storing entries is much faster than applying them, and disk space is freed (by compression or purging) only as entries
are applied. To the leader the delay looks like a slow network, and the leader's limit on messages in flight bounds the
queue here. Heartbeats and votes are never delayed. This module must not depend on the Raft core, or on what takes disk
space.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from kingbus.cluster.node.inbox import INBOX_MESSAGES_MAX
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES
from kingbus.raft.types import Message

THROTTLED_APPEND_ENTRIES_MAX: Final = 512
"""The maximum number of entries in a delayed Raft append message. A larger message is split, because it could fill
several log segment files at once.
"""
ENTRY_DISK_OVERHEAD_BYTES: Final = 128
"""An upper bound on the bytes of headers and framing that each Raft entry needs on disk in addition to its data."""


class AppendThrottle:
    """Delays the leader's Raft append messages while this member catches up, so that it does not store entries faster
    than it can apply them.

    The delayed messages come from one leader, and have consecutive indexes. The callback `backlog` returns the number
    of committed but unapplied entries, and `written` returns the last Raft index on disk.
    """

    def __init__(
        self, *, backlog: Callable[[], int], written: Callable[[], int], is_learner: Callable[[], bool]
    ) -> None:
        self.waiting: deque[Message] = deque()
        self.must_wait: Callable[[int], bool] = lambda _size: False
        """A callback that returns whether a Raft append of the given size in bytes must be delayed until disk space,
        which is about to be freed, is available.
        """
        self._backlog = backlog
        self._written = written
        self._is_learner = is_learner
        # Each item is (last Raft index, size in bytes) for an append message that was released for processing but is
        # not on disk yet.
        self._unwritten: deque[tuple[int, int]] = deque()
        self._unwritten_bytes = 0

    def put(self, message: Message) -> bool:
        """Queue a Raft append message from the leader if this member is catching up, and return True. Return False if
        the caller should process the message immediately.
        """
        waiting, entries = self.waiting, message.entries
        if waiting and message.index != waiting[-1].entries[-1].index:
            # Drop the delayed Raft append messages, because the new message does not continue their indexes. Either the
            # leader is resending from an earlier index, or a message was lost.
            self.clear()
        if not waiting:
            is_old = bool(entries) and entries[0].index <= message.commit
            if not (is_old or (entries and self._backlog() > CATCHING_UP_THRESHOLD_ENTRIES)):
                return False
        if len(waiting) < INBOX_MESSAGES_MAX:
            index, term = message.index, message.log_term
            for at in range(0, len(entries), THROTTLED_APPEND_ENTRIES_MAX):
                part = entries[at : at + THROTTLED_APPEND_ENTRIES_MAX]
                waiting.append(replace(message, index=index, log_term=term, entries=part))
                index, term = part[-1].index, part[-1].term
        return True

    def pop_ready_appends(self, last_index: Callable[[], int]) -> Iterator[Message]:
        """Remove and yield the delayed Raft append messages for which there is now enough disk space.

        The caller must pass each message to the Raft algorithm. `last_index` returns the last index of the Raft log,
        including entries not yet on disk.
        """
        unwritten, written = self._unwritten, self._written()
        while unwritten and min(unwritten[0][0], last_index()) <= written:
            self._unwritten_bytes -= unwritten.popleft()[1]
        # Keep a Raft learner from storing far more entries than it has applied.
        while self.waiting and not (self._backlog() > 2 * THROTTLED_APPEND_ENTRIES_MAX and self._is_learner()):
            entries = self.waiting[0].entries
            size = sum(len(entry.data) for entry in entries) + ENTRY_DISK_OVERHEAD_BYTES * len(entries)
            if self.must_wait(self._unwritten_bytes + size):
                return
            unwritten.append((entries[-1].index, size))
            self._unwritten_bytes += size
            yield self.waiting.popleft()

    def clear(self) -> None:
        """Drop all delayed Raft append messages. That is safe, because the leader resends lost messages."""
        self.waiting.clear()
