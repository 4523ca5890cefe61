"""Waiting for a condition with a deadline: the only place of the tests that ever sleeps."""

import os
import time
from collections.abc import Callable

_PAUSE_SECONDS = 0.05
_pause_seconds_max = _PAUSE_SECONDS
_SLOWDOWN_MAX = 4.0


def back_off() -> None:
    """From now on, poll less often the longer a wait lasts. Not for scripts that measure times.

    Polling three nodes twenty times a second takes a good part of the core that they need.
    """
    global _pause_seconds_max  # noqa: PLW0603
    _pause_seconds_max = 0.3


def slowdown() -> float:
    """How many times as long things take because processes wait for a core; 1 on a quiet machine.

    Deadlines are stretched by it: what a test waits for shares two cores with three other tests.
    """
    return min(max(1.0, os.getloadavg()[0] / len(os.sched_getaffinity(0))), _SLOWDOWN_MAX)


class DeadlineError(AssertionError):
    """What was waited for did not come in time."""


def wait_for[T](
    condition: Callable[[], T],
    *,
    what: str,
    seconds: float = 30.0,
    every: float | None = None,
    tolerate: tuple[type[BaseException], ...] = (),
    explain: Callable[[], object] | None = None,
    stretch: bool = True,
) -> T:
    """Ask `condition` until it gives something true, and return that.

    `tolerate` names exceptions that count as "not yet". After `seconds` a DeadlineError tells what was waited for, the
    last answer or exception, and what `explain` says. `stretch` multiplies the seconds by the `slowdown`.
    """
    began = time.monotonic()
    last: object = None
    while True:
        try:
            answer = condition()
        except tolerate as error:
            last = error
        else:
            if answer:
                return answer
            last = answer
        waited = time.monotonic() - began
        if waited >= seconds * (slowdown() if stretch else 1):
            more = "" if explain is None else f"\n{explain()}"
            raise DeadlineError(f"{what}: not within {waited:.0f} s; last: {last!r}{more}")
        pause = min(max(_PAUSE_SECONDS, waited / 4), _pause_seconds_max)
        time.sleep(pause if every is None else every)
