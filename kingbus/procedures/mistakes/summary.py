"""Summarizes the selected transactions, so that the operator can check them before acting."""

from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class SelectionSummary:
    """A summary of selected transactions. The fields are the keys that `--json` prints.

    `first` and `last` are the earliest and the latest commit time.
    """

    transactions: int = 0
    first: str | None = None
    last: str | None = None
    connection_count: int = 0
    connections: list[dict[str, int | None]] = field(default_factory=list)
    """The connections with the most transactions, each with `server_id`, `connection` and
    `transactions`.
    """
    tables: dict[str, int] = field(default_factory=dict)
    """For each table, the number of transactions that changed it."""
    rows: dict[str, int] = field(default_factory=dict)
    """The number of rows for each kind of change."""
    uncounted: int = 0
    """The number of transactions whose rows cannot be counted from the log."""
    xa: int = 0
    """The number of XA transactions."""
