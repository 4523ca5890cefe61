"""Bounds a guard's wait for a promotion that another guard or a command holds."""

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from kingbus.base.api_types import GuardViewData, PromotionData
from kingbus.base.errors import KingbusError
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME
from kingbus.failover.promotion.progress import WRITE_PAUSE_SECONDS_MAX
from kingbus.failover.promotion.watchdog import seconds_for_name_servers
from kingbus.failover.shared.lock_holder import disconnect, find_lock_holder
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind
from kingbus.relay.state.promotion import PROMOTION_BEGUN

SILENT_GUARD_SECONDS_MAX: Final = 6
_ANSWER_SECONDS_MAX: Final = 1.0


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
