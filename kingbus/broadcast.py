"""A notification that wakes every task that is waiting for something to change."""

import trio


class Broadcast:
    """A reusable notification for trio tasks, like a condition variable without a lock. `notify`
    wakes all waiting tasks, and each task should then check its own condition again.
    """

    def __init__(self) -> None:
        self._event: trio.Event | None = None

    def notify(self) -> None:
        """Wake all waiters; costs nothing when there are none."""
        if self._event is not None:
            event, self._event = self._event, None
            event.set()

    async def wait(self) -> None:
        """Wait until the next call of `notify`."""
        await self.next_change().wait()

    def next_change(self) -> trio.Event:
        """Return the event that the next `notify` sets.

        Get the event before checking the condition, if other tasks can run between the check and
        the wait.
        """
        if self._event is None:
            self._event = trio.Event()
        return self._event
