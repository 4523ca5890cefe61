"""Presents the Raft log as one sequence of the entries on disk and the newer entries in memory, and tracks how far the
log is committed and applied.

The invariant is applied <= applying <= committed <= last index. `applying` is the last index handed to the application,
and `applied` the last index that the application has reported as applied; at most `max_applying_size` bytes lie between
them. This module follows section 5.3 of the Raft paper, including the fast search for the point where two logs diverge.
"""

from kingbus.raft.config import Logger
from kingbus.raft.errors import CompactedError, UnavailableError, UnreadableError
from kingbus.raft.log_unstable import Unstable
from kingbus.raft.storage import Storage
from kingbus.raft.types import NO_LIMIT, Entry, EntryType, Snapshot, entries_size, limit_size

SEARCHED_BYTES_MAX = 64 << 20
SEARCHED_ENTRIES_MAX = 1 << 15
"""Before starting an election, a Raft node searches its log for an unapplied membership change. One search reads at
most this many bytes and entries, because it blocks the caller.
"""


class RaftLog:
    """Presents the Raft log entries on disk and the newer entries that are still only in memory as one sequence, and
    tracks the commit index and the applied index.
    """

    def __init__(self, storage: Storage, logger: Logger, *, max_applying_size: int = NO_LIMIT) -> None:
        self._storage = storage
        self._logger = logger
        first, last = storage.first_index(), storage.last_index()
        assert first <= last + 1, (first, last)
        self.unstable = Unstable(last + 1, logger)
        self.committed = first - 1
        self.applying = first - 1
        self.applied = first - 1
        self._max_applying_size = max_applying_size
        self._applying_size = 0
        self._applying_paused = False
        self.is_unreadable = False
        """Whether reading the next committed entries from storage has failed. While this is set, no entries are handed
        out to be applied. `RawNode.tick` clears the flag, so that the read is retried.
        """
        # The Raft log index up to which `has_unapplied_conf_change` has searched without finding a membership change.
        # The next search resumes after this index.
        self._searched = 0

    def __str__(self) -> str:
        unstable = self.unstable
        return (
            f"committed={self.committed}, applied={self.applied}, applying={self.applying}, "
            f"unstable.offset={unstable.offset}, unstable.offsetInProgress={unstable.in_progress}, "
            f"len(unstable.Entries)={len(unstable.entries)}"
        )

    def first_index(self) -> int:
        """Return the index of the oldest Raft log entry that has not been compacted away. If the log is empty, return
        the index that the next entry will get.
        """
        index = self.unstable.first_index()
        return self._storage.first_index() if index is None else index

    def last_index(self) -> int:
        """Return the index of the last Raft log entry, including entries that are not yet on disk."""
        index = self.unstable.last_index()
        return self._storage.last_index() if index is None else index

    def last_entry_id(self) -> tuple[int, int]:
        """Return the term and index of the last Raft log entry, by which elections compare how up to date
        two logs are.
        """
        index = self.last_index()
        return self.term(index), index

    def term(self, index: int) -> int:
        """Return the term of the Raft log entry at `index`. The term of the last compacted entry, at `first_index()` -
        1, is also still known.

        Raises CompactedError for a lower index, and UnavailableError for an index above the last entry.
        """
        term = self.unstable.term(index)
        if term is not None:
            return term
        if index + 1 < self.first_index():
            raise CompactedError
        if index > self.last_index():
            raise UnavailableError
        return self._storage.term(index)

    def term_or_zero(self, index: int) -> int:
        """Return the term of the Raft log entry at `index`, or 0 if that entry was compacted away or does not exist
        yet.
        """
        try:
            return self.term(index)
        except CompactedError, UnavailableError:
            return 0

    def match_term(self, term: int, index: int) -> bool:
        """Return whether this node's Raft log has an entry with the given `term` at `index`."""
        try:
            return self.term(index) == term
        except CompactedError, UnavailableError:
            return False

    def is_up_to_date(self, term: int, index: int) -> bool:
        """Return whether a candidate whose last log entry has this `term` and `index` is at least as up to date as this
        node, which is required for granting it a vote (Raft paper, 5.4.1).
        """
        own_term, own_index = self.last_entry_id()
        return term > own_term or (term == own_term and index >= own_index)

    def append(self, entries: list[Entry]) -> int:
        """Append entries to the Raft log, and return the log's new last index. Existing entries with the same or higher
        indexes are replaced, and must not be committed.
        """
        if entries:
            assert entries[0].index > self.committed, (
                f"append at {entries[0].index} would replace committed entries, committed is {self.committed}"
            )
            self.unstable.truncate_and_append(entries)
        return self.last_index()

    def maybe_append(self, prev_term: int, prev_index: int, entries: list[Entry], leader_commit: int) -> int | None:
        """On a Raft follower, append the leader's `entries` after the entry at `prev_index`, replacing conflicting
        entries, and advance the commit index towards `leader_commit`.

        Return the index of the last entry that is now known to match the leader's log, or None if this log has no entry
        with `prev_term` at `prev_index`.
        """
        if not self.match_term(prev_term, prev_index):
            return None
        last_new = prev_index + len(entries)
        conflict = self.find_conflict(entries)
        if conflict != 0:
            assert conflict > self.committed, (
                f"entry {conflict} conflicts with a committed entry, committed is {self.committed}"
            )
            self.append(entries[conflict - prev_index - 1 :])
        self.commit_to(min(leader_commit, last_new))
        return last_new

    def find_conflict(self, entries: list[Entry]) -> int:
        """Return the index of the first of the leader's `entries` that this node's Raft log lacks or has with a
        different term. Return 0 if the log already has all of them.
        """
        for entry in entries:
            if not self.match_term(entry.term, entry.index):
                if entry.index <= self.last_index():
                    self._logger.info(
                        "found conflict at index %d [existing term: %d, conflicting term: %d]",
                        entry.index,
                        self.term_or_zero(entry.index),
                        entry.term,
                    )
                return entry.index
        return 0

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Return the index and term of the last Raft log entry at or below `index` whose term is at most `term`. The
        returned term is 0 if it is unknown.

        After a rejected append, this finds the highest index at which the leader's and the follower's logs may still
        match, without going back one entry per message.
        """
        while index > 0:
            try:
                own_term = self.term(index)
            except CompactedError, UnavailableError:
                return index, 0
            if own_term <= term:
                return index, own_term
            index -= 1
        return 0, 0

    def restore(self, snapshot: Snapshot) -> None:
        """Discard all Raft log entries and continue from a snapshot that the leader has sent. The snapshot's index
        becomes the commit index.
        """
        self._logger.info(
            "log [%s] starts to restore snapshot [index: %d, term: %d]", self, snapshot.index, snapshot.term
        )
        assert snapshot.index > self.committed, (snapshot.index, self.committed)
        self.committed = snapshot.index
        self.unstable.restore(snapshot)

    def commit_to(self, index: int) -> None:
        """Raise the Raft commit index to `index`, unless it is already that high."""
        if index <= self.committed:
            return
        last = self.last_index()
        assert index <= last, (
            f"commit index {index} is above the last index {last}: "
            "the log lost entries that were acknowledged, or was mixed up"
        )
        self.committed = index

    def maybe_commit(self, term: int, index: int) -> bool:
        """Raise the Raft commit index to `index` if the entry there has the given `term`, and return whether the commit
        index rose. A leader may commit only entries of its own term by majority count (Raft paper, 5.4.2).
        """
        if index <= self.committed or term == 0 or not self.match_term(term, index):
            return False
        self.commit_to(index)
        return True

    def _get_last_appliable_index(self, *, allow_unstable: bool) -> int:
        if allow_unstable:
            return self.committed
        return min(self.committed, self.unstable.offset - 1)

    def has_next_committed(self, *, allow_unstable: bool) -> bool:
        """Return whether there are committed Raft log entries that the caller can apply now."""
        return (
            not self._applying_paused
            and not self.is_unreadable
            # A snapshot received from the leader must be applied before any later log entry.
            and self.unstable.snapshot is None
            and self.applying < self._get_last_appliable_index(allow_unstable=allow_unstable)
        )

    def next_committed(self, *, allow_unstable: bool) -> list[Entry]:
        """Return the next committed Raft log entries for the caller to apply, or an empty list if there are none or
        they cannot be read. The entries that are being applied at any time are limited to about `max_applying_size`
        bytes.
        """
        if not self.has_next_committed(allow_unstable=allow_unstable):
            return []
        room = self._max_applying_size - self._applying_size
        assert room > 0, (self._max_applying_size, self._applying_size)
        end = self._get_last_appliable_index(allow_unstable=allow_unstable) + 1
        try:
            entries = self.slice(self.applying + 1, end, room)
        except UnreadableError:
            self.is_unreadable = True
            return []
        assert entries, (self.applying, end)
        return entries

    def accept_applying(self, index: int, size: int, *, allow_unstable: bool) -> None:
        """Record that the committed Raft log entries up to `index` were handed to the application but are not yet
        applied. Their `size` in bytes counts against the limit for such entries.
        """
        assert self.applying <= index <= self.committed, (self.applying, index, self.committed)
        self.applying = index
        self._applying_size += size
        # Hand out no more entries until the caller has applied some, if the byte limit is reached or has already cut
        # this batch short. Otherwise a large backlog of committed entries would be handed out in many small pieces.
        self._applying_paused = (
            self._applying_size >= self._max_applying_size
            or index < self._get_last_appliable_index(allow_unstable=allow_unstable)
        )

    def applied_to(self, index: int, size: int) -> None:
        """Record that the application has applied the Raft log entries up to `index`. Their `size` in bytes no longer
        counts against the limit for entries that are being applied.
        """
        assert self.applied <= index <= self.committed, (self.applied, index, self.committed)
        self.applied = index
        self.applying = max(self.applying, index)
        self._applying_size = max(self._applying_size - size, 0)
        self._applying_paused = self._applying_size >= self._max_applying_size

    def snapshot(self) -> Snapshot:
        """Return the newest Raft snapshot, whether or not it is on disk yet. Raises SnapshotTemporarilyUnavailableError
        if the storage cannot provide a snapshot now.
        """
        return self.unstable.snapshot or self._storage.snapshot()

    def entries(self, lo: int, max_size: int, max_count: int = NO_LIMIT) -> list[Entry]:
        """Return consecutive Raft log entries from index `lo` on, at most `max_count` entries and `max_size` bytes. The
        first entry is returned even if it is larger. Raises CompactedError if entry `lo` is no longer stored.
        """
        last = min(self.last_index(), lo + max_count - 1)
        return [] if lo > last else self.slice(lo, last + 1, max_size)

    def slice(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        """Return the Raft log entries with indexes `lo` to `hi` - 1, cut off at `max_size` bytes.
        The first entry is returned even if it is larger. Raises CompactedError if entry `lo` is no longer stored.
        """
        if lo < self.first_index():
            raise CompactedError
        assert lo <= hi <= self.last_index() + 1, (lo, hi, self.last_index())
        if lo == hi:
            return []
        offset = self.unstable.offset
        if lo >= offset:
            return limit_size(self.unstable.slice(lo, hi), max_size)
        cut = min(hi, offset)
        stable = self._storage.entries(lo, cut, max_size)
        assert stable, f"storage gave no entries of {lo} to {cut - 1}"
        if hi <= offset or len(stable) < cut - lo:
            return stable
        size = entries_size(stable)
        if size >= max_size:
            return stable
        unstable = limit_size(self.unstable.slice(offset, hi), max_size - size)
        if len(unstable) == 1 and size + entries_size(unstable) > max_size:
            return stable
        return stable + unstable

    def has_unapplied_conf_change(self) -> bool:
        """Return whether the Raft log may have a committed membership change that is not yet applied, in which case
        this node must not start an election.

        The result is also True if the unapplied entries are unreadable or too many for one call to search. The next
        call continues the search.
        """
        lo, hi = max(self.applied, self._searched) + 1, self.committed + 1
        if self.unstable.snapshot is not None:
            # Do not search the log entries that a just-received Raft snapshot replaces, because the membership in that
            # snapshot is already in effect.
            lo = max(lo, self.unstable.snapshot.index + 1)
        stop, room = min(hi, lo + SEARCHED_ENTRIES_MAX), SEARCHED_BYTES_MAX
        while lo < stop and room > 0:
            try:
                page = self.slice(lo, stop, min(room, self._max_applying_size))
            except UnreadableError:
                return True
            if any(entry.type is not EntryType.NORMAL for entry in page):
                return True
            lo += len(page)
            room -= entries_size(page)
            self._searched = lo - 1
        return lo < hi
