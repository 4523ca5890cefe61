"""Measures how many seconds this member lags behind the Raft leader.

A follower cannot see its lag in the leader's normal messages: a heartbeat's commit index is capped at the follower's
own log, and an append may have been queued for long. So the follower requests the leader's commit index with Raft's
ReadIndex, and times how long it takes to apply that index. A commit that depended on this member would be delayed by
the same time.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.cluster.node.errors import NodeError

CAUGHT_UP_LAG_THRESHOLD_SECONDS: Final = 1.0
"""A lagging Raft voter counts as caught up again once it applies the leader's committed entries within this many
seconds.
"""
LAGGING_THRESHOLD_SECONDS: Final = 5.0
"""A member counts as behind once applying a committed Raft entry takes longer than this. The margin over
`CAUGHT_UP_LAG_THRESHOLD_SECONDS` prevents flapping under load. For a learner, which no commit waits for, this is the
only limit.
"""
LEADER_SILENCE_SECONDS_MAX: Final = 10.0
"""A member no longer counts as caught up if no Raft leader has reported its commit index for this many seconds."""
CATCHING_UP_THRESHOLD_ENTRIES: Final = 2048
"""A member with more unapplied Raft entries than this counts as catching up. Applying this many takes a third of a
second.
"""
LAG_POLL_SECONDS: Final = 2.0
CATCH_UP_POLL_SECONDS: Final = 0.1
"""The pause between requests for the leader's commit index while this member is behind."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberLag:
    """How far this cluster member lags behind the Raft leader. `seconds` is the minimum time for which a committed
    entry has been waiting to be applied here.
    """

    has_caught_up: bool = True
    seconds: float = 0.0

    @property
    def is_known_to_be_behind(self) -> bool:
        """Whether this member has measured a lag of more than `LAGGING_THRESHOLD_SECONDS` behind the Raft leader. False
        if the member simply gets no answer from a leader.
        """
        return self.seconds > LAGGING_THRESHOLD_SECONDS


class FollowerLagEstimator:
    """Estimates a follower's lag as the time between the Raft leader reporting its commit index and the follower
    applying that index.
    """

    def __init__(self) -> None:
        self._had_caught_up = False
        self._is_waiting = False
        self._since = 0.0

    def record_commit_index_reported(self, now: float) -> None:
        """Start timing this member's lag, because the Raft leader has reported its commit index at the time `now`."""
        self._had_caught_up = self.lag(now).has_caught_up
        self._is_waiting, self._since = True, now

    def record_commit_index_applied(self, now: float, *, is_learner: bool = False) -> None:
        """Finish a lag measurement, because this member has applied the commit index that the Raft leader last
        reported. The elapsed time decides whether the member counts as caught up.
        """
        lag = self.lag(now)
        limit = LAGGING_THRESHOLD_SECONDS if lag.has_caught_up or is_learner else CAUGHT_UP_LAG_THRESHOLD_SECONDS
        self._had_caught_up = lag.seconds <= limit
        self._is_waiting, self._since = False, now

    def lag(self, now: float) -> MemberLag:
        """Return how many seconds this member lags behind the Raft leader at the time `now`, and whether it counts as
        caught up.
        """
        passed = now - self._since
        limit = LAGGING_THRESHOLD_SECONDS if self._is_waiting else LEADER_SILENCE_SECONDS_MAX
        return MemberLag(
            has_caught_up=self._had_caught_up and passed <= limit, seconds=passed if self._is_waiting else 0.0
        )


@dataclass(eq=False, repr=False, kw_only=True)
class LagMonitor:
    """Measures this member's lag by periodically asking the Raft leader for its commit index, and timing how long that
    index takes to be applied here.

    The constructor takes callbacks into `RaftDriver`. Start `run` as a background task.
    """

    read_index: Callable[[], Awaitable[int]]
    wait_applied: Callable[[int], Awaitable[None]]
    leads: Callable[[], bool]
    is_learner: Callable[[], bool]

    def __post_init__(self) -> None:
        self._evidence = FollowerLagEstimator()
        self.was_answered = False
        """Whether a leader has reported its commit index since this node started."""
        self.told = 0
        """The last commit index that a leader reported."""
        self.missed = 0
        """The Raft commit index that the leader last reported while this member was still catching up. The member was
        behind at least up to this index.
        """

    def now(self) -> MemberLag:
        """Return how far this member currently lags behind the Raft leader. A leader never lags, because it has every
        committed entry.
        """
        return MemberLag() if self.leads() else self._evidence.lag(trio.current_time())

    async def run(self) -> None:
        """Repeatedly ask the Raft leader for its commit index, and measure how long this member takes to apply that
        index. Runs until cancelled.
        """
        while True:
            try:
                # Keep the lag measurement running on the leader too, with nothing to wait for. The node then still
                # counts as caught up right after it hands over leadership.
                index = 0 if self.leads() else await self.read_index()
            except NodeError:
                await trio.sleep(CATCH_UP_POLL_SECONDS)
                continue
            self.was_answered, self.told = True, index
            if not self.now().has_caught_up:
                self.missed = index
            self._evidence.record_commit_index_reported(trio.current_time())
            await self.wait_applied(index)
            self._evidence.record_commit_index_applied(trio.current_time(), is_learner=self.is_learner())
            await trio.sleep(LAG_POLL_SECONDS if self.now().has_caught_up else CATCH_UP_POLL_SECONDS)
