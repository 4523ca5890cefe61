"""Provides the values of SHOW STATUS, from one table that maps each name to a function that reads its value."""

from collections.abc import Callable, Mapping
from typing import Final

from kingbus.base import metrics
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.sql.session import ClientConnections

SEMI_SYNC_ACK_VARIABLE_PREFIX: Final = "kingbus_semi_sync_acknowledged_"


def _count_binlog_dumps(connections: ClientConnections) -> int:
    return sum(each.command.startswith("Binlog Dump") for each in connections.processes())


def _semi_sync_status_variable_getters() -> dict[str, Callable[[ClientConnections], CellValue]]:
    """Build the table of semi-sync status variables, in both of MySQL's spellings. The relay never waits for a replica,
    so the counters of waiting sessions are 0.
    """
    rows: dict[str, Callable[[ClientConnections], CellValue]] = {}
    for source, replica in (("source", "replica"), ("master", "slave")):
        rows |= {
            f"Rpl_semi_sync_{source}_clients": lambda connections: connections.semi_sync_clients(),
            f"Rpl_semi_sync_{source}_net_waits": lambda _: int(metrics.value("kingbus_dump_semi_sync_acks_total")),
            f"Rpl_semi_sync_{source}_no_tx": lambda _: 0,
            f"Rpl_semi_sync_{source}_status": lambda connections: "ON" if connections.semi_sync_clients() else "OFF",
            f"Rpl_semi_sync_{source}_wait_sessions": lambda _: 0,
            f"Rpl_semi_sync_{replica}_status": lambda connections: (
                "ON" if metrics.semi_sync_is_active(connections.channel_name) else "OFF"
            ),
        }
    return rows


STATUS_VARIABLE_GETTERS: Final[Mapping[str, Callable[[ClientConnections], CellValue]]] = {
    # These status variables describe this relay node, not the source.
    "Binlog_dump_threads": _count_binlog_dumps,
    "Threads_connected": lambda connections: len(connections.processes()),
    "Threads_running": lambda connections: _count_binlog_dumps(connections) + 1,
    "Uptime": lambda connections: connections.uptime_seconds(),
    **_semi_sync_status_variable_getters(),
}


def compute_status_variables(
    connections: ClientConnections, *, tls: tuple[str, str] = ("", "")
) -> dict[str, CellValue]:
    """Return the variables of SHOW STATUS, sorted by name. `tls` is the connection's TLS version and cipher.

    One extra variable per semi-sync replica is appended, with the binlog file and position that the replica
    acknowledged last.
    """
    values = {name: read(connections) for name, read in STATUS_VARIABLE_GETTERS.items()}
    values["Ssl_version"], values["Ssl_cipher"] = tls
    values = dict(sorted(values.items()))
    for replica, (file, position) in sorted(connections.acknowledged().items()):
        name = f"{SEMI_SYNC_ACK_VARIABLE_PREFIX}{replica.replace(' ', '_')}"
        values[name] = f"{file}:{position}" if file else ""
    return values
