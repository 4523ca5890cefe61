"""Stops, changes and starts a channel, and restores its threads after a failure. The caller holds the locks.

STOP REPLICA comes at a moment at which it need not wait for MySQL's connection failover monitor. That thread logs in at
a node every 5 s. Nothing interrupts the login, not even KILL, so a silent node holds it for two attempts of
`replica_net_timeout`. STOP REPLICA wakes the monitor only once: a sleeping monitor ends at once, but a busy one
finishes its attempt and then sleeps for 5 s.

The other I/O threads of a semi-sync replica must pause while one replication channel is started or stopped. MySQL and
MariaDB have a single server-wide flag that says whether incoming events have a semi-sync header. Each I/O thread sets
that flag when it starts, and clears it when it stops. Any other running I/O thread would then misread its next event,
and stop with an error.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.mysql.servers.attachment import NET_TIMEOUT_SECONDS, change_channel_statements, remove_channels_statements
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection

STOP_REPLICA_SECONDS_MAX: Final = 120.0
_MONITOR_WAIT_SECONDS_MAX: Final = 2 * NET_TIMEOUT_SECONDS + 3
_POLL_SECONDS: Final = 0.02
_STATES_QUERY: Final = "SELECT state FROM information_schema.processlist WHERE user = 'system user'"
_BUSY_STATES: Final = ("Connecting to", "Fetching source member", "Updating fetched source member")


def change_channel(
    server: AdminServerConnection, link: ReplicaStatus, options: Mapping[str, str], *meanwhile: str
) -> None:
    """Set a channel's options, run the statements `meanwhile`, and start the threads that run in `link`."""
    stop, change, start = change_channel_statements(server.get_sql_dialect(), link, options)
    wait_for_idle_monitor(server)
    run_and_restart(server, [stop, change, *meanwhile], start)


def run_and_restart(server: AdminServerConnection, changes: Sequence[str], start: str) -> None:
    """Stop and change a channel, and start it again even after an error or if this process is killed or cut off.

    A guard would assume that an operator had stopped the channel, and leave it so.
    """

    def change() -> None:
        try:
            server.execute_in_one_request([*changes, start], seconds=STOP_REPLICA_SECONDS_MAX)
        except KingbusError:
            with suppress(KingbusError):
                server.ask(start)
            raise

    # Python waits for an executor's thread before it exits, unlike for the calling daemon thread.
    with ThreadPoolExecutor(1) as pool:
        pool.submit(change).result()


def remove_channels(server: AdminServerConnection, names: Iterable[str]) -> None:
    sql = remove_channels_statements(server.get_sql_dialect(), names)
    server.execute_statements(sql, seconds=STOP_REPLICA_SECONDS_MAX)


def read_channel(server: AdminServerConnection, name: str) -> ReplicaStatus:
    """Read a channel's status. A channel that does not exist counts as stopped."""
    return next((each for each in server.replica_status() if each.name == name), ReplicaStatus(name=name))


def restore_threads(server: AdminServerConnection, before: ReplicaStatus) -> None:
    """Start or stop a channel's threads so that they match the status `before`."""
    dialect, wanted = server.get_sql_dialect(), _running_threads(before)
    changed = sorted(wanted ^ _running_threads(read_channel(server, before.name)), reverse=True)
    for thread in [""] if wanted == {"IO_THREAD", "SQL_THREAD"} else changed:
        verb = dialect.start if thread in {"", *wanted} else dialect.stop_replica_statement
        server.ask(dialect.statement_for_channel(verb, before.name, thread), seconds=STOP_REPLICA_SECONDS_MAX)


def stop_started_threads(server: AdminServerConnection, before: Iterable[ReplicaStatus]) -> bool:
    """Stop the threads that were stopped in `before`, and return whether any of them ran."""
    dialect, now = server.get_sql_dialect(), {each.name: each for each in server.replica_status()}
    stops = [
        dialect.statement_for_channel(dialect.stop_replica_statement, link.name, thread)
        for link in before
        if link.name in now
        for thread in sorted(_running_threads(now[link.name]) - _running_threads(link))
    ]
    server.execute_statements(stops)
    return bool(stops)


def _running_threads(link: ReplicaStatus) -> set[str]:
    threads = {"IO_THREAD": link.receives != "No", "SQL_THREAD": link.applies}
    return {name for name, runs in threads.items() if runs}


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
    deadline = time.monotonic() + _MONITOR_WAIT_SECONDS_MAX
    while is_monitor_busy(server) and time.monotonic() < deadline:
        while_busy()
        time.sleep(_POLL_SECONDS)


def acknowledges(server: AdminServerConnection) -> bool:
    """Tell whether a replica's receivers use semi-sync now, or would at their next start."""
    values = server.show_global_values("VARIABLES LIKE 'rpl_semi_sync_%_enabled'")
    values |= server.show_global_values("STATUS LIKE 'Rpl_semi_sync_%_status'")
    sides = ("rpl_semi_sync_replica_", "rpl_semi_sync_slave_")
    return any(name.startswith(sides) and value == "ON" for name, value in values.items())


@contextmanager
def pause_semi_sync_io_threads(server: AdminServerConnection, *, but: str | None = None) -> Iterator[None]:
    """Stop the I/O threads of a semi-sync replica while the block runs, except the thread of the channel named `but`.

    The appliers keep running, so the relay logs are kept. A server that is not a semi-sync replica is left unchanged.
    """
    dialect = server.get_sql_dialect()
    links = server.replica_status() if acknowledges(server) else []
    running = [link for link in links if link.receives != "No" and link.name != but]
    for link in running:
        if dialect.is_mariadb and link.has_backlog and not link.applies:
            raise KingbusError(
                f"{server.address} is a semi-sync replica whose applier is stopped, so pausing its "
                "receiver would discard its relay log",
                hint=f"run there first: {dialect.statement_for_channel(dialect.start, link.name)}",
            )
    with ExitStack() as resume:
        for link in running:
            resume.callback(_restart_io_thread, server, link.name)
            stop = dialect.statement_for_channel(dialect.stop_replica_statement, link.name, "IO_THREAD")
            server.ask(stop, seconds=STOP_REPLICA_SECONDS_MAX)
        yield


def _restart_io_thread(server: AdminServerConnection, name: str) -> None:
    """Restart the I/O thread of a paused replication channel, unless the channel has been removed meanwhile."""
    if any(link.name == name for link in server.replica_status()):
        dialect = server.get_sql_dialect()
        server.ask(dialect.statement_for_channel(dialect.start, name, "IO_THREAD"))
