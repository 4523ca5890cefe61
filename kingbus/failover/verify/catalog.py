"""Reads a server's indexes, triggers, routines, views and events from `information_schema`.

An object is a name with attributes. A server leaves out the attributes that its release does not have, and only those
that both servers report are compared.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from kingbus.base.texts import quote_sql_identifier
from kingbus.failover.verify.definitions import strip_display_attributes
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS_SQL, QualifiedTableName

Row: TypeAlias = dict[str, Any]
Attributes: TypeAlias = dict[str, Any]
Objects: TypeAlias = dict[str, Attributes]

HIDDEN: Final = object()
"""The value of an attribute that the server does not show to this login."""
PRINTED_SQL: Final = "SQL text"
"""The attribute for SQL that the server prints anew, which each release does in its own way."""

_QUERY_SECONDS_MAX: Final = 300.0
_SKIPPED_TABLE_WARNING_CODES: Final = frozenset((1205, 1213, 1684))
_UNREPLICATED_SQL_MODES: Final = frozenset(("", "NO_AUTO_CREATE_USER", "NO_DIR_IN_CREATE"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Catalog:
    """One of the two compared servers. The methods block, and raise ServerError."""

    server: AdminServerConnection
    tables: Collection[QualifiedTableName]
    """The tables whose definitions, indexes and triggers are read, by their names at this server."""
    relay_user: str
    is_mixed: bool
    """Whether the two servers have different releases, or treat the case of names differently."""
    folds_case: bool
    seconds: float = _QUERY_SECONDS_MAX

    @property
    def dialect(self) -> ReplicationSqlDialect:
        return self.server.get_sql_dialect()

    def name(self, *parts: str) -> str:
        """Quote a qualified name in the form that both servers share."""
        name = ".".join(map(quote_sql_identifier, parts))
        return name.lower() if self.folds_case else name

    def ask(self, query: str) -> list[Row]:
        """Run a query, and return its rows with lower-case column names and text for bytes."""
        return [
            {
                name.lower(): it.decode(errors="backslashreplace") if isinstance(it, bytes) else it
                for name, it in row.items()
            }
            for row in self.server.ask(query, seconds=self.seconds)
        ]

    def read_indexes(self) -> Objects:
        columns = (
            "table_schema, table_name, index_name, seq_in_index, column_name, sub_part, non_unique,"
            " index_type, collation /*!80013 , is_visible, expression */ /*M!100600 , ignored */"
        )
        has_descending = self.dialect.version >= ((10, 8) if self.dialect.is_mariadb else (8,))
        rows = self.list_rows("statistics", "table_schema", columns)
        found: Objects = {}
        for row in sorted(rows, key=lambda row: row["seq_in_index"]):
            table = row["table_schema"], row["table_name"]
            if QualifiedTableName(*table) not in self.tables:
                continue
            index = found.setdefault(f"{self.name(row['index_name'])} ON {self.name(*table)}", {})
            index.update(
                uniqueness=int(row["non_unique"]),
                type=row["index_type"],
                visibility=row.get("is_visible") != "NO" and row.get("ignored") != "YES",
            )
            length = None if row["index_type"] == "SPATIAL" else row["sub_part"]
            index.setdefault("columns", []).append((row["column_name"], length))
            if row.get("expression"):
                index.setdefault(PRINTED_SQL, []).append(_normalize_sql(row["expression"]))
            if has_descending:
                index.setdefault("direction", []).append(row["collation"] == "D")
        return found

    def read_triggers(self) -> Objects:
        return {
            self.name(row["trigger_schema"], row["trigger_name"]): {
                "table": self.name(row["event_object_table"]),
                "timing": (row["action_timing"], row["event_manipulation"], row["action_order"]),
                **self._describe_program(row, "action_statement"),
            }
            for row in self.list_rows("triggers", "trigger_schema")
            if QualifiedTableName(row["trigger_schema"], row["event_object_table"]) in self.tables
        }

    def read_routines(self) -> Objects:
        def name(row: Row, schema: str) -> str:
            return f"{row['routine_type']} {self.name(row[schema], row['specific_name'])}"

        found: Objects = {
            name(row, "routine_schema"): {
                "security": row["security_type"],
                "characteristics": (row["is_deterministic"], row["sql_data_access"]),
                "parameters": {},
                **self._describe_program(row, "routine_definition"),
            }
            for row in self.list_rows("routines", "routine_schema")
        }
        for row in self.list_rows("parameters", "specific_schema"):
            if routine := found.get(name(row, "specific_schema")):
                routine["parameters"][row["ordinal_position"]] = (
                    row["parameter_mode"],
                    row["parameter_name"],
                    strip_display_attributes(row["dtd_identifier"] or ""),
                )
        return found

    def read_views(self) -> Objects:
        return {
            self.name(row["table_schema"], row["table_name"]): {
                PRINTED_SQL: _normalize_sql(row["view_definition"] or "") or HIDDEN,
                "check option": row["check_option"],
                "definer": row["definer"],
                "security": row["security_type"],
            }
            for row in self.list_rows("views", "table_schema")
        }

    def read_events(self) -> Objects:
        """Read the events without their status, because a replica disables all of them."""
        system_zone = self.server.rows("SELECT @@system_time_zone")[0][0]
        found: Objects = {}
        for row in self.list_rows("events", "event_schema"):
            # Times are shown in the event's zone, and are comparable only within the same zone.
            zone = system_zone if row["time_zone"] == "SYSTEM" else row["time_zone"]
            found[self.name(row["event_schema"], row["event_name"])] = {
                "schedule": (row["interval_value"], row["interval_field"], row["on_completion"]),
                "time zone": row["time_zone"],
                f"times ({zone})": (row["execute_at"], row["starts"], row["ends"]),
                **self._describe_program(row, "event_definition"),
            }
        return found

    def _describe_program(self, row: Row, body: str) -> Attributes:
        found = {"body": HIDDEN if row[body] is None else row[body].strip(), "definer": row["definer"]}
        if not self.is_mixed:
            found["sql_mode"] = set(row["sql_mode"].split(",")) - _UNREPLICATED_SQL_MODES
        return found

    def list_rows(self, view: str, schema_column: str, columns: str = "*") -> list[Row]:
        """Read a view of `information_schema`, without the rows about the system's schemas."""
        rows = self.ask(
            f"SELECT {columns} FROM information_schema.{view}"  # noqa: S608
            f" WHERE CAST({schema_column} AS BINARY) NOT IN {SYSTEM_SCHEMAS_SQL}"
        )
        # A server leaves out a table that it cannot lock, with no more than a warning.
        for _, code, message in self.server.rows("SHOW WARNINGS"):
            if code in _SKIPPED_TABLE_WARNING_CODES:
                raise ServerRefusedError(f"{self.server.address} has left out a table: {message}")
        return rows


def _normalize_sql(text: str) -> str:
    """Remove the marks of UTF-8 before literals, which depend on the client that made a copy."""
    return re.sub(r"\b_utf8(?:mb[34])?(?=\\?')", "", text).replace("utf8mb3", "utf8")
