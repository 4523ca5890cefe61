"""Checks a table to undo that was later renamed and replaced by a new table with its old name.

The DDL looks the same whether the table was archived or its rows were copied into the new table. If they were copied,
an undo in the renamed table would miss the table that the application uses.
"""
# ruff: noqa: S608 - the names are quoted

from collections.abc import Iterator
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.mysql.statements.table_history import TableDdlHistory
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.undo.session import Session

_COPY_DETECTION_SAMPLE_ROWS: Final = 1000


def check_renamed_table_not_copied(
    session: Session, catalogue: SchemaReader, structure: TableStructure, history: TableDdlHistory
) -> Iterator[str]:
    """Check a table to undo that has since been renamed, and whose former name now belongs to a new table. Raise
    UndoRefusedError if the rows seem to have been copied to the new table, where the undo would miss them.

    Otherwise yield a warning for each such new table that is not empty, because the rows may have been changed while
    they were copied.
    """
    for step, table in history.tables_reusing_name:
        if _tables_may_share_rows(session, catalogue, structure, table):
            reason = f"{table} may have got its rows, and would stay as the mistake left them"
            raise UndoRefusedError(f"{structure.table} {step.describe_table_change(reason)}")
        query = f"SELECT * FROM {table.sql} LIMIT 10"
        if catalogue.is_readable_base_table(table) and session.query_rows(query):
            yield (
                f"the undo's rows are put back in the renamed table {structure.table}, whose former name {step} gave "
                f"to {table}; check that the rows were not copied to that new table: {query}"
            )


def _tables_may_share_rows(
    session: Session, catalogue: SchemaReader, old: TableStructure, new: QualifiedTableName
) -> bool:
    """Tell whether the rows of the table `old` may have been copied into the table `new`, by looking up a sample of the
    new table's rows in the old table.

    Equal keys alone are no evidence, because AUTO_INCREMENT starts at 1 again in a new table.
    """
    common = {it.name.lower() for it in catalogue.read_column_definitions(new) if not it.is_hidden}
    common &= {it.name.lower() for it in old.columns}
    if 2 * len(common) < len(old.columns):
        return False
    names = sorted(map(quote_sql_identifier, common))
    key = list(map(quote_sql_identifier, old.key)) if common.issuperset(old.key) else []
    alike = [f"(CAST(o.{it} AS BINARY) <=> CAST(n.{it} AS BINARY))" for it in names if it not in key]
    # Treat two rows with the same key as copies if most of their other columns match, because the copying or the
    # application may have changed some values.
    if key and alike:
        alike = [f"{' + '.join(alike)} > {len(alike) // 2}"]
    condition = " AND ".join([*(f"o.{it} = n.{it}" for it in key), *alike])
    for order in [f"ORDER BY {it} {way}" for it in key[:1] for way in ("", "DESC")] or [""]:
        sample = f"SELECT {', '.join(names)} FROM {new.sql} {order} LIMIT {_COPY_DETECTION_SAMPLE_ROWS}"
        found = session.query_with_time_limit(
            f"SELECT 1 FROM ({sample}) n JOIN {old.table.sql} o ON {condition} LIMIT 1"
        )
        if found is None or found:
            return True
    return False
