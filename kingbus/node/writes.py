"""Group commit: combines pending messages into one write.

The core's append messages are taken strictly in order, and their responses may be sent once the
write is durable. A message that only moves the commit index causes no write: the index also follows
from what was applied, so it is stored with the next write.

The functions of this module are pure: they perform no I/O.
"""

from collections import deque
from dataclasses import dataclass, field

from kingbus.raft.types import Entry, HardState, Message, Snapshot

WRITE_BYTES_MAX = 64 << 20
"""The maximum size of one combined write to the Raft log. The limit bounds how long the first entry
in the write waits for its acknowledgement.
"""


@dataclass(slots=True)
class CombinedWrite:
    """Several requests to the Raft log combined into one disk write, with the Raft responses to
    send once the write is durable.
    """

    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    must_sync: bool = False
    responses: list[Message] = field(default_factory=list)

    @property
    def needs_write(self) -> bool:
        """Whether anything must be written. A new commit index alone needs no write."""
        return self.must_sync


def combine_queued_writes(queue: deque[Message], saved: HardState) -> CombinedWrite:
    """Remove Raft storage requests from the queue, and combine them into one log write. `saved` is
    the term, vote and commit index that are on disk now.

    Entries that a later request overwrites are left out. A snapshot replaces the whole log, so
    requests before a snapshot are never combined with it.
    """
    assert queue
    gathered = CombinedWrite()
    state = saved
    size = 0
    while queue and size < WRITE_BYTES_MAX:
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
            _merge_entries(gathered.entries, message.entries)
            size += sum(len(entry.data) for entry in message.entries)
        gathered.responses += message.responses
    gathered.must_sync = bool(
        gathered.entries
        or gathered.snapshot is not None
        or state.term != saved.term
        or state.vote != saved.vote
    )
    return gathered


def _merge_entries(held: list[Entry], added: list[Entry]) -> None:
    """Append `added` to `held`, first removing the entries that `added` replaces."""
    if held and added[0].index <= held[-1].index:
        del held[max(0, added[0].index - held[0].index) :]
    assert not held or added[0].index == held[-1].index + 1, (held[-1].index, added[0].index)
    held += added
