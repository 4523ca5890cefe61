"""Runs trio tasks side by side, and lets them wait for a time or for a change.

Two tasks can run against each other, or one for each of several keys. A notification wakes every task that is waiting
for something to change.

The wake-up times of tasks that poll are aligned. On an idle node, most of a poll's cost is waking the process, whose
caches are cold by then. Polls that end their pauses at multiples of their period share one iteration of the event loop.
"""

import math
from collections.abc import Awaitable, Callable, Iterable

import trio

_SHORTEST_SLEEP_PERIOD_FRACTION = 1e-3
"""If the next scheduled wake-up of a polling task is less than this fraction of its period away, the task sleeps until
the following wake-up. This prevents sleeps of almost zero length.
"""


async def race[Result](main: Callable[[], Awaitable[Result]], other: Callable[[], Awaitable[Result]]) -> Result:
    """Run both functions until one ends, cancel the other, and return the result.

    If either raises, the first exception is raised as it is, without an exception group.
    """
    results: list[Result] = []
    failures: list[Exception] = []

    async def run(task: Callable[[], Awaitable[Result]]) -> None:
        try:
            results.append(await task())
        except Exception as error:  # noqa: BLE001 - raised again below, outside of the nursery
            failures.append(error)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, other)
        await run(main)
    if failures:
        raise failures[0]
    return results[0]


async def run_for_each[Key, Result](
    keys: Iterable[Key], task: Callable[[Key], Awaitable[Result | None]]
) -> dict[Key, Result]:
    """Run `task` for all keys at once, and return the results that are not None, in the order of their arrival."""
    results: dict[Key, Result] = {}

    async def run(key: Key) -> None:
        if (result := await task(key)) is not None:
            results[key] = result

    async with trio.open_nursery() as nursery:
        for key in keys:
            nursery.start_soon(run, key)
    return results


def next_aligned_wakeup_time(seconds: float) -> float:
    """Return the next multiple of `seconds` on trio's clock. Polling tasks that sleep until such times wake up
    together, which saves CPU.
    """
    return (math.floor(trio.current_time() / seconds + _SHORTEST_SLEEP_PERIOD_FRACTION) + 1) * seconds


async def sleep_until_changed(changed: trio.Event | None, seconds: float) -> None:
    """Sleep until the next multiple of `seconds`, and then until `changed` is set, if it is given.

    A loop that pauses so polls while things change, and does not wake up otherwise. It must get the event before it
    looks at those things.
    """
    await trio.sleep_until(next_aligned_wakeup_time(seconds))
    if changed is not None and not changed.is_set():
        await changed.wait()


class BroadcastNotification:
    """A reusable notification for trio tasks, like a condition variable without a lock.
    `notify_all_waiters` wakes all waiting tasks, and each task should then check its own condition again.
    """

    def __init__(self) -> None:
        self._event: trio.Event | None = None

    def notify_all_waiters(self) -> None:
        """Wake all waiters; costs nothing when there are none."""
        if self._event is not None:
            event, self._event = self._event, None
            event.set()

    async def wait_for_notification(self) -> None:
        """Wait until the next call of `notify_all_waiters`."""
        await self.next_notification_event().wait()

    def next_notification_event(self) -> trio.Event:
        """Return the event that the next `notify_all_waiters` sets.

        Get the event before checking the condition, if other tasks can run between the check and the wait.
        """
        if self._event is None:
            self._event = trio.Event()
        return self._event
