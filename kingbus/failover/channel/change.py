"""Stops, changes and starts a channel, and restores its threads after a failure. The caller holds the locks."""

from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.channel.monitor import wait_for_idle_monitor
from kingbus.mysql.servers.attachment import change_channel_statements, remove_channels_statements
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection

STOP_REPLICA_SECONDS_MAX: Final = 120.0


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
