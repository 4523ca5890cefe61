"""Finds and changes the relay's account at the primary of a relay-only site, with what a managed server allows.

The statements are logged, so that a standby or the next primary has the account too. They put only a hash into the
binary log, and they succeed at a replica whether or not it has the account.
"""

from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Final

from kingbus.failover.shared.relay_accounts import read_grants_by_user_name
from kingbus.failover.shared.unlogged import LOCK_WAIT_SECONDS_MAX, read_hosts, spell_accounts
from kingbus.mysql.protocol.auth import native_password_digest
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import BINLOG_STATUS_PRIVILEGES, SEE_REPLICATION
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.setup.folder.site import Account, Site
from kingbus.setup.running import accounts
from kingbus.setup.running.accounts import AccountState

TOKEN_PLUGIN: Final = "AWSAuthenticationPlugin"
_ER_PLUGIN_IS_NOT_LOADED: Final = 1524


def list_privileges(facts: DatabaseServerFacts) -> list[str]:
    """List what the relay needs, and what it can use and the operator has."""
    seeing = {
        name for need in SEE_REPLICATION + BINLOG_STATUS_PRIVILEGES for name in need.privilege_names_for(facts.dialect)
    }
    if "SUPER" in seeing:  # Before 10.5.9, MariaDB lacks the narrower names.
        seeing = {"REPLICATION CLIENT"}
    return ["REPLICATION SLAVE", *filter(facts.grants.has_privilege, sorted(seeing))]


def examine(server: AdminServerConnection, operator: OperatorAccount, site: Site) -> AccountState:
    needed = "REPLICATION SLAVE"
    if not site.login:
        return accounts.examine(server, operator, site.relay, [needed])
    if not (found := read_grants_by_user_name(server, site.relay.name)):
        return AccountState.MISSING
    return AccountState.READY if all(each.has_privilege(needed) for each in found) else AccountState.INCOMPLETE


def list_readers_outside_amazon(server: AdminServerConnection) -> list[str]:
    """Name the users that read the binary log now, other than that of Amazon's own replicas."""
    rows = server.ask("SHOW PROCESSLIST")
    return sorted({str(e["User"]) for e in rows if str(e["Command"]).startswith("Binlog Dump")} - {"rdsrepladmin"})


def build_login(account: Account, dialect: ReplicationSqlDialect) -> str:
    """Build the clause for a password, or for tokens if the account has none."""
    if not account.password:
        return f"IDENTIFIED WITH {TOKEN_PLUGIN} AS 'RDS'"
    if not dialect.is_mariadb:
        return f"IDENTIFIED BY {quoted(account.password.reveal())}"
    # MySQL logs such a statement with the hash in place of the password, but MariaDB logs it as it is.
    return f"IDENTIFIED BY PASSWORD '*{native_password_digest(account.password.reveal().encode()).hex().upper()}'"


def build_creation(
    account: Account,
    hosts: Sequence[str],
    facts: DatabaseServerFacts,
    partial_revokes: str | None = None,
    grants: Mapping[str, Sequence[str]] | None = None,
) -> list[str]:
    """Build the statements that create an account. The first one keeps a GRANT from stopping a replica.

    `grants` has the privileges by level. By default, they are the relay's.
    """
    if grants is None:
        grants = {"*.*": list_privileges(facts)}
    dialect, names = facts.dialect, spell_accounts(account.name, hosts)
    logins = ", ".join(f"{name} {build_login(account, dialect)}" for name in names)
    expiry = accounts.build_expiry_clause(dialect) if account.password else ""
    # MySQL would otherwise add AS with the operator's account and roles, which a replica may lack.
    grantor = f" AS {names[0]} WITH ROLE NONE" if partial_revokes == "ON" else ""
    return [
        f"CREATE USER IF NOT EXISTS {logins}{expiry}",
        *(
            f"GRANT {', '.join(privileges)} ON {level} TO {', '.join(names)}{grantor if level == '*.*' else ''}"
            for level, privileges in grants.items()
        ),
    ]


def create(
    server: AdminServerConnection,
    account: Account,
    facts: DatabaseServerFacts,
    *,
    like: str = "",
    grants: Mapping[str, Sequence[str]] | None = None,
) -> None:
    """Create an account for the hosts of the user `like`, or its own, or else for any host."""
    hosts = read_hosts(server, like or account.name) or accounts.choose_hosts(server)
    if account.password and not facts.dialect.is_mariadb:
        # For an account that exists, MySQL 8.0 logs CREATE USER with the password itself, and 5.7 does not log it.
        drop(server, account.name)
    partial_revokes = server.variables(("partial_revokes",)).get("partial_revokes")
    _run(server, build_creation(account, hosts, facts, partial_revokes, grants))


def set_password(server: AdminServerConnection, account: Account) -> None:
    login = build_login(account, server.get_sql_dialect())
    if names := spell_accounts(account.name, read_hosts(server, account.name)):
        _run(server, [f"ALTER USER IF EXISTS {', '.join(f'{name} {login}' for name in names)}"])


def drop(server: AdminServerConnection, user: str) -> None:
    if names := spell_accounts(user, read_hosts(server, user)):
        _run(server, [f"DROP USER IF EXISTS {', '.join(names)}"])


def _run(server: AdminServerConnection, sql: Sequence[str]) -> None:
    with closing(server.create_second_connection()) as session:
        session.ask("SET SESSION TRANSACTION READ WRITE")
        session.ask(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_SECONDS_MAX}")
        try:
            session.execute_statements(sql)
        except ServerRefusedError as error:
            if error.code == _ER_PLUGIN_IS_NOT_LOADED:
                error.hint = "--login aws-iam needs Amazon RDS or Aurora, with IAM database authentication switched on"
            raise
