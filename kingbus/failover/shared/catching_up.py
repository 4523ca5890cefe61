"""Waits until a replica has applied a set of transactions."""

from collections.abc import Callable
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.shared.loop import PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection

APPLIER_STALL_TIMEOUT_SECONDS: Final = 600.0


def wait_for_replica_to_apply_gtids(
    member: ClusterConnection, server: AdminServerConnection, gtids: GtidSet, report: Callable[[str], None]
) -> None:
    """Wait until the replica has applied `gtids`, for as long as it makes progress.

    Raises KingbusError if the replica's applier fails or stalls.
    """
    loop, applied = PollingLoop(member, APPLIER_STALL_TIMEOUT_SECONDS, report, quiet=5.0), GtidSet()

    def turn() -> str | None:
        nonlocal applied
        now = look(server)
        if error := next((link.apply_error for link in now.links if link.apply_error), None):
            raise KingbusError(f"{server.address} does not replicate: {error}")
        if now.executed != applied:
            applied = now.executed
            loop.grant(APPLIER_STALL_TIMEOUT_SECONDS)
        return f"{server.address} has not caught up yet" if now.missing_gtids(gtids) else None

    loop.run(turn)
