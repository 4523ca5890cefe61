"""A notification that wakes every task that is waiting for something to change."""

import trio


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
