"""Replaces an account's password at one server, and ends its sessions. Nothing is logged."""

import json
from collections.abc import Sequence
from random import SystemRandom
from typing import Final

from kingbus.base.security.secrets import Secret
from kingbus.failover.shared.setup_site import name_interim
from kingbus.failover.shared.unlogged import drop_users, read_hosts, run_unlogged, spell_accounts
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ER_NO_SUCH_THREAD, ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.setup.folder.site import Account, SetupError
from kingbus.setup.running import accounts
from kingbus.setup.running.accounts import AccountState

_SECOND_PASSWORDS_SINCE: Final = (8, 0, 14)
_MARIADB_SECOND_PASSWORDS_SINCE: Final = (10, 4, 3)
_NATIVE_PLUGIN: Final = "mysql_native_password"


def generate_interim(account: Account) -> Account:
    """Generate a stand-in with the password's characters in a new order, which meets the same policies."""
    text = account.password.reveal()
    return Account(name_interim(account.name), Secret("".join(SystemRandom().sample(text, len(text)))))


def build_statements(account: Account, hosts: Sequence[str], dialect: ReplicationSqlDialect) -> list[str]:
    """Build the statements that leave the account with this password alone, for every host."""
    names = spell_accounts(account.name, hosts)

    def alter(clause: str) -> str:
        return "ALTER USER " + ", ".join(f"{name} {clause}" for name in names)

    password = quoted(account.password.reveal())
    if dialect.is_mariadb and dialect.version >= _MARIADB_SECOND_PASSWORDS_SINCE:
        # Unlike IDENTIFIED BY, this replaces every method.
        return [alter(f"IDENTIFIED VIA {_NATIVE_PLUGIN} USING PASSWORD({password})")]
    change = alter(f"IDENTIFIED BY {password}")
    if dialect.is_mariadb:
        return ["SET SESSION old_passwords = 0", change]
    return [change, alter("DISCARD OLD PASSWORD")] if dialect.version >= _SECOND_PASSWORDS_SINCE else [change]


def add_second_password(server: AdminServerConnection, operator: OperatorAccount, account: Account) -> bool:
    """Let an account accept this password besides its present one. Return whether it does now."""

    def is_accepted() -> bool:
        return accounts.examine(server, operator, account, ()) is AccountState.READY

    try:
        if not is_accepted() and (clauses := _build_second_password_clauses(server, account)):
            names = ", ".join(f"{quoted(account.name)}@{quoted(host)} {each}" for host, each in clauses.items())
            run_unlogged(server, [f"ALTER USER {names}"])
        return is_accepted()
    except ServerRefusedError:
        # With a password policy, for example, MariaDB refuses the hash of the present password.
        return False


def _build_second_password_clauses(server: AdminServerConnection, account: Account) -> dict[str, str]:
    """Build a clause for each host, or none if that could displace a password that is in use."""
    dialect, new = server.get_sql_dialect(), quoted(account.password.reveal())
    if dialect.version < (_MARIADB_SECOND_PASSWORDS_SINCE if dialect.is_mariadb else _SECOND_PASSWORDS_SINCE):
        return {}
    source = "priv FROM mysql.global_priv" if dialect.is_mariadb else "user_attributes FROM mysql.user"
    clauses = {}
    for host, text in server.rows(f"SELECT CONVERT(host USING utf8mb4), {source} WHERE user = %s", (account.name,)):
        found = json.loads(text or "{}")
        if found.get("auth_or") or "additional_password" in found:
            return {}
        if not dialect.is_mariadb:
            clauses[host] = f"IDENTIFIED BY {new} RETAIN CURRENT PASSWORD"
        elif found.get("plugin") == _NATIVE_PLUGIN:
            present = quoted(found.get("authentication_string", ""))
            clauses[host] = f"IDENTIFIED VIA {_NATIVE_PLUGIN} USING {present} OR {_NATIVE_PLUGIN} USING PASSWORD({new})"
        else:
            return {}
    return clauses


def replace_password(server: AdminServerConnection, operator: OperatorAccount, account: Account) -> None:
    """Make this the only password of an account, if that exists."""
    if hosts := read_hosts(server, account.name):
        sql = build_statements(account, hosts, server.get_sql_dialect())
        try:
            run_unlogged(server, sql)
        except ServerRefusedError as error:
            # A server that keeps a history refuses the password that an interrupted run has set.
            is_reuse = error.code in accounts.REUSED_PASSWORD_CODES
            if not is_reuse or accounts.examine(server, operator, account, ()) is not AccountState.READY:
                raise
            run_unlogged(server, [each for each in sql if "IDENTIFIED" not in each])
        if server.get_sql_dialect().is_mariadb and _has_other_methods(server, account.name):
            raise SetupError(
                f"{server.address} still accepts another login for {account.name}",
                hint="switch its check for reused passwords off, and repeat this command",
            )


def _has_other_methods(server: AdminServerConnection, user: str) -> bool:
    if server.get_sql_dialect().version < _MARIADB_SECOND_PASSWORDS_SINCE:
        return False
    rows = server.rows("SELECT priv FROM mysql.global_priv WHERE user = %s", (user,))
    return any(len(json.loads(text).get("auth_or", ())) > 1 for (text,) in rows)


def create_interim(server: AdminServerConnection, interim: Account, relay: Account) -> None:
    """Create an account with which the relay can pull, for the same hosts as its own."""
    drop_users(server, interim.name)
    if hosts := read_hosts(server, relay.name):
        dialect = server.get_sql_dialect()
        run_unlogged(server, accounts.build_statements(interim, hosts, accounts.relay_privileges(dialect), dialect))


def is_dumping(server: AdminServerConnection, user: str) -> bool:
    return any(command.startswith("Binlog Dump") for command in _read_sessions(server, user).values())


def end_sessions(server: AdminServerConnection, user: str, *, keeps_only_dump: bool = False) -> None:
    """Kill a user's sessions. If the relay pulls from this server, a single dump must be the relay's."""
    sessions = _read_sessions(server, user)
    dumps = {session for session, command in sessions.items() if command.startswith("Binlog Dump")}
    for session in sessions.keys() - (dumps if keeps_only_dump and len(dumps) == 1 else set()):
        try:
            server.ask(f"KILL {session}")
        except ServerRefusedError as error:
            if error.code != ER_NO_SUCH_THREAD:
                raise


def _read_sessions(server: AdminServerConnection, user: str) -> dict[int, str]:
    own, rows = int(server.rows("SELECT CONNECTION_ID()")[0][0]), server.ask("SHOW PROCESSLIST")
    return {int(row["Id"]): str(row["Command"]) for row in rows if row["User"] == user and int(row["Id"]) != own}
