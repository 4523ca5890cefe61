"""Reads all accounts of a server from the schema `mysql`, with one query for each grant table."""

import json
from collections.abc import Iterator
from typing import Final

from kingbus.failover.app_accounts.model import (
    EVERYTHING,
    NATIVE_PLUGIN,
    Account,
    Method,
    Name,
    Privilege,
    ServerAccounts,
)
from kingbus.failover.verify.accounts import (
    list_local_grants,
    read_access_bits,
    read_grant_table,
    read_privilege_columns,
)
from kingbus.failover.verify.catalog import Attributes, Catalog, Row

_SQL_NAMES: Final = {
    "GRANT": "GRANT OPTION",
    "SHOW DB": "SHOW DATABASES",
    "CREATE TMP TABLE": "CREATE TEMPORARY TABLES",
    "REPL SLAVE": "REPLICATION SLAVE",
    "REPL CLIENT": "REPLICATION CLIENT",
    "DELETE VERSIONING ROWS": "DELETE HISTORY",
}
"""The privileges that the grant tables spell differently from GRANT."""
_LOGIN_PLUGINS_SQL: Final = (
    "SELECT plugin_name FROM information_schema.plugins"
    " WHERE plugin_type = 'AUTHENTICATION' AND plugin_status = 'ACTIVE'"
)
_GRANTED_TABLES_SQL: Final = "SELECT table_name FROM information_schema.tables WHERE table_schema = %s"


def read_server_accounts(catalog: Catalog) -> ServerAccounts:
    """Read the accounts with their grants. Raises ServerError."""
    users, is_mariadb = read_grant_table(catalog, "user"), catalog.dialect.is_mariadb
    accounts = {_name(catalog, row): _parse_account(catalog, row) for row in users}

    def find(row: Row, prefix: str = "") -> Account:
        # A grant can outlive its account.
        return accounts.get(_name(catalog, row, prefix), Account())

    for row, privilege in _list_privileges(catalog):
        find(row).privileges.add(privilege)
    if is_mariadb:
        for row in read_grant_table(catalog, "global_priv"):
            _add_mariadb_details(catalog, find(row), json.loads(row["priv"]))
        for row in read_grant_table(catalog, "roles_mapping"):
            find(row).roles[Name(row["role"])] = row["admin_option"] == "Y"
    else:
        for row in read_grant_table(catalog, "global_grants"):
            find(row).privileges.add(Privilege(EVERYTHING, row["priv"].upper()))
        for row in read_grant_table(catalog, "role_edges"):
            find(row, "to_").roles[_name(catalog, row, "from_")] = row["with_admin_option"] == "Y"
        for row in read_grant_table(catalog, "default_roles"):
            find(row).default_roles.add(_name(catalog, row, "default_role_"))
    known = [row["privilege"] for row in catalog.ask("SHOW PRIVILEGES")]
    known += [name for row in users[:1] for name in read_privilege_columns(row)]
    return ServerAccounts(
        accounts=accounts,
        known_privileges=frozenset(map(_spell, known)),
        hostname=str(catalog.server.rows("SELECT @@hostname")[0][0]).lower(),
        login_plugins=frozenset(str(name).lower() for (name,) in catalog.server.rows(_LOGIN_PLUGINS_SQL)),
    )


def _name(catalog: Catalog, row: Row, prefix: str = "") -> Name:
    user, host = row[f"{prefix}user"], row[f"{prefix}host"].lower()
    return Name(user, None if catalog.dialect.is_mariadb and user and not host else host)


def _spell(privilege: str) -> str:
    return _SQL_NAMES.get(privilege.upper(), privilege.upper())


def _list_held(privileges: Attributes) -> list[str]:
    return [_spell(name) for name, is_held in privileges.items() if is_held]


def _parse_account(catalog: Catalog, row: Row) -> Account:
    attributes = json.loads(row.get("user_attributes") or "{}")
    secrets = [row["authentication_string"] or row.get("password") or ""]
    secrets += filter(None, [attributes.get("additional_password")])
    return Account(
        methods=tuple(Method(row["plugin"] or NATIVE_PLUGIN, each) for each in secrets),
        is_locked=row.get("account_locked") == "Y",
        is_expired=row.get("password_expired") == "Y",
        privileges={Privilege(EVERYTHING, name) for name in _list_held(read_privilege_columns(row))},
        revoked={
            Privilege(f"{catalog.name(each['Database'])}.*", _spell(name))
            for each in attributes.get("Restrictions", ())
            for name in each["Privileges"]
        },
        default_roles={Name(row["default_role"])} if row.get("default_role") else set(),
    )


def _add_mariadb_details(catalog: Catalog, account: Account, stored: Row) -> None:
    account.is_locked = bool(stored.get("account_locked"))
    # An empty alternative stands for the main method.
    methods = (each or stored for each in stored.get("auth_or") or [stored])
    account.methods = tuple(
        Method(e.get("plugin") or NATIVE_PLUGIN, e.get("authentication_string", "")) for e in methods
    )
    bits = read_access_bits(catalog, stored, has_super=Privilege(EVERYTHING, "SUPER") in account.privileges)
    account.privileges |= {Privilege(EVERYTHING, name) for name in _list_held(bits)}


def _list_privileges(catalog: Catalog) -> Iterator[tuple[Row, Privilege]]:
    """Yield the privileges below the global level, each with the row that names its account."""
    grants = list(list_local_grants(catalog))
    dropped = _find_dropped_tables(catalog, [row for row, _, _ in grants if "table_name" in row])
    for row, target, held in grants:
        if target not in dropped:
            yield from ((row, Privilege(target, name, row.get("column_name", "").lower())) for name in _list_held(held))
    for row in read_grant_table(catalog, "proxies_priv"):
        if row["proxied_user"]:
            yield row, Privilege(str(_name(catalog, row, "proxied_")), "PROXY")


def _find_dropped_tables(catalog: Catalog, rows: list[Row]) -> set[str]:
    """Find the tables of these grants that were dropped. No GRANT could copy those."""
    if not (rows and catalog.server.read_current_user_grants().has_privilege("SELECT")):
        return set()
    present = {
        catalog.name(schema, table)
        for schema in {row["db"] for row in rows}
        for (table,) in catalog.server.rows(_GRANTED_TABLES_SQL, (schema,))
    }
    return {catalog.name(row["db"], row["table_name"]) for row in rows} - present
