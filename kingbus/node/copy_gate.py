"""Pauses Raft replication to a member that will copy a peer's files in bulk instead.

The gate only drops messages and delays applying, as a network and a slow machine may, so Raft's
safety does not depend on it. This module must not depend on how files are copied.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kingbus.broadcast import Broadcast
from kingbus.raft.types import Message, MessageType


class CopyGate:
    """Filters Raft messages while this member is far behind, once `entries_min` is set.

    `last_index` returns the last index of this member's log.
    """

    def __init__(self, last_index: Callable[[], int]) -> None:
        self._last_index = last_index
        self.entries_min = 0
        """Appends are declined while the log lacks this many committed entries. 0 turns that
        off.
        """
        self.committed = 0
        """The highest commit index that a leader has reported."""
        self.declined = Broadcast()
        self.is_copying = False
        self.is_engaged = False
        """Whether every message has to pass `admits` and `outgoing`."""
        self._copy_ended = Broadcast()

    @property
    def _declines(self) -> bool:
        return 0 < self.entries_min <= self.committed - self._last_index()

    def admits(self, message: Message) -> bool:
        """Return whether a peer's message may be passed to the Raft core."""
        is_append = message.type is MessageType.APP
        if is_append:
            self.committed = max(self.committed, message.commit)
        self.is_engaged = self.is_copying or self._declines
        if is_append and self._declines:
            self.declined.notify()
            return False
        return not (self.is_copying and message.type is MessageType.TIMEOUT_NOW)

    def outgoing(self, messages: list[Message]) -> list[Message]:
        """Filter the core's outgoing messages. A copying member votes, but seeks no votes."""
        for message in messages:
            if message.type is MessageType.HEARTBEAT_RESP:
                # Tell the leader that appends are declined, or it would read and send the same
                # entries after each heartbeat.
                message.reject = self._declines
        if self.is_copying:
            return [each for each in messages if each.type is not MessageType.PRE_VOTE]
        return messages

    @contextmanager
    def copying(self) -> Iterator[None]:
        """Suspend applying entries during the block, because a copy will replace the index."""
        self.is_copying = self.is_engaged = True
        try:
            yield
        finally:
            self.is_copying = False
            self._copy_ended.notify()

    async def wait_to_apply(self) -> None:
        """Wait while a copy runs."""
        while self.is_copying:
            await self._copy_ended.wait()
