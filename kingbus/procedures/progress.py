"""How a procedure reports its progress."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol


class Update(Protocol):
    """Changes what a bar shows, as `Progress.update` of rich does."""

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
    """The progress: the applied part of `transactions` and `size` bytes."""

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
        """The estimate after this many seconds; None while there is too little data."""
        if not self.size_applied or seconds < 1:
            return None
        return round(seconds * max(0, self.size - self.size_applied) / self.size_applied)


def phase(bar: Update, description: str, total: int) -> Callable[[int], None]:
    """Begin a phase of the bar; returns what advances it."""
    bar(description=description, total=total, completed=0)
    return lambda amount: bar(advance=amount)
