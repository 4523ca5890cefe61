"""Pauses the other I/O threads of a semi-sync replica while one replication channel is started or stopped.

MySQL and MariaDB have a single server-wide flag that says whether incoming events have a semi-sync header. Each I/O
thread sets that flag when it starts, and clears it when it stops. Any other running I/O thread would then misread its
next event, and stop with an error.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from kingbus.base.errors import KingbusError
from kingbus.failover.channel.change import STOP_REPLICA_SECONDS_MAX
from kingbus.mysql.servers.server import AdminServerConnection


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
