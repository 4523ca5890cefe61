"""The statements that attach a replica to the whole cluster. Pure."""

from collections.abc import Mapping
from typing import Final

from kingbus.api_types import ReplicaSourcesData, SourceNodeData
from kingbus.inputs.addresses import Address
from kingbus.servers.dialect import Dialect, quoted

GROUP_TYPE: Final = "GroupReplication"
"""The only type that MySQL supports."""
WEIGHTS: Final = (60, 80)
"""The weights of nodes that a replica should leave, and of the others: it moves to a larger
weight."""


def best_first(sources: ReplicaSourcesData) -> list[SourceNodeData]:
    """The nodes for a new replica: those that stay up, and of them the followers."""
    return sorted(
        sources["nodes"],
        key=lambda node: (not node["up"] or node.get("leaving", False), node["leader"]),
    )


def next_node(sources: ReplicaSourcesData, address: str) -> Address | None:
    """The live node for a replica that cannot reach the node at `address`.

    Repeated moves try each node in turn. None if there is no other, or `address` is not a node's.
    """
    nodes = {str(Address(host=node["host"], port=node["port"])): node for node in sources["nodes"]}
    if nodes.pop(address, None) is None:
        return None
    live = [each for each, node in nodes.items() if node["up"] and not node.get("leaving")]
    return Address.parse(min(live, key=lambda each: (each < address, each))) if live else None


def moving(dialect: Dialect, channel: str, node: Address) -> tuple[str, str, str]:
    """Stop a channel without a source list, change only its node, and start it. It needs GTIDs."""
    thread = "" if dialect.is_mariadb else "IO_THREAD"  # so that MySQL keeps its relay log
    place = f"TO MASTER_HOST={quoted(node.host)}, MASTER_PORT={node.port}"
    return (
        dialect.on_channel(dialect.stop, channel, thread),
        dialect.on_channel("CHANGE MASTER", channel, place),
        dialect.on_channel(dialect.start, channel, thread),
    )


def attaching(
    sources: ReplicaSourcesData,
    node: Address,
    dialect: Dialect,
    *,
    user: str,
    password: str,
    channel: str | None = None,
    tls: bool | Mapping[str, str] = False,
    net_timeout: int | None = None,
    moves: bool = True,
) -> list[str]:
    """Replicate from this node. If it `moves` and has source lists, it follows the others too.

    Without a `channel` the statements name none, which MySQL refuses if it has several.
    """
    moves &= dialect.has_source_lists
    attach = dialect.attach(node.host, node.port, user, password, tls=tls, moves=moves)
    start, settings = dialect.start, []
    if net_timeout is not None:
        settings = [f"SET {dialect.lasting_scope} {dialect.net_timeout} = {net_timeout}"]
        attach += f", {dialect.source_word}_HEARTBEAT_PERIOD={round(net_timeout / 3, 1)}"
    if dialect.is_mariadb and sources.get("primary_ids"):
        settings.append(_demotion(sources["primary_ids"]))
    if channel is not None:
        attach, start = (dialect.for_channel(each, channel) for each in (attach, start))
    if not moves:
        return [*settings, attach, start]
    return [*settings, attach, listing(channel or "", sources["group_name"], node), start]


def listing(
    channel: str, group_name: str, node: Address, *, weights: tuple[int, int] = WEIGHTS
) -> str:
    """Write the statement with which a channel learns all nodes of the relay from this one."""
    return (
        "SELECT asynchronous_connection_failover_add_managed("
        f"{quoted(channel)}, '{GROUP_TYPE}', {quoted(group_name)}, "
        f"{quoted(node.host)}, {node.port}, '', {weights[0]}, {weights[1]})"
    )


def _demotion(primary_ids: list[int]) -> str:
    """The statement that adds what a former MariaDB primary wrote to its gtid_slave_pos.

    Otherwise it would ask for its own transactions, skip them, and hide those that the relay never
    received. It does nothing on any other server: an ordinary replica would lose its position over
    a local write, and the variable cannot be set while another connection replicates. That is why
    MASTER_DEMOTE_TO_SLAVE, which 10.10 added, is not used.
    """
    ids = ", ".join(str(int(each)) for each in primary_ids)
    return (
        f"EXECUTE IMMEDIATE IF(@@GLOBAL.server_id IN ({ids}) AND "
        "@@GLOBAL.gtid_current_pos <> @@GLOBAL.gtid_slave_pos, "
        "'SET GLOBAL gtid_slave_pos = @@GLOBAL.gtid_current_pos', 'DO 0')"
    )
