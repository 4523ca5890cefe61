"""Defines the errors that `kingbus recover undo` raises when it cannot restore the affected rows exactly."""

from collections.abc import Sequence

from kingbus.base.errors import KingbusError
from kingbus.mysql.statements.statement import QualifiedTableName


class UndoRefusedError(KingbusError):
    """Raised when `kingbus recover undo` refuses to revert the selected transactions, before changing any data.

    The operator can follow the advice in `hint`, or recover from a backup instead.
    """


class NoRowImagesError(UndoRefusedError):
    """A transaction cannot be undone, because it changed `tables` through a logged SQL statement instead of row events,
    so the binlog lacks the former row values.
    """

    def __init__(self, message: str, tables: Sequence[QualifiedTableName]) -> None:
        super().__init__(message)
        self.tables = tables
