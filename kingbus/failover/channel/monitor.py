"""Finds the moment at which STOP REPLICA need not wait for MySQL's connection failover monitor.

That thread logs in at a node every 5 s. Nothing interrupts the login, not even KILL, so a silent node holds it for two
attempts of `replica_net_timeout`. STOP REPLICA wakes the monitor only once: a sleeping monitor ends at once, but a busy
one finishes its attempt and then sleeps for 5 s.
"""

import time
from collections.abc import Callable
from typing import Final

from kingbus.mysql.servers.attachment import NET_TIMEOUT_SECONDS
from kingbus.mysql.servers.server import AdminServerConnection

_WAIT_SECONDS_MAX: Final = 2 * NET_TIMEOUT_SECONDS + 3
_POLL_SECONDS: Final = 0.02
_STATES_QUERY: Final = "SELECT state FROM information_schema.processlist WHERE user = 'system user'"
_BUSY_STATES: Final = ("Connecting to", "Fetching source member", "Updating fetched source member")


def is_monitor_busy(server: AdminServerConnection) -> bool:
    """Return whether the monitor is seen asking a node, which takes the PROCESS privilege."""
    dialect = server.get_sql_dialect()
    if not dialect.supports_connection_failover:
        return False
    busy = sum(str(state).startswith(_BUSY_STATES) for (state,) in server.rows(_STATES_QUERY))
    # A connecting I/O thread shows the same state as the monitor.
    return busy > 0 and busy > sum(
        str(row["Replica_IO_State"]).startswith(_BUSY_STATES) for row in server.ask(dialect.replica_status_statement)
    )


def wait_for_idle_monitor(server: AdminServerConnection, while_busy: Callable[[], None] = lambda: None) -> None:
    """Wait until the monitor sleeps, but only as long as one silent node should hold it."""
    deadline = time.monotonic() + _WAIT_SECONDS_MAX
    while is_monitor_busy(server) and time.monotonic() < deadline:
        while_busy()
        time.sleep(_POLL_SECONDS)
