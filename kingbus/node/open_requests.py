"""Repeats the requests that the Raft core sends only once: for a vote, and to take over leadership.

A connection that is reopened loses the messages in flight. If such a request or its answer were
lost, the cluster would be without a leader, or without writes, for an election timeout. Repeating
is safe, because Raft tolerates duplicated messages.

Pre-votes are not repeated: members whose leases end together would then split the vote.
"""

from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import Role
from kingbus.raft.types import Message, MessageType

REPEATED_MESSAGE_TYPES = frozenset((MessageType.VOTE, MessageType.TIMEOUT_NOW))


class PendingElectionRequests:
    """Remembers the last vote or transfer request to each member, so that it can be repeated.

    This class only reads from the Raft core.
    """

    def __init__(self, raw: RawNode) -> None:
        self._raw = raw
        self._sent: dict[int, Message] = {}

    def sent(self, request: Message) -> None:
        """Remember a vote request or a leadership transfer request that was sent, so that it can be
        repeated if it is lost.
        """
        self._sent[request.to] = request

    def record_vote_response(self, response: Message) -> None:
        """Forget the vote request to a member that has granted or refused its vote."""
        request = self._sent.get(response.from_)
        if request is None or request.type is not MessageType.VOTE:
            return
        if response.term == request.term:
            del self._sent[response.from_]

    def requests_to_resend(self) -> list[Message]:
        """Return the requests whose election or transfer is still in progress."""
        self._sent = {to: each for to, each in self._sent.items() if self._is_still_pending(each)}
        return list(self._sent.values())

    def _is_still_pending(self, request: Message) -> bool:
        raw = self._raw
        if request.term != raw.term:
            return False
        if request.type is MessageType.VOTE:
            return raw.role is Role.CANDIDATE
        progress = raw.progress(request.to) if request.to == raw.lead_transferee else None
        return progress is not None and progress.match == raw.last_index
