"""Passes a changed list of tables (`--tables`) to a library's running dump, which adopts it between two transactions.

The dump must not end instead. Debezium's offset is a transaction's start and a count of its events, also after the
transaction's last row. With another list, that count would lead to another event.
"""

from collections.abc import Sequence

from kingbus.base.inputs.table_patterns import TablePatterns


class TableListChange:
    """The newest list of a dump's user. The listener calls `offer`, and the dump calls `take` if `is_pending`."""

    def __init__(self) -> None:
        self.is_pending = False
        self._offered: Sequence[str] | None = None
        self._patterns: TablePatterns | None = None

    def offer(self, tables: Sequence[str], *, at_login: Sequence[str], ignore_case: bool) -> None:
        """Note the user's present list, which is empty for all tables."""
        if tables != (at_login if self._offered is None else self._offered):
            self._patterns = TablePatterns.from_patterns(tables, ignore_case=ignore_case) if tables else None
            self._offered, self.is_pending = tables, True

    def take(self) -> TablePatterns | None:
        self.is_pending = False
        return self._patterns
