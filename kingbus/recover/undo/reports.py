"""Defines the report that `kingbus recover undo` prints. The field names are the keys of its `--json` output."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from kingbus.base.texts import format_count_with_noun
from kingbus.recover.mistakes.finding import SelectionSummary


@dataclass(slots=True, kw_only=True)
class TableUndoReport:
    """The number of rows that an undo inserts, deletes, updates or skips in one table.

    `rows` lists the first few of the skipped rows.
    """

    table: str
    insert: int = 0
    delete: int = 0
    update: int = 0
    replaced: int = 0
    """The number of updated rows that the undo restores with a DELETE and an INSERT, because the table has no key. Each
    of these rows is counted in both `delete` and `insert`.
    """
    changed: int = 0
    undone: int = 0
    rows: list[dict[str, str]] = field(default_factory=list)
    written_since: int = 0
    """The number of rows that the undo restores although later transactions have updated other columns of
    those rows.
    """
    written_keys: list[str] = field(default_factory=list)
    inserted_since: int = 0
    """The number of rows that were inserted into this table after the transactions to undo. The undo keeps
    these rows.
    """
    inserted_keys: list[str] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class UndoReport:
    """The result of an undo or of its dry run. `gtids` lists the transactions, newest first."""

    target: str
    gtids: list[str] = field(default_factory=list)
    selection: SelectionSummary = field(default_factory=SelectionSummary)
    applied: bool | None = False
    """Whether the undo was committed, or None if the server's answer to COMMIT has not arrived."""
    tables: list[TableUndoReport] = field(default_factory=list)
    triggers: list[str] = field(default_factory=list)
    cascades: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    exact: bool = False
    """Whether all of the mistake's rows are as before it, and there is no warning."""
    transactions_since: int = 0
    """How many later transactions wrote to the affected tables; a minimum unless `counted_all`."""
    counted_all: bool = True
    is_provable: bool = False
    """Whether the whole later log was read, and no unlogged effect was accepted."""
    notes: list[str] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    """Descriptions of the constraints and triggers that a dry run of the undo could not check, and that may still make
    the real undo fail.
    """
    rows_to_lock: int | None = None
    """The number of rows that the undo will lock when it is really applied. Only a dry run sets this number."""
    refused: str | None = None
    instead: str | None = None
    skipped_file: str | None = None
    """The path of a file that lists the rows which the undo did not restore, with the values that they had before the
    unwanted transactions.
    """
    backfill_file: str | None = None
    """The path of a file with the keys of the restored rows that a later data migration or bulk update missed, so that
    the operator can update those rows by hand.
    """

    @property
    def planned_row_count(self) -> int:
        return sum(each.insert + each.delete + each.update - each.replaced for each in self.tables)

    @property
    def rows_changed_since_count(self) -> int:
        """The number of rows that have changed again since the transactions to undo.

        Rows that already have their former values are counted too, because that may be a coincidence, unless the undo
        has nothing left to change.
        """
        return sum(each.changed + (each.undone if self.planned_row_count else 0) for each in self.tables)

    def describe_later_writes(self) -> Iterator[str]:
        """Yield report lines about the rows that applications have updated or inserted since the transactions to undo.

        These writes do not block the undo, but may be based on the wrong data.
        """
        written = [(each.table, each.written_since, each.written_keys) for each in self.tables]
        inserted = [(each.table, each.inserted_since, each.inserted_keys) for each in self.tables]
        for tables, text in (
            (written, "Written since in other columns, perhaps because of the wrong values"),
            (inserted, "Inserted since, perhaps in place of rows that come back"),
        ):
            if self.planned_row_count and (total := sum(count for _, count, _ in tables)):
                yield f"{text} ({format_row_count(total)}):"
                for table, count, keys in tables:
                    if keys:
                        yield f"  {table} ({'), ('.join(keys)})"
                    if count > len(keys):
                        yield f"  and {count - len(keys):,} more of {table}: see --limit"


def format_row_count(count: int) -> str:
    return format_count_with_noun(count, "row")
