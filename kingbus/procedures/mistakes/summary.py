"""What a selection of transactions has, to be read before anything is done with it."""

from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class Summary:
    """The fields are those of `--json`. `first` and `last` are times of commits."""

    transactions: int = 0
    first: str | None = None
    last: str | None = None
    connection_count: int = 0
    connections: list[dict[str, int | None]] = field(default_factory=list)
    """Those with the most `transactions`, by `server_id` and `connection`."""
    tables: dict[str, int] = field(default_factory=dict)
    """How many transactions have changed each."""
    rows: dict[str, int] = field(default_factory=dict)
    """By the kind of change."""
    uncounted: int = 0
    """Transactions whose rows the log does not count."""
    xa: int = 0
    """XA transactions."""
