"""A bounded queue for the Raft messages that other members have sent and that this node has not processed yet.

When the queue holds too many messages, new messages are dropped, which Raft tolerates. When it holds too many bytes,
the transport stops reading. This module must not depend on what the messages mean.
"""

from collections import deque

from kingbus.base.tasks import BroadcastNotification
from kingbus.raft.types import Message

INBOX_MESSAGES_MAX = 4096
"""The maximum number of Raft messages that may wait to be processed, as in etcd. A longer queue would mostly hold
outdated messages.
"""
INBOX_BYTES_MAX = 32 << 20
"""While the queue of incoming Raft messages holds more than this many bytes, the node stops reading append messages
from the network. The limit is twice what a leader may have in flight to one follower.
"""


class RaftMessageQueue:
    """A bounded queue of Raft messages, with a way to wait for free space."""

    def __init__(self) -> None:
        self._messages: deque[Message] = deque()
        self._bytes = 0
        self._room = BroadcastNotification()

    def __len__(self) -> int:
        return len(self._messages)

    def put(self, message: Message) -> bool:
        """Queue a message. Return False if the queue is full and the message was dropped."""
        if len(self._messages) >= INBOX_MESSAGES_MAX:
            return False
        self._messages.append(message)
        for entry in message.entries:
            self._bytes += len(entry.data)
        if message.snapshot is not None:
            self._bytes += len(message.snapshot.data)
        return True

    def pop_all_messages(self) -> deque[Message]:
        """Remove and return all waiting messages, oldest first."""
        messages, self._messages = self._messages, deque()
        self._bytes = 0
        if messages:
            self._room.notify_all_waiters()
        return messages

    async def wait_for_free_space(self) -> None:
        """Wait until the queue holds at most INBOX_BYTES_MAX bytes."""
        while self._bytes > INBOX_BYTES_MAX:
            await self._room.wait_for_notification()
