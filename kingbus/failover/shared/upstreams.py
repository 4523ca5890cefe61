"""Queries a database server and the servers from which it replicates, to find out which of its replication channels
deliver the transactions of the relay's source. Nothing is changed on any server.
"""

import re
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.shared.channels import (
    ChannelOrigin,
    ClassifiedReplicationChannel,
    SourceLineage,
    UpstreamServer,
    determine_channel_origin,
    identify_connected_server,
    must_sole_channel_be_from_source,
)
from kingbus.failover.shared.contents import read_user_table_engines
from kingbus.failover.shared.observations import RelayState, is_temporary_kingbus_channel
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import make_domain_server_key
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.servers.server_info import parse_gtid_owned
from kingbus.relay.state.choice import select_gtids_written_by

LOGIN_TIMEOUT_SECONDS: Final = 3.0
_REPLICATION_CHAIN_DEPTH_MAX: Final = 5
"""The maximum number of servers that are queried along a replication chain (replica, its source, that server's source,
and so on) when tracing where a channel's transactions come from.
"""
_RELAY_LOG_EVENTS_READ_MAX: Final = 200
_MARIADB_GTID_PATTERN: Final = re.compile(r"(\d+)-(\d+)-(\d+)")


def executed_at(server: AdminServerConnection) -> GtidSet:
    """Read a server's executed GTIDs, including commits that wait for semi-sync."""
    owned = "" if server.get_sql_dialect().is_mariadb else server.rows("SELECT @@GLOBAL.gtid_owned")[0][0]
    return parse_gtid_owned(owned).union(server.read_executed_gtids())


def read_reported_host_and_port(server: AdminServerConnection) -> str:
    """Read the host name and port that a server reports, which distinguish it from another server with the same server
    id.
    """
    return "{}:{}".format(*server.rows("SELECT @@GLOBAL.hostname, @@GLOBAL.port")[0])


def build_source_lineage(relay: RelayState, gtids: GtidSet, source_place: str = "") -> SourceLineage:
    """Collect the addresses, UUIDs and GTIDs of the relay and its current and former sources, by which a replication
    channel is recognized as delivering the source's transactions. `gtids` are the GTIDs of the source and the relay.
    """
    source = frozenset({relay.source, relay.source_uuid}) - {""}
    return SourceLineage(
        source_gtids=gtids,
        relay=relay.own,
        source_identifiers=source,
        former_source_identifiers=(relay.retired | relay.upstream) - source - {""},
        source_host_and_port=source_place,
    )


def classify_replication_channels(
    server: AdminServerConnection, facts: DatabaseServerFacts, account: OperatorAccount, history: SourceLineage
) -> list[ClassifiedReplicationChannel]:
    """Determine for each of a server's replication channels whether it leads to the relay, the source, an intermediate
    server or an unrelated server. The temporary channels of kingbus are ignored.

    The operator's `account` is used to log in to a channel's upstream server only when necessary.
    """

    def classify_channel_origin(channel: ClassifiedReplicationChannel) -> ClassifiedReplicationChannel:
        origin = determine_channel_origin(channel, history, is_mariadb=facts.dialect.is_mariadb)
        return replace(channel, origin=origin)

    links = [link for link in facts.links if not is_temporary_kingbus_channel(link)]
    found = [
        classify_channel_origin(
            ClassifiedReplicationChannel(replica_status=link, received_gtids=_read_channel_received_gtids(server, link))
        )
        for link in links
    ]
    has_source = any(each.delivers_source_transactions for each in found)
    for number, channel in enumerate(found):
        # A replication channel whose recent GTIDs look unrelated may still come from an intermediate primary that has
        # lately sent only its own transactions. So query its upstream server, unless another channel already delivers
        # the source's transactions.
        is_settled = channel.origin is ChannelOrigin.OTHER and has_source
        is_direct = channel.origin is ChannelOrigin.SOURCE and not facts.dialect.is_mariadb
        if not (is_settled or is_direct or channel.origin is ChannelOrigin.RELAY):
            upstreams = tuple(_walk_upstream_servers(channel.replica_status, account, history))
            found[number] = classify_channel_origin(replace(channel, upstreams=upstreams))
    foreign = facts.executed.subtract(history.source_gtids)
    foreign = foreign.subtract(select_gtids_written_by(facts.uuid, foreign))
    if must_sole_channel_be_from_source(found, foreign, facts.server_id):
        return [replace(found[0], origin=ChannelOrigin.INDIRECT)]
    return found


def _read_channel_received_gtids(server: AdminServerConnection, link: ReplicaStatus) -> GtidSet:
    """Read GTIDs that a replication channel has received.

    MariaDB shows one position for all channels, so on MariaDB the GTIDs are read from the channel's relay log.
    """
    if not server.get_sql_dialect().is_mariadb:
        return link.received or GtidSet()
    seen, file = GtidSet(), link.applied_until[0]
    query = f"SHOW RELAYLOG {quoted(link.name)} EVENTS IN {quoted(file)} LIMIT {_RELAY_LOG_EVENTS_READ_MAX}"
    # Ignore a failure of SHOW RELAYLOG EVENTS, because the replication SQL thread may just have deleted that relay log
    # file.
    with suppress(ServerRefusedError):
        for event in server.ask(query) if file else ():
            if event["Event_type"] in {"Gtid", "Gtid_list"}:
                for gtid in _MARIADB_GTID_PATTERN.findall(str(event["Info"])):
                    domain, writer, number = map(int, gtid)
                    seen.add(make_domain_server_key(domain, writer), "", number, number)
    return seen


def _walk_upstream_servers(
    link: ReplicaStatus, account: OperatorAccount, history: SourceLineage
) -> Iterator[UpstreamServer]:
    """Follow a replication chain upwards from the channel `link` towards the relay's source, and yield each server that
    can be queried.
    """
    for _ in range(_REPLICATION_CHAIN_DEPTH_MAX):
        upstream = _query_upstream_server(link, account, history)
        if upstream is None:
            return
        yield upstream
        feeding = list_channels_from_source(upstream.facts, history)
        if upstream.facts.uuid in history.source_identifiers or not upstream.gtids.overlaps(history.source_gtids):
            return
        is_mariadb = upstream.facts.dialect.is_mariadb
        if len(feeding) != 1 or _leads_to_source_or_relay(feeding[0], history, is_mariadb=is_mariadb):
            return
        (link,) = feeding


def list_channels_from_source(facts: DatabaseServerFacts, history: SourceLineage) -> list[ReplicaStatus]:
    """List the replication channels through which the server in `facts` may receive the source's transactions. These
    are its channels to the source or the relay, or else all channels that have not received only unrelated GTIDs.
    """
    is_mariadb = facts.dialect.is_mariadb
    home = [each for each in facts.links if _leads_to_source_or_relay(each, history, is_mariadb=is_mariadb)]
    return home or [each for each in facts.links if not each.received or each.received.overlaps(history.source_gtids)]


def _leads_to_source_or_relay(link: ReplicaStatus, history: SourceLineage, *, is_mariadb: bool) -> bool:
    name = identify_connected_server(link, is_mariadb=is_mariadb) or link.address
    return name in history.source_identifiers | history.relay


def _query_upstream_server(
    link: ReplicaStatus, account: OperatorAccount, history: SourceLineage
) -> UpstreamServer | None:
    """Query the server from which a channel replicates. Return None if that server cannot be queried."""
    with (
        suppress(KingbusError),
        closing(account.create_server_connection(link.address, seconds=LOGIN_TIMEOUT_SECONDS)) as other,
    ):
        facts = look(other)
        # Check that the server which answered is the one that the replica's channel connects to, because the same
        # address may lead to a different server from this machine.
        if identify_connected_server(link, is_mariadb=facts.dialect.is_mariadb) not in {"", facts.uuid}:
            return None
        gtids = executed_at(other)
        is_between = facts.uuid not in history.source_identifiers and gtids.overlaps(history.source_gtids)
        tables = frozenset(read_user_table_engines(other)) if is_between else frozenset()
        return UpstreamServer(facts=facts, gtids=gtids, host_and_port=read_reported_host_and_port(other), tables=tables)
    return None
