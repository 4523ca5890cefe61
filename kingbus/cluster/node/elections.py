"""Shortens the time without a Raft leader, by early elections and by repeated requests.

`EarlyElectionSchedule` schedules an early Raft election when the leader's process is known to have exited. The dead
leader's host refuses connections immediately, so there is no need to wait for the election timeout. The voters start
their elections at staggered times, because simultaneous candidates could split the vote. This module must not depend on
how a member detects the exit.

`PendingElectionRequests` resends the two Raft messages that the Raft library sends only once: vote requests, and
TimeoutNow for a leadership transfer. Messages in flight are lost when a connection is reopened. Losing such a message
would leave the cluster without a leader, or without writes, for an election timeout. Resending is safe, because Raft
tolerates duplicates.

Pre-vote requests are not resent, because several members could then start elections at once and split the vote.
"""

from collections.abc import Collection

from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import Role
from kingbus.raft.types import Message, MessageType

FIRST_EARLY_ELECTION_DELAY_SECONDS = 0.015
"""The delay between noticing that the Raft leader's process has exited and starting the first election, which gives the
other members time to notice too.
"""
EARLY_ELECTION_STAGGER_SECONDS = 0.05
"""After the Raft leader's process has exited, the voters start their elections this many seconds apart. That is longer
than an election takes, so the candidates do not split the vote.
"""
EARLY_ELECTION_ATTEMPTS_MAX = 3
"""How many early Raft elections each voter starts after the leader's process has exited. If these fail, a majority is
probably down, and the normal election timeout applies again.
"""

RESENT_ELECTION_MESSAGE_TYPES = frozenset((MessageType.VOTE, MessageType.TIMEOUT_NOW))


class EarlyElectionSchedule:
    """Schedules the times at which this member starts a Raft election after the leader's process has exited, without
    waiting for the election timeout.
    """

    def __init__(self, member_id: int) -> None:
        self._member_id = member_id
        self._term = 0
        self._turns: list[float] = []

    @property
    def next_election_time(self) -> float:
        """The time at which this member starts its next early Raft election, or infinity if no election is
        scheduled.
        """
        return self._turns[0] if self._turns else float("inf")

    def begin(self, *, voters: Collection[int], leader_id: int, term: int, now: float) -> None:
        """Schedule this member's early Raft elections, because the process of the leader `leader_id` has exited. The
        member's position among the remaining `voters` determines its start time.
        """
        heirs = sorted(set(voters) - {leader_id})
        if self._member_id not in heirs:
            return
        self._term = term
        first = now + FIRST_EARLY_ELECTION_DELAY_SECONDS + heirs.index(self._member_id) * EARLY_ELECTION_STAGGER_SECONDS
        self._turns = [
            first + n * len(heirs) * EARLY_ELECTION_STAGGER_SECONDS for n in range(EARLY_ELECTION_ATTEMPTS_MAX)
        ]

    def consume_due_election(self, *, leader_id: int, term: int, now: float) -> bool:
        """Return whether this member should start an early Raft election now, and if so remove that attempt from the
        schedule. A new leader or a new term cancels all remaining attempts.
        """
        if leader_id or term != self._term:
            self._turns.clear()
        if now < self.next_election_time:
            return False
        self._turns.pop(0)
        return True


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
