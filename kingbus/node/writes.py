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
"""The most bytes in one write, which bounds the time until its first response can be sent."""


@dataclass(slots=True)
class CombinedWrite:
    """One write, and the responses to send once it is durable."""

    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    must_sync: bool = False
    responses: list[Message] = field(default_factory=list)

    @property
    def needs_write(self) -> bool:
        """Whether anything must be written. A new commit index alone needs no write."""
        return self.must_sync


def gather(queue: deque[Message], saved: HardState) -> CombinedWrite:
    """Take messages off the queue into one write; `saved` is the hard state on disk.

    Entries that a later message replaces are left out. A snapshot replaces the log, so earlier
    messages go into a write of their own.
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
