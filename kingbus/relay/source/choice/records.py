"""Reads and writes two kinds of Raft log records: which database server is the source, and which servers have
transactions that diverge from the relay's.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import AcceptGap, Command, HistoryDiffers, SourceChoice, SourceConfig, SourceCopy
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.copies import Copy
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.inputs import CandidateServerReport, RelaySourceState
from kingbus.relay.source.choice.own_transactions import INTERVALS_MAX
from kingbus.relay.source.choice.place.verdict import PlaceVerdict
from kingbus.relay.source.choice.rules.case import is_source_awaiting_promotion, looks_like_primary
from kingbus.relay.source.choice.samples import are_stored_transactions_harmless
from kingbus.relay.source.choice.waived import derive_waiver_time
from kingbus.relay.state.choice import (
    REASON_EQUIVALENT_PEER,
    REASON_FAILOVER,
    build_record_for_new_source,
    copy_with_next_revision,
    decode_optional_gtid_set,
    derive_source_record,
    encode_optional_gtid_set,
    get_gtids_skipped_by_recovery,
    update_source_for_new_config,
)
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import select_waivable_gtids
from kingbus.relay.state.instances import (
    DatabaseInstance,
    list_instances,
    mark_wiped_servers_suspect,
    record_roles_after_source_change,
)
from kingbus.relay.state.places import build_place
from kingbus.relay.state.suspects import mark_servers_with_extra_rows

_log = log.get_logger("receiver")

_CHOICE_UPDATE_ATTEMPTS: Final = 5


class ConcurrentSourceChoiceUpdateError(KingbusError):
    """An update of the Raft log's record of which database server is the source failed, because a concurrent update was
    stored first.
    """


def derive_source_choice(
    known: RelaySourceState, report: CandidateServerReport, decision: SourceDecision
) -> SourceChoice:
    """Return the updated record of which server is the source, after a decision to replicate from the reported server.
    If nothing changes, return the current record itself.
    """
    choice, info = known.choice, report.info
    assert info is not None
    uuid = info.server_uuid.lower()
    is_replica = not looks_like_primary(info, is_attached=report.replicates_from_relay)
    if decision.action == "change":
        found = build_record_for_new_source(
            choice, known.executed, address=report.address, server_uuid=uuid, reason=decision.code.value
        )
        if choice.promotion.commit_doubt:
            # Without the time of a safe loss, no guard rewinds what the former source may have confirmed.
            for former in (each for each in found.retired if each.server_uuid == choice.server_uuid):
                former.lost_at = 0
        is_member = info.is_galera or (info.group is not None and bool(info.group.members))
        keeps_role = decision.code == SourceDecisionCode.PEER and is_member and bool(choice.server_uuid)
        found.is_replica = choice.is_replica if keeps_role else is_replica
        if decision.code == SourceDecisionCode.PEER and uuid == choice.server_uuid:
            # This is the same server under a new address, so keep its recorded role. Otherwise a primary that has been
            # made read-only would look like a replica that the operator chose on purpose.
            found.is_replica = choice.is_replica and is_replica
            found.reason = REASON_FAILOVER if is_source_awaiting_promotion(choice) else REASON_EQUIVALENT_PEER
        return _add_skipped_gtids_to_choice(found, known, report)
    if choice.server_uuid and choice.number and (is_replica or not choice.is_replica):
        if not known.harmless_missing_gtids:
            return choice
        return _add_skipped_gtids_to_choice(copy_with_next_revision(choice), known, report)
    found = copy_with_next_revision(choice)
    found.server_uuid, found.is_replica = uuid, is_replica
    if report.replicates_from_relay and choice.is_new:
        # The newly configured source is still a replica of the relay, so record it as a failover target that has yet to
        # be promoted.
        found.reason = REASON_FAILOVER
    del found.retired[:]
    found.retired.extend(old for old in choice.retired if old.server_uuid != uuid)
    return _add_skipped_gtids_to_choice(found, known, report)


def _add_skipped_gtids_to_choice(
    choice: SourceChoice, known: RelaySourceState, report: CandidateServerReport
) -> SourceChoice:
    """When the source changes, record in `choice` the transactions that the new source is allowed to lack: those
    abandoned with `kingbus source give-up`, and those that a point-in-time recovery skipped on that server.

    Abandoned transactions that the new source turns out to have are removed from the record, because they must then
    reach every replica. Harmless ones stay, since a replica may have gone on without them. That is impossible on
    MariaDB, which would send them again.
    """
    info = report.info
    assert info is not None
    if not is_current_source(info, known.source):
        if report.proof is None or not report.proof.has_recovery_skipped_gtids:
            left_out = get_gtids_skipped_by_recovery(choice, info.server_uuid)
            choice.left_out = encode_optional_gtid_set(decode_optional_gtid_set(choice.left_out).union(left_out))
        given_up = decode_optional_gtid_set(choice.given_up).union(decode_optional_gtid_set(choice.giving_up))
        choice.given_up, choice.giving_up = (encode_optional_gtid_set(given_up.subtract(info.gtid_executed)), b"")
    harmless = decode_optional_gtid_set(choice.harmless).union(known.harmless_missing_gtids)
    _give_up_harmless(choice, harmless.subtract(info.gtid_executed) if info.flavor == MARIADB else harmless)
    return choice


def _add_harmless(gtids: GtidSet, choice: SourceChoice) -> None:
    _give_up_harmless(choice, decode_optional_gtid_set(choice.harmless).union(gtids))


def _give_up_harmless(choice: SourceChoice, harmless: GtidSet) -> None:
    if harmless or choice.harmless:
        choice.harmless = encode_optional_gtid_set(harmless)
        choice.given_up = encode_optional_gtid_set(decode_optional_gtid_set(choice.given_up).union(harmless))


@dataclass(eq=False, repr=False, kw_only=True)
class SourceChoiceStore:
    """Reads and updates the Raft log's records about one replication channel's database servers: which server is the
    source, and which servers have diverged from the relay.
    """

    node: RaftDriver
    relay: ChannelBinlogReader
    lowest_version: Callable[[], int]
    """Returns the newest version of log entries that every node understands."""
    stored: BroadcastNotification = field(default_factory=BroadcastNotification, init=False)
    found_safe_at: float | None = field(default=None, init=False)
    """When, by trio's clock, a poll last proved that the relay has every confirmed commit."""

    # The following methods read and change the record of which database server is the source.

    def choice(self, config: SourceConfig) -> SourceChoice:
        """Return the record of which database server is the source, adjusted as if the source configuration were
        `config`. `config` may be a proposed configuration that is not stored yet.
        """
        state = self.relay.state
        if state.choice is not None:
            return update_source_for_new_config(state.choice, state.executed, state.source_config, config, state.source)
        stored = state.source_config
        if stored is None or not stored.addresses:
            return derive_source_record(config, state.source, has_session=False)
        implied = derive_source_record(stored, state.source, has_session=bool(state.session))
        return update_source_for_new_config(implied, state.executed, stored, config)

    async def store_source_choice(self, choice: SourceChoice) -> None:
        """Store in the Raft log which database server is the source. Raises ConcurrentSourceChoiceUpdateError if a
        concurrent change was stored first, and passes on the errors of the Raft proposal.
        """
        state, proposed = self.relay.state, copy_protobuf_message(choice)
        proposed.channel = state.channel
        if state.choice is None:
            proposed.number = 1
        else:
            record_roles_after_source_change(state.choice, proposed)
            mark_wiped_servers_suspect(proposed)
            mark_servers_with_extra_rows(state.choice, proposed)
        await propose_and_wait_until_applied(self.node, Command(source_choice=proposed))
        self.stored.notify_all_waiters()
        if self.relay.state.choice != proposed:
            raise ConcurrentSourceChoiceUpdateError(
                "the change of source was not stored, because another source was chosen meanwhile"
            )

    @property
    def is_source_chosen(self) -> bool:
        """Whether the Raft log has a record of the selected source. Promotions, the source's semi-sync safety, the
        database servers and what guards have left undone are all stored in that record.
        """
        return self.relay.state.choice is not None

    def list_recorded_servers(self) -> list[DatabaseInstance]:
        """Return the database servers (the source and its replicas) that are registered in the Raft log, or an empty
        list if no source is configured.
        """
        config = self.relay.state.source_config
        if config is None or not config.addresses:
            return []
        return list_instances(self.choice(config), config)

    async def update_source_choice(self, change: Callable[[SourceChoice], None]) -> SourceChoice:
        """Apply `change` to a copy of the Raft log's record of the selected source, store the result, and return it.

        If another record is stored first, `change` is applied again. Raises the same errors as `store_source_choice`.
        """
        for tries_left in reversed(range(_CHOICE_UPDATE_ATTEMPTS)):
            present = self.relay.state.choice
            assert present is not None, "see `is_source_chosen`"
            wanted = copy_protobuf_message(present)
            # kingbus 0.4.0 only flagged a server as wiped. Convert that flag to the current "may have lost rows"
            # mark before `change` runs, because `change` might clear the flag.
            mark_wiped_servers_suspect(wanted)
            change(wanted)
            try:
                if wanted != present:
                    await self.store_source_choice(copy_with_next_revision(wanted))
                break
            except ConcurrentSourceChoiceUpdateError:
                if not tries_left:
                    raise
        return wanted

    async def record_server_as_source(
        self, known: RelaySourceState, report: CandidateServerReport, decision: SourceDecision
    ) -> None:
        """Record the reported server as the source, after a decision to replicate from it. Raises the same errors as
        `store_source_choice`.
        """
        choice = derive_source_choice(known, report, decision)
        if report.place is not None:
            assert report.info is not None
            choice = copy_with_next_revision(choice) if choice is known.choice else choice
            await self.store_place(choice, report.info.server_uuid, report.place, is_gap=False)
        elif choice is not known.choice or not self.is_source_chosen:
            await self.store_source_choice(choice)

    async def store_place(self, choice: SourceChoice, server_uuid: str, found: PlaceVerdict, *, is_gap: bool) -> None:
        """Store the next revision of the record, with the place at which a relay without GTIDs goes on.

        Raises the errors of `store_source_choice`.
        """
        place = choice.place
        place.CopyFrom(build_place(self.relay.state, server_uuid, found.ranges, is_gap=is_gap))
        place.after_file, place.after_position = found.relay_end
        await self.store_source_choice(choice)
        _log.warning(
            "going on after a gap" if is_gap else "going on at a new place",
            source=choice.address,
            place=str(found.place),
            notes="; ".join(found.notes),
        )

    async def remember_harmless_gtids(self, server_uuid: str, gtids: GtidSet) -> None:
        """Record that these transactions of a former source are harmless, for the time when it has purged them."""

        def add(choice: SourceChoice) -> None:
            for old in choice.retired:
                found = decode_optional_gtid_set(old.harmless).union(gtids)
                if old.server_uuid == server_uuid.lower() and found.interval_count <= INTERVALS_MAX:
                    old.harmless = found.encode()

        if self.is_source_chosen:
            await self.update_source_choice(add)

    async def learn_copies(self, copies: Sequence[Copy]) -> None:
        """Record the copies of a relay that is the source, before their transactions are waived here too."""
        for copy in copies:
            choice = self.relay.state.choice
            if choice is not None and all(each.own != copy.own.encode() for each in choice.copies):
                await self.record_copy(copy)

    async def record_copy(self, copy: Copy) -> bool:
        """Record a copy that is about to be waived. Return whether that took a revision of the source's record."""
        choice, record = self.relay.state.choice, SourceCopy(own=copy.own.encode(), originals=copy.originals.encode())
        if choice is None or record in choice.copies:
            return False
        await self.update_source_choice(lambda wanted: wanted.copies.append(record))
        return True

    async def record_waiver_time(self, known: RelaySourceState, info: SourceInfo) -> None:
        """Record that all waived transactions are older than `info`, which is of an accepted source."""
        state = self.relay.state
        if state.choice is None:
            return
        is_accepted = known.is_at_unproven_switch or bool(state.accepted_gap)
        found = derive_waiver_time(state.choice.waiver_time, state.waived_gtids, info, is_accepted=is_accepted)
        if found != state.choice.waiver_time:
            await self.update_source_choice(lambda wanted: wanted.waiver_time.CopyFrom(found))

    async def waive(self, gtids: GtidSet, *, harmless: GtidSet | None = None) -> None:
        """Record that the relay and its readers go on without these transactions.

        Those that are `harmless` will not count against a server that has them, once another one is the source.
        """
        state = self.relay.state
        # A relay that is the source also names transactions that this one stores. Only harmless ones are given up.
        stored = gtids.intersect(state.executed).subtract(state.purged).subtract(state.accepted_lost_gtids)
        if stored and state.choice is not None and await are_stored_transactions_harmless(self.relay, stored):
            await self.update_source_choice(partial(_add_harmless, stored))
        if gtids and (gtids := select_waivable_gtids(state, gtids)):
            waiver = AcceptGap(channel=state.channel, gtids=gtids.encode(), waives=True)
            await propose_and_wait_until_applied(self.node, Command(accept_gap=waiver))
            _log.warning("readers go on without errant transactions", gtids=str(gtids))
            known = gtids.intersect(harmless or GtidSet())
            if known and state.choice is not None:
                await self.update_source_choice(partial(_add_harmless, known))

    # The following methods read and change the records of servers whose transactions have diverged from the relay's.

    def differing(self) -> dict[str, HistoryDiffers]:
        """Return the records of the servers whose transactions have diverged from the relay's, by server UUID."""
        return {record.source_uuid: record for record in self.relay.state.differing.records()}

    async def record_divergence(self, differs: HistoryDiffers) -> None:
        """Record in the Raft log that a server's transactions have diverged from the relay's. The record is needed
        because the server may later purge the binlog files that prove the divergence.
        """
        if self.relay.state.differing.get_divergence(differs.source_uuid) is None:
            await self._propose(differs)

    async def settle(self, source_uuid: str) -> None:
        """Delete the record that the server `source_uuid` has transactions that diverge from the relay's, after an
        operator has resolved the divergence.
        """
        if self.relay.state.differing.get_divergence(source_uuid) is not None:
            await self._propose(HistoryDiffers(source_uuid=source_uuid.lower(), settled=True))

    async def _propose(self, differs: HistoryDiffers) -> None:
        command = Command(history_differs=differs)
        command.history_differs.channel = self.relay.state.channel
        await propose_and_wait_until_applied(self.node, command)
