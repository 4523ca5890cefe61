"""Tracks when the relay cluster was last out of service, meaning without a Raft leader for a long time.

During an outage, an operator may have switched semi-sync off at the source, and the Raft log could not record that. A
guard that did not watch the source itself during the outage must therefore not trust the log's record that all commits
reached the relay, until a leader has checked that record at the source.
"""

import math
from collections.abc import Callable
from typing import Final

import trio

from kingbus.base.tasks import next_aligned_wakeup_time

LEADERLESS_OUTAGE_SECONDS: Final = 10.0
"""A period without a Raft leader that lasts longer than this counts as a cluster outage. A shorter one is an ordinary
election, too brief for `kingbus source semi-sync off`, which waits longer for the relay.
"""
_LEADER_POLL_INTERVAL_SECONDS: Final = 0.5


class LeaderlessPeriodTracker:
    """Tracks when the cluster last had no leader for a long time.

    `has_leader` returns whether this node currently knows a leader. `own_term` returns the term in which this node
    leads, or 0.
    """

    def __init__(self, has_leader: Callable[[], bool], own_term: Callable[[], int] = lambda: 0) -> None:
        self._own_term = own_term
        self._term, self._term_began_at = 0, math.inf
        self._has_leader = has_leader
        # Treat the time before this process started as a cluster outage, because this node cannot know whether there
        # was a Raft leader then.
        self._led_at = -math.inf
        self._ended_at = math.inf
        self._checked_at = self._repeated_for = -math.inf

    async def run(self) -> None:
        """Poll whether the cluster has a Raft leader, in order to detect long periods without one.
        Never returns.
        """
        while True:
            self._update_outage_times()
            await trio.sleep_until(next_aligned_wakeup_time(_LEADER_POLL_INTERVAL_SECONDS))

    def seconds_since_last_outage(self) -> float:
        """Return the seconds since the cluster's last long period without a Raft leader ended. The time before this
        process started counts as such a period. Return 0 until a leader has been seen.
        """
        self._update_outage_times()
        return max(0.0, trio.current_time() - self._ended_at)

    def leading_since(self) -> float:
        """Return the time at which this node became the leader, or infinity if it does not lead."""
        self._update_outage_times()
        return self._term_began_at

    def note_checked(self, at: float | None = None) -> None:
        """Record that the log's record of safe commits was right at this time, by default now."""
        self._update_outage_times()
        self._checked_at = max(self._checked_at, trio.current_time() if at is None else at)

    def token(self) -> str:
        """Return a text that changes with each outage, and so dates a message that quotes it."""
        self._update_outage_times()
        return repr(self._ended_at)

    def is_checked(self) -> bool:
        """Tell whether the record of safe commits has been checked since the last outage."""
        self._update_outage_times()
        is_out = trio.current_time() - self._led_at > LEADERLESS_OUTAGE_SECONDS
        return not is_out and self._checked_at >= self._ended_at

    def demands_repetition(self, seconds_since_decision: float) -> bool:
        """Tell whether a guard must look again before it acts on a decision of that age.

        A request may have lain in a stalled process throughout an outage. So the first one after each unchecked outage
        is sent back. Only a guard that has watched the source meanwhile repeats it.
        """
        is_from_before = seconds_since_decision > self.seconds_since_last_outage() + LEADERLESS_OUTAGE_SECONDS / 2
        if not is_from_before or self.is_checked() or self._repeated_for == self._ended_at:
            return False
        self._repeated_for = self._ended_at
        return True

    def _update_outage_times(self) -> None:
        now = trio.current_time()
        if (term := self._own_term()) != self._term:
            self._term, self._term_began_at = term, now if term else math.inf
        if self._has_leader():
            if now - self._led_at > LEADERLESS_OUTAGE_SECONDS:
                self._ended_at = now
            self._led_at = now
