"""Implements `kingbus source accept-gap` and `kingbus source give-up`, which resume replication when the relay and the
source have different transactions.

`accept_gtid_gap` skips transactions that the source purged before the relay received them, or errant ones.
`give_up_transactions` accepts a source that lacks transactions which the relay has. Each needs exactly the GTID set
from the replication error, and checks the server again first.
"""

import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from kingbus.admin.api.codes import MEMBER_TOO_OLD
from kingbus.admin.api.errors import ConflictError, SourceRefusedError, UnavailableError
from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import split_into_arguments
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import AcceptGap, Command, HistoryDiffers, SourceChoice, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.candidates import CANDIDATE_QUERY_SECONDS_MAX, COMPARE_SECONDS_MAX, SourceCheckError
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.differences import find_missing_gtids, is_source_safe_without_gtids
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.history import (
    SourceHistoryDivergedError,
    decode_diverged_gtids,
    only_lacks_other_servers_writes,
)
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.proof import fingerprint_lost_transactions
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.choice import (
    copy_with_next_revision,
    decode_optional_gtid_set,
    encode_optional_gtid_set,
    get_gtids_skipped_by_recovery,
    record_gtids_skipped_in_restore,
)
from kingbus.relay.state.command import MIN_VERSION_FOR_GAPS_IN_SHARED_DOMAINS

_log = get_logger("admin")

_SKIPPED_GTID_RECORDS_BYTES_MAX: Final = 4 << 20


class GtidGapResolver:
    """Carries out an operator's decision to continue replication although the relay lacks transactions that the source
    has purged, or the source lacks transactions that the relay has.

    `propose` replicates a command and returns once this node has applied the command.
    """

    def __init__(
        self, *, relay: ChannelBinlogReader, receiver: BinlogReceiver, propose: Callable[[Command], Awaitable[None]]
    ) -> None:
        self._relay = relay
        self._receiver = receiver
        self._propose = propose

    def _candidate_logins(self, stored: SourceConfig, password: str) -> list[SourceLoginParameters]:
        """List logins for the database servers that an operator's `source give-up` or `source accept-gap` may refer to.

        The server to which a failover was last refused comes first, even if it is not configured. The current source
        and the other configured addresses follow.
        """
        refused = self._receiver.candidates.refused, self._receiver.inquiry.gap_login
        found = {each.address: each for each in refused if each is not None}
        for address in (self._receiver.records.choice(stored).address, *stored.addresses):
            found.setdefault(address, SourceLoginParameters(config=stored, address=address, password=Secret(password)))
        return list(found.values())

    async def _retry_stalled_replication(self, stored: SourceConfig) -> None:
        """Make stalled replication try again, by writing the unchanged source settings to the Raft log. The replication
        task treats this write as a configuration change.
        """
        if stored.started and self._receiver.status().status != "running":
            await self._propose(Command(source_config=stored))

    async def record_skipped_transactions(self, stored: SourceConfig, server_uuid: str, gtids: GtidSet) -> None:
        """Record which transactions a point-in-time recovery skips on a server. If that server later becomes the
        source, the relay continues without these transactions.
        """
        records = self._receiver.records
        if unknown := gtids.subtract(self._relay.state.executed):
            raise ConflictError(
                f"the GTID set {unknown} is not in the log of the relay, so a recovery cannot have skipped it"
            )
        if get_gtids_skipped_by_recovery(records.choice(stored), server_uuid) != gtids:
            choice = record_gtids_skipped_in_restore(records.choice(stored), server_uuid, gtids)
            # Drop the oldest records (at the end of the list) of transactions that recoveries skipped, until the list
            # fits its size limit. The limit exists because every snapshot of the cluster's state contains the whole
            # list.
            notes = choice.restored
            while len(notes) > 1 and sum(len(each.left_out) for each in notes) > _SKIPPED_GTID_RECORDS_BYTES_MAX:
                del notes[-1]
            await records.store_source_choice(choice)

    async def give_up_transactions(self, stored: SourceConfig, password: str, gtids: GtidSet) -> None:
        """Carry out `kingbus source give-up`: allow a failover to a server that lacks exactly the transactions `gtids`,
        although the relay has them. Replicas that have already applied these transactions keep them.
        """
        records = self._receiver.records
        choice = records.choice(stored)
        done = decode_optional_gtid_set(choice.given_up).union(decode_optional_gtid_set(choice.giving_up))
        if gtids and done.union(decode_optional_gtid_set(choice.accepted)).contains(gtids):
            await self._retry_stalled_replication(stored)
            return
        if gtids.overlaps(self._relay.state.accepted_gap):
            # Refuse GTIDs that the relay never received and only marked as missing with `source accept-gap`. Giving
            # them up would remove the error for replicas that lack them, so those replicas would silently miss rows.
            raise ConflictError(
                f"cannot give up {gtids}: the relay never had these transactions, which were "
                "accepted as a gap in the next source's binary log",
                hint="switch to the server for which the gap was accepted: kingbus source failover --to HOST:PORT",
            )
        examined, info = await self._find_server_missing_gtids(stored, password, gtids)
        choice = copy_with_next_revision(records.choice(stored))
        # A server whose gtid_executed contains the GTIDs was restored with empty transactions in their place. Record
        # these transactions as skipped on that server.
        if info.gtid_executed.contains(gtids):
            before = records.choice(stored)
            left_out = get_gtids_skipped_by_recovery(before, info.server_uuid).union(gtids)
            choice = record_gtids_skipped_in_restore(before, info.server_uuid, left_out)
            choice.accepted = encode_optional_gtid_set(decode_optional_gtid_set(choice.accepted).union(gtids))
        elif (examined.report.address, info.server_uuid.lower()) == (choice.address, choice.server_uuid):
            choice.given_up = encode_optional_gtid_set(decode_optional_gtid_set(choice.given_up).union(gtids))
        else:
            choice.giving_up = encode_optional_gtid_set(decode_optional_gtid_set(choice.giving_up).union(gtids))
        await records.settle(info.server_uuid)
        await records.store_source_choice(choice)
        _log.warning("transactions were given up", gtids=str(gtids), source=info.address)
        await self._retry_stalled_replication(stored)

    async def _find_server_missing_gtids(
        self, stored: SourceConfig, password: str, gtids: GtidSet
    ) -> tuple[ServerExamination, SourceInfo]:
        """Find the failover candidate that lacks exactly the transactions `gtids` and could otherwise become the
        source. Raises ConflictError if there is no such server.
        """
        refusal = ConflictError(
            f"there is nothing to give up: no server that could be the source lacks {gtids}",
            hint="to list the transactions that each candidate server lacks: kingbus source candidates",
        )
        logins, found = self._candidate_logins(stored, password), {}

        async def check(login: SourceLoginParameters) -> None:
            context = SourceDecisionContext(is_failover=True)
            found[login.address] = await self._receiver.inquiry.examine(login, lambda: context, waits=False)
            if _gtids_missing_on_server(found[login.address]) == gtids and login is logins[0]:
                nursery.cancel_scope.cancel()

        with trio.move_on_after(CANDIDATE_QUERY_SECONDS_MAX):
            async with trio.open_nursery() as nursery:
                for login in logins:
                    nursery.start_soon(check, login)
        for examined in (found[each.address] for each in logins if each.address in found):
            info, missing = examined.report.info, _gtids_missing_on_server(examined)
            if info is None or not missing.overlaps(gtids):
                continue
            if missing != gtids:
                refusal = ConflictError(
                    f"what {info.address} lacks is {missing}, and not {gtids}",
                    hint=f"kingbus source give-up {split_into_arguments(missing)}",
                )
            elif examined.report.replicates_from_relay:
                refusal = ConflictError(
                    f"these transactions need not be given up: the replica {info.address} is "
                    "getting them from the relay"
                )
            elif not is_source_safe_without_gtids(info, gtids):
                refusal = ConflictError(
                    f"these transactions cannot be given up: {info.address} will write other "
                    "transactions under the same GTIDs"
                )
            else:
                return examined, info
        raise refusal

    def _find_history_difference(self, gtids: GtidSet, *, running: str) -> HistoryDiffers | None:
        """For `kingbus source accept-gap`, find the record of a database server that has lost transactions which the
        relay has, for example in a crash. Return None if there is no such record.

        The current source is preferred. Otherwise look for a future source that has lost exactly `gtids`. That server
        may not be configured yet, because a failover to it is refused until the loss is accepted.
        """
        source, differing = self._relay.state.source, self._relay.state.differing
        differs = differing.get_divergence(source.source_uuid) if source is not None else None
        if differs is not None or running:
            return differs
        return next((each for each in differing.records() if decode_diverged_gtids(each) == gtids), None)

    async def _accept_diverged_source_history(
        self, differs: HistoryDiffers, stored: SourceConfig, password: str, gtids: GtidSet
    ) -> None:
        """Resume replication from a source that has lost the transactions `gtids` and may have reused their GTIDs.
        `gtids` must be exactly the set that the replication error reported.

        The source's transactions beyond the relay's executed set are marked as a gap. A replica that still has the lost
        transactions cannot cross the gap and gets an error, while a replica rebuilt from the source is accepted.
        """
        address, lost = differs.source_address, decode_diverged_gtids(differs)
        if not lost:
            raise ConflictError(differs.reason, hint=SourceHistoryDivergedError(differs).hint)
        if gtids != lost:
            raise ConflictError(
                f"what {address} lost is {lost}, and not {gtids}",
                hint="repeat `kingbus source accept-gap` with exactly the GTID set that the server lost",
            )
        try:
            info = await self._receiver.candidates.query_server_info(stored, password, address)
        except SourceCheckError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error
        if info.server_uuid.lower() != differs.source_uuid:
            raise ConflictError(
                f"a different server (another server UUID) now answers at {address} than the one "
                "that lost the transactions",
                hint="kingbus source start",
            )
        state = self._relay.state
        gap = create_server_gtid_comparer(info).find_gtids_after_divergence(state.executed, state.accepted_lost_gtids)
        if not gap:
            raise ConflictError(
                f"the source {address} is not ahead of the relay yet, so a replica that still has "
                "the lost transactions could not be distinguished from a rebuilt replica",
                hint="repeat `kingbus source accept-gap` after the source has committed more transactions",
            )
        accepted = AcceptGap(gtids=gap.encode())
        if self._relay.state.choice is not None:
            accepted.abandoned.extend(await fingerprint_lost_transactions(self._relay, lost))
        await self._propose(Command(accept_gap=accepted))
        if self._relay.state.differing.get_divergence(differs.source_uuid) is not None:
            settled = HistoryDiffers(source_uuid=differs.source_uuid, settled=True)
            await self._propose(Command(history_differs=settled))
        _log.warning("lost transactions were accepted", lost=str(lost), source=address)
        if stored.started:
            await self._propose(Command(source_config=stored))

    async def accept_gtid_gap(self, stored: SourceConfig, password: str, gtids: GtidSet, *, running: str = "") -> None:
        """Carry out `kingbus source accept-gap`: resume replication without the transactions `gtids`, which the source
        purged before the relay received them.

        Raises ConflictError unless `gtids` is exactly the missing set, so that no available transaction is dropped.
        Also raises it while the relay replicates from another server (`running`) that has the transactions. If the
        source itself has lost transactions, `gtids` must instead be that lost set. They may also be the errant
        transactions for which a new server is refused, or the own ones of a server whose history is unproven or that
        will never get some of the relay's, which are then given up.
        """
        differs = self._find_history_difference(gtids, running=running)
        if differs is not None:
            await self._accept_diverged_source_history(differs, stored, password, gtids)
            return
        errant_at, stray = await self._find_server_with_errant(stored, password, gtids)
        info = errant_at or await self._find_server_with_gap(stored, password, gtids)
        state = self._relay.state
        if state.is_empty:
            raise ConflictError(
                "the relay is empty: it has received no transactions yet, so there is no gap to accept",
                hint="choose where replication starts with this option of `kingbus source set`: --start-from",
            )
        missing = self._gtids_purged_but_needed(info)
        if errant_at is not None:
            missing = missing.union(gtids.subtract(state.executed))
        if not missing:
            raise ConflictError(f"there is no gap to accept: {info.address} has purged nothing that the relay lacks")
        if running:
            raise ConflictError(
                f"there is no gap to accept: the relay pulls from {running}, which has all "
                "transactions that the relay needs",
                hint="wait for replication to catch up, or stop replication first: kingbus source stop",
            )
        requested = gtids.subtract(state.executed)
        if requested != missing:
            raise ConflictError(
                f"the GTID set that {info.address} has purged and the relay lacks is {missing}, "
                f"and not {requested or 'empty'}",
                hint="repeat `kingbus source accept-gap` with exactly the missing GTID set, "
                "or replicate from a server that still has these transactions",
            )
        passed = GtidSet()
        if errant_at is not None:
            missing, passed = create_server_gtid_comparer(info).plan_gap_for_errant(missing, state.executed)
        if passed and self._receiver.records.lowest_version() < MIN_VERSION_FOR_GAPS_IN_SHARED_DOMAINS:
            raise UnavailableError(
                "a gap in a MariaDB domain that two servers share needs a later version of kingbus than a member runs",
                hint="upgrade every member first",
                code=MEMBER_TOO_OLD,
            )
        with self._receiver.suspend_replication():
            # The gap comes first, because any leader would go on past transactions that are merely accepted.
            await self._propose(Command(accept_gap=AcceptGap(gtids=missing.encode(), keeps_files=True)))
            if passed:
                await self._receiver.records.update_source_choice(partial(_add_accepted, passed))
        _log.warning("a gap was accepted", gtids=str(missing), source=info.address)
        if stray:
            await self.give_up_transactions(stored, password, stray)
        elif stored.started:
            # Replication stopped when it found the purged transactions, and waits for a configuration change. Write the
            # unchanged source settings to the Raft log again to make it retry.
            await self._propose(Command(source_config=stored))

    def _gtids_purged_but_needed(self, info: SourceInfo) -> GtidSet:
        state, needed = self._relay.state, self._receiver.inquiry.required_gtids()
        return create_server_gtid_comparer(info).find_purged_missing_gtids(
            state.executed, state.mariadb_gtids_before_last_file, needed
        )

    async def _find_server_with_errant(
        self, stored: SourceConfig, password: str, gtids: GtidSet
    ) -> tuple[SourceInfo | None, GtidSet]:
        """Return the server that is refused with the offer of the gap `gtids`, and what it lacks of the relay's."""
        state, inquiry = self._relay.state, self._receiver.inquiry
        wanted, found = gtids.subtract(state.executed), list[tuple[SourceInfo, GtidSet]]()
        context = SourceDecisionContext(is_failover=True, is_requested_by_operator=True, is_planned=True)

        async def check(login: SourceLoginParameters) -> None:
            with contextlib.suppress(KingbusError):
                info = None
                with trio.move_on_after(CANDIDATE_QUERY_SECONDS_MAX / 4):
                    info = await inquiry.info(login)
                if info is None or not info.gtid_executed.contains(wanted):
                    return
                if kept := wanted.subtract(self._gtids_purged_but_needed(info)):
                    examined = await inquiry.examine(
                        login, lambda: context, compare_seconds=COMPARE_SECONDS_MAX, waits=False
                    )
                    decision, now = examined.source_decision, examined.report.info
                    offered, stray = decision.errant or GtidSet(), GtidSet()
                    if now is not None and decision.code in {SourceDecisionCode.STRAY, SourceDecisionCode.UNPROVEN}:
                        offered = create_server_gtid_comparer(now).find_local_writes_missing_at_relay(state.executed)
                        stray = _gtids_missing_on_server(examined)
                    if now is None or decision.allows_replication or not offered.contains(kept):
                        return
                    found.append((now, stray))
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for login in self._candidate_logins(stored, password):
                # The gap also stands for what the refused command has accepted.
                nursery.start_soon(check, replace(login, accepted_errant_gtids=None, left_out_gtids=None))
        return found[0] if found else (None, GtidSet())

    async def _find_server_with_gap(self, stored: SourceConfig, password: str, gtids: GtidSet) -> SourceInfo:
        """Query the database server that `source accept-gap` refers to: the server that has purged exactly `gtids`, or
        else the current source.

        The target of the last refused failover is tried first. Other configured servers are tried only if the current
        source cannot be queried.
        """
        candidates = self._receiver.candidates
        named = list(filter(None, (candidates.refused, self._receiver.inquiry.gap_login)))
        if (info := await self._first_server_with_gap(named, gtids)) is not None:
            return info
        try:
            return await candidates.query_server_info(stored, password)
        except SourceCheckError as error:
            source = self._receiver.records.choice(stored).address
            others = [each for each in self._candidate_logins(stored, password) if each.address != source]
            if (info := await self._first_server_with_gap(others, gtids)) is not None:
                return info
            raise SourceRefusedError(str(error), hint=error.hint) from error

    async def _first_server_with_gap(self, logins: list[SourceLoginParameters], gtids: GtidSet) -> SourceInfo | None:
        """Query the servers in `logins` concurrently. Return the first one whose purged transactions that the relay
        still needs are exactly `gtids`, or None.
        """
        state, found = self._relay.state, list[SourceInfo]()

        async def check(login: SourceLoginParameters, password: Secret) -> None:
            with contextlib.suppress(SourceCheckError):
                info = await self._receiver.candidates.query_server_info(login.config, password.reveal(), login.address)
                if self._gtids_purged_but_needed(info) == gtids.subtract(state.executed):
                    found.append(info)
                    nursery.cancel_scope.cancel()

        with trio.move_on_after(CANDIDATE_QUERY_SECONDS_MAX / 2):
            async with trio.open_nursery() as nursery:
                for login in logins:
                    if login.password is not None:
                        nursery.start_soon(check, login, login.password)
        return found[0] if found else None


def _add_accepted(gtids: GtidSet, choice: SourceChoice) -> None:
    choice.accepted = decode_optional_gtid_set(choice.accepted).union(gtids).encode()


def _gtids_missing_on_server(examined: ServerExamination) -> GtidSet:
    """Return the GTIDs that the relay has but that a failover candidate lacks, or has executed only as empty
    transactions.
    """
    known, info, decision = (examined.relay_source_state, examined.report.info, examined.source_decision)
    if decision.differs is not None:
        return (
            decode_diverged_gtids(decision.differs) if only_lacks_other_servers_writes(decision.differs) else GtidSet()
        )
    return GtidSet() if info is None else find_missing_gtids(known, info).union(known.harmless_missing_gtids)
