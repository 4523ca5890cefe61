"""Collects the facts that `kingbus instance add` needs about a MySQL server, its replication channels, the source and
kingbus itself. This module changes nothing on any server.
"""

import time
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.failover.channel.change import acknowledges
from kingbus.failover.rejoin.sets import split_mariadb_unreplicated_gtids
from kingbus.failover.shared.channels import (
    ChannelOrigin,
    ClassifiedReplicationChannel,
    SourceLineage,
    choose_channel_for_source,
)
from kingbus.failover.shared.contents import read_user_table_engines
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import RelayState
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.failover.shared.upstreams import (
    LOGIN_TIMEOUT_SECONDS,
    build_source_lineage,
    classify_replication_channels,
    executed_at,
    read_reported_host_and_port,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key, parse_gtid
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.statements.statement import QualifiedTableName

RELAY_CATCH_UP_SECONDS_MAX: Final = 5.0
"""How long `kingbus instance add` waits for kingbus to receive transactions that the new replica has already received
directly from the source.
"""
_POLL_SECONDS: Final = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class AttachInspection:
    """The facts that `kingbus instance add` has collected about a MySQL server, its replication channels and kingbus,
    read in that order.

    `foreign` holds the server's GTIDs that neither kingbus nor its source has. `relay_purged_gtids` holds the GTIDs
    that kingbus can no longer send. `tables` and `source_tables` are None if they were not needed or could not be read.
    """

    server_state: DatabaseServerFacts
    relay_state: RelayState
    source_history: SourceLineage
    replication_channels: tuple[ClassifiedReplicationChannel, ...] = ()
    foreign: GtidSet = field(default_factory=GtidSet)
    relay_purged_gtids: GtidSet = field(default_factory=GtidSet)
    resume_gtid_position: MariadbGtidPosition | None = None
    """The GTID position from which a MariaDB server would resume replication. None on MySQL, and if the position is
    known only after the server has applied its relay log.
    """
    acknowledges: bool = False
    """Whether the server is a semi-sync replica."""
    has_gtid_strict_mode: bool = False
    """Whether the server is MariaDB with `gtid_strict_mode` enabled."""
    tables: frozenset[QualifiedTableName] | None = None
    source_tables: frozenset[QualifiedTableName] | None = None


@dataclass(eq=False, repr=False)
class AttachInspector:
    """Reads the state of a database server, of its replication channels and of the relay, before `kingbus instance add`
    attaches the server. All methods block and raise KingbusError.
    """

    member: ClusterConnection
    relay: PromotionRelayClient
    account: OperatorAccount
    channel: str

    def inspect_server(self, server: AdminServerConnection) -> AttachInspection:
        facts, executed = look(server), executed_at(server)
        relay = self.relay.state()
        with closing(self.account.create_server_connection(relay.source, seconds=LOGIN_TIMEOUT_SECONDS)) as source:
            has_source, known, place = self._read_source_gtids(source, relay)
            history = build_source_lineage(relay, known, place)
            channels = tuple(classify_replication_channels(server, facts, self.account, history))
            is_indirect = any(each.origin is ChannelOrigin.INDIRECT for each in channels)
            source_tables = None
            if has_source and is_indirect:
                with suppress(ServerError):
                    source_tables = frozenset(read_user_table_engines(source))
        kept, position = choose_channel_for_source(facts, channels), None
        had = facts.executed.union(kept.received_gtids) if kept else facts.executed.copy()
        if facts.dialect.is_mariadb:
            position = self.find_resume_position(server, kept.replica_status if kept else None, known)
            had.update(GtidSet.parse(str(position or "")))
        # Wait briefly for kingbus to catch up, because a server that replicates directly from the source may have
        # received the newest transactions first.
        relay = self._wait_until_relay_has_gtids(facts, had.filter_by_uuids(known.uuids()), relay)
        status = self.member.api.get_binlog_server_nodes(channel=self.channel)
        purged = GtidSet.parse(status["purged_gtid_set"])
        known = known.union(relay.executed.subtract(relay.accepted_lost_gtids))
        is_mariadb = facts.dialect.is_mariadb
        foreign = executed.subtract(known).subtract(relay.harmless_gtids)
        if is_mariadb:
            server_id = facts.server_id
            foreign = split_mariadb_unreplicated_gtids(
                executed, known.union(relay.harmless_gtids), purged=relay.purged, server_id=server_id
            ).unreplicated_gtids
        return AttachInspection(
            server_state=facts,
            relay_state=relay,
            source_history=replace(history, source_gtids=known),
            replication_channels=channels,
            foreign=foreign,
            relay_purged_gtids=purged,
            resume_gtid_position=position,
            acknowledges=acknowledges(server),
            has_gtid_strict_mode=is_mariadb and bool(server.rows("SELECT @@GLOBAL.gtid_strict_mode")[0][0]),
            tables=frozenset(read_user_table_engines(server)) if source_tables is not None else None,
            source_tables=source_tables,
        )

    def refresh_inspection_at_position(
        self, survey: AttachInspection, position: MariadbGtidPosition
    ) -> AttachInspection:
        """Return a copy of the inspection result `survey` with the exact GTID `position` at which a MariaDB replica was
        stopped, and with kingbus's current state. Waits briefly for kingbus to reach that position.
        """
        relay = self._wait_until_relay_has_gtids(
            survey.server_state,
            GtidSet.parse(str(position)).filter_by_uuids(survey.source_history.source_gtids.uuids()),
            self.relay.state(),
        )
        history = replace(survey.source_history, source_gtids=survey.source_history.source_gtids.union(relay.executed))
        return replace(survey, resume_gtid_position=position, relay_state=relay, source_history=history)

    def _read_source_gtids(self, source: AdminServerConnection, relay: RelayState) -> tuple[bool, GtidSet, str]:
        """Return whether the source server is reachable, the GTIDs that the source or kingbus has, and the host and
        port that the source reports for itself ("" if it is unreachable).
        """
        known = relay.executed.subtract(relay.accepted_lost_gtids)
        try:
            return True, known.union(executed_at(source)), read_reported_host_and_port(source)
        except ServerError:
            return False, known, ""

    def _wait_until_relay_has_gtids(self, facts: DatabaseServerFacts, gtids: GtidSet, relay: RelayState) -> RelayState:
        """Wait up to `RELAY_CATCH_UP_SECONDS_MAX` for the relay to receive `gtids` from its source, and return the
        relay's latest state.
        """
        deadline = time.monotonic() + RELAY_CATCH_UP_SECONDS_MAX
        while facts.missing_gtids(gtids, had=relay.executed) and time.monotonic() < deadline:
            if relay.status != "running":
                break
            time.sleep(_POLL_SECONDS)
            relay = self.relay.state()
        return relay

    def find_resume_position(
        self, server: AdminServerConnection, link: ReplicaStatus | None, known: GtidSet
    ) -> MariadbGtidPosition | None:
        """Return the GTID position from which a MariaDB server must resume replication at kingbus, or None if the
        server must first apply its relay log.

        `link` is the replication channel through which the server now gets the source's transactions, if any. `known`
        holds the source's GTIDs.
        """
        applied, with_log = _read_mariadb_gtid_positions(server, known)
        if link is not None and not link.is_by_gtid:
            return self._convert_file_position_to_gtid(link, applied, known)
        return with_log if link is None or link.counts_own_writes else applied

    def _convert_file_position_to_gtid(
        self, link: ReplicaStatus, applied: MariadbGtidPosition, known: GtidSet
    ) -> MariadbGtidPosition | None:
        """Convert a MariaDB replica's executed binlog file and position to a GTID position, by calling BINLOG_GTID_POS
        on the server from which it replicates. Return None if that fails.

        `gtid_slave_pos` is unreliable here. When a channel without GTIDs connects, MariaDB sets that variable to the
        received position, although the SQL thread may be far behind.
        """
        with (
            suppress(ServerError),
            closing(self.account.create_server_connection(link.address, seconds=LOGIN_TIMEOUT_SECONDS)) as upstream,
        ):
            query = "SELECT BINLOG_GTID_POS(%s, %s), @@GLOBAL.server_id"
            found, server_id = upstream.rows(query, link.executed_until, seconds=60.0)[0]
            if found is not None and link.source_id in {0, server_id}:
                domains = MariadbGtidPosition.from_gtid_set(known).last
                others = {d: end for d, end in applied.last.items() if d not in domains}
                return MariadbGtidPosition({**MariadbGtidPosition.parse(found).last, **others})
        return None


def _read_mariadb_gtid_positions(
    server: AdminServerConnection, known: GtidSet
) -> tuple[MariadbGtidPosition, MariadbGtidPosition]:
    """Return two GTID positions of a MariaDB server: its `gtid_slave_pos`, and that position advanced by the GTIDs in
    its own binlog.

    The two differ on a former primary or a restored backup. Unlike `gtid_current_pos`, the second position counts only
    binlog GTIDs that are in `known`, the source's history.
    """
    applied, state = server.rows("SELECT @@GLOBAL.gtid_slave_pos, @@GLOBAL.gtid_binlog_state")[0]
    logged = [
        text
        for text in state.split(",")
        if (gtid := parse_gtid(text)) and known.contains_gtid(make_domain_server_key(*gtid[:2]), "", gtid[2])
    ]
    return MariadbGtidPosition.parse(applied), MariadbGtidPosition.parse(",".join([applied, *logged]))
