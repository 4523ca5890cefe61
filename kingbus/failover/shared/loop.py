"""The polling loop of failovers and other procedures, which repeats a step until the work is done or the deadline
passes.
"""

import time
from collections.abc import Callable
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.failover.shared.member import ClusterConnection

POLL_INTERVAL_SECONDS_MIN: Final = 0.02
POLL_INTERVAL_SECONDS_MAX: Final = 0.5
"""The longest pause between two polls of a `PollingLoop`. The pause grows up to this limit while the awaited work makes
no progress.
"""
FIRST_WAITING_MESSAGE_DELAY_SECONDS: Final = 0.5
"""How long a polling loop waits without progress before printing its first "waiting: ..." line to the operator."""
PROGRESS_INTERVAL_SECONDS: Final = 5.0


class DeadlinePassedError(KingbusError):
    """Raised when a `PollingLoop` reaches its deadline. The message says which condition the loop was still waiting
    for.
    """


class SourceSwitchTimeoutError(KingbusError):
    """Raised when a failover times out before the relay has switched to the new source server. The relay keeps
    replicating from its current source.
    """


class PollingLoop:
    """Repeats a step of a long operation, such as a failover, until the step succeeds or `seconds` have passed. During
    a long wait, the callback `report` periodically receives a progress line for the operator.
    """

    def __init__(
        self,
        member: ClusterConnection,
        seconds: float,
        report: Callable[[str], None],
        *,
        pause: float = POLL_INTERVAL_SECONDS_MIN,
        quiet: float = FIRST_WAITING_MESSAGE_DELAY_SECONDS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._clock = clock
        self._member = member
        self._report = report
        self._pause = pause
        self._quiet = quiet
        self._give_up_at = self._clock() + seconds
        self.reset_backoff_after_progress()

    @property
    def seconds_left(self) -> float:
        return self._give_up_at - self._clock()

    def grant(self, seconds: float) -> None:
        """Extend the deadline, if necessary, so that at least `seconds` remain."""
        self._give_up_at = max(self._give_up_at, self._clock() + seconds)

    def reset_backoff_after_progress(self) -> None:
        """Record that the awaited work has advanced, so that the polling loop returns to short pauses between polls."""
        self._stepped_at = self._clock()
        self._report_at = self._stepped_at + self._quiet

    def run(self, turn: Callable[[], str | None]) -> None:
        """Call the function `turn` repeatedly until it returns None.

        `turn` returns "" to be called again at once, or a description of what it is waiting for. The loop retries if a
        cluster member is unreachable or the cluster has no leader. Raises DeadlinePassedError at the deadline.
        """
        while True:
            try:
                why = turn()
            except AdminApiError as error:
                if not error.prepare_retry(self._member.switch_member):
                    raise
                why = error.explain()
            if why is None:
                return
            if why:
                self.sleep_until_next_poll(why)

    def sleep_until_next_poll(self, why: str) -> None:
        """Sleep until the next poll, and report `why` if a progress line is due. Raises DeadlinePassedError if the
        deadline has passed.
        """
        now = self._clock()
        if now >= self._give_up_at:
            raise DeadlinePassedError(why)
        if now >= self._report_at:
            self._report(f"waiting: {why}")
            self._report_at = now + PROGRESS_INTERVAL_SECONDS
        time.sleep(max(self._pause, min(POLL_INTERVAL_SECONDS_MAX, (now - self._stepped_at) / 20)))
