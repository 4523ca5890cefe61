"""Creates the account with which connectors take their snapshots at the primary of a relay-only site.

It is granted each database by name, because SELECT on `*.*` would show the password hashes in `mysql`.
"""

import re
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS, QualifiedTableName
from kingbus.setup.apply.context import Context
from kingbus.setup.folder import folder_files
from kingbus.setup.folder.contents import generate_password
from kingbus.setup.folder.site import SNAPSHOT_PASSWORD_FILE, SNAPSHOT_USER, Account
from kingbus.setup.running import logged_accounts

_FLUSH_TABLES_SINCE: Final = (8, 0, 23)


def list_grants(facts: DatabaseServerFacts, databases: Sequence[str], *, has_wildcards: bool) -> dict[str, list[str]]:
    """Map each level of a GRANT to the privileges that a snapshot needs there, and that the operator has."""
    has, dialect = facts.grants.has_privilege, facts.dialect
    # RELOAD allows the read lock too, but also RESET.
    is_narrow = not dialect.is_mariadb and dialect.version >= _FLUSH_TABLES_SINCE and has("FLUSH_TABLES")
    seeing = [each for each in logged_accounts.list_privileges(facts) if each != "REPLICATION SLAVE"]
    grants = {"*.*": [*seeing, *filter(has, ["FLUSH_TABLES" if is_narrow else "RELOAD"])]}
    for name in sorted(set(databases) - set(SYSTEM_SCHEMAS)):
        level = quote_sql_identifier(re.sub(r"[\\_%]", r"\\\g<0>", name) if has_wildcards else name)
        grants[f"{level}.*"] = [each for each in ("SELECT", "LOCK TABLES") if has(each, QualifiedTableName(name, ""))]
    return {level: names for level, names in grants.items() if names}


def create(context: Context, address: str) -> None:
    facts = next(each.facts for each in context.state.servers if each.address == address)
    account = Account(SNAPSHOT_USER, generate_password())
    if not context.state.cluster.source:
        context.undo.callback(_drop, context, address)
    with closing(context.operator.create_server_connection(address)) as server:
        databases = [str(name) for row in server.ask("SHOW DATABASES") for name in row.values()]
        has_wildcards = server.variables(("partial_revokes",)).get("partial_revokes") != "ON"
        # An earlier account of this name has another password, and may have other privileges.
        logged_accounts.drop(server, account.name)
        logged_accounts.create(
            server, account, facts, grants=list_grants(facts, databases, has_wildcards=has_wildcards)
        )
    folder_files.write(context.path, {SNAPSHOT_PASSWORD_FILE: f"{account.password.reveal()}\n".encode()})
    context.report(f"created the account {account.name} at {address}")


def _drop(context: Context, address: str) -> None:
    try:
        folder_files.write(context.path, {SNAPSHOT_PASSWORD_FILE: b""})
        with closing(context.operator.create_server_connection(address)) as server:
            logged_accounts.drop(server, SNAPSHOT_USER)
    except KingbusError as error:
        context.report(f"the account {SNAPSHOT_USER} may remain at {address}: {error}")
