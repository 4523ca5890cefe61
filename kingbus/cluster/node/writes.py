"""Implements group commit for the Raft log, by combining queued storage requests into one disk write. This module does
no I/O.

Requests are taken strictly in order, and their Raft responses may be sent once the write is durable. A request that
only advances the commit index causes no write, because after a restart that index can be recovered from the applied
state.
"""

from collections import deque
from dataclasses import dataclass, field

from kingbus.raft.types import Entry, HardState, Message, Snapshot

COMBINED_WRITE_BYTES_MAX = 64 << 20
"""The maximum size of one combined write to the Raft log. The limit bounds how long the first entry in the write waits
for its acknowledgement.
"""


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
