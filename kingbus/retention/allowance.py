"""Limits how long all replicas together may hold the relay back. This module does no I/O."""

from collections.abc import Mapping
from typing import Final

from kingbus.retention.readers import START_SECONDS, SourcePace

ALLOWANCE_SECONDS: Final = 30.0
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
        self._caught_up: set[int] = set()
        """The channels that have caught up since the last pause."""

    @property
    def is_spent(self) -> bool:
        return self.spent >= ALLOWANCE_SECONDS

    def record(self, paces: Mapping[int, SourcePace], now: float, *, is_waiting: bool, is_any_behind: bool) -> None:
        """Account for the time since the last call.

        `paces` has each channel by its number. `is_waiting` says whether the relay waited for replicas alone in that
        time, and `is_any_behind` whether a replica has yet to reach the open file.
        """
        if self._paused_at is None:
            self._paused_at = self._recorded_at = now
        elapsed, self._recorded_at = now - self._recorded_at, now
        if is_waiting and (paused := max(each.paused_seconds for each in paces.values())):
            self.spent += min(paused, elapsed)
            self._paused_at = now
            self._caught_up.clear()
            return
        self._caught_up.update(number for number, each in paces.items() if each.is_current)
        pulling = {number for number, each in paces.items() if each.lag_seconds is not None}
        rest = RENEWAL_SECONDS if self.is_spent or is_any_behind else START_SECONDS
        if self._caught_up and pulling <= self._caught_up and now - self._paused_at >= rest:
            self.spent = 0.0
