"""Ends a promotion's waits for its candidate, also in the middle of a statement or a request.

A socket's timeout cannot do that, because it is fixed when the wait begins. Another candidate may become fit later.

A server that got stuck in its own promotion must not hold up that of its successor either. The relay has switched to
that server, so its semi-sync is on. Once the relay has left it, it can confirm no commit, even if a hanging statement
makes it writable later.

The limits apply to the candidate's progress, and to the pause of writes in a switchover, which are measured here.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import wait
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.net import resolver
from kingbus.base.net.lookups import FIRST_WAIT_SECONDS_MAX, SLOW_SECONDS
from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.failover.shared.observations import OldSourceReachability, OldSourceState
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.mysql.servers.errors import ServerConnectionLostError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.servers.wire.driver import DriverConnection
from kingbus.relay.state.promotion import PROMOTION_BEGUN

WRITE_PAUSE_SECONDS_MAX: Final = 10.0
"""How long a switchover may hold the source read-only without switching."""
STALL_SECONDS_MAX: Final = 5.0
"""How long a candidate may make no progress while another is fit."""
APPLY_RATE_WINDOW_SECONDS: Final = 2.0
_REMEMBERED_STATES_MAX: Final = 64
_CHECK_SECONDS: Final = 0.1
ANSWER_SECONDS_MAX: Final = 3.0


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


class OverdueError(KingbusError):
    """A promotion has waited too long. The message says for what. An interrupted request may still take effect."""


def seconds_for_name_servers() -> float:
    """Return the time for which STOP REPLICA may wait for an I/O thread that asks a silent name server."""
    return FIRST_WAIT_SECONDS_MAX if resolver.troubles(lasting=SLOW_SECONDS) else 0.0


def wait_unless_overdue[T](work: Callable[[], T], is_overdue: Callable[[], bool], what: str) -> T:
    """Return the result of `work`, or leave it running in its thread and raise OverdueError."""
    result = run_in_daemon_thread(work)
    while not wait([result], timeout=_CHECK_SECONDS).done:
        if is_overdue():
            raise OverdueError(what)
    return result.result()


class WatchedConnection(AdminServerConnection):
    """A connection whose hanging logins and statements raise OverdueError once `is_overdue` holds."""

    def __init__(self, account: OperatorAccount, address: str, is_overdue: Callable[[], bool], seconds: float) -> None:
        super().__init__(
            address,
            user=account.user,
            password=account.password,
            login_seconds=seconds,
            seconds=seconds,
            policy=account.login_policy,
        )
        self._is_overdue = is_overdue
        self._statement: object = None
        """Stands for the running statement."""
        self._interrupted: object = None

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Run the thread that interrupts statements."""
        ended = threading.Event()

        def watch() -> None:
            last = None
            while not ended.wait(_CHECK_SECONDS):
                if last is not None and self._is_overdue() and last is self._statement:
                    self._interrupted = last
                    self.interrupt_running_statement()
                last = self._statement

        threading.Thread(target=watch, daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def _log_in(self) -> DriverConnection:
        return wait_unless_overdue(super()._log_in, self._is_overdue, f"the login at {self.address} hangs")

    @contextmanager
    def _close_connection_if_lost(self) -> Iterator[None]:
        self._statement = object()
        try:
            with super()._close_connection_if_lost():
                yield
        except ServerConnectionLostError as error:
            if self._interrupted is self._statement:
                raise OverdueError(f"a statement at {self.address} has not ended") from error
            raise
        finally:
            self._statement = None


class HalfPromotedSource(OldSourceController):
    """An old source that is asked nothing more once it has hung. It then counts as alive, but out of reach."""

    _has_hung = False

    def fetch_server_state(self, *, candidate: str) -> OldSourceState:
        with suppress(ServerConnectionLostError):
            return self._run_bounded(partial(super().fetch_server_state, candidate=candidate))
        why = f"a statement at {self.address} hangs"
        return OldSourceState(reach=OldSourceReachability.HIDDEN, address=self.address, unreachable_reason=why)

    def try_make_read_only(self, state: DatabaseServerFacts, *, kills: bool) -> str:
        return self._run_bounded(partial(super().try_make_read_only, state, kills=kills))

    def close(self) -> None:
        if not self._has_hung:
            super().close()

    def _probe_server(self) -> OldSourceState:
        return self.fetch_server_state(candidate="") if self._has_hung else super()._probe_server()

    def _run_bounded[T](self, work: Callable[[], T]) -> T:
        """Return the result of `work`, which uses the server. Raises ServerConnectionLostError if it hangs."""
        if not self._has_hung:
            result = run_in_daemon_thread(work)
            if wait([result], timeout=ANSWER_SECONDS_MAX).done:
                return result.result()
            self._has_hung = True
            result.add_done_callback(lambda _: self.server.close())
        raise ServerConnectionLostError(f"a statement at {self.address} hangs")
