"""Builds the SQL statements that make a replica replicate from a kingbus node, and fail over to the cluster's other
nodes. This module does no I/O.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kingbus.base.api_types import ReplicaSourcesData, SourceNodeData
from kingbus.base.inputs.addresses import Address
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.replica_status import ReplicaStatus

MANAGED_SOURCE_GROUP_TYPE: Final = "GroupReplication"
"""The only type of managed source group that MySQL's asynchronous connection failover supports."""
ASYNC_FAILOVER_LOW_HIGH_WEIGHTS: Final = (60, 80)
"""The two weights for MySQL's asynchronous connection failover: first for relay nodes that replicas should move away
from, then for all other nodes. A replica switches to a node with a higher weight.
"""
NET_TIMEOUT_SECONDS: Final = 3
"""How long a guarded replica waits for a silent node. It asks for a heartbeat every second."""
KEPT_NET_TIMEOUT_SECONDS_MAX: Final = 10
"""The longest `replica_net_timeout` that a guard leaves as the operator has set it."""


def rank_nodes_as_replica_source(
    sources: ReplicaSourcesData, load: Mapping[str, int] | None = None
) -> list[SourceNodeData]:
    """Sort the nodes for a new replica: those that are up and stay, then the least used, then followers.

    `load` counts the replicas by their node's name.
    """

    def rank(node: SourceNodeData) -> tuple[bool, int, bool]:
        return not node["up"] or node.get("leaving", False), load.get(node["name"], 0) if load else 0, node["leader"]

    return sorted(sources["nodes"], key=rank)


def choose_next_relay_node(
    sources: ReplicaSourcesData,
    address: str,
    *,
    gone: Collection[str] = (),
    load: Mapping[str, int] | None = None,
) -> Address | None:
    """Choose another running node for a replica of the node at `address`. `gone` has leaving and removed listeners.

    Among the least used nodes, the next in address order is chosen. So without `load`, repeated calls cycle through all
    nodes. Return None if there is no other node, or if `address` never was a node.
    """
    nodes = {str(Address(host=node["host"], port=node["port"])): node for node in sources["nodes"]}
    if nodes.pop(address, None) is None and address not in gone:
        return None
    ranked = sorted(
        (load.get(node["name"], 0) if load else 0, each < address, each)
        for each, node in nodes.items()
        if node["up"] and not node.get("leaving") and each not in gone
    )
    return Address.parse(ranked[0][2]) if ranked else None


def change_node_statements(dialect: ReplicationSqlDialect, channel: str, node: Address) -> tuple[str, str, str]:
    """Build the statements that point a running channel at `node`, for replicas that cannot switch by themselves."""
    link = ReplicaStatus(name=channel, receives="Yes", applies=True)
    return change_channel_statements(dialect, link, {"HOST": quoted(node.host), "PORT": str(node.port)})


def change_channel_statements(
    dialect: ReplicationSqlDialect, link: ReplicaStatus, options: Mapping[str, str]
) -> tuple[str, str, str]:
    """Build the statements that stop a GTID channel, change its connection, and start the threads that ran."""
    # On MySQL, stop only the I/O thread, so that the replica keeps its relay log.
    stopped = "" if dialect.is_mariadb else "IO_THREAD"
    stop = dialect.statement_for_channel(dialect.stop_replica_statement, link.name, stopped)
    threads = ["IO_THREAD"] if link.receives != "No" else []
    if dialect.is_mariadb and link.applies:
        threads = [""] if threads else ["SQL_THREAD"]
    start = dialect.statement_for_channel(dialect.start, link.name, *threads) if threads else "DO 0"
    return stop, change_source_statement(dialect, link.name, options), start


def change_source_statement(dialect: ReplicationSqlDialect, name: str, options: Mapping[str, str]) -> str:
    """Build the CHANGE REPLICATION SOURCE or CHANGE MASTER statement that sets `options` on the channel `name`."""
    return dialect.for_channel(dialect.change_source(options), name)


def remove_channels_statements(dialect: ReplicationSqlDialect, names: Iterable[str]) -> list[str]:
    return [
        statement
        for name in names
        for statement in (
            dialect.statement_for_channel(dialect.stop_replica_statement, name),
            dialect.statement_for_channel(dialect.reset_replica_statement, name, "ALL"),
        )
    ]


def attach_replica_statements(
    sources: ReplicaSourcesData,
    node: Address,
    dialect: ReplicationSqlDialect,
    *,
    user: str,
    password: str,
    channel: str | None = None,
    tls: bool | Mapping[str, str] = False,
    net_timeout: int | None = None,
    moves: bool = True,
) -> list[str]:
    """Build the SQL statements that make a MySQL or MariaDB server replicate from the kingbus node `node`.

    With `moves`, a server that supports MySQL's asynchronous connection failover is also set up to fail over to the
    other nodes. Without `channel`, the statements have no FOR CHANNEL clause, which MySQL rejects if the server has
    several channels.
    """
    moves &= dialect.supports_connection_failover
    attach = dialect.attach(node.host, node.port, user, password, tls=tls, moves=moves)
    start, settings = dialect.start, []
    if net_timeout is not None:
        settings = [f"SET {dialect.most_persistent_set_scope} {dialect.net_timeout_variable} = {net_timeout}"]
        attach += f", {dialect.source_option_prefix}_HEARTBEAT_PERIOD={round(net_timeout / 3, 1)}"
    if dialect.is_mariadb and sources.get("primary_ids"):
        settings.append(_former_primary_gtid_slave_pos_sql(sources["primary_ids"]))
    if channel is not None:
        attach, start = (dialect.for_channel(each, channel) for each in (attach, start))
    if not moves:
        return [*settings, attach, start]
    return [*settings, attach, add_managed_source_statement(channel or "", sources["group_name"], node), start]


def add_managed_source_statement(
    channel: str, group_name: str, node: Address, *, weights: tuple[int, int] = ASYNC_FAILOVER_LOW_HIGH_WEIGHTS
) -> str:
    """Build the call with which a MySQL replica discovers all nodes through `node`, and fails over between them."""
    return (
        f"SELECT asynchronous_connection_failover_add_managed({quoted(channel)}, '{MANAGED_SOURCE_GROUP_TYPE}', "
        f"{quoted(group_name)}, {quoted(node.host)}, {node.port}, '', {weights[0]}, {weights[1]})"
    )


def _former_primary_gtid_slave_pos_sql(primary_ids: list[int]) -> str:
    """Build the statement that sets `gtid_slave_pos` to `gtid_current_pos` on a former MariaDB primary, recognized by a
    server id in `primary_ids`.

    Without it, the server would request and skip its own transactions, which would hide transactions that never reached
    kingbus. The statement does nothing on other servers: a local write would corrupt an ordinary replica's position,
    and the variable cannot be set while another channel runs. For the same reasons, MariaDB 10.10's
    MASTER_DEMOTE_TO_SLAVE is not used.
    """
    ids = ", ".join(str(int(each)) for each in primary_ids)
    return (
        f"EXECUTE IMMEDIATE IF(@@GLOBAL.server_id IN ({ids}) AND @@GLOBAL.gtid_current_pos <> @@GLOBAL.gtid_slave_pos, "
        "'SET GLOBAL gtid_slave_pos = @@GLOBAL.gtid_current_pos', 'DO 0')"
    )
