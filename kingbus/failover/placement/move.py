"""Plans which replicas move to which node, and points a replica of the relay at another node. Everything else about its
channel is kept.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kingbus.base.api_types import ReplicaSourcesData
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import format_instance_add_command
from kingbus.failover.channel import change
from kingbus.failover.channel.change import change_channel, read_channel
from kingbus.failover.channel.locks import exclusive
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared import roles, statements
from kingbus.failover.shared.loop import PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import ConcurrentPromotionError
from kingbus.failover.shared.relay import relay_state
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.promotion import OPEN

CONNECT_SECONDS_MAX: Final = 15.0


def plan_moves(attached: Mapping[str, str], listeners: Sequence[str]) -> dict[str, str]:
    """Return the fewest moves after which all replicas use `listeners`, and their counts differ by at most one.

    `attached` and the result map a replica's address to a listener. A node on the replica's own host is preferred.
    """
    if not listeners:
        return {}
    users = {each: [replica for replica in attached if attached[replica] == each] for each in listeners}
    local = {replica: [each for each in users if _host(each) == _host(replica)] for replica in attached}
    share, larger = divmod(len(attached), len(users))
    moving = [replica for replica in attached if attached[replica] not in users]

    def has_room(listener: str) -> bool:
        return len(users[listener]) < share + (larger > 0)

    for listener, own in users.items():
        # The last ones go: never a local replica before another, and first those whose own host has room.
        own.sort(key=lambda replica: (listener not in local[replica], any(map(has_room, local[replica]))))
        kept = share
        if larger and len(own) > share:
            kept, larger = share + 1, larger - 1
        moving += own[kept:]
        del own[kept:]

    moves: dict[str, str] = {}
    for is_local in (True, False):
        for replica in moving:
            free = list(filter(has_room, local[replica] if is_local else users))
            if free and replica not in moves:
                moves[replica] = chosen = min(free, key=lambda each: len(users[each]))
                users[chosen].append(replica)
                larger -= len(users[chosen]) > share
    return moves


def _host(address: str) -> str:
    return Address.parse(address).host.lower()


def move_replica(
    member: ClusterConnection, operator: OperatorAccount, address: str, listener: str, report: Callable[[str], None]
) -> None:
    """Point the replica at `listener`, and back again if it cannot replicate from there. Raises KingbusError.

    A channel with MySQL's connection failover may move on by itself, since the nodes spread such replicas.
    """
    with exclusive(server := operator.create_server_connection(address)):
        facts, status = look(server), member.api.get_binlog_syncer_status()
        roles.check_server_is_not_source(status, facts)
        if (promotion := status.get("promotion")) and promotion["state"] in OPEN:
            raise ConcurrentPromotionError(f"{address} is not moved while {promotion['candidate']} is being promoted")
        sources = member.api.get_binlog_server_nodes()
        relay = relay_state(status, sources["nodes"], to="").own
        link = next((each for each in facts.links if channel_connects_to(each, relay)), None)
        if link is None:
            raise KingbusError(f"{address} is not attached to the relay", hint=format_instance_add_command(address))
        if link.address == listener:
            return
        repoint(server, facts, link, Address.parse(listener), sources)
        try:
            if link.receives != "No":
                loop = PollingLoop(member, CONNECT_SECONDS_MAX, report, quiet=5.0)
                loop.run(lambda: _check_connection(server, link.name))
        except KingbusError as error:
            repoint(server, facts, link, Address.parse(link.address), sources)
            why = f"{address} stays at {link.address}, because it cannot replicate from {listener}: {error}"
            raise KingbusError(why) from error
    report(f"moved {address} from the node at {link.address} to {listener}")


def discards_relay_log(facts: DatabaseServerFacts, link: ReplicaStatus) -> bool:
    """Tell whether a change of the channel's node or login discards what it has not applied."""
    return facts.dialect.is_mariadb or not link.applies


def find_move_obstacle(facts: DatabaseServerFacts, link: ReplicaStatus, purged: GtidSet) -> str:
    """Return why the channel cannot change its node now, or ""."""
    if not link.is_by_gtid:
        return "it replicates by file and position"
    if facts.backup_lock or facts.is_applier_blocked:
        return "a backup or another session holds a lock there"
    if discards_relay_log(facts, link) and link.has_backlog and facts.missing_gtids(purged):
        return "that would discard its relay log, which has transactions that the relay has purged"
    return ""


def repoint(
    server: AdminServerConnection,
    facts: DatabaseServerFacts,
    link: ReplicaStatus,
    node: Address,
    sources: ReplicaSourcesData,
) -> None:
    """Point a channel at `node`, and start the threads that run in `link`. The caller holds the locks."""
    if obstacle := find_move_obstacle(facts, link, GtidSet.parse(sources["purged_gtid_set"])):
        raise KingbusError(f"{server.address} cannot move to another node now: {obstacle}")
    old = change.read_channel_options(server, link.name)
    options = {"HOST": quoted(node.host), "PORT": str(node.port)}
    if float(old.get("HEARTBEAT_PERIOD", 0)):
        options["HEARTBEAT_PERIOD"] = old["HEARTBEAT_PERIOD"]  # A change of host would reset it.
    change_channel(server, link, options, *_renew_source_list(server, link.name, node, sources["group_name"]))


def _renew_source_list(server: AdminServerConnection, name: str, node: Address, group: str) -> list[str]:
    """Build the statements that begin MySQL's list of the nodes anew, if that list lacks `node`."""
    if not server.get_sql_dialect().supports_connection_failover:
        return []
    rows = server.run_first_accepted_statement(
        "SELECT HOST, PORT FROM performance_schema.replication_asynchronous_connection_failover"  # noqa: S608
        f" WHERE channel_name = {quoted(name)} AND managed_name = {quoted(group)}"
    )
    if not rows or any((row["HOST"], int(row["PORT"])) == (node.host, node.port) for row in rows):
        return []
    return [
        statements.remove_source_list_statement(name, group),
        attachment.add_managed_source_statement(name, group, node),
    ]


def _check_connection(server: AdminServerConnection, name: str) -> str | None:
    link = read_channel(server, name)
    if link.receives == "Yes" and link.read_until[0]:
        return None
    if link.receive_error:
        raise KingbusError(str(link.receive_error))
    return f"{server.address} has not connected yet"
