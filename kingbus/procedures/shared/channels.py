"""Tells which of a server's replication channels bring the source's transactions. Pure.

An address does not tell: the source may be behind a proxy, and an intermediate primary passes its
transactions on. A command that overlooked such a channel would add a second one beside it. MariaDB
would then apply each transaction twice, and MySQL would apply it without the first one's delay.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.procedures.shared import statements
from kingbus.servers.facts import Facts
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.state.identity import identity_of
from kingbus.statements.statement import Table


class Origin(Enum):
    """Where a channel gets its transactions from."""

    RELAY = auto()
    SOURCE = auto()
    """The present source, possibly through a proxy."""
    INDIRECT = auto()
    """An intermediate primary or a former source."""
    OTHER = auto()
    """A server with another history, such as a second source."""
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """What identifies the transactions of the relay's source, and the servers that have them.

    `gtids` are those of the relay and its source. The three sets have addresses and identities.
    `source_place` is the `place` of the source, or "" if the source could not be asked.
    """

    gtids: GtidSet
    relay: frozenset[str]
    source: frozenset[str]
    former_sources: frozenset[str]
    source_place: str = ""

    def has_other_writers(self, gtids: GtidSet) -> bool:
        """Tell whether a server that never wrote to this history wrote some of these GTIDs."""
        return not gtids.uuids() <= self.gtids.uuids()


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstream:
    """The server at the other end of a channel, as it described itself.

    `place` is its host name and port, which tell two MariaDB servers with one server id apart.
    """

    facts: Facts
    gtids: GtidSet
    place: str
    tables: frozenset[Table] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Channel:
    """A replication channel, with the evidence about it.

    `seen` are GTIDs from its relay log. `upstreams` are the servers between it and the source, the
    nearest first, as far as they could be asked.
    """

    link: ReplicaStatus
    seen: GtidSet = field(default_factory=GtidSet)
    upstreams: tuple[Upstream, ...] = ()
    origin: Origin = Origin.UNKNOWN

    @property
    def brings_source(self) -> bool:
        return self.origin in {Origin.RELAY, Origin.SOURCE, Origin.INDIRECT}

    @property
    def gtids(self) -> GtidSet:
        """Return the transactions that the channel has brought, or could bring."""
        return self.seen.union(self.upstreams[0].gtids) if self.upstreams else self.seen

    @property
    def label(self) -> str:
        """Name the channel for a message."""
        name = f"channel '{self.link.name}'" if self.link.name else "default channel"
        return f"{name} from {self.link.address}"


def peer_of(link: ReplicaStatus, *, is_mariadb: bool) -> str:
    """Return the identity of the server that a channel has last connected to; "" if unknown."""
    if is_mariadb:
        # A CHANGE MASTER to another address clears the name of the file, but keeps the old id.
        is_current = link.receives == "Yes" or bool(link.read_until[0])
        return identity_of("", link.source_id) if link.source_id and is_current else ""
    return link.source_uuid


def origin_of(channel: Channel, history: History, *, is_mariadb: bool) -> Origin:
    """Decide where a channel leads, by the strongest evidence that there is."""
    link, upstream = channel.link, next(iter(channel.upstreams), None)
    peer = upstream.facts.uuid if upstream else peer_of(link, is_mariadb=is_mariadb)
    gtids = channel.gtids
    # The address counts only without an identity: one listener serves all channels of the relay.
    name = peer or link.address
    if name in history.relay:
        return Origin.RELAY
    if gtids and not gtids.overlaps(history.gtids):
        return Origin.OTHER
    if name in history.source:
        # Two MariaDB shards may have the same server ids, and then also the same GTIDs.
        is_twin = is_mariadb and upstream and history.source_place not in {"", upstream.place}
        return Origin.OTHER if is_twin else Origin.SOURCE
    if name in history.former_sources:
        return Origin.INDIRECT
    if upstream and not upstream.facts.links and history.has_other_writers(upstream.gtids):
        return Origin.OTHER  # a copy of the source that has become a primary of its own
    if gtids:
        return Origin.INDIRECT
    return Origin.OTHER if upstream and history.gtids else Origin.UNKNOWN


def is_only_possible_origin(channels: Sequence[Channel], foreign: GtidSet) -> bool:
    """Tell whether a server's only channel must have brought the source's transactions.

    That is so if the channel has applied something, and the server has no `foreign` transactions
    from any other server. It settles a replica that has restarted since its upstream was lost.
    """
    if len(channels) != 1 or channels[0].origin is not Origin.UNKNOWN:
        return False
    return bool(channels[0].link.executed_until[0]) and not foreign


def main_channel(facts: Facts, channels: Sequence[Channel]) -> Channel | None:
    """Choose the channel that is to bring the source's transactions; None if a new one is needed.

    Raises KingbusError if a channel of unknown origin might bring them beside a new one.
    """
    if ours := [each for each in channels if each.brings_source]:
        return min(ours, key=_rank)
    for unknown in (each for each in channels if each.origin is Origin.UNKNOWN):
        raise KingbusError(
            f"the {unknown.label} of {facts.address} has received no transaction, and that "
            "server cannot be asked, so it may or may not bring the source's transactions",
            hint="let it receive a transaction, and repeat the command. If it is a leftover, "
            f"remove it there first: {_removal(facts, unknown)}",
        )
    return None


def duplicates_of(
    kept: Channel | None, facts: Facts, channels: Sequence[Channel], history: History
) -> list[Channel]:
    """List the channels that only bring what `kept` brings, and so can be removed.

    Raises KingbusError if removing one would change what the server applies.
    """
    if kept is None:
        return []
    duplicates = [each for each in channels if each.brings_source and each is not kept]
    for other in duplicates:
        if (other.link.delay, other.link.filters) != (kept.link.delay, kept.link.filters):
            why = "They differ in delay or filters"
        elif other.origin is Origin.INDIRECT and history.has_other_writers(other.gtids):
            why = "The second also brings other transactions"
        elif facts.dialect.is_mariadb and not (_is_certain(kept) and _is_certain(other)):
            why = "They may also lead to two sources with the same GTIDs"
        else:
            continue
        raise KingbusError(
            f"{facts.address} has two channels for the source's transactions: the {kept.label}, "
            f"and the {other.label}. {why}",
            hint=f"remove the wrong one there, for example with: {_removal(facts, other)}",
        )
    return duplicates


def free_name(facts: Facts, channels: Sequence[Channel]) -> str:
    """Choose the name of a new channel: the default channel if that is free, else `kingbus`."""
    taken = {each.link.name for each in channels}
    if taken and facts.has_one_channel:
        raise KingbusError(
            f"{facts.address} replicates from another source, and cannot have a further channel",
            hint="restart it with master_info_repository=TABLE and relay_log_info_repository=TABLE",
        )
    numbered = (f"kingbus_{number}" for number in range(2, len(taken) + 2))
    return next(name for name in ("", "kingbus", *numbered) if name not in taken)


def _rank(channel: Channel) -> tuple[bool, bool, bool]:
    """Sort the channel that does the work first; of equal ones, that to the relay."""
    link = channel.link
    return link.is_stopped, channel.origin is not Origin.RELAY, link.receives != "Yes"


def _is_certain(channel: Channel) -> bool:
    """Tell whether more than its GTIDs shows where a MariaDB channel leads."""
    is_unused = not channel.link.executed_until[0]
    return channel.origin is Origin.RELAY or bool(channel.upstreams) or is_unused


def _removal(facts: Facts, channel: Channel) -> str:
    return "; ".join(statements.detaching(facts.dialect, [channel.link.name]))
