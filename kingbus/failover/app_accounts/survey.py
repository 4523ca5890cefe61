"""Compares the accounts of a running replica with its primary's, and words the warning. No server is changed.

All accounts of a server are read from the schema `mysql`, with one query for each grant table.
"""

import json
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.app_accounts.comparison import (
    EVERYTHING,
    NATIVE_PLUGIN,
    Account,
    Gap,
    Method,
    Name,
    Privilege,
    ServerAccounts,
    find_gaps,
    summarize,
)
from kingbus.failover.verify.catalog import (
    Attributes,
    Catalog,
    Row,
    list_local_grants,
    read_access_bits,
    read_grant_table,
    read_privilege_columns,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

_CATCH_UP_SECONDS_MAX: Final = 3.0
_ANSWER_SECONDS_MAX: Final = 10.0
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


@dataclass(frozen=True, slots=True)
class Survey:
    gaps: Sequence[Gap]
    is_behind: bool = False
    """Whether replication may still close the gaps."""


class CandidateWarning(NamedTuple):
    text: str
    action: str

    def __str__(self) -> str:
        return f"{self.text}. {self.action[0].upper()}{self.action[1:]}"


def survey_accounts(
    primary: AdminServerConnection, replica: AdminServerConnection, *, ignored_users: Collection[str], seconds: float
) -> Survey:
    """Find the gaps, and give replication `seconds` to close them. Raises ServerError."""
    servers = (primary, replica)
    is_mixed = primary.get_sql_dialect().version[:2] != replica.get_sql_dialect().version[:2]
    folds = bool(replica.rows("SELECT @@lower_case_table_names")[0][0])
    theirs, own = (
        Catalog(server=each, tables=(), relay_user="", is_mixed=is_mixed, folds_case=folds, seconds=_ANSWER_SECONDS_MAX)
        for each in servers
    )
    wanted = read_server_accounts(theirs)
    if not find_gaps(wanted, read_server_accounts(own), ignored_users=ignored_users):
        return Survey([])
    is_behind = not _catches_up(replica, primary, seconds)
    gaps = find_gaps(wanted, read_server_accounts(own), ignored_users=ignored_users)
    # The replica may have applied more by now, such as a DROP USER.
    latest = read_server_accounts(theirs).accounts
    return Survey([gap for gap in gaps if latest.get(gap.name) == gap.wanted], is_behind)


def find_certain_gaps(
    primary: AdminServerConnection, replica: AdminServerConnection, *, ignored_users: Collection[str], seconds: float
) -> str | None:
    """Summarize what applications would surely miss, or return None if the replica lags. Raises ServerError."""
    found = survey_accounts(primary, replica, ignored_users=ignored_users, seconds=seconds)
    gaps = [each for each in found.gaps if each.is_certain and not each.is_of_tool]
    return None if gaps and found.is_behind else summarize(gaps)


def _catches_up(replica: AdminServerConnection, primary: AdminServerConnection, seconds: float) -> bool:
    source, deadline = look(primary), time.monotonic() + seconds
    ends = primary.run_first_accepted_statement(source.dialect.binlog_status_statement)
    end = (str(ends[0]["File"]), int(ends[0]["Position"])) if ends else None
    while not _has_applied(replica, facts := look(replica), source, end):
        if time.monotonic() > deadline or not any(link.is_running for link in facts.links):
            return False
        time.sleep(0.2)
    return True


def _has_applied(
    replica: AdminServerConnection, facts: DatabaseServerFacts, source: DatabaseServerFacts, end: tuple[str, int] | None
) -> bool:
    by_file = [link for link in facts.links if not link.is_by_gtid]
    for link in by_file:
        if end and link.source_id == source.server_id:
            return link.executed_until >= end
    applied = facts.executed
    if facts.dialect.is_mariadb and facts.links:
        # The replica's own writes may have higher sequence numbers than the primary's.
        applied = GtidSet.parse(replica.rows("SELECT @@GLOBAL.gtid_slave_pos")[0][0])
    lacked = facts.missing_gtids(source.executed, had=applied)
    return not (lacked or any(link.has_backlog for link in by_file))


def find_warning(
    operator: OperatorAccount, primary: str, replica: str, *, relay_user: str = ""
) -> CandidateWarning | None:
    """Say what a candidate lacks, or that this is unknown. This call blocks, and raises nothing."""
    unknown = f"it is unknown whether {replica} has the applications' accounts"
    try:
        with (
            closing(operator.create_server_connection(primary)) as source,
            closing(operator.create_server_connection(replica)) as server,
        ):
            ignored = (operator.user, relay_user)
            found = survey_accounts(source, server, ignored_users=ignored, seconds=_CATCH_UP_SECONDS_MAX)
    except KingbusError as error:
        is_denied = isinstance(error, ServerError) and error.is_access_denied
        action = "give --as a user who has SELECT ON mysql.*" if is_denied else "repeat this command"
        return CandidateWarning(f"{unknown}: {error}", f"to compare them, {action}")
    if not found.gaps:
        return None
    copy = f"kingbus instance copy-accounts {quote_shell_word(replica)} --from {quote_shell_word(primary)}"
    action = f"unless that is intended, copy them: {copy} {operator.login_options}"
    if found.is_behind:
        text = f"{unknown}, because it lags, and may still get them. So far: {summarize(found.gaps)}"
        return CandidateWarning(text, f"if that stays so, and {action}")
    lacks = f"{replica} lacks accounts or grants of {primary}, so applications may be refused after a failover"
    return CandidateWarning(f"{lacks if found.gaps[0].is_certain else unknown}: {summarize(found.gaps)}", action)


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
