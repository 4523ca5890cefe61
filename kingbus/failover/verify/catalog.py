"""Reads a server's indexes, triggers, routines, views and events from `information_schema`, and its accounts and grants
from the schema `mysql`.

An object is a name with attributes. A server leaves out the attributes that its release does not have, and only those
that both servers report are compared.
"""

import json
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from kingbus.base.texts import quote_sql_identifier
from kingbus.failover.shared.setup_site import OWN_USERS
from kingbus.failover.verify.definitions import strip_display_attributes
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.reserved_connection import reserved_connection_privilege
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
_NO_SUCH_TABLE_ERROR_CODE: Final = 1146
_IGNORED_USERS: Final = frozenset(("mysql.sys", "mysql.session", "mysql.infoschema", "mariadb.sys", *OWN_USERS))
_SALTED_PLUGINS: Final = frozenset(("caching_sha2_password", "sha256_password"))
_PASSWORD_PLUGINS: Final = _SALTED_PLUGINS | {"", "mysql_native_password"}
_ACCOUNT_COLUMNS: Final = (
    *("ssl_type", "ssl_cipher", "x509_issuer", "x509_subject"),
    *("max_questions", "max_updates", "max_connections", "max_user_connections"),
    *("max_statement_time", "account_locked", "is_role", "default_role"),
    *("password_expired", "password_lifetime", "password_require_current"),
    *("password_reuse_history", "password_reuse_time"),
)
_MARIADB_ACCESS_BITS: Final = {
    "SET USER": 30,
    "FEDERATED ADMIN": 31,
    "CONNECTION ADMIN": 32,
    "READ_ONLY ADMIN": 33,
    "REPLICATION SLAVE ADMIN": 34,
    "REPLICATION MASTER ADMIN": 35,
    "BINLOG ADMIN": 36,
    "BINLOG REPLAY": 37,
    "SLAVE MONITOR": 38,
    "SHOW CREATE ROUTINE": 39,
}
"""The privileges that have a bit in `mysql.global_priv`, but no column in `mysql.user`."""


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


def read_accounts(catalog: Catalog) -> Objects:
    """Read how each account logs in, and its limits."""
    found: Objects = {}
    for row in read_grant_table(catalog, "user"):
        secret = row["authentication_string"] or row.get("password") or ""
        is_open = not secret and (row["plugin"] or "") in _PASSWORD_PLUGINS
        # Such accounts are created at each server separately, so the same password has another hash at each.
        is_local = row["plugin"] in _SALTED_PLUGINS and "Y" in (row["repl_client_priv"], row["repl_slave_priv"])
        found[_account(row)] = {name: row[name] for name in _ACCOUNT_COLUMNS if name in row} | {
            "password hash": True if is_local and secret else secret,
            "plugin": "" if is_open else row["plugin"],
            "attributes": json.loads(row.get("user_attributes") or "{}"),
        }
    for account, stored in _read_mariadb_accounts(catalog).items():
        found.get(account, {}).update(
            account_locked=bool(stored.get("account_locked")),
            password_lifetime=stored.get("password_lifetime", -1),
            alternative_plugins=stored.get("auth_or"),
        )
    return found


def read_grants(catalog: Catalog) -> Objects:
    """Read the privileges at all levels, and the granted roles."""
    return dict((*_global_grants(catalog), *_local_grants(catalog), *_role_grants(catalog)))


def _global_grants(catalog: Catalog) -> Iterator[tuple[str, Attributes]]:
    known = {row["privilege"].upper() for row in catalog.ask("SHOW PRIVILEGES")}
    stored = _read_mariadb_accounts(catalog)
    dynamic = {
        (_account(row), row["priv"].upper()): row["with_grant_option"]
        for row in read_grant_table(catalog, "global_grants")
    }
    for row in read_grant_table(catalog, "user"):
        account, held = _account(row), read_privilege_columns(row)
        if not catalog.dialect.is_mariadb:
            held |= {name: dynamic.get((account, name)) for name in known if "_" in name}
        else:
            bits = read_access_bits(catalog, stored.get(account, {}), has_super=held["SUPER"])
            held |= {name: is_held for name, is_held in bits.items() if name in known}
        if row["user"] == catalog.relay_user:
            # kingbus grants this privilege unlogged, and only at servers that may be promoted.
            held.pop(reserved_connection_privilege(catalog.dialect), None)
        yield f"ON *.* TO {account}", held


def read_access_bits(catalog: Catalog, stored: Row, *, has_super: bool) -> Attributes:
    """Read the privileges that only MariaDB's `global_priv` has, as far as both servers can be compared by them."""
    # Which of these bits SUPER includes depends on the release that has stored them.
    if catalog.is_mixed and has_super:
        return {}
    return {name: stored.get("access", 0) >> at & 1 for name, at in _MARIADB_ACCESS_BITS.items()}


def list_local_grants(catalog: Catalog) -> Iterator[tuple[Row, str, Attributes]]:
    """Yield each grant on a schema, table, column or routine, with the SQL after ON and the privileges of its row."""
    for row in read_grant_table(catalog, "db"):
        yield row, f"{catalog.name(row['db'])}.*", read_privilege_columns(row)
    for table, column in (("tables_priv", "table_priv"), ("columns_priv", "column_priv"), ("procs_priv", "proc_priv")):
        for row in read_grant_table(catalog, table):
            target = catalog.name(row["db"], row.get("table_name") or row["routine_name"].lower())
            if "routine_type" in row:
                target = f"{row['routine_type']} {target}"
            yield row, target, dict.fromkeys(filter(None, row[column].split(",")), True)


def _local_grants(catalog: Catalog) -> Iterator[tuple[str, Attributes]]:
    # GRANT ALL includes these only in newer releases of MariaDB.
    ignored = {"Delete versioning rows", "Show Create Routine"} if catalog.is_mixed else set()
    for row, target, held in list_local_grants(catalog):
        column = f" ({quote_sql_identifier(row['column_name'])})" if "column_name" in row else ""
        name = f"ON {target}{column} TO {_account(row)}"
        if "select_priv" in row:
            yield name, held
        elif privileges := held.keys() - ignored:
            yield name, {"privileges": privileges}


def _role_grants(catalog: Catalog) -> Iterator[tuple[str, Attributes]]:
    for row in read_grant_table(catalog, "proxies_priv"):
        # The installation gives root this grant, on MariaDB under each machine's own host name.
        if row["proxied_user"] or row["user"] != "root":
            name = f"PROXY ON {_account(row, 'proxied_')} TO {_account(row)}"
            yield name, {"grant option": row["with_grant"]}
    for row in read_grant_table(catalog, "roles_mapping"):
        yield f"{quoted(row['role'])} TO {_account(row)}", {"admin option": row["admin_option"]}
    for row in read_grant_table(catalog, "role_edges"):
        name = f"{_account(row, 'from_')} TO {_account(row, 'to_')}"
        yield name, {"admin option": row["with_admin_option"]}
    for row in read_grant_table(catalog, "default_roles"):
        yield f"DEFAULT ROLE {_account(row, 'default_role_')} TO {_account(row)}", {}


def read_privilege_columns(row: Row) -> Attributes:
    return {
        name.removesuffix("_priv").replace("_", " ").upper(): value == "Y"
        for name, value in row.items()
        if name.endswith("_priv")
    }


def _read_mariadb_accounts(catalog: Catalog) -> dict[str, dict[str, Any]]:
    return {_account(row): json.loads(row["priv"]) for row in read_grant_table(catalog, "global_priv")}


def read_grant_table(catalog: Catalog, table: str) -> list[Row]:
    """Read a grant table without the server's and kingbus's own accounts. A table that the release lacks is empty."""
    try:
        rows = catalog.ask(f"SELECT * FROM mysql.{table}")  # noqa: S608
    except ServerRefusedError as error:
        if error.code != _NO_SUCH_TABLE_ERROR_CODE or table == "user":
            raise
        return []
    return [row for row in rows if row.get("user") not in _IGNORED_USERS]


def _account(row: Row, prefix: str = "") -> str:
    return f"{quoted(row[f'{prefix}user'])}@{quoted(row[f'{prefix}host'])}"
