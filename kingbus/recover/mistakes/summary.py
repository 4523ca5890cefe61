"""Summarizes the binlog transactions that the operator has selected for an undo or a recovery, so that the operator can
check the selection first.
"""

from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class SelectionSummary:
    """Statistics about the binlog transactions that the operator has selected for an undo or a recovery. The field
    names are the keys that `--json` prints.

    `first` and `last` are the earliest and the latest commit time.
    """

    transactions: int = 0
    first: str | None = None
    last: str | None = None
    connection_count: int = 0
    connections: list[dict[str, int | None]] = field(default_factory=list)
    """The client connections that committed most of the selected transactions. Each item holds the `server_id`, the
    connection ID (`connection`) and the number of `transactions`.
    """
    tables: dict[str, int] = field(default_factory=dict)
    """For each table, the number of transactions that changed it."""
    rows: dict[str, int] = field(default_factory=dict)
    """The number of rows that the selected transactions changed, keyed by "insert", "update" or "delete"."""
    uncounted: int = 0
    """The number of selected transactions for which the binlog gives no row count, for example because they were logged
    in statement format.
    """
    xa: int = 0
    """The number of XA transactions."""
