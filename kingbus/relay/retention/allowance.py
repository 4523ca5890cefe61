"""Limits how long all replicas together may hold the relay back. This module does no I/O."""

from collections.abc import Collection, Mapping
from typing import Final

from kingbus.relay.retention.readers import START_SECONDS, SourcePace

ALLOWANCE_SECONDS: Final = 30.0
SLOWEST_SECONDS: Final = 25.0
"""The replicas that hold the relay back at this point are given up. The rest of the allowance is for faster ones, which
the relay might otherwise overtake as it catches up.
"""
RENEWAL_SECONDS: Final = 300.0


class ReplicaAllowance:
    """The seconds for which the receivers have paused for replicas, out of ALLOWANCE_SECONDS.

    The cluster has one allowance, so neither more replicas nor new connections add to it. It is renewed only after the
    relay has caught up, so no transaction is delayed twice. Times are seconds of a monotonic clock.
    """

    def __init__(self, spent: float = 0.0) -> None:
        self.spent = spent
        self._paused_at: float | None = None
        self._recorded_at = 0.0
        self._slowest: Collection[str] = ()
        self._caught_up: set[int] = set()
        """The channels that have caught up since the last pause."""

    def is_left_for(self, replica: str) -> bool:
        return self.spent < ALLOWANCE_SECONDS and replica not in self._slowest

    def record(
        self, paces: Mapping[int, SourcePace], now: float, *, awaited: Collection[str], is_any_behind: bool
    ) -> None:
        """Account for the time since the last call.

        `paces` has each channel by its number. `awaited` names the replicas for which alone the relay waited in that
        time, and `is_any_behind` says whether a replica has yet to reach the open file.
        """
        if self._paused_at is None:
            self._paused_at = self._recorded_at = now
        elapsed, self._recorded_at = now - self._recorded_at, now
        if awaited and (paused := max(each.paused_seconds for each in paces.values())):
            before, self.spent = self.spent, self.spent + min(paused, elapsed)
            if before < SLOWEST_SECONDS <= self.spent:
                self._slowest = awaited
            self._paused_at = now
            self._caught_up.clear()
            return
        self._caught_up.update(number for number, each in paces.items() if each.is_current)
        pulling = {number for number, each in paces.items() if each.lag_seconds is not None}
        rest = RENEWAL_SECONDS if self.spent >= SLOWEST_SECONDS or is_any_behind else START_SECONDS
        if self._caught_up and pulling <= self._caught_up and now - self._paused_at >= rest:
            self.spent, self._slowest = 0.0, ()
