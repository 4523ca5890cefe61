"""Writes a file with the rows that the operator must check or repair by hand after an undo or a recovery."""

import json
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from kingbus.recover.mistakes.data_migrations import SuspectedMigration
from kingbus.recover.mistakes.table_structures import TableStructure

KEYS_FILE_SUFFIX = "; the keys of the restored rows are in {}"


def write_rows_to_json_file(purpose: str, rows: Iterable[Mapping[str, object]]) -> str:
    """Write each row as a line of JSON to a new file that only the user can read.

    Returns the file's path, which has the `purpose` in its name.
    """
    with tempfile.NamedTemporaryFile(
        "w", encoding="utf-8", prefix=f"kingbus-{purpose}-", suffix=".jsonl", delete=False
    ) as file:
        try:
            file.writelines(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
            file.flush()
        except BaseException:
            Path(file.name).unlink()
            raise
    return file.name


def list_rows_needing_backfill(
    structure: TableStructure, migrations: Iterable[SuspectedMigration], rows: Iterable[Mapping[str, str]]
) -> Iterator[dict[str, object]]:
    """Yield the table name, the key and the listed columns for each restored row.

    Each of the `rows` maps column names to SQL literals. In a table without a key, all values together identify the
    row.
    """
    columns = sorted({name for it in migrations if it.table == structure.table for name in it.columns})
    for row in rows:
        key = {name: it for name, it in row.items() if it and name.lower() in (structure.key or [name.lower()])}
        yield {"table": str(structure.table), "key": key, "columns": columns}
