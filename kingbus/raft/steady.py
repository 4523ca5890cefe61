"""The steady path of the core: what `step` and `ready` do for one entry while nothing changes.

Each method first checks that nothing is unusual: same term and leader, the entry at the end of the
log, nothing waiting for a Ready. Otherwise it changes nothing, and the host calls `step` or
`propose`. The result is the state that those would reach, so a host may choose anew for every
message. It needs asynchronous storage writes, and must have no write of its own under way.

    leader      propose -> (write) -> written | late        acknowledge -> notices
    follower    append  -> (write) -> written | late        heartbeat
    both        late -> (write ends) -> is_unchanged -> written
    both        next_to_apply -> (apply) -> applied

A peer that is not streaming takes the general path by itself: `has_messages` then asks for a Ready.
"""

from collections.abc import Container
from typing import Final

from kingbus.raft.errors import UnreadableError
from kingbus.raft.progress import ProgressState
from kingbus.raft.raft import Raft
from kingbus.raft.ready import Role
from kingbus.raft.types import APPEND_THREAD, Entry, EntryType, HardState, Message, MessageType

UNAPPLIED_MAX: Final = 8
"""If this many or more committed entries wait behind the next one, they are applied together
through the general Raft path instead of one by one.
"""

_LEADER_ROLE: Final = Role.LEADER
_FOLLOWER_ROLE: Final = Role.FOLLOWER
_REPLICATE_STATE: Final = ProgressState.REPLICATE
_NORMAL_ENTRY_TYPE: Final = EntryType.NORMAL
_APPEND_MESSAGE_TYPE: Final = MessageType.APP
_APPEND_RESPONSE_TYPE: Final = MessageType.APP_RESP
_PLACEHOLDER_ENTRY: Final = Entry(0, 0)


class SteadyCore:
    """A fast path through the Raft state machine, which replicates one entry at a time while the
    leader and the membership stay the same.
    """

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self.log = raft.log
        self._unstable = raft.log.unstable
        # The two newest entries are cached, because reading them from storage would cost more than
        # the rest of this path. An entry of the current term is never replaced, so they stay valid
        # for the term.
        self._newest = self._before = _PLACEHOLDER_ENTRY
        # This is the last term in which this node has committed an entry as leader.
        self._committed_in = 0
        # This is the id of the node that was leader when the newest entry was appended.
        self._leader_id = 0
        # This is the id of the node that sent the last acknowledgement, or 0 if that
        # acknowledgement advanced the commit index.
        self._acknowledger = 0
        self.has_messages = False
        """Whether the last call has queued Raft messages that the caller must fetch with
        `RawNode.ready`.
        """

    # These methods append entries.

    def propose(self, data: bytes, checksum: int) -> tuple[Entry, list[Message]] | None:
        """Append an entry to the leader's log on the fast path, and return it with the messages to
        send to peers before writing it.

        Returns None, with nothing changed, if the caller must use `RawNode.propose` instead.
        """
        raft, unstable = self._raft, self._unstable
        term, index, commit = raft.term, unstable.offset, self.log.committed
        if (
            raft.role is not _LEADER_ROLE
            or raft.lead_transferee
            or raft.messages
            or raft.messages_after_append
            or unstable.entries
            or commit != index - 1
            or raft.uncommitted_size
            or raft.configuration.voters.outgoing.voters
            or raft.id not in raft.configuration.voters.incoming.voters
        ):
            return None
        size = raft.uncommitted_size = len(data)
        entry = Entry(term, index, _NORMAL_ENTRY_TYPE, data, checksum)
        unstable.entries, unstable.in_progress = [entry], index + 1
        self._before, self._newest, self._leader_id = self._newest, entry, raft.id
        appends: list[Message] = []
        for peer, progress in raft.progress.items():
            if peer == raft.id or progress.is_paused_by_flow:
                continue
            if (
                progress.state is _REPLICATE_STATE
                and progress.next == index
                and not progress.inflights.is_full
            ):
                appends += (
                    Message(
                        _APPEND_MESSAGE_TYPE, peer, raft.id, term, term, commit, [entry], commit
                    ),
                )
                progress.note_sent_entries(1, size)
                progress.sent_commit = commit
            else:
                raft.send_append(peer)
        self.has_messages = bool(raft.messages)
        return entry, appends

    def append(self, message: Message) -> bool:
        """Accept the leader's append of at most one entry, or return False if it needs `step`.

        `written` returns the acknowledgement for an entry. An empty append is acknowledged by
        `answer`, if at all.
        """
        raft, log, unstable = self._raft, self.log, self._unstable
        term, last, newest = raft.term, message.index, self._newest
        is_newest = newest.term == term and newest.index == last
        if (
            raft.role is not _FOLLOWER_ROLE
            or message.term != term
            or message.from_ != raft.leader_id
            or message.log_term != term
            or raft.messages_after_append
            or unstable.snapshot is not None
        ):
            return False
        if unstable.entries:
            # During a slow write, accept only a new commit index. The write's own acknowledgement
            # will follow.
            is_last = is_newest and unstable.entries[-1] is newest
            if message.entries or not is_last or message.commit <= log.committed:
                return False
        elif last != unstable.offset - 1 or not (is_newest or log.match_term(term, last)):
            return False
        if message.entries:
            entry = message.entries[0]
            last += 1
            if (
                entry is not message.entries[-1]
                or entry.index != last
                or entry.term != term
                or entry.type is not _NORMAL_ENTRY_TYPE
            ):
                return False
            unstable.entries, unstable.in_progress = [entry], last + 1
            self._before, self._newest, self._leader_id = newest, entry, raft.leader_id
        raft.election_elapsed = 0
        if message.commit > log.committed:
            log.committed = message.commit if message.commit < last else last  # noqa: FURB136
        return True

    def is_writing(self) -> bool:
        """Return whether this node is a follower with entries that are not yet durable."""
        return bool(self._unstable.entries) and self._raft.role is _FOLLOWER_ROLE

    def is_from_leader(self, message: Message) -> bool:
        """Return whether the message comes from the current leader in the current term."""
        return message.term == self._raft.term and message.from_ == self._raft.leader_id

    def answer(self) -> Message | None:
        """Return the acknowledgement of an empty append, or None while the last entry is being
        written.
        """
        raft, unstable = self._raft, self._unstable
        if unstable.entries:
            return None
        return Message(
            _APPEND_RESPONSE_TYPE, raft.leader_id, raft.id, raft.term, 0, unstable.offset - 1
        )

    def hard_state(self) -> HardState:
        """Return the Raft term, vote and commit index that must be written to disk together with
        the newest entry.
        """
        raft = self._raft
        return HardState(raft.term, raft.vote, self.log.committed)

    def written(self) -> Message | None:
        """Record that the entry from `propose` or `append` is now on disk. Call this only while
        `is_unchanged` is true.

        On a follower, returns the acknowledgement to send to the leader. On a leader it returns
        None, and `notices` may follow.
        """
        raft, unstable, index = self._raft, self._unstable, self._newest.index
        unstable.entries, unstable.offset = [], index + 1
        if raft.role is _FOLLOWER_ROLE:
            return Message(_APPEND_RESPONSE_TYPE, raft.leader_id, raft.id, raft.term, 0, index)
        everybody, voters = raft.progress, raft.configuration.voters.incoming.voters
        own = everybody[raft.id]
        own.match, own.next, own.recent_active = index, index + 1, True
        # Count votes only for this entry, because all earlier entries were committed when it was
        # proposed.
        votes, self._acknowledger = 0, raft.id
        for voter in voters:
            votes += 1 if everybody[voter].match >= index else -1
        if votes > 0 and index > self.log.committed:
            self.log.committed, self._acknowledger = index, 0
        return None

    def is_unchanged(self) -> bool:
        """Return whether the term, the leader and the log stayed the same while the newest entry
        was written to disk.

        If so, the caller may finish the write with `written`; otherwise it must use the responses
        from `late`.
        """
        raft, unstable, entry = self._raft, self._unstable, self._newest
        return (
            raft.term == entry.term
            and raft.leader_id == self._leader_id
            and unstable.entries == [entry]
            and unstable.snapshot is None
            and not (raft.messages or raft.messages_after_append)
        )

    def late(self) -> list[Message]:
        """Return the Raft messages that report that the newest entry is on disk.

        The caller processes these instead of calling `written` if the Raft state may have changed
        during a slow write.
        """
        raft, entry = self._raft, self._newest
        term, index = entry.term, entry.index
        return [
            Message(_APPEND_RESPONSE_TYPE, raft.leader_id, raft.id, term, 0, index),
            Message(MessageType.STORAGE_APPEND_RESP, raft.id, APPEND_THREAD, term, term, index),
        ]

    # These methods commit entries.

    def acknowledge(self, message: Message) -> bool:
        """Accept the acknowledgement of a peer that was sent all entries, or return False if it
        needs `step`.

        After True, the host must call `notices`.
        """
        raft, log, unstable = self._raft, self.log, self._unstable
        index, everybody, voters = message.index, raft.progress, raft.configuration.voters
        if (
            raft.role is not _LEADER_ROLE
            or message.term != raft.term
            or message.reject
            or message.from_ not in everybody
            or raft.lead_transferee
            or raft.messages
            or voters.outgoing.voters
        ):
            return False
        if self._committed_in != raft.term:
            # Until the leader has committed in its term, a majority is not enough to commit an
            # entry (paper, 5.4.2), and reads wait.
            if log.term_or_zero(log.committed) != raft.term:
                return False
            self._committed_in = raft.term
        progress = everybody[message.from_]
        if (
            progress.state is not _REPLICATE_STATE
            or progress.is_paused_by_flow
            or progress.next != unstable.offset + len(unstable.entries)
            or index >= progress.next
        ):
            return False
        # The peer has only answered an empty append, so just note that it is alive.
        if index <= progress.match:
            progress.recent_active, self._acknowledger = True, raft.id
            return True
        progress.match, progress.recent_active = index, True
        progress.inflights.free_up_to(index)
        self._acknowledger = message.from_
        if index > log.committed:
            matched = sorted([everybody[voter].match for voter in voters.incoming.voters])
            majority_has = matched[(len(matched) - 1) // 2]
            if majority_has > log.committed:
                log.committed, self._acknowledger = majority_has, 0
        return True

    def notices(self, unhurried: Container[int]) -> list[Message]:
        """Return the empty appends that tell peers the new commit index, after `acknowledge` or
        `written`.

        The peers in `unhurried` learn the commit index with the next append or heartbeat instead.
        """
        raft, unstable, only = self._raft, self._unstable, self._acknowledger
        if only == raft.id:
            self.has_messages = False
            return []
        term, commit, last = raft.term, self.log.committed, unstable.offset - 1
        if unstable.entries:
            last = unstable.entries[-1].index
        notices: list[Message] = []
        for peer in (only,) if only else raft.progress:
            progress = raft.progress[peer]
            if peer == raft.id or progress.is_paused_by_flow or progress.sent_commit >= commit:
                continue
            if progress.state is not _REPLICATE_STATE or progress.next != last + 1:
                if not only or progress.can_bump_commit(commit):
                    raft.send_append(peer)
            elif peer not in unhurried:
                notices += (
                    Message(_APPEND_MESSAGE_TYPE, peer, raft.id, term, term, last, [], commit),
                )
                progress.sent_commit = commit
        self.has_messages = bool(raft.messages)
        return notices

    # These methods handle heartbeats.

    def heartbeat(self, message: Message) -> Message | None:
        """Accept the leader's heartbeat and return the answer, or return None if it needs
        `step`.
        """
        raft, log = self._raft, self.log
        if (
            raft.role is not _FOLLOWER_ROLE
            or message.term != raft.term
            or message.from_ != raft.leader_id
            or message.commit >= self._unstable.offset
        ):
            return None
        raft.election_elapsed = 0
        log.committed = max(log.committed, message.commit)
        return Message(
            MessageType.HEARTBEAT_RESP, message.from_, raft.id, raft.term, context=message.context
        )

    def heartbeat_response(self, message: Message) -> Message | bool:
        """Accept the heartbeat response of a peer that was sent all entries, or return False if it
        needs `step`.

        A response that confirms a read always needs `step`. If the peer's acknowledgement is
        missing, returns the empty append that asks for it.
        """
        raft, unstable = self._raft, self._unstable
        progress, term, last = raft.progress.get(message.from_), raft.term, unstable.offset - 1
        if (
            raft.role is not _LEADER_ROLE
            or message.term != term
            or message.context
            or message.reject
            or raft.messages
            or unstable.entries
            or progress is None
            or progress.state is not _REPLICATE_STATE
            or progress.next != last + 1
            or progress.inflights.is_full
        ):
            return False
        progress.recent_active, progress.is_paused_by_flow = True, False
        if progress.match == last:
            return True
        commit = progress.sent_commit = self.log.committed
        return Message(_APPEND_MESSAGE_TYPE, message.from_, raft.id, term, term, last, [], commit)

    # These methods hand out committed entries to be applied.

    def next_to_apply(self) -> Entry | bool:
        """Return the next committed entry if it can be applied on the fast path.

        Returns True if the caller must fetch the entries with `RawNode.ready` instead, and False if
        there is nothing to apply.
        """
        log, term = self.log, self._raft.term
        index = log.applying + 1
        if index > log.committed or index >= self._unstable.offset:
            return False
        if (
            log.applied != log.applying
            or log.committed - index >= UNAPPLIED_MAX
            or self._unstable.snapshot is not None
            or self._raft.configuration.auto_leave
        ):
            return True
        for entry in (self._newest, self._before):
            if entry.index == index and entry.term == term:
                return entry
        try:
            entry = log.slice(index, index + 1, 0)[0]
        except UnreadableError:
            return True
        return entry if entry.type is _NORMAL_ENTRY_TYPE and entry.term == term else True

    def applied(self, index: int, size: int) -> None:
        """Record that the entry from `next_to_apply`, with `size` bytes of data, was applied."""
        raft, log = self._raft, self.log
        log.applied = log.applying = index
        raft.uncommitted_size = raft.uncommitted_size - size if raft.uncommitted_size > size else 0
