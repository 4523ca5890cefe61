"""Compares two quiet servers row by row. Nothing here uses kingbus's own comparison."""

import json
from collections import Counter
from typing import Any

from tests.drills.verify.sites import Site, connect, run
from tests.support.servers import MySQLServer

Rows = Counter[tuple[Any, ...]]

_REAL = "IF({0} = 0, ATAN2({0}, -1), {0} * 1e0)"
"""MariaDB prints a negative zero without its sign, but the angle shows the sign."""
_EXACT = {"float": _REAL, "double": _REAL, "enum": "{} + 0", "set": "{} + 0"}
"""Expressions for the types whose text does not show the whole stored value."""


def verdicts(site: Site, schema: str) -> dict[str, str]:
    """Return the right verdict for each table that either server has."""
    source, replica = (
        _read_tables(server, schema, parses_json=site.is_mixed) for server in (site.source, site.replica)
    )
    found = dict.fromkeys(source, "missing") | dict.fromkeys(replica, "extra")
    for name in source.keys() & replica.keys():
        found[name] = "equal" if source[name] == replica[name] else "different"
    return found


def _read_tables(server: MySQLServer, schema: str, *, parses_json: bool) -> dict[str, Rows]:
    """Read every value as the bytes that the server sends, without any conversion.

    Versions of MySQL print the same JSON document differently, which `parses_json` makes up for.
    """
    with connect(server, database=schema, conv={}, use_unicode=False) as session:
        columns: dict[str, dict[str, str]] = {}
        for row in run(
            session,
            "SELECT table_name, column_name, data_type FROM information_schema.columns"
            f" WHERE table_schema = '{schema}' ORDER BY 1, 2",
        ):
            table, column, data_type = (value.decode() for value in row)
            columns.setdefault(table, {})[column] = data_type
        tables = [row[0].decode() for row in run(session, "SHOW FULL TABLES") if row[1] != b"VIEW"]
        run(session, "SET character_set_results = NULL")
        found = {}
        for table in tables:
            types = columns[table]
            values = (_EXACT.get(kind, "{}").format(f"`{name}`") for name, kind in types.items())
            rows = run(session, f"SELECT {', '.join(values)} FROM `{table}`")
            if parses_json and "json" in types.values():
                rows = [tuple(map(_parse_json, row, types.values(), strict=False)) for row in rows]
            found[table] = Counter(rows)
        return found


def _parse_json(value: bytes | None, data_type: str) -> object:
    if value is None or data_type != "json":
        return value
    return repr(json.loads(value, strict=False, parse_int=float))
