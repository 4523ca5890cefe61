"""Exponential backoff. It only computes delays: callers wait, and add jitter if they need it."""


class ExponentialBackoff:
    """A delay in seconds that starts at `first` and doubles up to `longest`."""

    def __init__(self, first: float, longest: float) -> None:
        self._first = first
        self._longest = longest
        self.delay = first
        """The delay that `next_delay` will return."""

    def next_delay(self) -> float:
        """Return the delay to use now, and double the following delay up to the maximum."""
        delay = self.delay
        self.delay = min(2 * delay, self._longest)
        return delay

    def reset(self) -> None:
        """Reset the retry delay to its initial, shortest value."""
        self.delay = self._first
