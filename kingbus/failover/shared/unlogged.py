"""Finds accounts at one server, and changes them without logging it, also under `super_read_only`."""

from collections.abc import Sequence
from contextlib import closing, nullcontext
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.channel.locks import holding_promotion_lock
from kingbus.failover.shared import statements
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection

LOCK_WAIT_SECONDS_MAX: Final = 2
"""How long a statement waits for a lock, such as a backup's. Logins may queue up behind it."""


def may_grant(server: AdminServerConnection) -> bool:
    lines = (str(row[0]) for row in server.rows("SHOW GRANTS"))
    return any(" ON *.* " in line and "GRANT OPTION" in line for line in lines)


def read_hosts(server: AdminServerConnection, user: str) -> list[str]:
    """Read the hosts for which a user has an account."""
    rows = server.rows("SELECT CONVERT(host USING utf8mb4) FROM mysql.user WHERE user = %s", (user,))
    return [str(host) for (host,) in rows]


def spell_accounts(user: str, hosts: Sequence[str]) -> list[str]:
    return [f"{quoted(user)}@{quoted(host)}" for host in hosts]


def read_definition(server: AdminServerConnection, account: str) -> list[str]:
    """Read the statements that create an account, with its password's hash."""
    # The salt of MySQL 8 can have any byte.
    server.run_first_accepted_statement("SET SESSION print_identified_with_as_hex = ON")
    return [str(row[0]) for row in server.rows(f"SHOW CREATE USER {account}")]


def drop_users(server: AdminServerConnection, *users: str) -> list[str]:
    """Drop all accounts of these users, and return their names."""
    names = [name for user in users for name in spell_accounts(user, read_hosts(server, user))]
    if names:
        run_unlogged(server, [f"DROP USER {', '.join(names)}"])
    return names


def run_unlogged(server: AdminServerConnection, sql: Sequence[str]) -> None:
    """Run statements about accounts in a session of their own. Raises KingbusError."""
    facts = look(server)
    dialect = facts.dialect
    with closing(server.create_second_connection()) as session:
        session.ask("SET SESSION TRANSACTION READ WRITE")
        session.ask(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_SECONDS_MAX}, sql_log_bin = 0")
        if dialect.is_mariadb or dialect.version < (8,):
            # Otherwise a GRANT would create an account that has just been dropped.
            session.ask("SET SESSION sql_mode = 'NO_AUTO_CREATE_USER'")
        is_sealed = statements.is_super_read_only(facts)
        # Without the lock, restoring `super_read_only` could close a newly promoted source.
        with holding_promotion_lock(server, LOCK_WAIT_SECONDS_MAX) if is_sealed else nullcontext():
            if is_sealed and statements.is_super_read_only(look(server)):
                _run_without_super_read_only(server, session, sql)
            else:
                session.execute_statements(sql)


def _run_without_super_read_only(
    server: AdminServerConnection, session: AdminServerConnection, sql: Sequence[str]
) -> None:
    """Lift `super_read_only` for `sql`, so that it returns even if this process dies. `read_only` stays on."""
    try:
        session.execute_in_one_request(["SET GLOBAL super_read_only = OFF", *sql, "SET GLOBAL super_read_only = ON"])
    finally:
        try:
            server.ask("SET GLOBAL super_read_only = ON")
        except KingbusError as error:
            raise KingbusError(f"super_read_only may still be off there ({error}), so switch it on again") from error
