"""Installs the semi-sync plugin at a server that may be read-only."""

from typing import Final

from kingbus.failover.shared import statements
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection

READ_ONLY_WAIT_SECONDS_MAX: Final = 2


def install_semi_sync_plugin(server: AdminServerConnection, state: DatabaseServerFacts) -> None:
    """Install the semi-sync plugin without enabling it, lifting `super_read_only` for a moment if necessary."""
    try:
        server.execute_statements(statements.install_semi_sync_statements(state))
    finally:
        if statements.is_super_read_only(state):
            # Switch `super_read_only` back on, but wait only briefly, because a long replicated statement can block the
            # change. If it fails, `read_only` still protects the server.
            server.ask(f"SET SESSION lock_wait_timeout = {READ_ONLY_WAIT_SECONDS_MAX}")
            server.execute_ignoring_errors("SET GLOBAL super_read_only = ON")
