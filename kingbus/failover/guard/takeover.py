"""The guard's waits before a promotion: for a silent source, and for somebody else's promotion.

The wait for a promotion that another guard or a command holds is bounded.
"""

import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from typing import Final

from kingbus.base.api_types import GuardViewData, PromotionData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.delay import awake
from kingbus.base.errors import KingbusError
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME, disconnect, find_lock_holder
from kingbus.failover.promotion.watchdog import WRITE_PAUSE_SECONDS_MAX, seconds_for_name_servers
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.old_source import LOGIN_TIMEOUT_SECONDS, QUICK_RESPONSE_SECONDS
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind
from kingbus.relay.state.promotion import PROMOTION_BEGUN

_EARLY_LOGIN_SECONDS_MAX: Final = 10.0
"""Longer than the nodes need to tell a freeze from a stall."""
_LOCK_WATCH_SECONDS_MAX: Final = 1.0
_LOCK_POLL_SECONDS: Final = 0.1
_LOCK_ANSWER_SECONDS_MAX: Final = 0.5
SILENT_GUARD_SECONDS_MAX: Final = 6
_ANSWER_SECONDS_MAX: Final = 1.0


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
