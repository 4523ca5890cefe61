"""Stamps each batch of binlog events with the time at which the relay received it from the source.

This module also tracks whether the relay is caught up with the source, because only then is the time of receipt close
to the time of the commit.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from kingbus.mysql.binlog.fast_path_parser import FastPathBatch
from kingbus.mysql.binlog.ingest import BinlogStreamParser, IngestedBatch
from kingbus.mysql.binlog.semi_sync import SemiSyncHeaderStripper

CAUGHT_UP_VALID_SECONDS: Final = 2.5
"""For how long the relay counts as caught up with the source after a heartbeat, or after an event with a current
timestamp. An idle source sends a heartbeat every second.
"""
CAUGHT_UP_EVENT_AGE_SECONDS_MAX: Final = 2.0
"""A binlog event whose timestamp is at most this old shows that the relay is caught up with the source. The limit
allows for timestamps being rounded down to whole seconds.
"""
CLOCK_JUMP_THRESHOLD_SECONDS: Final = 5.0
"""The jump in the age of binlog events that is attributed to a changed clock, because real replication lag grows
gradually.
"""


class CaughtUpTracker:
    """Tracks whether the relay has recently been caught up with the source, judging by heartbeats and by the timestamps
    of binlog events.
    """

    def __init__(self, clock_difference: float) -> None:
        self._usual_age = self._stepped_age = -clock_difference
        self._seen_at: float | None = None

    def is_caught_up(self, now: float) -> bool:
        return self._seen_at is not None and 0 <= now - self._seen_at <= CAUGHT_UP_VALID_SECONDS

    def record_source_heartbeat(self, now: float) -> None:
        self._seen_at = now

    def record_event_timestamp(self, now: float, stamped: int) -> None:
        """Record that the newest event read at time `now` has the timestamp `stamped`."""
        age = now - stamped
        if -CAUGHT_UP_EVENT_AGE_SECONDS_MAX <= age - self._usual_age <= CAUGHT_UP_EVENT_AGE_SECONDS_MAX:
            self._seen_at = now
            return
        off = min(abs(age - self._usual_age), abs(age - self._stepped_age))
        if off <= CAUGHT_UP_EVENT_AGE_SECONDS_MAX:
            self._seen_at = now
        elif off > CLOCK_JUMP_THRESHOLD_SECONDS and self.is_caught_up(now):
            self._stepped_age = age


class TimestampedIngestStream(BinlogStreamParser):
    """A parser for the source's binlog stream that stamps each batch of events with the time at which the relay
    received it.

    `clock` returns the Unix time, and the source's clock is `clock_difference` seconds ahead of it.
    """

    def __init__(self, *arguments: Any, clock: Callable[[], float], clock_difference: float, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._clock = clock
        self._catching_up = CaughtUpTracker(clock_difference)
        self._heartbeats_noted = 0

    def take(self, *, idle: bool) -> list[IngestedBatch]:
        """Return the batches of binlog events that are ready for the Raft log, each stamped with the time at which the
        relay received it.
        """
        batches = super().take(idle=idle)
        if batches:
            self._stamp_receive_time(batches, self._clock())
            # A heartbeat that was read together with binlog events may have waited in the socket for a long time, so do
            # not take it as proof that the relay is caught up.
            self._heartbeats_noted = self.idle_heartbeat_count
        elif idle and self.idle_heartbeat_count > self._heartbeats_noted:
            self._heartbeats_noted = self.idle_heartbeat_count
            self._catching_up.record_source_heartbeat(self._clock())
        return batches

    def parse_on_fast_path(
        self, data: bytes, semi_sync: SemiSyncHeaderStripper | None, unasked_bytes_max: int
    ) -> FastPathBatch | None:
        """Parse `data` into a batch of binlog events on the fast path for small transactions, and stamp the batch with
        its time of receipt.
        """
        batch = super().parse_on_fast_path(data, semi_sync, unasked_bytes_max)
        if batch is not None and batch.consumed_bytes:
            self._stamp_receive_time((batch,), self._clock())
        return batch

    def _stamp_receive_time(self, batches: Sequence[IngestedBatch], now: float) -> None:
        is_caught_up = self._catching_up.is_caught_up(now)
        for batch in batches:
            batch.meta.received_time = int(now)
            if is_caught_up:
                batch.meta.caught_up_time = int(now * 1000)
        if batches[-1].meta.transaction_packets:
            self._catching_up.record_event_timestamp(now, batches[-1].meta.last_time)
