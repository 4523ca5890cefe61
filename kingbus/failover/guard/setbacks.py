"""Keeps what a guard knows of its candidates' trouble, and decides how long it waits for one. No I/O."""

import math
from collections.abc import Sequence
from typing import Final

from kingbus.base.api_types import GuardViewData
from kingbus.failover.promotion.watchdog import STALL_SECONDS_MAX
from kingbus.relay.source.choice.ranking import READY_BACKLOG_SECONDS_MAX, PromotionAssessment
from kingbus.relay.state.promotion import (
    PROMOTION_BEGUN,
    PROMOTION_CALLED_OFF,
    PROMOTION_CALLING_OFF,
    PROMOTION_DONE,
    PROMOTION_SOURCE_SWITCHED,
)

STALL_BEFORE_BACKLOG_SECONDS_MAX: Final = 15.0
"""How long a candidate may make no progress if all others have a long backlog, for which writes would have to wait."""
STALL_AFTER_FAILURES_SECONDS_MAX: Final = 30.0
"""How long a candidate may make no progress once all have failed. Busy ones would otherwise take turns for ever."""
RETRY_SECONDS: Final = 5.0
"""The shortest pause between two attempts at one candidate."""
MEMORY_SECONDS: Final = 30.0
"""How long a candidate that has failed comes after the others."""
_LOCK_RETRY_SECONDS: Final = 1.0
_LATE_POLL_SECONDS: Final = 3.0


def find_trouble(address: str, view: GuardViewData, *, silent_seconds: float) -> str:
    """Return a sign that the promotion of a fit server would get stuck, or ""."""
    if silent_seconds > _LATE_POLL_SECONDS:
        return "its answer to the guard is overdue"
    if any(row["address"] == address and row.get("verdict") == "unreachable" for row in view["instances"]):
        return "the leader's last login there has failed"
    return ""


class Setbacks:
    """The recent failures of promotions: a guard's own, and those that it sees in the relay's record."""

    def __init__(self) -> None:
        self._failed_at: dict[str, float] = {}
        self._retry_at: dict[str, float] = {}
        self._locked: set[str] = set()
        self._last: tuple[int, str] | None = None

    def note_failure(self, address: str, now: float) -> None:
        self._failed_at[address], self._retry_at[address] = now, now + RETRY_SECONDS
        self._locked.discard(address)

    def note_taken_lock(self, address: str, now: float) -> None:
        """Count a taken promotion lock as a failure, until its holder turns out to promote that server."""
        self._failed_at[address], self._retry_at[address] = now, now + _LOCK_RETRY_SECONDS
        self._locked.add(address)

    def note_view(self, view: GuardViewData, now: float) -> None:
        """Learn from another guard's call-off, and forget all once the source is well."""
        record = view["promotion"]
        before, self._last = self._last, (record["id"], record["state"]) if record else (0, "")
        state = self._last[1]
        if record and record["candidate"] in self._locked and state in {PROMOTION_BEGUN, PROMOTION_SOURCE_SWITCHED}:
            self._locked.remove(record["candidate"])
            self._failed_at.pop(record["candidate"], None)
            del self._retry_at[record["candidate"]]
        if view["reach"] == "heard" and state in {"", PROMOTION_DONE, PROMOTION_CALLED_OFF}:
            self._failed_at = {}
        elif record is None or before in {None, self._last}:
            return
        elif state in {PROMOTION_CALLING_OFF, PROMOTION_CALLED_OFF}:
            if record["by_guard"]:
                self._failed_at[record["candidate"]] = now
        elif now >= self._retry_at.get(record["candidate"], 0.0):
            # Somebody else gets on with that server, and must not be overtaken.
            self._failed_at.pop(record["candidate"], None)

    def list_passed_over(self, judged: Sequence[PromotionAssessment], now: float) -> list[str]:
        """List the servers that must not be tried now."""
        found = {address for address, at in self._retry_at.items() if now < at}
        if self._list_untried(judged, now):
            found |= {address for address in self._failed_at if self._has_failed(address, now)}
        return sorted(found)

    def stall_limit(self, candidate: str, judged: Sequence[PromotionAssessment], now: float) -> float:
        """Return the seconds without progress after which another server should be tried."""
        others = [each for each in self._list_untried(judged, now) if each.address != candidate]
        if not others:
            return math.inf
        if {candidate, *(each.address for each in others)} <= self._failed_at.keys():
            return STALL_AFTER_FAILURES_SECONDS_MAX
        lags = [each.seconds_behind or 0 for each in others]
        return STALL_SECONDS_MAX if min(lags) <= READY_BACKLOG_SECONDS_MAX else STALL_BEFORE_BACKLOG_SECONDS_MAX

    def _list_untried(self, judged: Sequence[PromotionAssessment], now: float) -> list[PromotionAssessment]:
        return [each for each in judged if each.is_promotable and not self._has_failed(each.address, now)]

    def _has_failed(self, address: str, now: float) -> bool:
        return now - self._failed_at.get(address, -math.inf) < MEMORY_SECONDS
