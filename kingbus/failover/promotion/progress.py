"""Measures a candidate's progress, and the pause of writes in a switchover. This module does no I/O."""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.relay.state.promotion import PROMOTION_BEGUN

WRITE_PAUSE_SECONDS_MAX: Final = 10.0
"""How long a switchover may hold the source read-only without switching."""
STALL_SECONDS_MAX: Final = 5.0
"""How long a candidate may make no progress while another is fit."""
APPLY_RATE_WINDOW_SECONDS: Final = 2.0
_REMEMBERED_STATES_MAX: Final = 64


class StallClock:
    """Counts the time since the candidate's last progress. Any thread may read `seconds`."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._since = clock()
        self._is_excused = False
        self._states: deque[object] = deque(maxlen=_REMEMBERED_STATES_MAX)
        self._rows: int | None = None

    @property
    def seconds(self) -> float:
        return 0.0 if self._is_excused else self._clock() - self._since

    def reset(self) -> None:
        self._since = self._clock()

    def note_state(self, state: object) -> None:
        """Count a new state as progress. A channel that reconnects in vain repeats its states."""
        if state not in self._states:
            self._states.append(state)
            self._rows = None
            self.reset()

    def note_changed_rows(self, total: int) -> None:
        """Count the work inside one long transaction as progress."""
        if self._rows is not None and total > self._rows:
            self.reset()
        self._rows = total

    @contextmanager
    def excused(self) -> Iterator[None]:
        """Stop the clock while the promotion waits for somebody else."""
        seconds, self._is_excused = self.seconds, True
        try:
            yield
        finally:
            self._since = self._clock() - seconds
            self._is_excused = False


class ApplyRate:
    """How fast the candidate has recently applied transactions, and whether that keeps up with the source."""

    def __init__(self) -> None:
        self.per_second = 0.0
        self.is_falling_behind = False
        self._samples: deque[tuple[float, int, int]] = deque()

    def note(self, now: float, *, applied: int, missing: int) -> None:
        samples = self._samples
        samples.append((now, applied, missing))
        while len(samples) > 2 and now - samples[1][0] >= APPLY_RATE_WINDOW_SECONDS:
            samples.popleft()
        since, had, lacked = samples[0]
        self.per_second = (applied - had) / (now - since) if now > since else 0.0
        self.is_falling_behind = missing > lacked


class WritePause:
    """Decides when a switchover must give the writes back to the old source."""

    def __init__(self) -> None:
        self._since: float | None = None
        self._was_pulled_from = self._can_go_back = False

    def begin(self, now: float) -> None:
        if self._since is None:
            self._since = now

    def note(self, observed: PromotionObservations, now: float) -> None:
        """Follow the old source, which an interrupted command may have left read-only."""
        relay, old, record = observed.relay, observed.old.state, observed.relay.promotion
        # To leave a source that the relay never reached is a failover: going back would help nobody.
        self._was_pulled_from |= relay.status == "running"
        is_left = relay.is_changed or observed.is_cut_off or relay.has_source_lost_transactions
        self._can_go_back = self._was_pulled_from and old is not None and not is_left
        if record is None or record.state != PROMOTION_BEGUN:
            return
        closed = {e.address for e in (observed.old, *observed.upstreams) if e.state and not e.state.is_writable}
        if any(each.address in closed and "read_only" not in each.were_on for each in record.fenced):
            self.begin(now)

    def suspend(self) -> None:
        """Hold back until the next observation, because the relay may have switched."""
        self._can_go_back = False

    def is_too_long(self, now: float) -> bool:
        return self._can_go_back and self._since is not None and now - self._since >= WRITE_PAUSE_SECONDS_MAX
