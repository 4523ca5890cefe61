"""Finds and creates the relay's and the guards' accounts at one server.

Nothing is logged. So each server gets the plugin and the privileges of its own version, no replica can stop at a
statement, and no hash of a password reaches a binlog or a node.
"""

import secrets
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from enum import Enum, auto
from typing import Final

from kingbus.failover.shared import rights
from kingbus.failover.shared.relay_accounts import read_grants_by_user_name
from kingbus.failover.shared.setup_site import name_interim
from kingbus.failover.shared.unlogged import drop_users, read_definition, read_hosts, run_unlogged, spell_accounts
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ER_ACCESS_DENIED, ServerRefusedError
from kingbus.mysql.servers.privileges import BINLOG_STATUS_PRIVILEGES, SEE_REPLICATION, PrivilegeRequirements
from kingbus.mysql.servers.reserved_connection import reserved_connection_privilege
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.setup.folder.site import Account

REUSED_PASSWORD_CODES: Final = frozenset({1396, 1819, 3638})
_GUARD_NEEDS: Final = (
    rights.REQUIRED_PROMOTION_PRIVILEGES
    + rights.OPTIONAL_PROMOTION_PRIVILEGES
    + rights.KILL_COMMITS_PRIVILEGES
    + rights.REQUIRED_REJOIN_PRIVILEGES
    + rights.OPTIONAL_REJOIN_PRIVILEGES
    + rights.XA_ROLLBACK_PRIVILEGES
)


class AccountState(Enum):
    MISSING = auto()
    INCOMPLETE = auto()
    """It has the site's password, but lacks privileges."""
    READY = auto()
    FOREIGN = auto()
    """It does not accept the site's password from this machine."""
    STALE = auto()
    """At a new server, it differs from the primary's."""

    @property
    def needs_work(self) -> bool:
        return self in {AccountState.MISSING, AccountState.INCOMPLETE, AccountState.STALE}

    def describe_work(self, name: str, address: str, *, is_done: bool = False) -> str:
        """Say what `setup apply` will do, or has done, about an account in this state."""
        account = f"the account {name} at {address}"
        if self is AccountState.INCOMPLETE:
            return f"{'granted' if is_done else 'grant'} {account} further privileges"
        if self is AccountState.STALE:
            return f"{'replaced' if is_done else 'replace'} {account} by one like the primary's"
        return f"{'created' if is_done else 'create'} {account}"


def relay_privileges(dialect: ReplicationSqlDialect) -> list[str]:
    seeing = _names(SEE_REPLICATION + BINLOG_STATUS_PRIVILEGES, dialect)
    return sorted({"REPLICATION SLAVE", reserved_connection_privilege(dialect), *seeing})


def guard_privileges(dialect: ReplicationSqlDialect) -> list[str]:
    return _names(_GUARD_NEEDS, dialect)


def _names(needs: PrivilegeRequirements, dialect: ReplicationSqlDialect) -> list[str]:
    return sorted({name for need in needs for name in need.privilege_names_for(dialect)})


def find_unmet_policy(account: Account, variables: Mapping[str, str]) -> dict[str, int]:
    """Map each variable of a password policy that asks too much to what the password offers."""
    text = account.password.reveal()
    digits, others = sum(map(str.isdigit, text)), sum(not each.isalnum() for each in text)
    letters = min(sum(map(str.islower, text)), sum(map(str.isupper, text)))
    offered = {
        "simple_password_check_digits": digits,
        "simple_password_check_letters_same_case": letters,
        "simple_password_check_other_characters": others,
        "simple_password_check_minimal_length": len(text),
    }
    for prefix in ("validate_password_", "validate_password."):
        if variables.get(f"{prefix}policy") != "LOW":
            offered[f"{prefix}number_count"] = digits
            offered[f"{prefix}mixed_case_count"] = letters
            offered[f"{prefix}special_char_count"] = others
        offered[f"{prefix}length"] = len(text)
    return {name: has for name, has in offered.items() if int(variables.get(name, 0)) > has}


def choose_hosts(server: AdminServerConnection) -> list[str]:
    """Choose the hosts of a new account that may log in from anywhere."""
    # An anonymous account such as ''@'localhost' would win over 'name'@'%' on that host.
    return sorted({"%", *filter(None, read_hosts(server, ""))})


def build_expiry_clause(dialect: ReplicationSqlDialect) -> str:
    """Build the end of CREATE USER that keeps the password valid. It is empty where no password can expire."""
    return " PASSWORD EXPIRE NEVER" if not dialect.is_mariadb or dialect.version >= (10, 4, 3) else ""


def build_statements(
    account: Account, hosts: Sequence[str], privileges: Sequence[str], dialect: ReplicationSqlDialect
) -> list[str]:
    """Build the statements that create an account, whatever the server's defaults."""
    plugin = "caching_sha2_password" if dialect.version >= (8,) else "mysql_native_password"
    method = "BY" if dialect.is_mariadb else f"WITH {plugin} BY"
    login = f"IDENTIFIED {method} {quoted(account.password.reveal())}"
    names = spell_accounts(account.name, hosts)
    return [
        *(["SET SESSION old_passwords = 0"] if dialect.is_mariadb else []),
        f"CREATE USER IF NOT EXISTS {', '.join(f'{name} {login}' for name in names)}{build_expiry_clause(dialect)}",
        f"GRANT {', '.join(privileges)} ON *.* TO {', '.join(names)}",
    ]


def examine(
    server: AdminServerConnection, operator: OperatorAccount, account: Account, privileges: Sequence[str]
) -> AccountState:
    """Find the state of an account, by logging in with it if it exists."""
    if not read_grants_by_user_name(server, account.name):
        return AccountState.MISSING
    if not account.password:
        return AccountState.FOREIGN
    login = replace(operator, user=account.name, password=account.password)
    try:
        with closing(login.create_server_connection(server.address)) as session:
            grants = session.read_current_user_grants()
    except ServerRefusedError as error:
        if error.code != ER_ACCESS_DENIED:
            raise
        return AccountState.FOREIGN
    is_complete = all(map(grants.has_privilege, privileges))
    return AccountState.READY if is_complete else AccountState.INCOMPLETE


def create(server: AdminServerConnection, account: Account, privileges: Sequence[str]) -> None:
    """Create the account for any host, or grant an existing one what it lacks."""
    if names := spell_accounts(account.name, read_hosts(server, account.name)):
        run_unlogged(server, [f"GRANT {', '.join(privileges)} ON *.* TO {', '.join(names)}"])
        return
    hosts, dialect = choose_hosts(server), server.get_sql_dialect()
    try:
        run_unlogged(server, build_statements(account, hosts, privileges, dialect))
    except ServerRefusedError as error:
        if not (dialect.is_mariadb and error.code in REUSED_PASSWORD_CODES):
            raise
        _create_again(server, account, hosts, privileges)


def _create_again(
    server: AdminServerConnection, account: Account, hosts: Sequence[str], privileges: Sequence[str]
) -> None:
    """Bring back a dropped account, whose password MariaDB's `password_reuse_check` still remembers.

    That history goes by name, so the account is made under a new name, at which nobody can log in, and is renamed.
    The server still checks the password's strength.
    """
    drop_users(server, account.name)
    draft, unused = (
        replace(account, name=name_interim(account.name)),
        [f"{secrets.token_hex(8)}.invalid" for _ in hosts],
    )
    pairs = zip(spell_accounts(draft.name, unused), spell_accounts(account.name, hosts), strict=True)
    rename = f"RENAME USER {', '.join(map(' TO '.join, pairs))}"
    run_unlogged(server, [*build_statements(draft, unused, privileges, server.get_sql_dialect()), rename])


def copy(
    server: AdminServerConnection, primary: AdminServerConnection, account: Account, privileges: Sequence[str]
) -> None:
    """Create an account whose password is not known, with the hashes that the primary has."""
    definitions = _read_definitions(primary, account)
    sql = [each.replace("CREATE USER ", "CREATE USER IF NOT EXISTS ", 1) for each in definitions.values()]
    run_unlogged(server, [*sql, f"GRANT {', '.join(privileges)} ON *.* TO {', '.join(definitions)}"])


def is_copy(
    server: AdminServerConnection, primary: AdminServerConnection, account: Account, privileges: Sequence[str]
) -> bool:
    has_rights = any(all(map(e.has_privilege, privileges)) for e in read_grants_by_user_name(server, account.name))
    return has_rights and _read_definitions(server, account) == _read_definitions(primary, account)


def _read_definitions(server: AdminServerConnection, account: Account) -> dict[str, str]:
    names = spell_accounts(account.name, read_hosts(server, account.name))
    return {name: read_definition(server, name)[0] for name in names}
