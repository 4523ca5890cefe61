"""Defines the options of `kingbus recover undo`, and the information that it gathers from the binlog before changing
any row.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.data_migrations import SuspectedMigration
from kingbus.recover.mistakes.selection import TransactionSelection
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.undo import hazards
from kingbus.recover.undo.table_work import TableUndo


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoOptions:
    """The options of `kingbus recover undo`.

    `accepted_risk_options` holds the command-line options, such as `--run-triggers`, with which the operator has
    accepted risks. `limit` is the maximum number of rows that the report lists for each table.
    """

    transaction_selection: TransactionSelection
    applies_changes: bool
    skips_changed_rows: bool
    accepted_risk_options: frozenset[str]
    limit: int
    extra_statements: Sequence[str] = ()
    """Additional SQL statements that are committed in the same transaction as the undo."""


@dataclass(slots=True, kw_only=True)
class UndoPlan:
    """The tables, risks and sizes that an undo learns from the binlog and the server before it compares rows.

    `undo_event_bytes` is the size in bytes of the row events to undo. `total_event_bytes` also includes the row events
    of later transactions.
    """

    tables: list[TableUndo] = field(default_factory=list)
    undo_event_bytes: int = 0
    total_event_bytes: int = 0
    was_never_undone: bool = False
    """Whether the binlog proves that no earlier undo has reverted the selected transactions."""
    undoes_latest_transactions: bool = False
    """Whether the transactions to undo are the last that the server has executed."""
    log_hazards: list[hazards.UndoHazard] = field(default_factory=list)
    suspected_migrations: list[SuspectedMigration] = field(default_factory=list)
    shadow_tables: set[QualifiedTableName] = field(default_factory=set)
    """The temporary copies that running online schema changes, such as gh-ost, are making of the tables affected by the
    undo.
    """
    originals: dict[QualifiedTableName, list[TableStructure]] = field(default_factory=dict)
    """Maps each table that the transactions to undo may have been filling as a copy of another table to the definitions
    of the possible original tables.
    """
    schema_reader: SchemaReader | None = None
    is_table_written_later: Callable[[QualifiedTableName], bool] = lambda _: False

    @property
    def triggers_may_write_rows(self) -> bool:
        """Whether triggers may change other rows during the undo."""
        return any(work.triggers_may_write_other_rows for work in self.tables)
