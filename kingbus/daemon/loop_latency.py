"""Measures how long each iteration of the trio event loop takes, for Prometheus metrics.

An iteration runs every task that was ready when the iteration began. Raft heartbeats and elections cannot run in the
meantime, so the longest iteration shows how much they can be delayed.
"""

import time
from collections.abc import Callable

import trio

from kingbus.base import metrics

RECORDED_ITERATION_SECONDS_MIN = 0.005
"""Event loop iterations shorter than this many seconds are harmless, and are left out of the Prometheus histogram of
iteration times.
"""


class EventLoopLatencyRecorder(trio.abc.Instrument):
    """Records long iterations of the event loop in the metrics. `clock` returns seconds."""

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._began = clock()
        self._longest = 0.0

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Note the time at which an iteration of the event loop starts."""
        self._began = self._clock()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Record the duration of the iteration of the event loop that has just ended."""
        seconds = self._clock() - self._began
        if seconds >= RECORDED_ITERATION_SECONDS_MIN:
            metrics.LOOP_ITERATION_SECONDS.observe(seconds)
        if seconds > self._longest:
            self._longest = seconds
            metrics.LOOP_ITERATION_LONGEST_SECONDS.set(seconds)
