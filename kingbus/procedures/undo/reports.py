"""What an undo has found and done; the fields are those of `--json`."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from kingbus.procedures.mistakes.summary import Summary
from kingbus.texts import counted


@dataclass(slots=True, kw_only=True)
class TableReport:
    """Rows by what the undo does with them. `rows` names the first ones that it leaves alone."""

    table: str
    insert: int = 0
    delete: int = 0
    update: int = 0
    changed: int = 0
    undone: int = 0
    rows: list[dict[str, str]] = field(default_factory=list)
    written_since: int = 0
    """Rows that are undone although others have updated their other columns since."""
    written_keys: list[str] = field(default_factory=list)
    inserted_since: int = 0
    """Rows that others have inserted since, and that stay."""
    inserted_keys: list[str] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class UndoReport:
    """`gtids` are newest first."""

    target: str
    gtids: list[str] = field(default_factory=list)
    selection: Summary = field(default_factory=Summary)
    applied: bool | None = False
    """None if the answer to COMMIT has not arrived."""
    tables: list[TableReport] = field(default_factory=list)
    triggers: list[str] = field(default_factory=list)
    cascades: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    exact: bool = False
    """Whether the rows are, or would be, exactly as without the mistake, for all the log shows."""
    notes: list[str] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    """What a dry run could not check."""
    rows_to_lock: int | None = None
    """After a dry run: how many rows of the mistake's tables the real run locks."""
    refused: str | None = None
    instead: str | None = None
    skipped_file: str | None = None
    """The file with the former values of the skipped rows."""
    backfill_file: str | None = None
    """The file with the keys of the rows that later data migrations or bulk updates have missed."""

    @property
    def planned(self) -> int:
        return sum(each.insert + each.delete + each.update for each in self.tables)

    @property
    def differing(self) -> int:
        """Rows that are not as the mistake left them; none if all of it is undone already.

        A single row may well have its former value by chance.
        """
        return sum(each.changed + (each.undone if self.planned else 0) for each in self.tables)

    def later_work(self) -> Iterator[str]:
        """Lines about the rows that are no obstacle, but may have relied on the mistake."""
        written = [(each.table, each.written_since, each.written_keys) for each in self.tables]
        inserted = [(each.table, each.inserted_since, each.inserted_keys) for each in self.tables]
        for tables, text in (
            (written, "Written since in other columns, perhaps because of the wrong values"),
            (inserted, "Inserted since, perhaps in place of rows that come back"),
        ):
            if self.planned and (total := sum(count for _, count, _ in tables)):
                yield f"{text} ({rows_text(total)}):"
                for table, count, keys in tables:
                    if keys:
                        yield f"  {table} ({'), ('.join(keys)})"
                    if count > len(keys):
                        yield f"  and {count - len(keys):,} more of {table}: see --limit"


def rows_text(count: int) -> str:
    return counted(count, "row")
