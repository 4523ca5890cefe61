"""Pauses Raft replication to a member that is so far behind that it copies another member's data files instead.

The filter only drops messages and delays applying entries, as a bad network or a slow machine might, so it cannot break
Raft's safety. This module must not depend on how files are copied.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kingbus.base.tasks import BroadcastNotification
from kingbus.raft.types import Message, MessageType


class BulkCopyMessageFilter:
    """Filters the Raft messages of a member that is so far behind that it copies a peer's files instead of receiving
    entries one by one. The filter is off until `entries_min` is set.

    `last_index` returns the last index of this member's Raft log.
    """

    def __init__(self, last_index: Callable[[], int]) -> None:
        self._last_index = last_index
        self.entries_min = 0
        """If this member is at least this many committed Raft entries behind, it ignores the leader's append messages
        and copies another member's data files instead. 0 disables such copying.
        """
        self.committed = 0
        """The highest Raft commit index that this member has seen in a leader's append messages."""
        self.declined = BroadcastNotification()
        self.is_copying = False
        self.is_engaged = False
        """Whether outgoing Raft messages need filtering, because this member is catching up by copying another member's
        data files, or is about to do so.
        """
        self._copy_ended = BroadcastNotification()

    @property
    def _is_far_enough_behind_to_copy(self) -> bool:
        return 0 < self.entries_min <= self.committed - self._last_index()

    def should_process_message(self, message: Message) -> bool:
        """Return whether an incoming Raft message should be processed. Appends are dropped if this member is far enough
        behind to copy another member's files, and leadership transfers are dropped during that copy.
        """
        is_append = message.type is MessageType.APP
        if is_append:
            self.committed = max(self.committed, message.commit)
        self.is_engaged = self.is_copying or self._is_far_enough_behind_to_copy
        if is_append and self._is_far_enough_behind_to_copy:
            self.declined.notify_all_waiters()
            return False
        return not (self.is_copying and message.type is MessageType.TIMEOUT_NOW)

    def filter_outgoing_messages(self, messages: list[Message]) -> list[Message]:
        """Adjust the outgoing Raft messages of a member that catches up by copying another member's files. Heartbeat
        responses tell the leader to stop sending entries, and pre-vote requests are dropped so that the member does not
        start an election.
        """
        for message in messages:
            if message.type is MessageType.HEARTBEAT_RESP:
                # Use the heartbeat response to tell the leader that this member declines new entries, because it will
                # copy a peer's files instead. Otherwise the leader would resend the same entries after each heartbeat.
                message.reject = self._is_far_enough_behind_to_copy
        if self.is_copying:
            return [each for each in messages if each.type is not MessageType.PRE_VOTE]
        return messages

    @contextmanager
    def pause_applying_during_copy(self) -> Iterator[None]:
        """Stop applying Raft entries for the duration of the `with` block, in which this member replaces its database
        with files copied from another member.
        """
        self.is_copying = self.is_engaged = True
        try:
            yield
        finally:
            self.is_copying = False
            self._copy_ended.notify_all_waiters()

    async def wait_until_file_copy_ends(self) -> None:
        """Wait until this member is no longer copying a peer's files, so that Raft entries may be applied again."""
        while self.is_copying:
            await self._copy_ended.wait_for_notification()
