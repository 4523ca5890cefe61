"""The stable log as the core reads it, and an implementation in memory.

The core only reads through `Storage`; a Ready says what has to be written. The core calls it during
its own steps, so calls must not block for long. It asks for entries that a slow follower needs, or
that have to be applied.
"""

from typing import Protocol

from kingbus.raft.errors import (
    CompactedError,
    SnapshotOutOfDateError,
    SnapshotTemporarilyUnavailableError,
    UnavailableError,
)
from kingbus.raft.types import NO_LIMIT, ConfState, Entry, HardState, Snapshot, limit_size

__all__ = [
    "CompactedError",
    "MemoryStorage",
    "SnapshotOutOfDateError",
    "SnapshotTemporarilyUnavailableError",
    "Storage",
    "UnavailableError",
]


class Storage(Protocol):
    """The read-only interface through which the Raft core accesses the stable log."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the Raft state with which the node starts: its saved term, vote and commit index,
        and the saved voters and learners.
        """
        ...

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        """Return entries `lo` to `hi` - 1, up to `max_size` bytes of `entry_size`, but at least one
        entry.

        Raises CompactedError if `lo` is below the first index, UnavailableError if `hi` - 1 is
        above the last index, and UnreadableError.
        """
        ...

    def term(self, index: int) -> int:
        """Return the term of an entry, or of the entry just before the first.

        Raises CompactedError for a lower index, and UnavailableError for an index above the last.
        """
        ...

    def first_index(self) -> int:
        """Return the index of the first stored entry, or of the next entry if the log is empty."""
        ...

    def last_index(self) -> int:
        """Return the index of the last entry, or `first_index()` - 1 if the log is empty."""
        ...

    def snapshot(self) -> Snapshot:
        """Return the newest snapshot. Raises SnapshotTemporarilyUnavailableError if there is none
        yet.
        """
        ...


class MemoryStorage:
    """An implementation of the Raft log's `Storage` that keeps everything in memory, for tests and
    examples.
    """

    def __init__(self) -> None:
        self._hard_state = HardState()
        self._snapshot = Snapshot()
        # The first element is a placeholder that holds only the term and index of the entry before
        # the log's first entry.
        self._entries = [Entry(0, 0)]

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self._hard_state, self._snapshot.conf_state

    def set_hard_state(self, hard_state: HardState) -> None:
        """Save Raft's term, vote and commit index in memory."""
        self._hard_state = hard_state

    def entries(self, lo: int, hi: int, max_size: int = NO_LIMIT) -> list[Entry]:
        offset = self._entries[0].index
        if lo <= offset:
            raise CompactedError
        if hi > self.last_index() + 1:
            raise UnavailableError
        return limit_size(self._entries[lo - offset : hi - offset], max_size)

    def term(self, index: int) -> int:
        offset = self._entries[0].index
        if index < offset:
            raise CompactedError
        if index - offset >= len(self._entries):
            raise UnavailableError
        return self._entries[index - offset].term

    def first_index(self) -> int:
        return self._entries[0].index + 1

    def last_index(self) -> int:
        return self._entries[0].index + len(self._entries) - 1

    def snapshot(self) -> Snapshot:
        return self._snapshot

    def append(self, entries: list[Entry]) -> None:
        """Append entries, which replace everything from their first index on."""
        first = self.first_index()
        entries = [entry for entry in entries if entry.index >= first]
        if not entries:
            return
        position = entries[0].index - self._entries[0].index
        assert position <= len(self._entries), (
            f"log would have a gap: last index {self.last_index()}, append at {entries[0].index}"
        )
        del self._entries[position:]
        self._entries += entries

    def compact(self, index: int) -> None:
        """Drop the entries up to and including `index`. Raises CompactedError if they are already
        dropped.
        """
        offset = self._entries[0].index
        if index <= offset:
            raise CompactedError
        assert index <= self.last_index(), (index, self.last_index())
        del self._entries[: index - offset]
        self._entries[0] = Entry(self._entries[0].term, index)

    def create_snapshot(
        self, index: int, conf_state: ConfState | None = None, data: bytes = b""
    ) -> Snapshot:
        """Store and return a snapshot at an index of the log.

        Raises SnapshotOutOfDateError if the stored one is not older.
        """
        if index <= self._snapshot.index:
            raise SnapshotOutOfDateError
        assert index <= self.last_index(), (index, self.last_index())
        if conf_state is None:
            conf_state = self._snapshot.conf_state
        self._snapshot = Snapshot(index, self.term(index), conf_state, data)
        return self._snapshot

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Discard all stored Raft log entries, and continue the log after `snapshot`. Raises
        SnapshotOutOfDateError unless the snapshot is newer than the stored snapshot.
        """
        if self._snapshot.index and self._snapshot.index >= snapshot.index:
            raise SnapshotOutOfDateError
        self._snapshot = snapshot
        self._entries = [Entry(snapshot.term, snapshot.index)]
