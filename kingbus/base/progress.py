"""Types and helpers with which long-running commands, such as a recovery or an undo, report their progress."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol


class ProgressBarUpdate(Protocol):
    """A callback that updates a terminal progress bar. Its keyword arguments are those of the rich library's method for
    updating a progress task.
    """

    def __call__(
        self,
        *,
        advance: float | None = None,
        completed: float | None = None,
        total: float | None = None,
        description: str | None = None,
    ) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyProgress:
    """A database server's progress in applying binlog transactions: how many transactions and bytes it has applied, out
    of a total of `transactions` transactions and `size` bytes.
    """

    transactions: int
    transactions_applied: int
    size: int
    applied_bytes: int

    def __str__(self) -> str:
        return (
            f"{self.transactions_applied:,} of {self.transactions:,} transactions, "
            f"{self.applied_bytes / 1e6:,.1f} of {self.size / 1e6:,.1f} MB"
        )

    def estimate_seconds_left(self, seconds: float) -> int | None:
        """Estimate the seconds until all bytes are applied, from the rate over the `seconds` elapsed so far. Return
        None during the first second, or if nothing has been applied yet.
        """
        if not self.applied_bytes or seconds < 1:
            return None
        return round(seconds * max(0, self.size - self.applied_bytes) / self.applied_bytes)


def begin_progress_bar_phase(bar: ProgressBarUpdate, description: str, total: int) -> Callable[[int], None]:
    """Restart the progress bar for a new phase, and return a function that advances the bar."""
    bar(description=description, total=total, completed=0)
    return lambda amount: bar(advance=amount)
