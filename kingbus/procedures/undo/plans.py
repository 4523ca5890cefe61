"""Defines the options of an undo, and the plan that is prepared from the log."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kingbus.procedures.mistakes.data_migrations import DataMigration
from kingbus.procedures.mistakes.selection import Selection
from kingbus.procedures.mistakes.shapes import Catalogue, TableStructure
from kingbus.procedures.undo import hazards
from kingbus.procedures.undo.table_work import TableUndo
from kingbus.statements.statement import Table


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoOptions:
    """The options of `kingbus recover undo`.

    `accepted` contains the options with which the operator accepts hazards (see `hazards`). `limit`
    is the maximum number of rows that the report lists for each table.
    """

    selection: Selection
    applies: bool
    skips_changed: bool
    accepted: frozenset[str]
    limit: int
    along: Sequence[str] = ()
    """Additional SQL statements that are committed in the same transaction as the undo."""


@dataclass(slots=True, kw_only=True)
class Plan:
    """The tables, risks and sizes that an undo learns from the binlog and the server before it
    compares rows.

    `own_size` is the size in bytes of the row events to undo. `size` also includes the row events
    of later transactions.
    """

    tables: list[TableUndo] = field(default_factory=list)
    own_size: int = 0
    size: int = 0
    is_first: bool = False
    """Whether the binlog proves that no earlier undo has reverted the selected transactions."""
    is_last: bool = False
    """Whether the transactions to undo are the last that the server has executed."""
    of_ddl: list[hazards.Hazard] = field(default_factory=list)
    migrations: list[DataMigration] = field(default_factory=list)
    shadows: set[Table] = field(default_factory=set)
    """The shadow tables that running online schema changes are filling with the rows of the tables
    to undo.
    """
    originals: dict[Table, list[TableStructure]] = field(default_factory=dict)
    """For each table to undo that may be a copy of another table, the definitions of the tables
    that it may have been copied from.
    """
    catalogue: Catalogue | None = None
    is_written_since: Callable[[Table], bool] = lambda _: False

    @property
    def triggers_may_write_rows(self) -> bool:
        """Whether triggers may change other rows during the undo."""
        return any(work.triggers_may_write_others for work in self.tables)
