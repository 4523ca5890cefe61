"""Queues the Raft messages that wait to be sent to another node.

This module chooses the connection for each message, leaves out superseded acknowledgements, and limits the queues, but
sends nothing. Every queue is limited in messages and bytes, but an empty queue accepts any message: otherwise the
largest log entry could never be sent.
"""

from collections import deque
from collections.abc import Sequence

import trio

from kingbus.raft.types import Message, MessageType

APPEND_QUEUE_BYTES_MAX = 40 << 20
"""The byte limit of the queue of Raft append messages to one peer. Raft keeps at most 16 MiB plus one log entry in
flight to a peer; the limit is about twice that, to leave room for the appends with which Raft probes a follower.
"""
URGENT_QUEUE_BYTES_MAX = 4 << 20
QUEUE_MESSAGES_MAX = 4096
"""The maximum number of Raft messages in the send queue to one peer, as in etcd. The limit is far above the 512 append
messages that Raft keeps in flight.
"""
APPEND_LANE_TYPES = (MessageType.APP, MessageType.SNAP)


def message_bytes(message: Message) -> int:
    """Estimate the size of a Raft message in bytes, including its log entries or snapshot, for enforcing the byte limit
    of a send queue.
    """
    size = 128 + len(message.context) if message.context else 128
    for entry in message.entries:
        size += len(entry.data) + 48
    if message.snapshot is not None:
        size += len(message.snapshot.data)
    return size


def coalesce(messages: Sequence[Message]) -> list[Message]:
    """Return the outgoing Raft `messages` without redundant acknowledgements of appends: of several successful
    responses to the same node in the same term, only the last is kept. Rejections are always kept.
    """
    kept: list[Message] = []
    acknowledged: set[tuple[int, int]] = set()
    for message in reversed(messages):
        if message.type is MessageType.APP_RESP and not message.reject:
            key = (message.to, message.term)
            if key in acknowledged:
                continue
            acknowledged.add(key)
        kept.append(message)
    kept.reverse()
    return kept


class LaneQueue:
    """A queue of Raft messages that wait to be sent on one connection to another node, limited in number and in bytes.
    An empty queue accepts a message of any size, so that even the largest log entry can be sent.
    """

    def __init__(self, *, bytes_max: int, messages_max: int = QUEUE_MESSAGES_MAX) -> None:
        self._bytes_max = bytes_max
        self._messages_max = messages_max
        self._messages: deque[tuple[Message, int]] = deque()
        self.bytes = 0
        """The estimated total size of the queued Raft messages, in bytes."""
        self._filled = trio.Event()

    def __len__(self) -> int:
        return len(self._messages)

    def push(self, message: Message) -> bool:
        """Append a Raft message to the send queue, and wake the sending task. Returns False, without queueing the
        message, if the queue is full.
        """
        size = message_bytes(message)
        if self._messages and (len(self._messages) >= self._messages_max or self.bytes + size > self._bytes_max):
            return False
        self._messages.append((message, size))
        self.bytes += size
        self._filled.set()
        return True

    def take(self, bytes_max: int) -> list[Message]:
        """Remove and return the oldest queued Raft messages, up to a total of `bytes_max` bytes.
        The first message is returned even if it is larger; an empty queue gives an empty list.
        """
        taken: list[Message] = []
        size = 0
        while self._messages and (not taken or size + self._messages[0][1] <= bytes_max):
            message, weight = self._messages.popleft()
            taken.append(message)
            size += weight
        self.bytes -= size
        if not self._messages:
            self._filled = trio.Event()
        return taken

    def wake(self) -> None:
        """Wake the sending task that is blocked in `wait`, even if no message is queued."""
        self._filled.set()

    async def wait(self) -> None:
        """Wait until the queue contains a message, or until `wake` is called."""
        await self._filled.wait()
