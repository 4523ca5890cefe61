"""Notices a source that the leader hears, but that the other machines cannot reach.

A firewall on the source's machine causes that, because leadership moves to the node on that machine. The relay then
works, but the applications probably do not. The voters report their side in the leader's roll calls.
"""

import math
from collections.abc import Mapping
from typing import Final

import trio

from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.wire.driver import LoginProgress
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.reach.probe import PROBE_LOGIN_TIMEOUT_SECONDS

ISOLATION_SECONDS_MIN: Final = 6.0
"""After a restart or a stall of the source, the followers may need this long to connect again."""
_RETEST_SECONDS: Final = 20.0
_REFUSED_RETEST_SECONDS: Final = 600.0
_RESULT_VALID_SECONDS: Final = 10.0


class ConnectionTest:
    """Tries a new connection on request, because a firewall may let only the established ones through."""

    def __init__(self, inquiry: SourceExaminer) -> None:
        self._inquiry = inquiry
        self._due_at = -math.inf
        self._failed = "", -math.inf

    def has_failed(self, address: str) -> bool:
        return self._failed[0] == address and trio.current_time() < self._failed[1] + _RESULT_VALID_SECONDS

    async def run_if_due(self, login: SourceLoginParameters) -> None:
        if trio.current_time() < self._due_at:
            return
        self._due_at, progress, is_refused = math.inf, LoginProgress(), False
        try:
            with own_delay.move_on_after(PROBE_LOGIN_TIMEOUT_SECONDS), progress.track_current_login():
                (await self._inquiry.connect(login)).close()
        except KingbusError as error:
            is_refused = not isinstance(error, SourceUnreachableError)
        now = trio.current_time()
        if is_refused or progress.is_connected or progress.is_waiting_for_token:
            self._failed, self._due_at = ("", now), now + (_REFUSED_RETEST_SECONDS if is_refused else _RETEST_SECONDS)
        else:
            self._failed, self._due_at = (login.address, now), now


def describe_isolation(source: str, cut_off_seconds: Mapping[str, float], *, leader: str) -> str:
    """Say who cannot reach a source that the leader hears, or return "" if that is a minority of the voters.

    `cut_off_seconds` has an item for each voter that is up, and 0 for those that reach the source.
    """
    cut_off = sorted(name for name, seconds in cut_off_seconds.items() if seconds >= ISOLATION_SECONDS_MIN)
    names = ", ".join(cut_off)
    if cut_off and cut_off_seconds.keys() <= {leader, *cut_off}:
        return f"only {leader} can reach the source {source}, and {names} cannot: it may admit only its own machine"
    return f"{names} cannot reach the source {source}" if 2 * len(cut_off) > len(cut_off_seconds) else ""
