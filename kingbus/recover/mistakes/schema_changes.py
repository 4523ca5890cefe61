"""Lists the tables and columns that a DDL statement creates or changes, under their last names."""

from collections.abc import Iterator
from typing import NamedTuple

from kingbus.base.inputs.table_patterns import is_schema_change_copy
from kingbus.mysql.statements.alterations import ColumnChange, analyze_ddl_effects
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.search.history import TableHistory

CREATED, ADDED, REMOVED = "was created", "was added", "was dropped"
CONVERTED, REDEFINED = "was converted", "may have been converted"


class SchemaChange(NamedTuple):
    """What happened to a column, whose name is in lower case, or to a whole table."""

    table: QualifiedTableName
    verb: str
    column: str = ""
    clause: ColumnChange | None = None
    is_later: bool = True

    @property
    def subject(self) -> str:
        return f"column {self.column} of {self.table}" if self.column else f"table {self.table}"


def is_helper_table(name: str) -> bool:
    """Tell whether a table is named like those of an online schema change tool, such as gh-ost."""
    return is_schema_change_copy(name) or name.endswith(("_ghc", "_chkpnt"))


def list_schema_changes(
    history: TableHistory, point: int, statement: ParsedBinlogStatement, since: int
) -> Iterator[SchemaChange]:
    """Yield the changes of `statement`, which is at `point` of the `history`.

    A change of a shadow table counts for the table that the shadow table has replaced. A change `is_later` if it took
    effect after the point `since`. Tables dropped before then are left out.
    """
    if statement.object_kind != "TABLE" or "TEMPORARY" in statement.modifier_keywords:
        return
    for logged in statement.tables[:1]:
        then = history.get_table_name_at(logged, point, point + 1) or logged
        table = history.get_table_name_at(then, point + 1, history.now) or then
        if not (at_start := history.get_table_name_at(then, point + 1, max(since, point + 1))):
            continue
        is_later = point >= since or is_helper_table(at_start.name)
        if statement.verb == "CREATE":
            existed = (
                "EXISTS" in statement.modifier_keywords and history.get_schema_history(logged, point).initial_columns
            )
            if not (existed or is_helper_table(logged.name)):
                yield SchemaChange(table, CREATED, is_later=is_later)
        elif not is_helper_table(table.name):
            effects = analyze_ddl_effects(statement)
            if effects.converts_charset or effects.may_change_unnamed_columns:
                yield SchemaChange(table, CONVERTED if effects.converts_charset else REDEFINED, is_later=is_later)
            for it in effects.columns:
                ddl_history = history.get_schema_history(then, point + 1)
                if not (is_later or ddl_history.final_column_name(it.new_name)):
                    continue
                name = it.new_name and (ddl_history.final_column_name(it.new_name) or it.new_name)
                verb = ADDED if not it.old_name else REDEFINED if name else REMOVED
                yield SchemaChange(table, verb, (name or it.old_name).lower(), it, is_later)
