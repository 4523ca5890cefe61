"""Resends the two Raft messages that the Raft library sends only once: vote requests, and TimeoutNow for a leadership
transfer.

Messages in flight are lost when a connection is reopened. Losing such a message would leave the cluster without a
leader, or without writes, for an election timeout. Resending is safe, because Raft tolerates duplicates.

Pre-vote requests are not resent, because several members could then start elections at once and split the vote.
"""

from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import Role
from kingbus.raft.types import Message, MessageType

RESENT_ELECTION_MESSAGE_TYPES = frozenset((MessageType.VOTE, MessageType.TIMEOUT_NOW))


class PendingElectionRequests:
    """Remembers the last Raft vote request or leadership transfer request sent to each member, so that it can be resent
    if it is lost. This class does not change any Raft state.
    """

    def __init__(self, raw: RawNode) -> None:
        self._raw = raw
        self._sent: dict[int, Message] = {}

    def sent(self, request: Message) -> None:
        """Remember a vote request or a leadership transfer request that was sent, so that it can be repeated if it is
        lost.
        """
        self._sent[request.to] = request

    def record_vote_response(self, response: Message) -> None:
        """Stop resending the Raft vote request to a member, because that member has now granted or refused its vote."""
        request = self._sent.get(response.from_)
        if request is None or request.type is not MessageType.VOTE:
            return
        if response.term == request.term:
            del self._sent[response.from_]

    def requests_to_resend(self) -> list[Message]:
        """Return the Raft vote requests and leadership transfer requests that should be sent again, because their
        election or transfer is still in progress.
        """
        self._sent = {to: each for to, each in self._sent.items() if self._is_request_still_pending(each)}
        return list(self._sent.values())

    def _is_request_still_pending(self, request: Message) -> bool:
        raw = self._raw
        if request.term != raw.term:
            return False
        if request.type is MessageType.VOTE:
            return raw.role is Role.CANDIDATE
        progress = raw.progress(request.to) if request.to == raw.lead_transferee else None
        return progress is not None and progress.match == raw.last_index
