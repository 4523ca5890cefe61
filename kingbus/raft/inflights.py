"""Tracks the append messages to one peer that were sent but not yet acknowledged.

Their number and payload bytes are limited, which bounds the leader's memory for a slow peer.
"""


class Inflights:
    """The window of unacknowledged append messages to one peer, as (last index, bytes) in the order
    sent.
    """

    __slots__ = ("_window", "bytes", "bytes_max", "count", "is_full", "messages_max")

    def __init__(self, messages_max: int, bytes_max: int = 0) -> None:
        """Create an empty window. A `bytes_max` of 0 means no limit on bytes."""
        self.messages_max = messages_max
        self.bytes_max = bytes_max
        self.bytes = 0
        self.count = 0
        """The number of append messages that were sent to the peer and are not yet acknowledged."""
        self.is_full = messages_max <= 0
        """Whether so many messages or bytes are unacknowledged that no further append may be sent
        to the peer. The last message may exceed the byte limit.
        """
        self._window: list[tuple[int, int]] = []

    def add(self, last_index: int, size: int) -> None:
        """Record a sent message whose last entry is at `last_index`, with `size` bytes of
        payload.
        """
        window = self._window
        assert not self.is_full, "cannot add into a full window of in-flight messages"
        assert not window or window[-1][0] < last_index, (window[-1][0], last_index)
        window.append((last_index, size))
        self.count += 1
        self.bytes += size
        self.is_full = self.count >= self.messages_max or 0 != self.bytes_max <= self.bytes

    def free_up_to(self, index: int) -> None:
        """Remove the messages up to and including the entry `index`, which the peer has
        acknowledged.
        """
        count = 0
        for last_index, size in self._window:
            if last_index > index:
                break
            count += 1
            self.bytes -= size
        del self._window[:count]
        self.count -= count
        self.is_full = self.count >= self.messages_max or 0 != self.bytes_max <= self.bytes

    def reset(self) -> None:
        """Forget all unacknowledged append messages, because replication to the peer starts
        anew.
        """
        self._window.clear()
        self.count = self.bytes = 0
        self.is_full = self.messages_max <= 0
