"""What the relay knows when it decides about a database server: its own state, the server's, and who asks."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Literal, TypeAlias

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import HistoryDiffers, ReceiverSession, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.columns import ColumnDifference
from kingbus.relay.source.choice.own_transactions import OwnTransactions
from kingbus.relay.source.choice.place.verdict import PlaceVerdict
from kingbus.relay.state.choice import select_gtids_written_by

SourceHealth: TypeAlias = Literal["working", "doubtful", "demoted", "lost"]
"""The health of the relay's current source server.

`doubtful`: the last connection attempt failed, the source has been silent for seconds, or it has become read-only.
`demoted`: the source used to take writes, but is now a replica. `lost`: the source has not answered for a long time.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RelaySourceState:
    """The relay's side of the decision whether to replicate from a server: the source configuration, the current
    source, and the GTIDs that the relay has received.
    """

    config: SourceConfig
    choice: SourceChoice
    source: ReceiverSession | None = None
    """The stored details, such as the source's UUID, of the relay's most recent replication connection, or None if the
    relay has never replicated.
    """
    executed: GtidSet = field(default_factory=GtidSet)
    required_gtids: GtidSet = field(default_factory=GtidSet)
    """The GTIDs that a server must have to become the relay's source: all that the relay has received, except those
    whose loss an operator has accepted.
    """
    harmless_missing_gtids: GtidSet = field(default_factory=GtidSet)
    """The harmless transactions that the examined server will never get. They are not in `required_gtids`."""
    position: MariadbGtidPosition | None = None
    """For MariaDB, the most recently logged GTID of each replication domain in `required_gtids`.
    None means that the highest sequence number of each domain is used.
    """
    accepted_errant_gtids: GtidSet = field(default_factory=GtidSet)
    newly_accepted_gtids: GtidSet = field(default_factory=GtidSet)
    """The part of `accepted_errant_gtids` that the present request names. Only these may be purged ones."""
    left_out_gtids: GtidSet = field(default_factory=GtidSet)
    """The part of `newly_accepted_gtids` that readers are to go on without."""
    own_transactions: OwnTransactions = field(default_factory=OwnTransactions)
    """What the relay has read of the examined server's own transactions."""
    anonymous_part: AnonymousPart = field(default_factory=AnonymousPart)
    """What the relay has listed of the examined server's log from before `gtid_mode=ON`."""
    gtids_before_newest_file: GtidSet = field(default_factory=GtidSet)
    """The GTIDs that a MariaDB source had logged before its newest binlog file, including GTIDs from before the relay
    began to replicate.
    """
    purged: GtidSet = field(default_factory=GtidSet)
    """The GTIDs for which the relay has no binlog events, including transactions that it will never receive because an
    operator has accepted their loss.
    """
    pending_gap: GtidSet = field(default_factory=GtidSet)
    """The accepted gap at the relay's end, until a file follows it."""
    waived_gtids: GtidSet = field(default_factory=GtidSet)
    undeleted_gtid_domain_ids: frozenset[int] = frozenset()
    """The MariaDB replication domain ids that the relay's most recent source has not removed with DELETE_DOMAIN_ID."""
    is_empty: bool = True
    newest_file_name: str = ""
    """The source's name for the relay's newest file, which may show a provider."""
    flavor: str = ""
    """Whether the relay's binlog files come from MySQL or MariaDB. The value is "" until the relay has a file."""
    differing: Mapping[str, HistoryDiffers] = field(default_factory=dict)
    relay_server_id: int = 0
    relay_server_uuid: str = ""
    placed_server: str | None = None
    """Without GTIDs: the server in whose log the relay knows where to go on, or "". None means its last source."""

    def find_recorded_divergence(self, server_uuid: str) -> HistoryDiffers | None:
        """Return the stored record that the server with this UUID has transactions that conflict with the relay's, or
        None if there is no such record.
        """
        return self.differing.get(server_uuid.lower())

    def awaits_checks(self, info: SourceInfo) -> bool:
        """Return whether a failover has recorded this server, and has left its checks to the receiver."""
        is_recorded = self.choice.server_uuid == info.server_uuid.lower()
        return is_recorded and self.choice.is_unchecked and not is_current_source(info, self.source)

    def has_settled_on(self, info: SourceInfo) -> bool:
        """Return whether this is the recorded source, and its columns and anonymous transactions need no decision."""
        return self.choice.server_uuid == info.server_uuid.lower() and not self.awaits_checks(info)

    @property
    def is_at_takeover_gap(self) -> bool:
        """Whether the relay ends with a gap of another server's transactions, at which all present readers stop."""
        old = select_gtids_written_by(self.source.source_uuid if self.source else "", self.pending_gap)
        return not old.contains(self.pending_gap)

    @property
    def is_at_unproven_switch(self) -> bool:
        """Whether the relay has received nothing since a failover with `--accept-unproven`."""
        return self.choice.unproven_at == self.executed.count() > 0

    def with_accepted(self, gtids: GtidSet) -> RelaySourceState:
        """Return the state for a request that also has these transactions in `--accept-errant`."""
        return replace(
            self,
            accepted_errant_gtids=self.accepted_errant_gtids.union(gtids),
            newly_accepted_gtids=self.newly_accepted_gtids.union(gtids),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryComparison:
    """The result of comparing the content of a database server's transactions with the relay's copies under the same
    GTIDs. If no field is set, there was nothing to compare.
    """

    matching_gtid: tuple[bytes, str, int] | None = None
    """The GTID of a transaction that was found equal at the server and the relay."""
    conflicting_gtids: GtidSet = field(default_factory=GtidSet)
    """The GTIDs under which the server has different transactions than the relay."""
    are_conflicting_gtids_empty: bool = False
    """Whether the server has empty transactions under the GTIDs in `conflicting_gtids`, as after skipping them, instead
    of the relay's content.
    """
    errant: GtidSet = field(default_factory=GtidSet)
    """The GTIDs of errant transactions: the relay lacks them, although the server logged them before the last
    transaction that the relay has.
    """
    copy: GtidSet | None = None
    """All of the server's own transactions, if nothing shows that they follow the relay's."""
    is_left_out_no_copy: bool = False
    """Whether the transactions to leave out were read, and cannot have the rows of those that are being given up."""
    table_beyond_relay: str = ""
    """A table in which the transactions to leave out have rows after the copy of the relay's last change."""
    abandoned: str = ""
    """The GTID of a transaction that a source lost and then reused for another transaction, if this server still has
    the old, lost transaction. Otherwise empty.
    """
    refusal: str = ""
    """The error with which the server refused to send a transaction that the relay requested for comparison, or "" if
    there was no error.
    """
    has_met_anonymous: bool = False
    """Whether the reason for `refusal` is an anonymous transaction in the same file."""
    other_columns: Mapping[str, ColumnDifference] = field(default_factory=dict)
    """How the columns differ, for each table that the server has logged otherwise in the relay's last transactions.

    A table is not named if an accepted transaction that is yet to come is DDL on it.
    """
    has_recovery_skipped_gtids: bool = False
    """Whether the server now has the transactions that a point-in-time recovery of this server skipped. If so, the
    server has been restored again since that recovery.
    """
    has_regained_lost_gtids: bool = False
    """Whether the server once lost transactions that the relay had received, and now has all of them again with the
    same content.
    """

    @property
    def has_mismatch_or_refusal(self) -> bool:
        return bool(self.conflicting_gtids or self.errant or self.copy or self.abandoned or self.refusal)


@dataclass(frozen=True, slots=True, kw_only=True)
class CandidateServerReport:
    """The state that the relay has read from a database server that is or could become its source, or the error that
    prevented reading that state.
    """

    address: str
    info: SourceInfo | None = None
    failure: KingbusError | None = None
    """The error that prevented querying the server, or that shows why the relay's configuration cannot work with this
    server. None if the query succeeded.
    """
    replicates_from_relay: bool = False
    """Whether the server replicates from this relay."""
    proof: HistoryComparison | None = None
    place: PlaceVerdict | None = None
    """Without GTIDs: the result of looking for the relay's place in the server's log."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OldSourceReport:
    """The state of the relay's current source server, used when deciding whether switching to another server would
    leave transactions behind.
    """

    address: str
    info: SourceInfo | None = None
    """The identity, settings and GTID sets of the source that is being replaced. None if that server was not queried or
    did not answer.
    """
    is_replica_of_relay: bool = False
    unknown_state_reason: str = ""
    """Why the source that is being replaced may have more transactions than `info` shows, although that server is not
    considered dead. Empty if there is no such doubt.
    """
    has_commits_since_switch_request: bool = False
    """Whether the source that is being replaced has committed a transaction, other than a harmless one, since the
    switch to another source was requested.
    """
    harmless: GtidSet = field(default_factory=GtidSet)
    """Its last transactions that were read there and found harmless, so that the relay need not wait for them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceDecisionContext:
    """The circumstances in which the relay decides whether to replicate from a server: who asked, the health of the
    current source, and the state of the other servers.
    """

    health: SourceHealth = "working"
    is_failover: bool = False
    """Whether an operator has named this server as the target of a failover."""
    has_definitions_compared: bool = False
    """Whether a promotion compares the tables' definitions, which spares the server a scan of its binlog file."""
    is_planned: bool = False
    """Whether the old source still answers at a failover outside a promotion, so that this is no outage."""
    is_requested_by_operator: bool = False
    """Whether an operator's command, rather than a background poll, asked for the decision. Only an operator's command
    can clear the record that a server has diverged from the relay.
    """
    resumes_in_last_file: bool = False
    """Whether replication will resume in the relay's last binlog file. The source then sends the relay's last
    transaction again, and that copy is compared, so no separate comparison is needed.
    """
    has_preferred_group_role: bool = False
    """Whether the server is expected to have the Group Replication role (primary or secondary) from which the relay is
    configured to replicate.
    """
    is_stalled: bool = False
    """Whether the relay has received nothing since a poll showed that this server has transactions which the relay
    lacks.
    """
    gtids_written_while_watched: GtidSet = field(default_factory=GtidSet)
    """The transactions that the server itself has committed since the relay began to poll it. Those of the last few
    seconds are excluded, because they may still be on their way to the relay.
    """
    former: OldSourceReport | None = None
    others: tuple[SourceInfo, ...] = ()
    """The identity, settings and GTID sets of the other servers that could become the relay's source."""
    accepts_unverified_history: bool = False
    accepts_loss: bool = False
    """Whether the request has `--accept-loss`, which advice then repeats."""
    is_switch_by_hand: bool = False
    """Whether this is a failover outside a promotion, which leaves time to read more of the server's log."""
    starts_pulling: bool = False
    """Whether an operator is starting the receiver, so that a relay without GTIDs may look for its place already."""
    has_lost_place: bool = False
    """Without GTIDs: whether a dump has shown that the source's log no longer continues the relay's."""
