"""Reads a server's accounts and grants from the schema `mysql`, in the form of `catalog`."""

import json
from collections.abc import Iterator
from typing import Any, Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.failover.shared.setup_site import OWN_USERS
from kingbus.failover.verify.catalog import Attributes, Catalog, Objects, Row
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.reserved_connection import reserved_connection_privilege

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
