"""For `kingbus instance seed`, finds the source's tables that are missing or empty on the server to copy from, or on
the finished copy.
"""

from collections.abc import Callable
from contextlib import closing

from kingbus.base.texts import escape_and_truncate
from kingbus.failover.shared import contents
from kingbus.failover.shared.catching_up import wait_for_replica_to_apply_gtids
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount


def describe_missing_tables(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    replica: AdminServerConnection,
    report: Callable[[str], None],
) -> str:
    """Return the names of the source's tables that are missing or empty at a replica, or "" if there are none.

    A replica that seems to lack tables is first given time to catch up. Raises KingbusError.
    """
    address = get_source_address(member.api.get_binlog_syncer_status(channel=channel))
    with closing(account.create_server_connection(address, login_seconds=3.0)) as source:
        if not (suspected := contents.find_possibly_missing_tables(replica, source)):
            return ""
        wait_for_replica_to_apply_gtids(member, replica, look(source).executed, report)
        # Reconnect to the source, because the wait may have exceeded its wait_timeout.
        source.close()
        lacking = contents.find_tables_still_missing(replica, source, suspected)
    return escape_and_truncate(", ".join(map(str, lacking)), 200)
