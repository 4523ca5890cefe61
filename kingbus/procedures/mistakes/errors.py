"""The error of an undo that cannot be exact."""

from collections.abc import Sequence

from kingbus.errors import KingbusError
from kingbus.statements.statement import Table


class RefusedError(KingbusError):
    """The undo was refused, and nothing was changed.

    Besides what `hint` says, a recovery from a backup helps.
    """


class NoRowsError(RefusedError):
    """A change of the rows of `tables` was logged as a statement."""

    def __init__(self, message: str, tables: Sequence[Table]) -> None:
        super().__init__(message)
        self.tables = tables
