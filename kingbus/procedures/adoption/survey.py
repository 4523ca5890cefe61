"""Reads all the state on which moving a server under the relay depends. This module changes nothing
at any server.
"""

import time
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position, make_domain_server_key, parse_gtid
from kingbus.procedures.adoption.semi_sync_replicas import acknowledges
from kingbus.procedures.contents import list_user_tables
from kingbus.procedures.member import Member
from kingbus.procedures.rejoin.sets import split_mariadb_gtids
from kingbus.procedures.shared.channels import Channel, History, Origin, choose_channel_for_source
from kingbus.procedures.shared.observations import RelayState
from kingbus.procedures.shared.relay import Relay
from kingbus.procedures.shared.sets import subtract_known_gtids
from kingbus.procedures.shared.upstreams import (
    LOGIN_TIMEOUT_SECONDS,
    build_source_history,
    classify_replication_channels,
    executed_at,
    place_of,
)
from kingbus.servers.errors import ServerError
from kingbus.servers.facts import Facts
from kingbus.servers.look import look
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.servers.server import Account, Server
from kingbus.statements.statement import Table

RELAY_CATCH_UP_SECONDS_MAX: Final = 5.0
"""How long to wait for the relay to receive transactions that a direct replica of the source
already has.
"""
_POLL_SECONDS: Final = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """The observed state of a server, its replication channels and the relay, read in this order.

    `foreign` are the server's transactions that neither the relay nor its source has. `purged` are
    the transactions that the relay can no longer send. The sets of tables are None if they were not
    needed or could not be read.
    """

    facts: Facts
    relay: RelayState
    history: History
    channels: tuple[Channel, ...] = ()
    foreign: GtidSet = field(default_factory=GtidSet)
    purged: GtidSet = field(default_factory=GtidSet)
    position: Position | None = None
    """On MariaDB, the GTID position from which the server would continue. None if the position is
    known only after the relay log has been applied.
    """
    acknowledges: bool = False
    """Whether the server is a semi-sync replica."""
    is_strict: bool = False
    """MariaDB: whether `gtid_strict_mode` is on."""
    tables: frozenset[Table] | None = None
    source_tables: frozenset[Table] | None = None


class Surveyor:
    """Reads the state of a database server, of its replication channels and of the relay, before
    `kingbus instance add` attaches the server. All methods block and raise KingbusError.
    """

    def __init__(self, member: Member, relay: Relay, account: Account, channel: str) -> None:
        self._member = member
        self._relay = relay
        self._account = account
        self._channel = channel

    def survey(self, server: Server) -> Survey:
        facts, executed = look(server), executed_at(server)
        relay = self._relay.state()
        with closing(self._account.at(relay.source, seconds=LOGIN_TIMEOUT_SECONDS)) as source:
            has_source, known, place = self._read_source_gtids(source, relay)
            history = build_source_history(relay, known, place)
            channels = tuple(classify_replication_channels(server, facts, self._account, history))
            is_indirect = any(each.origin is Origin.INDIRECT for each in channels)
            source_tables = None
            if has_source and is_indirect:
                with suppress(ServerError):
                    source_tables = frozenset(list_user_tables(source))
        kept, position = choose_channel_for_source(facts, channels), None
        had = facts.executed.union(kept.seen) if kept else facts.executed.copy()
        if facts.dialect.is_mariadb:
            position = self.position(server, kept.link if kept else None, known)
            had.update(GtidSet.parse(str(position or "")))
        # The server may have received transactions from the source a moment before the relay, so
        # wait for the relay.
        relay = self._wait_until_relay_has_gtids(facts, had.only(known.uuids()), relay)
        status = self._member.api.get_binlog_server_nodes(channel=self._channel)
        purged = GtidSet.parse(status.get("purged_gtid_set", str(relay.purged)))
        known = known.union(relay.executed.subtract(relay.given_up))
        is_mariadb = facts.dialect.is_mariadb
        foreign = executed.subtract(known)
        if is_mariadb:
            server_id = facts.server_id
            foreign = split_mariadb_gtids(
                executed, known, purged=relay.purged, server_id=server_id
            ).own
        return Survey(
            facts=facts,
            relay=relay,
            history=replace(history, gtids=known),
            channels=channels,
            foreign=foreign,
            purged=purged,
            position=position,
            acknowledges=acknowledges(server),
            is_strict=is_mariadb and bool(server.rows("SELECT @@GLOBAL.gtid_strict_mode")[0][0]),
            tables=frozenset(list_user_tables(server)) if source_tables is not None else None,
            source_tables=source_tables,
        )

    def update_survey_position(self, survey: Survey, position: Position) -> Survey:
        """Return the survey updated to the GTID position at which a MariaDB replica has stopped
        since.
        """
        relay = self._wait_until_relay_has_gtids(
            survey.facts,
            GtidSet.parse(str(position)).only(survey.history.gtids.uuids()),
            self._relay.state(),
        )
        history = replace(survey.history, gtids=survey.history.gtids.union(relay.executed))
        return replace(survey, position=position, relay=relay, history=history)

    def _read_source_gtids(self, source: Server, relay: RelayState) -> tuple[bool, GtidSet, str]:
        """Return whether the source answers, the union of its GTIDs and the relay's, and the
        source's own host name and port.
        """
        known = relay.executed.subtract(relay.given_up)
        try:
            return True, known.union(executed_at(source)), place_of(source)
        except ServerError:
            return False, known, ""

    def _wait_until_relay_has_gtids(
        self, facts: Facts, gtids: GtidSet, relay: RelayState
    ) -> RelayState:
        """Wait up to `RELAY_CATCH_UP_SECONDS_MAX` for the relay to receive `gtids` from its source,
        and return the relay's latest state.
        """
        deadline = time.monotonic() + RELAY_CATCH_UP_SECONDS_MAX
        while subtract_known_gtids(facts, gtids, relay.executed) and time.monotonic() < deadline:
            if relay.status != "running":
                break
            time.sleep(_POLL_SECONDS)
            relay = self._relay.state()
        return relay

    def position(
        self, server: Server, link: ReplicaStatus | None, known: GtidSet
    ) -> Position | None:
        """Find the GTID position from which a MariaDB server must continue; see `Survey.position`.

        `link` is the server's channel for the source's transactions, if it has such a channel.
        """
        applied, with_log = _read_mariadb_gtid_positions(server, known)
        if link is not None and not link.is_by_gtid:
            return self._convert_file_position_to_gtid(link, applied, known)
        return with_log if link is None or link.counts_own_writes else applied

    def _convert_file_position_to_gtid(
        self, link: ReplicaStatus, applied: Position, known: GtidSet
    ) -> Position | None:
        """Ask a channel's upstream server to convert the channel's file position to a GTID
        position.

        `gtid_slave_pos` cannot be used. Whenever a channel without GTIDs connects, MariaDB sets
        that variable to the received position, although the applier may be far behind.
        """
        with (
            suppress(ServerError),
            closing(self._account.at(link.address, seconds=LOGIN_TIMEOUT_SECONDS)) as upstream,
        ):
            query = "SELECT BINLOG_GTID_POS(%s, %s), @@GLOBAL.server_id"
            found, server_id = upstream.rows(query, link.executed_until, seconds=60.0)[0]
            if found is not None and link.source_id in {0, server_id}:
                domains = Position.of(known).last
                others = {d: end for d, end in applied.last.items() if d not in domains}
                return Position({**Position.parse(found).last, **others})
        return None


def _read_mariadb_gtid_positions(server: Server, known: GtidSet) -> tuple[Position, Position]:
    """Read a MariaDB server's position as a replica, and that position advanced by its binary log.

    A former primary or a restored backup has more in its binary log than it has applied. Only the
    `known` transactions of the source's history count, unlike in `gtid_current_pos`.
    """
    applied, state = server.rows("SELECT @@GLOBAL.gtid_slave_pos, @@GLOBAL.gtid_binlog_state")[0]
    logged = [
        text
        for text in state.split(",")
        if (gtid := parse_gtid(text))
        and known.contains_gtid(make_domain_server_key(*gtid[:2]), "", gtid[2])
    ]
    return Position.parse(applied), Position.parse(",".join([applied, *logged]))
