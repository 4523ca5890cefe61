"""Adds the time of receipt to the batches of `IngestStream`, which knows no clock.

Decides whether the receiver is caught up: only then is that also about the time of the commit.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, Final

from kingbus.binlog.ingest import IngestedBatch, IngestStream
from kingbus.binlog.semi_sync import SemiSyncStream
from kingbus.binlog.steady_parser import SteadyBatch

RECENT_SECONDS: Final = 2.5
"""How long a sign of being caught up counts. An idle source gives one every second."""
PROMPT_SECONDS: Final = 2.0
"""Events this old are fresh; their timestamps are rounded down to seconds."""
STEP_SECONDS: Final = 5.0
"""A receiver falls behind gradually. If the age of events jumps by this much, a clock was set."""
VERSIONS_SECONDS: Final = 0.1
"""How often the steady path asks whether all members know the time of receipt."""


class CatchingUp:
    """Whether the receiver has lately had all that the source had."""

    def __init__(self, clock_difference: float) -> None:
        self._usual_age = self._stepped_age = -clock_difference
        self._seen_at: float | None = None

    def is_over(self, now: float) -> bool:
        return self._seen_at is not None and 0 <= now - self._seen_at <= RECENT_SECONDS

    def note_heartbeat(self, now: float) -> None:
        self._seen_at = now

    def note_events(self, now: float, stamped: int) -> None:
        """The last event that could be read has this timestamp."""
        age = now - stamped
        if -PROMPT_SECONDS <= age - self._usual_age <= PROMPT_SECONDS:
            self._seen_at = now
            return
        off = min(abs(age - self._usual_age), abs(age - self._stepped_age))
        if off <= PROMPT_SECONDS:
            self._seen_at = now
        elif off > STEP_SECONDS and self.is_over(now):
            self._stepped_age = age


class DatedStream(IngestStream):
    """`clock` gives the Unix time. It is left out of the log unless `is_understood` by all members.

    The source's clock is `clock_difference` seconds ahead of it.
    """

    def __init__(
        self,
        *arguments: Any,
        clock: Callable[[], float],
        is_understood: Callable[[], bool],
        clock_difference: float,
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        self._clock = clock
        self._is_understood = is_understood
        self._is_dated = False
        self._asked_at = -math.inf
        self._catching_up = CatchingUp(clock_difference)
        self._heartbeats_noted = 0

    def take(self, *, idle: bool) -> list[IngestedBatch]:
        """The next batch, with its time of receipt."""
        batches = super().take(idle=idle)
        if batches:
            self._date(batches, self._received_time())
            # A heartbeat that is read together with events may have waited in the socket.
            self._heartbeats_noted = self.quiet_heartbeats
        elif idle and self.quiet_heartbeats > self._heartbeats_noted:
            self._heartbeats_noted = self.quiet_heartbeats
            self._catching_up.note_heartbeat(self._received_time())
        return batches

    def take_steady(
        self, data: bytes, semi_sync: SemiSyncStream | None, unasked_bytes_max: int
    ) -> SteadyBatch | None:
        """The batch, with its time of receipt."""
        batch = super().take_steady(data, semi_sync, unasked_bytes_max)
        if batch is not None and batch.used:
            now = self._clock()
            if not 0 <= now - self._asked_at < VERSIONS_SECONDS:
                self._is_dated, self._asked_at = self._is_understood(), now
            self._date((batch,), now if self._is_dated else 0)
        return batch

    def _received_time(self) -> float:
        """The Unix time, or 0 while a member does not know this field."""
        self._is_dated, self._asked_at = self._is_understood(), self._clock()
        return self._asked_at if self._is_dated else 0

    def _date(self, batches: Sequence[IngestedBatch], now: float) -> None:
        is_caught_up = self._catching_up.is_over(now)
        for batch in batches:
            batch.meta.received_time = int(now)
            if is_caught_up:
                batch.meta.caught_up_time = int(now * 1000)
        if batches[-1].meta.transaction_packets:
            self._catching_up.note_events(now, batches[-1].meta.last_time)
