"""The guard's waits around a promotion: for a silent source, for somebody else's promotion, and for a candidate.

The wait for a promotion that another guard or a command holds is bounded. How long the guard waits for a candidate
follows from what it knows of the candidates' trouble.
"""

import math
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from typing import Final

from kingbus.base.api_types import GuardViewData, PromotionData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.delay import awake
from kingbus.base.errors import KingbusError
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME, disconnect, find_lock_holder
from kingbus.failover.promotion.watchdog import STALL_SECONDS_MAX, WRITE_PAUSE_SECONDS_MAX, seconds_for_name_servers
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.old_source import LOGIN_TIMEOUT_SECONDS, QUICK_RESPONSE_SECONDS
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.source.choice.ranking import READY_BACKLOG_SECONDS_MAX, PromotionAssessment
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind
from kingbus.relay.state.promotion import (
    PROMOTION_BEGUN,
    PROMOTION_CALLED_OFF,
    PROMOTION_CALLING_OFF,
    PROMOTION_DONE,
    PROMOTION_SOURCE_SWITCHED,
)

_EARLY_LOGIN_SECONDS_MAX: Final = 10.0
"""Longer than the nodes need to tell a freeze from a stall."""
_LOCK_WATCH_SECONDS_MAX: Final = 1.0
_LOCK_POLL_SECONDS: Final = 0.1
_LOCK_ANSWER_SECONDS_MAX: Final = 0.5
SILENT_GUARD_SECONDS_MAX: Final = 6
_ANSWER_SECONDS_MAX: Final = 1.0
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


class EarlyLogin:
    """One login at a silent source, which hangs while the nodes still try theirs.

    A promotion takes the source for lost if it answers neither the guard nor the leader for a second. That second can
    pass before the nodes' verdict, as long as the login still hangs then.
    """

    def __init__(self, member: ClusterConnection, channel: str, account: OperatorAccount, address: str) -> None:
        self.address = address
        self._silent_from = awake.now() + LOGIN_TIMEOUT_SECONDS
        self._login: Future[None] = run_in_daemon_thread(lambda: self._log_in(account))
        self._is_heard = run_in_daemon_thread(lambda: self._ask_leader(member, channel))

    @property
    def is_unanswered(self) -> bool:
        heard = self._is_heard
        may_be_heard = heard.done() and (heard.exception() is not None or heard.result())
        return awake.now() >= self._silent_from and not (self._login.done() or may_be_heard)

    def _log_in(self, account: OperatorAccount) -> None:
        server = account.create_server_connection(self.address, seconds=_EARLY_LOGIN_SECONDS_MAX)
        with closing(server):
            server.get_sql_dialect()

    def _ask_leader(self, member: ClusterConnection, channel: str) -> bool:
        if wait([self._login], timeout=QUICK_RESPONSE_SECONDS).done:
            return False
        relay = PromotionRelayClient(member, FailoverRequest(candidate_address="", channel=channel))
        return relay.can_relay_reach_server(self.address, seconds=2 * _EARLY_LOGIN_SECONDS_MAX)


def wait_for_other_promoter(account: OperatorAccount, candidate: str) -> bool:
    """Wait up to a second while the candidate's promotion lock is held, and return whether it was.

    This neither takes the lock nor asks the leader, so it does not slow the other promotion.
    """
    was_held, deadline = False, time.monotonic() + _LOCK_WATCH_SECONDS_MAX
    server = account.create_server_connection(candidate, seconds=_LOCK_ANSWER_SECONDS_MAX)
    # The takeover itself deals with a candidate that cannot be asked.
    with closing(server), suppress(KingbusError):
        while time.monotonic() < deadline and server.rows("SELECT IS_USED_LOCK(%s)", [PROMOTION_LOCK_NAME])[0][0]:
            was_held = True
            time.sleep(_LOCK_POLL_SECONDS)
    return was_held


def may_interrupt_promoter(view: GuardViewData) -> bool:
    """Tell whether writes wait for the open promotion, and this guard could do better than a promoter that is stuck."""
    record = view["promotion"]
    if record is None or record["state"] != PROMOTION_BEGUN:
        return record is not None
    if view["reach"] != "lost":
        return bool(record["fenced"])
    # A guard that did not watch the source could only call off the promotion of one that did.
    return view.get("obstacle_kind") != FailoverObstacleKind.SAFETY_UNKNOWN


class OtherPromoter:
    """Watches the session with which somebody else promotes a server."""

    def __init__(self, account: OperatorAccount, report: Callable[[str], None]) -> None:
        self._account = account
        self._report = report
        self._ended_for = 0
        """The last promotion whose session was ended. Once is enough, or slow guards would take turns for ever."""

    def check(self, record: PromotionData, *, stall_limit: float) -> bool:
        """End the session if its owner is silent. Return whether it hangs in a statement instead.

        A statement gets as much time as a promoting guard would give it, which is `stall_limit`.
        """
        limit = SILENT_GUARD_SECONDS_MAX if record["by_guard"] else WRITE_PAUSE_SECONDS_MAX
        server = self._account.create_server_connection(record["candidate"], seconds=_ANSWER_SECONDS_MAX)
        with closing(server), suppress(KingbusError):
            holder = find_lock_holder(server, PROMOTION_LOCK_NAME)
            if holder is None or holder.seconds < limit:
                return False
            if holder.is_idle and self._ended_for != record["id"] and disconnect(server, holder):
                self._ended_for = record["id"]
                self._report(f"whoever promotes {server.address} has been silent for {holder.seconds} s; taking over")
            return not holder.is_idle and holder.seconds > stall_limit + seconds_for_name_servers()
        return False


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
