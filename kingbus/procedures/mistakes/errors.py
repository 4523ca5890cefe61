"""Defines the errors with which an undo is refused because its result would not be exact."""

from collections.abc import Sequence

from kingbus.errors import KingbusError
from kingbus.statements.statement import Table


class UndoRefusedError(KingbusError):
    """The undo was refused, and nothing was changed.

    The operator can follow `hint`, or recover from a backup instead.
    """


class NoRowImagesError(UndoRefusedError):
    """A transaction cannot be undone, because it changed `tables` through a logged SQL statement
    instead of row events, so the binlog lacks the former row values.
    """

    def __init__(self, message: str, tables: Sequence[Table]) -> None:
        super().__init__(message)
        self.tables = tables
