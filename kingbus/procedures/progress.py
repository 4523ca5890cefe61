"""Types and helpers with which long-running commands, such as a recovery or an undo, report their
progress.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol


class Update(Protocol):
    """A callback that updates a progress bar, with the signature of `Progress.update` in the rich
    library.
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
class Progress:
    """How many transactions and bytes a server has applied, out of a total of `transactions` and
    `size`.
    """

    transactions: int
    transactions_applied: int
    size: int
    size_applied: int

    def __str__(self) -> str:
        return (
            f"{self.transactions_applied:,} of {self.transactions:,} transactions, "
            f"{self.size_applied / 1e6:,.1f} of {self.size / 1e6:,.1f} MB"
        )

    def seconds_left(self, seconds: float) -> int | None:
        """Estimate the remaining time, given that `seconds` have elapsed. Return None while there
        is too little data.
        """
        if not self.size_applied or seconds < 1:
            return None
        return round(seconds * max(0, self.size - self.size_applied) / self.size_applied)


def begin_phase(bar: Update, description: str, total: int) -> Callable[[int], None]:
    """Restart the progress bar for a new phase, and return a function that advances the bar."""
    bar(description=description, total=total, completed=0)
    return lambda amount: bar(advance=amount)
