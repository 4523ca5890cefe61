"""Decides which of a server's replication channels deliver the source's transactions. This module does no I/O.

A channel's address is not enough to decide: the source may be behind a proxy, and an intermediate primary passes the
source's transactions on. A command that overlooked such a channel would add a second channel beside it. MariaDB would
then apply each transaction twice, and MySQL would apply it without the first channel's delay.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from kingbus.base.errors import KingbusError
from kingbus.failover.shared.relay_users import is_generated_replica_user
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName


class ChannelOrigin(Enum):
    """The kind of server from which a database server's replication channel gets its transactions: the relay, the
    source, or another server.
    """

    RELAY = auto()
    SOURCE = auto()
    """The replication channel leads to the relay's current source, possibly through a proxy."""
    INDIRECT = auto()
    """The replication channel gets the source's transactions from an intermediate primary or a former source."""
    OTHER = auto()
    """The replication channel leads to a server whose transactions are unrelated to the relay's source, as in
    multi-source replication.
    """
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceLineage:
    """The GTIDs, addresses and server UUIDs by which kingbus recognizes that a replication channel delivers the
    transactions of the relay's source.

    `source_gtids` are the GTIDs of the relay and its source. `relay`, `source_identifiers` and
    `former_source_identifiers` hold the addresses and UUIDs of the relay, the current source and earlier sources.
    `source_host_and_port` is the source's @@hostname and @@port, or "" if unknown.
    """

    source_gtids: GtidSet
    relay: frozenset[str]
    source_identifiers: frozenset[str]
    former_source_identifiers: frozenset[str]
    source_host_and_port: str = ""

    def has_other_writers(self, gtids: GtidSet) -> bool:
        """Tell whether `gtids` has a server UUID or MariaDB server id that neither the relay nor its source knows."""
        return not gtids.uuids() <= self.source_gtids.uuids()


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamServer:
    """The server from which a replication channel replicates, as that server describes itself.

    `host_and_port` is the server's host name and port, which distinguish two MariaDB servers with the same server id.
    """

    facts: DatabaseServerFacts
    gtids: GtidSet
    host_and_port: str
    tables: frozenset[QualifiedTableName] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassifiedReplicationChannel:
    """One replication channel of a database server, with the evidence for deciding whether it delivers the transactions
    of the relay's source.

    `received_gtids` are GTIDs from the channel's relay log. `upstreams` is the chain of servers from which the channel
    replicates, nearest first, as far as they could be queried.
    """

    replica_status: ReplicaStatus
    received_gtids: GtidSet = field(default_factory=GtidSet)
    upstreams: tuple[UpstreamServer, ...] = ()
    origin: ChannelOrigin = ChannelOrigin.UNKNOWN

    @property
    def delivers_source_transactions(self) -> bool:
        return self.origin in {ChannelOrigin.RELAY, ChannelOrigin.SOURCE, ChannelOrigin.INDIRECT}

    @property
    def gtids(self) -> GtidSet:
        """The GTIDs that the channel has received, and those that its upstream server could still send."""
        return self.received_gtids.union(self.upstreams[0].gtids) if self.upstreams else self.received_gtids

    @property
    def label(self) -> str:
        """A description of the replication channel for messages, with its name and source address."""
        name = f"channel '{self.replica_status.name}'" if self.replica_status.name else "default channel"
        return f"{name} from {self.replica_status.address}"


def identify_connected_server(link: ReplicaStatus, *, is_mariadb: bool) -> str:
    """Return the identity of the server to which a channel last connected, or "". MariaDB's is from its server_id."""
    if is_mariadb:
        # Trust Master_Server_Id only if the channel is connected or shows a binlog file name. CHANGE MASTER to another
        # address clears the file name, but keeps the previous server's ID.
        is_current = link.receives == "Yes" or bool(link.read_until[0])
        return derive_server_identity("", link.source_id) if link.source_id and is_current else ""
    return link.source_uuid


def determine_channel_origin(
    channel: ClassifiedReplicationChannel, history: SourceLineage, *, is_mariadb: bool
) -> ChannelOrigin:
    """Decide whether a replication channel gets its transactions from the relay, from the relay's source, from an
    intermediate server, or from an unrelated server. The evidence is the upstream server's UUID or address, and the
    GTIDs received.
    """
    link, upstream = channel.replica_status, next(iter(channel.upstreams), None)
    peer = upstream.facts.uuid if upstream else identify_connected_server(link, is_mariadb=is_mariadb)
    gtids = channel.gtids
    # Identify the upstream server by its UUID if possible. The address is only a fallback, because one kingbus address
    # can relay several different sources.
    name = peer or link.address
    if name in history.relay:
        return ChannelOrigin.RELAY
    if gtids and not gtids.overlaps(history.source_gtids):
        return ChannelOrigin.OTHER
    if name in history.source_identifiers:
        # Compare host names too, because two MariaDB shards may have the same server ids, and then also the same GTIDs.
        is_twin = is_mariadb and upstream and history.source_host_and_port not in {"", upstream.host_and_port}
        return ChannelOrigin.OTHER if is_twin else ChannelOrigin.SOURCE
    if name in history.former_source_identifiers:
        return ChannelOrigin.INDIRECT
    if upstream and not upstream.facts.links and history.has_other_writers(upstream.gtids):
        # The upstream server shares GTIDs with the source, but replicates from nobody and has other transactions too.
        # Treat it as unrelated: it is a copy of the source that has become an independent primary.
        return ChannelOrigin.OTHER
    if gtids:
        return ChannelOrigin.INDIRECT
    return ChannelOrigin.OTHER if upstream and history.source_gtids else ChannelOrigin.UNKNOWN


def must_sole_channel_be_from_source(
    channels: Sequence[ClassifiedReplicationChannel], foreign: GtidSet, server_id: int
) -> bool:
    """Return whether a server's only replication channel, whose origin is otherwise unknown, must have delivered the
    transactions of the relay's source.

    That is so if the channel has applied something, and the server has no GTIDs from unrelated servers (`foreign`).
    This case arises when a replica has restarted after its upstream server went down. A change of address erases what
    a channel has applied, so the user that kingbus generated for this server counts as well.
    """
    if len(channels) != 1 or channels[0].origin is not ChannelOrigin.UNKNOWN:
        return False
    link = channels[0].replica_status
    return (bool(link.executed_until[0]) or is_generated_replica_user(link.user, server_id)) and not foreign


def choose_channel_for_source(
    facts: DatabaseServerFacts, channels: Sequence[ClassifiedReplicationChannel]
) -> ClassifiedReplicationChannel | None:
    """Choose which of a server's replication channels should deliver the source's transactions, or return None if a new
    channel must be created.

    Raises KingbusError if a channel of unknown origin might deliver those transactions too, so that a new channel would
    duplicate them.
    """
    if ours := [each for each in channels if each.delivers_source_transactions]:
        return min(ours, key=_channel_preference_key)
    for unknown in (each for each in channels if each.origin is ChannelOrigin.UNKNOWN):
        raise KingbusError(
            f"the {unknown.label} of {facts.address} has received no transaction, and its upstream server cannot be "
            "queried, so the channel may or may not bring the source's transactions",
            hint="let that replication channel receive a transaction, and try again. If the channel is "
            f"unused, remove it on that server first: {_format_channel_removal_sql(facts, unknown)}",
        )
    return None


def find_duplicate_channels(
    kept: ClassifiedReplicationChannel | None,
    facts: DatabaseServerFacts,
    channels: Sequence[ClassifiedReplicationChannel],
    history: SourceLineage,
) -> list[ClassifiedReplicationChannel]:
    """List the server's replication channels that merely duplicate the channel `kept` by also delivering the source's
    transactions, so that they can be removed.

    Raises KingbusError if removing one could change which transactions the server applies, for example because its
    filters differ.
    """
    if kept is None:
        return []
    duplicates = [each for each in channels if each.delivers_source_transactions and each is not kept]
    for other in duplicates:
        if (other.replica_status.delay, other.replica_status.filters) != (
            kept.replica_status.delay,
            kept.replica_status.filters,
        ):
            why = "They differ in delay or filters"
        elif other.origin is ChannelOrigin.INDIRECT and history.has_other_writers(other.gtids):
            why = "The second also brings other transactions"
        elif facts.dialect.is_mariadb and not (_is_channel_origin_proven(kept) and _is_channel_origin_proven(other)):
            why = "They may also lead to two sources with the same GTIDs"
        else:
            continue
        raise KingbusError(
            f"{facts.address} has two channels for the source's transactions: the {kept.label}, "
            f"and the {other.label}. {why}",
            hint="remove the unwanted replication channel on that server, for example with: "
            f"{_format_channel_removal_sql(facts, other)}",
        )
    return duplicates


def choose_unused_channel_name(facts: DatabaseServerFacts, channels: Sequence[ClassifiedReplicationChannel]) -> str:
    """Name a new channel to the relay: "" if that is unused, and otherwise `kingbus`, `kingbus_2` and so on."""
    taken = {each.replica_status.name for each in channels}
    if taken and facts.has_one_channel:
        raise KingbusError(
            f"{facts.address} replicates from another source, and cannot have a further channel",
            hint="restart it with master_info_repository=TABLE and relay_log_info_repository=TABLE",
        )
    numbered = (f"kingbus_{number}" for number in range(2, len(taken) + 2))
    return next(name for name in ("", "kingbus", *numbered) if name not in taken)


def _channel_preference_key(channel: ClassifiedReplicationChannel) -> tuple[bool, bool, bool]:
    """Return a sort key that puts running channels first, and among them the channel that leads to the relay."""
    link = channel.replica_status
    return link.is_stopped, channel.origin is not ChannelOrigin.RELAY, link.receives != "Yes"


def _is_channel_origin_proven(channel: ClassifiedReplicationChannel) -> bool:
    """Return whether a MariaDB replication channel was classified by more than its GTIDs, which two unrelated MariaDB
    sources can share. That is so if the channel leads to the relay, its upstream server answered, or it has never
    applied anything.
    """
    is_unused = not channel.replica_status.executed_until[0]
    return channel.origin is ChannelOrigin.RELAY or bool(channel.upstreams) or is_unused


def _format_channel_removal_sql(facts: DatabaseServerFacts, channel: ClassifiedReplicationChannel) -> str:
    return "; ".join(attachment.remove_channels_statements(facts.dialect, [channel.replica_status.name]))
