"""The polling loop of failovers and other procedures, which repeats a step until the work is done
or the deadline passes.
"""

import time
from collections.abc import Callable
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.errors import KingbusError
from kingbus.procedures.member import ClusterConnection, should_retry

POLL_SECONDS: Final = 0.02
POLL_SECONDS_MAX: Final = 0.5
"""The longest pause between polls. The pause grows as a wait goes on."""
FIRST_REPORT_DELAY_SECONDS: Final = 0.5
"""A wait is reported to the operator only once it has lasted this long."""
PROGRESS_INTERVAL_SECONDS: Final = 5.0


class DeadlinePassedError(KingbusError):
    """The deadline has passed. The message says what the loop was waiting for."""


class NotReadyError(KingbusError):
    """The deadline passed before the failover could happen, so the relay keeps its current
    source.
    """


class PollingLoop:
    """A polling loop with an overall deadline of `seconds`. During a long wait, `report`
    periodically receives a progress line.
    """

    def __init__(
        self,
        member: ClusterConnection,
        seconds: float,
        report: Callable[[str], None],
        *,
        pause: float = POLL_SECONDS,
        quiet: float = FIRST_REPORT_DELAY_SECONDS,
    ) -> None:
        self._member = member
        self._report = report
        self._pause = pause
        self._quiet = quiet
        self._give_up_at = time.monotonic() + seconds
        self.record_progress()

    @property
    def seconds_left(self) -> float:
        return self._give_up_at - time.monotonic()

    def grant(self, seconds: float) -> None:
        """Extend the deadline, if necessary, so that at least `seconds` remain."""
        self._give_up_at = max(self._give_up_at, time.monotonic() + seconds)

    def record_progress(self) -> None:
        """Record that the awaited work has advanced, so that the polling loop returns to short
        pauses between polls.
        """
        self._stepped_at = time.monotonic()
        self._report_at = self._stepped_at + self._quiet

    def run(self, turn: Callable[[], str | None]) -> None:
        """Call the function `turn` repeatedly until it returns None.

        `turn` returns "" to be called again at once, or a description of what it is waiting for.
        The loop retries if a cluster member is unreachable or the cluster has no leader. Raises
        DeadlinePassedError at the deadline.
        """
        while True:
            try:
                why = turn()
            except AdminApiError as error:
                if not should_retry(self._member, error):
                    raise
                why = error.explain()
            if why is None:
                return
            if why:
                self.wait(why)

    def wait(self, why: str) -> None:
        """Sleep until the next poll, and report `why` if a progress line is due. Raises
        DeadlinePassedError if the deadline has passed.
        """
        now = time.monotonic()
        if now >= self._give_up_at:
            raise DeadlinePassedError(why)
        if now >= self._report_at:
            self._report(f"waiting: {why}")
            self._report_at = now + PROGRESS_INTERVAL_SECONDS
        time.sleep(max(self._pause, min(POLL_SECONDS_MAX, (now - self._stepped_at) / 20)))
