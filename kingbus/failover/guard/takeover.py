"""The guard's waits before a promotion: for a silent source, and for somebody else's promotion."""

import time
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from typing import Final

from kingbus.base.background import run_in_daemon_thread
from kingbus.base.delay import awake
from kingbus.base.errors import KingbusError
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.old_source import LOGIN_TIMEOUT_SECONDS, QUICK_RESPONSE_SECONDS
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.mysql.servers.server import OperatorAccount

_EARLY_LOGIN_SECONDS_MAX: Final = 10.0
"""Longer than the nodes need to tell a freeze from a stall."""
_LOCK_WATCH_SECONDS_MAX: Final = 1.0
_LOCK_POLL_SECONDS: Final = 0.1
_LOCK_ANSWER_SECONDS_MAX: Final = 0.5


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
