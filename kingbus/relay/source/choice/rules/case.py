"""The server that the rules examine, with what they conclude from its report, and the answer of a rule."""

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import NamedTuple

from kingbus.base.pb.command_pb2 import HistoryDiffers, SourceChoice
from kingbus.base.problems import Effect
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.group import list_stored_group_members
from kingbus.mysql.servers.identity import GALERA_IDENTITY_INFIX
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo
from kingbus.relay.source.choice.columns import ColumnDifference
from kingbus.relay.source.choice.differences import (
    find_missing_gtids,
    find_purged_own_gtids,
    find_recorded_harmless_gtids,
)
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.server_sets import filter_gtids_originating_on_server
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.session_plan import is_start_from_now_configured, start_set
from kingbus.relay.state.choice import (
    REASON_ADDRESS_REASSIGNED,
    REASON_EQUIVALENT_PEER,
    REASON_FAILOVER,
    REASON_NAMED_BY_OPERATOR,
    REASON_SERVER_PROMOTED,
    count_gtids_of_other_servers,
)
from kingbus.relay.state.hosting import judge_hosting
from kingbus.relay.state.promotion import get_unfinished_promotion


class SourceRuleExplanation(NamedTuple):
    """The explanation and advice that a rule returns when it decides whether the relay may replicate from a server."""

    text: str = ""
    advice: str = ""
    differs: HistoryDiffers | None = None
    cause: str = ""
    effect: Effect | None = None
    errant: GtidSet | None = None
    compares_without: GtidSet | None = None


def looks_like_primary(info: SourceInfo, *, is_attached: bool) -> bool:
    """Return whether a server looks like a primary: it is writable and does not replicate."""
    return not (info.read_only or is_attached or info.replication == "running")


def is_source_awaiting_promotion(choice: SourceChoice) -> bool:
    """Return whether the current source is a replica that an operator named in `kingbus source failover`, and that has
    not been made writable yet.
    """
    return choice.is_replica and choice.reason == REASON_FAILOVER


def wants_replica_as_source(known: RelaySourceState) -> bool:
    """Return whether the relay is meant to replicate from a replica rather than from the primary, so that another
    replica could serve as the source too.

    This is assumed until some server has answered. It is never so with semi-sync, which needs the primary.
    """
    choice = known.choice
    if known.config.semi_sync or choice.reason == REASON_FAILOVER:
        return False
    return choice.is_replica or not choice.server_uuid


class CandidateSourceServer:
    """A database server that is being considered as the relay's source, with cached properties, such as its missing
    GTIDs, that the acceptance rules test.
    """

    def __init__(
        self, known: RelaySourceState, report: CandidateServerReport, info: SourceInfo, context: SourceDecisionContext
    ) -> None:
        self.known, self.report, self.info, self.context = known, report, info, context
        self.choice, self.address = known.choice, report.address
        self.uuid, self.sets = info.server_uuid.lower(), create_server_gtid_comparer(info)
        self.proof = report.proof or HistoryComparison()
        self.by_position = known.config.mode == FILE_POSITION_MODE
        self.has_sets = not (self.by_position or known.is_empty)
        self.is_at_address = report.address == self.choice.address
        self.is_chosen = self.is_at_address and self.choice.server_uuid in {"", self.uuid}
        self.is_named = context.is_failover or (
            self.is_chosen and self.choice.is_new and self.choice.reason in {REASON_NAMED_BY_OPERATOR, REASON_FAILOVER}
        )
        self.needs_claim = not (self.is_chosen or context.is_failover)
        """Whether the server is neither the current source nor an operator's failover target. Such a server may become
        the source only if `automatic_takeover_reason` gives a reason, such as a detected promotion.
        """
        self.retired = next((old for old in self.choice.retired if old.server_uuid == self.uuid), None)

    @cached_property
    def required_gtids(self) -> GtidSet:
        """The GTIDs that the server must have executed before the relay may replicate from it. The set is empty if the
        relay replicates by file position.
        """
        if self.by_position:
            return GtidSet()
        return start_set(self.known.config, self.info) if self.known.is_empty else self.known.required_gtids

    @cached_property
    def missing_gtids(self) -> GtidSet:
        return find_missing_gtids(replace(self.known, required_gtids=self.required_gtids), self.info)

    @cached_property
    def has_passed_missing_gtids(self) -> bool:
        """Whether the server already has the relay's latest transactions and lacks only earlier ones, which replication
        will therefore never deliver.
        """
        return self.sets.has_passed_missing_gtids(
            self.missing_gtids, self.required_gtids, self.known.source, self.known.position
        )

    @cached_property
    def lost(self) -> GtidSet:
        if not self.has_sets:
            return GtidSet()
        return self.sets.find_irrecoverable_gtids(self.required_gtids, self.known.source, self.known.position)

    @cached_property
    def own_unrelayed_gtids(self) -> GtidSet:
        """The transactions that originated on the examined server and that the relay has not received, except harmless
        ones, and errant ones that an operator has accepted.
        """
        if not self.has_sets:
            return GtidSet()
        had = self.known.executed.union(self.known.gtids_before_newest_file)
        harmless = self.known.accepted_errant_gtids.union(self.known.own_transactions.harmless)
        harmless.update(find_recorded_harmless_gtids(self.known, self.info))
        return self.sets.find_local_writes_missing_at_relay(had).subtract(harmless)

    @cached_property
    def purged_missing_gtids(self) -> GtidSet:
        """The transactions that the server has purged, and that the relay lacks."""
        if self.by_position:
            return GtidSet()
        had = self.known.executed if self.has_sets else self.required_gtids
        before = self.known.gtids_before_newest_file
        if self.known.is_empty and is_start_from_now_configured(self.known.config):
            before = self.info.gtid_executed
        return self.sets.find_purged_missing_gtids(had, before, self.required_gtids)

    @cached_property
    def has_purged_only_own_gtids(self) -> bool:
        """Whether the server is a new source, and wrote everything itself that it has purged and the relay lacks."""
        missing = self.purged_missing_gtids
        return bool(missing) and find_purged_own_gtids(self.known, self.info).contains(missing)

    @cached_property
    def was_replica_after_purged_files(self) -> bool:
        """Whether the server's binary log still has a transaction that it replicated, and the relay has.

        Everything purged is older than that transaction, so the server wrote none of it as the relay's next primary.
        """
        kept = self.required_gtids.intersect(self.info.gtid_executed).subtract(self.info.gtid_purged)
        return bool(kept.subtract(filter_gtids_originating_on_server(self.info, kept)))

    @cached_property
    def may_be_in_use(self) -> bool:
        """Whether applications may write there: it is at the source's address, or is named and has taken over."""
        return self.is_at_address or (self.is_named and self.appears_promoted)

    @cached_property
    def is_site_managed(self) -> bool:
        """Whether a provider decides which server is the primary, so that no promotion is advised."""
        known = self.known
        return judge_hosting(
            known.config,
            known.choice,
            address=self.address,
            version=self.info.version,
            file_name=known.newest_file_name,
        ).is_managed

    @property
    def is_managed(self) -> bool:
        """Whether a provider runs this server. One that replicates from the relay is the operator's own."""
        return self.is_site_managed and not self.report.replicates_from_relay

    @property
    def may_be_rebuilt(self) -> bool:
        return not (self.may_be_in_use or self.is_managed)

    @cached_property
    def appears_promoted(self) -> bool:
        if not looks_like_primary(self.info, is_attached=self.report.replicates_from_relay):
            return False
        return (
            self.info.replication in {"none", "unseen"} or bool(self.own_unrelayed_gtids) or self.is_upstream_of_source
        )

    @cached_property
    def is_group_or_galera_member(self) -> bool:
        """Whether the server belongs to a replication group or Galera cluster, which delivers the other members' writes
        to it.
        """
        return self.info.is_galera or (self.info.group is not None and bool(self.info.group.role))

    @cached_property
    def shares_gtids_with_source(self) -> bool:
        """Whether the examined server logs the same transactions under the same GTIDs as the relay's current source,
        because it is in the same replication group or Galera cluster, or is the same server at another address.
        """
        if self.uuid == self.choice.server_uuid:
            return True
        if self.info.is_galera:
            return GALERA_IDENTITY_INFIX in self.choice.server_uuid or not self.choice.server_uuid
        members = list_stored_group_members(self.known.config, self.known.source)
        seen = self.info.group.members if self.info.group is not None else ()
        return self.address in members or bool({*members, self.choice.address} & set(seen))

    @cached_property
    def is_equivalent_to_source(self) -> bool:
        """Whether the relay could switch to this server without any promotion: the server is in the current source's
        replication group or is the same server, or the relay is meant to read from a replica and this is another one.
        """
        if self.shares_gtids_with_source:
            return True
        is_fed = self.info.replication != "stopped" and not self.report.replicates_from_relay
        return wants_replica_as_source(self.known) and is_fed and not self.info.unlogged

    @cached_property
    def automatic_takeover_reason(self) -> str:
        """The reason why the relay may switch to this server without an operator, or "" if it may not. The server is
        either equivalent to the source, or now answers at the source's address, or has been promoted.
        """
        health, is_working = self.context.health, self.context.health == "working"
        if self.is_at_address:
            # A different server now answers at the source's address, so applications write there too. Switch to it if
            # the old source is not working, or if the relay was using a replica behind a proxy and this server is the
            # primary.
            is_due = not is_working or (self.choice.is_replica and self.appears_promoted)
            if self.report.replicates_from_relay or not (
                is_due or (self.context.is_stalled and self.is_equivalent_to_source)
            ):
                return ""
            return REASON_EQUIVALENT_PEER if self.is_equivalent_to_source else REASON_ADDRESS_REASSIGNED
        if self.uuid == self.choice.server_uuid and not self.context.is_stalled:
            # This is the current source under another address. Switch to that address only if the source can no longer
            # be reached at its current address.
            is_needed = not (is_working or self.context.resumes_in_last_file or get_unfinished_promotion(self.choice))
            return REASON_EQUIVALENT_PEER if is_needed or self.context.has_preferred_group_role else ""
        if self.is_equivalent_to_source:
            is_due = not is_working or self.context.has_preferred_group_role or self.context.is_stalled
            return REASON_EQUIVALENT_PEER if is_due else ""
        if is_working or not self.appears_promoted or not self._may_become_source_again():
            return ""
        if health == "demoted" and self.missing_gtids:
            # Accept the newly promoted server although it lacks transactions. The old source, now a replica, has more
            # transactions and may forward the new primary's writes to the relay.
            return REASON_SERVER_PROMOTED
        # Unless the old source is lost, require proof that this server takes writes. A writable standby whose
        # replication was merely stopped would otherwise be mistaken for a new primary.
        # An account that may not see the channels cannot rule that out.
        is_detached = self.info.replication == "none"
        is_lost = health == "lost" and is_detached and not is_source_awaiting_promotion(self.choice)
        return REASON_SERVER_PROMOTED if self.own_unrelayed_gtids or self.is_upstream_of_source or is_lost else ""

    @cached_property
    def is_upstream_of_source(self) -> bool:
        """Whether the relay's current source has become a read-only replica of the examined server, so that this
        server's commits reach the relay indirectly.
        """
        former = self.context.former
        if former is None or former.info is None or not former.info.read_only:
            return False
        has_arrived = bool(self.context.gtids_written_while_watched.intersect(self.known.executed))
        return self.context.health == "demoted" and has_arrived

    def _may_become_source_again(self) -> bool:
        """Return whether the relay may automatically switch to this server as far as its past is concerned: either it
        is not a former source, or there is evidence that it has been promoted again.
        """
        if self.retired is None:
            return True
        if self.choice.reason != REASON_FAILOVER and self.context.health == "demoted":
            # This server was the source earlier. Let it become the source again, because the server that replaced it
            # has turned back into a replica.
            return True
        shared = self.known.executed.intersect(self.info.gtid_executed)
        has_followed = count_gtids_of_other_servers(self.uuid, shared) > self.retired.of_others
        if has_followed and self.context.health == "demoted":
            # Let this former source become the source again, because it has replicated from its successor since. If it
            # lacks transactions, a later decision rule reports them.
            return True
        return has_followed and not self.missing_gtids

    @cached_property
    def unreplicated_own_gtids(self) -> GtidSet:
        """The transactions that originated on the examined server and will never reach the relay, because the relay's
        current source does not replicate them.
        """
        former = self.context.former
        if self.shares_gtids_with_source or not self.needs_claim or self.automatic_takeover_reason:
            return GtidSet()
        if former is None or former.info is None:
            return GtidSet() if wants_replica_as_source(self.known) else self.own_unrelayed_gtids
        may_get_them = self.choice.is_replica or former.info.replication == "running"
        is_unfed = former.info.replication in {"stopped", "none"} or (
            former.info.replication != "running" and self.context.is_stalled
        )
        if may_get_them and not (former.is_replica_of_relay or is_unfed):
            # No transactions are stranded here: the current source replicates from this server, so they will reach the
            # relay through the source.
            return GtidSet()
        return self.own_unrelayed_gtids.subtract(former.info.gtid_executed)

    def find_gtids_only_on_other_server(self, other: SourceInfo) -> GtidSet:
        """Return the transactions that the server `other` has, and that both the relay and the examined server lack."""
        had = self.known.executed.union(self.known.gtids_before_newest_file).union(self.info.gtid_executed)
        return create_server_gtid_comparer(other).find_gtids_missing_at_relay(had).union(other.gtid_owned.subtract(had))

    @property
    def failover_command(self) -> str:
        return f"kingbus source failover --to {quote_shell_word(self.address)}"

    @cached_property
    def must_have_same_columns(self) -> bool:
        """Whether other columns need a decision. A failover in an outage goes through, and only readers stop."""
        is_held_up = self.is_at_address or self.context.is_planned
        return is_held_up and (self.known.awaits_checks(self.info) or not self.shares_gtids_with_source)

    @cached_property
    def other_columns(self) -> Mapping[str, ColumnDifference]:
        """The differences of columns that need a decision, by table."""
        return self.proof.other_columns if self.must_have_same_columns else {}
