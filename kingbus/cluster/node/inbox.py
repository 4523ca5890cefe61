"""Holds the Raft messages that other members have sent and that this node has not processed yet, in three places.

`SenderGate` holds back a member's Raft messages until its log has been compared with this node's. Raft assumes that
entries with the same index and term are equal, which is false once a majority was rolled back. The gate only delays and
drops messages, as a network might. It must not depend on how logs are compared.

`RaftMessageQueue` is the bounded queue of the Raft loop. When the queue holds too many messages, new messages are
dropped, which Raft tolerates. When it holds too many bytes, the transport stops reading. The queue must not depend on
what the messages mean.

`AppendThrottle` throttles the Raft append messages that a member receives while it catches up, so that its disk does
not fill. Storing entries is much faster than applying them, and disk space is freed (by compression or purging) only as
entries are applied. To the leader the delay looks like a slow network, and the leader's limit on messages in flight
bounds the queue here. Heartbeats and votes are never delayed. The throttle must not depend on the Raft core, or on what
takes disk space.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES
from kingbus.raft.types import Message, MessageType
from kingbus.transport.queues import message_bytes

INBOX_MESSAGES_MAX = 4096
"""The maximum number of Raft messages that may wait to be processed, as in etcd. A longer queue would mostly hold
outdated messages.
"""
INBOX_BYTES_MAX = 32 << 20
"""While the queue of incoming Raft messages holds more than this many bytes, the node stops reading append messages
from the network. The limit is twice what a leader may have in flight to one follower.
"""

THROTTLED_APPEND_ENTRIES_MAX: Final = 512
"""The maximum number of entries in a delayed Raft append message. A larger message is split, because it could fill
several log segment files at once.
"""
ENTRY_DISK_OVERHEAD_BYTES: Final = 128
"""An upper bound on the bytes of headers and framing that each Raft entry needs on disk in addition to its data."""

HELD_MESSAGES_MAX: Final = 1024
HELD_BYTES_MAX: Final = 32 << 20
_LEADER_TYPES: Final = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})


@dataclass(slots=True)
class _Sender:
    is_held: bool = True
    compared_term: int = 0
    leader_term: int = 0
    held: list[Message] = field(default_factory=list)
    held_bytes: int = 0


class SenderGate:
    """The members whose messages wait for a comparison.

    Call `hold` when a member connects, and `release` after the comparison. While one log is only the beginning of the
    other, a new leader could still continue it differently. So until a release is final, the member is held again when
    it leads a new term, and `on_held` asks for another comparison.
    """

    def __init__(self, deliver: Callable[[Sequence[Message]], None]) -> None:
        self._deliver = deliver
        self.watched: dict[int, _Sender] = {}
        self.on_held: Callable[[int], None] = lambda _member_id: None

    def hold(self, member_id: int) -> None:
        """Hold the member's further messages, and drop those held so far."""
        self.watched[member_id] = _Sender()

    def is_held(self, member_id: int) -> bool:
        return member_id in self.watched and self.watched[member_id].is_held

    def leader_term(self, member_id: int) -> int:
        """Return the latest term in which a watched member has sent a leader's message, or 0."""
        return self.watched[member_id].leader_term if member_id in self.watched else 0

    def keeps(self, messages: Sequence[Message]) -> bool:
        """Return whether the gate takes these messages, which are all from one watched member."""
        sender = self.watched[messages[0].from_]
        sender.leader_term = max([sender.leader_term, *(each.term for each in messages if each.type in _LEADER_TYPES)])
        if not sender.is_held:
            if sender.leader_term <= sender.compared_term:
                return False
            sender.is_held = True
            self.on_held(messages[0].from_)
        if len(sender.held) < HELD_MESSAGES_MAX and sender.held_bytes < HELD_BYTES_MAX:
            sender.held += messages
            sender.held_bytes += sum(map(message_bytes, messages))
        return True

    def release(self, member_id: int, *, term: int, is_final: bool) -> None:
        """Deliver the held messages, after a comparison that covers the member's leadership up to `term`."""
        sender = self.watched.pop(member_id, None)
        if sender is None:
            return
        if not is_final:
            self.watched[member_id] = _Sender(is_held=False, compared_term=max(term, sender.compared_term))
        if sender.held:
            self._deliver(sender.held)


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
