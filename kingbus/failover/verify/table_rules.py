"""Reads what decides how a server's tables take new rows: defaults, constraints, partitioning and options."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kingbus.failover.verify.catalog import Catalog, Objects
from kingbus.failover.verify.create_table import parse_create_table
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import QualifiedTableName

_NO_SUCH_TABLE_CODES: Final = frozenset((1049, 1146))


def read_table_rules(catalog: Catalog) -> Objects:
    """Read the parts of each table's definition. Blocks, and raises ServerError."""
    dialect = catalog.dialect
    has_checks = dialect.version >= ((10, 2) if dialect.is_mariadb else (8, 0, 16))
    tables = catalog.list_rows("tables", "table_schema", "table_schema, table_name, engine, table_collation")
    found: Objects = {}
    with _printing_exactly(catalog.server):
        for row in tables:
            table = QualifiedTableName(row["table_schema"], row["table_name"])
            if table in catalog.tables and (text := _show_create_table(catalog.server, table)):
                parts = parse_create_table(text, is_mixed=catalog.is_mixed, has_checks=has_checks)
                collation = (row["table_collation"] or "").replace("utf8_", "utf8mb3_")
                parts["options"] = {"engine": row["engine"], "collation": collation}
                found |= {f"{catalog.name(table.schema, table.name)}, {name}": it for name, it in parts.items()}
    return found


@contextmanager
def _printing_exactly(server: AdminServerConnection) -> Iterator[None]:
    """Let the server print times in UTC, and results as bytes, because a binary default need not be valid text."""
    before = server.rows("SELECT @@time_zone, @@character_set_results")[0]
    setting = "SET SESSION sql_quote_show_create = 1, time_zone = %s, character_set_results = %s"
    server.rows(setting, ("+00:00", "binary"))
    try:
        yield
    finally:
        server.rows(setting, before)


def _show_create_table(server: AdminServerConnection, table: QualifiedTableName) -> str:
    """Return the table's definition, or "" if it has just been dropped."""
    try:
        rows = server.rows(f"SHOW CREATE TABLE {table.sql}")
    except ServerRefusedError as error:
        if error.code in _NO_SUCH_TABLE_CODES:
            return ""
        raise
    text = rows[0][1]
    return text.decode(errors="surrogateescape") if isinstance(text, bytes) else str(text)
