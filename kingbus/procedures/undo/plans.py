"""What an undo is asked to do, and what its preparation has found."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kingbus.procedures.mistakes.data_migrations import DataMigration
from kingbus.procedures.mistakes.selection import Selection
from kingbus.procedures.mistakes.shapes import Catalogue, Shape
from kingbus.procedures.undo import hazards
from kingbus.procedures.undo.table_work import TableWork
from kingbus.statements.statement import Table


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoOptions:
    """`accepted` has the options of `hazards`; `limit` is for the named rows of each table."""

    selection: Selection
    applies: bool
    skips_changed: bool
    accepted: frozenset[str]
    limit: int
    along: Sequence[str] = ()
    """Statements that are committed together with the undo."""


@dataclass(slots=True, kw_only=True)
class Plan:
    """`Preparation` fills it. The sizes are bytes of row events: the mistake's own, and all."""

    tables: list[TableWork] = field(default_factory=list)
    own_size: int = 0
    size: int = 0
    is_first: bool = False
    """The log shows no earlier undo of these transactions."""
    is_last: bool = False
    """The transactions to undo are the last ones that the server has executed."""
    of_ddl: list[hazards.Hazard] = field(default_factory=list)
    migrations: list[DataMigration] = field(default_factory=list)
    shadows: set[Table] = field(default_factory=set)
    """The tables into which running online schema changes copy the mistake's tables."""
    originals: dict[Table, list[Shape]] = field(default_factory=dict)
    """The tables of which one of the mistake's may be a copy; see `unknown_copies`."""
    catalogue: Catalogue | None = None
    is_written_since: Callable[[Table], bool] = lambda _: False

    @property
    def is_disturbed(self) -> bool:
        """Whether triggers may change other rows during the undo."""
        return any(work.may_write_others for work in self.tables)
