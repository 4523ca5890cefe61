"""Switches the relay to another source server at an operator's request.

The order of the steps makes the failover safe: read the old source's remaining transactions, pause replication, let the
new source catch up with the relay, and then record the new source. `relay.source.choice.decision` decides whether each
step is complete. The examination that decides is made while replication is paused, and its comparison is handed to the
new session.

The new source is recorded in a single Raft log entry, and the pause exists only in this process. If this leader dies,
the next leader therefore replicates from the new source if that entry was committed, and otherwise from the old source.
"""

import contextlib
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from kingbus.admin.api.codes import ALREADY_SOURCE, OTHER_PROMOTION
from kingbus.admin.api.errors import BadRequestError, ConflictError, SourceRefusedError, UnavailableError
from kingbus.admin.channels import models
from kingbus.admin.channels.stored_source import build_promotion_in_progress_error
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.net import resolver
from kingbus.base.pb.command_pb2 import Command, ReaderStop, SourceChoice, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import (
    escape_and_truncate,
    format_instance_seed_command,
    format_promotion_command,
    quote_shell_word,
    quote_shell_words,
)
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import SourceBusyError, SourceUnreachableError
from kingbus.mysql.servers.group import WRITES_OUTSIDE_GROUP_REASON, candidate_source_addresses
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo, is_current_source
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.candidates import COMPARE_SECONDS_MAX, login_timeout_seconds
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.columns import name_tables_with_differences
from kingbus.relay.source.choice.copies import find_copy_to_record
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.differences import find_possibly_errant_gtids
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.handover import HandedComparison
from kingbus.relay.source.choice.inputs import OldSourceReport, RelaySourceState, SourceDecisionContext
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.source.choice.records import ConcurrentSourceChoiceUpdateError, derive_source_choice
from kingbus.relay.source.choice.rules.case import CandidateSourceServer
from kingbus.relay.source.choice.rules.lag import abandons_commits
from kingbus.relay.source.choice.rules.remedies import list_consents
from kingbus.relay.source.choice.unshared import find_gtids_to_waive
from kingbus.relay.source.monitor.group_role import configured_group_role, list_members_with_role
from kingbus.relay.source.reach.probe import PROBE_LOGIN_TIMEOUT_SECONDS
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.choice import decode_optional_gtid_set, encode_optional_gtid_set
from kingbus.relay.state.command import MIN_VERSION_FOR_READER_STOPS
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLING_OFF, PROMOTION_SOURCE_SWITCHED
from kingbus.relay.state.reader_stops import accept_other_columns, add_reader_stops, describe_reader_stops

_log = get_logger("admin")

CANDIDATE_CHECK_SECONDS_MAX: Final = 5.0
OLD_SOURCE_DRAIN_SECONDS_MAX: Final = 3.0
NEW_SOURCE_CATCH_UP_SECONDS_MAX: Final = 5.0
"""During a failover, how long replication stays paused while the new source catches up with the relay.

The timeouts of all failover steps together must stay below the timeout of a request that another node forwards to the
leader.
"""
OLD_SOURCE_DISCONNECT_SECONDS_MAX: Final = 2.0
"""During a failover, how long to wait for the relay's replication connection to the old source to close."""
FIRST_EVENT_SECONDS_MAX: Final = 5.0
"""How long the reply to a failover waits for the first events from the new source."""
FAILOVER_REPLY_SECONDS_MAX: Final = 18.0
"""The total time within which a failover request must be answered, because the node that forwarded it to the Raft
leader gives up soon afterwards.
"""
SOURCE_LOST_AFTER_SECONDS: Final = 1.5 * SOURCE_HEARTBEAT_PERIOD_SECONDS
"""During a failover, the old source is considered dead if it has sent no heartbeat for this long and
accepts no login.
"""
SILENT_SOURCE_LOGIN_SECONDS: Final = 0.5
"""The timeout for a login to the old source during a failover, once that source has already stopped sending
heartbeats.
"""
OLD_SOURCE_IDLE_SECONDS: Final = 1.0
"""A failover requires that an old source which is still writable has committed no change for this long."""
OLD_SOURCE_READ_SECONDS: Final = 1.5
"""How long a failover reads the old source's last transactions, to see whether they are harmless."""
_FAILOVER_POLL_SECONDS: Final = 0.05
_IN_PROGRESS_PROMOTION_STATES: Final = frozenset({PROMOTION_BEGUN, PROMOTION_SOURCE_SWITCHED})
_RETRYABLE_FAILOVER_REFUSALS: Final = frozenset(
    {SourceDecisionCode.UNDRAINED, SourceDecisionCode.LAGGING, SourceDecisionCode.UNCOMPARED}
)


class SourceFailover:
    """Makes one replication channel replicate from a different source server, after checking that no transactions would
    be lost.

    `propose` writes a command to the Raft log and returns once this node has applied it.
    """

    def __init__(
        self, *, relay: ChannelBinlogReader, receiver: BinlogReceiver, propose: Callable[[Command], Awaitable[None]]
    ) -> None:
        self._relay = relay
        self._receiver = receiver
        self._propose = propose

    async def evaluate_failover_candidates(
        self, stored: SourceConfig, password: str, request: models.CompareCandidates
    ) -> list[PromotionAssessment]:
        """Predict, without changing anything, whether a failover to each configured server would succeed. If
        `request.to` is set, check only that server.
        """
        if request.to and request.to == self._receiver.get_session_state().hung_source:
            # It may still answer a login, but cannot commit.
            return [PromotionAssessment(address=request.to, verdict="unreachable", reason="its disk hangs")]
        context = _build_failover_context(request)
        if request.planned:
            # A switchover sends `accept_loss` only because the old source still takes writes. Advice must not have it.
            context = replace(context, is_planned=True, accepts_loss=False, has_definitions_compared=True)
        addresses = candidate_source_addresses(stored, self._relay.state.source)
        logins = [
            _build_candidate_login(stored, password, each, request, is_trusted=request.send_password)
            for each in ([request.to] if request.to else addresses)
        ]
        if request.to and not request.accept_loss:
            context = await self._query_other_servers_gtids(logins[0], context)
        return await self._receiver.candidates.rank_failover_candidates(logins, context, reads_ddl=request.read_ddl)

    async def fail_over(
        self, stored: SourceConfig, password: str, request: models.Failover, *, loss: str = ""
    ) -> tuple[str, list[str]]:
        """Make the relay replicate from the server `request.to`, by default the next configured address after the
        current source.

        Return the new source's address, and notes for the operator. The other addresses stay configured. If the server
        fails a check, nothing changes and SourceRefusedError says why. `loss` is a known reason why the relay may lack
        commits of the old source.
        """
        answer_at = trio.current_time() + FAILOVER_REPLY_SECONDS_MAX
        before = self._receiver.records.choice(stored)
        address = request.to or next_failover_address(
            candidate_source_addresses(stored, self._relay.state.source), before.address
        )
        if not address:
            raise BadRequestError(
                "cannot fail over: no other candidate is stored in the source's address list",
                hint="name one: --to HOST:PORT",
            )
        # Permit sending the replication password to this server, because the operator has explicitly chosen it as the
        # new source.
        login = _build_candidate_login(stored, password, address, request, is_trusted=True)
        context = replace(_build_failover_context(request), has_definitions_compared=bool(request.promotion))
        if request.promotion and address != before.address:
            # The promotion has already stopped the writes, so an early refusal would spare nobody.
            _check_no_promotion_conflict(before, address, request)
        else:
            await self._refuse_before_pause(login, request)
        first = await self._query_other_servers_gtids(login, context)
        if first.is_switch_by_hand and first.former is not None and first.former.info is not None:
            context, first = replace(context, is_planned=True), replace(first, is_planned=True)
        if not request.accept_loss:
            await self._receive_remaining_transactions(login, first)
        with self._receiver.suspend_replication():
            mark = await self.wait_for_received_events_applied(stored)
            last = await self._requery_old_source(login, first)
            catch_up = partial(self._wait_for_candidate_catch_up, login, context if request.accept_loss else last)
            examined, tables = await catch_up(), []
            if request.accept_unproven:
                tables = await self._find_other_columns(login, context)
                examined = await catch_up()
            info = examined.report.info
            assert info is not None
            comparison = HandedComparison(examined.relay_source_state, examined.report, trio.current_time())
            _check_group_member_role(stored, info)
            if self._relay.state.source_config is not mark:
                # The source settings were rewritten during the failover, which means that another node was the Raft
                # leader meanwhile. Abort, because our checks may be outdated.
                raise ConflictError(
                    "the failover did not take place, because the source's settings were changed "
                    "meanwhile by another request"
                )
            waived = find_gtids_to_waive(examined.relay_source_state, info)
            await self._receiver.records.settle(info.server_uuid)
            _check_no_promotion_conflict(examined.relay_source_state.choice, address, request)
            # If this leader died between the two records, the next one would relay accepted transactions that are not
            # waived yet.
            left_out = examined.relay_source_state.left_out_gtids
            waived_before = self._relay.state.waived_gtids
            choice = _build_source_choice(examined, request, waived)
            choice.is_unchecked = leaves_checks_to_receiver(examined, context)
            if (
                context.is_planned
                and examined.relay_source_state.anonymous_part.unread_from
                and not choice.is_unchecked
            ):
                # A planned switch can be repeated, and the listing then goes on.
                _raise_if_candidate_refused(examined.source_decision, ())
            self.accept_other_columns(
                choice, tables, is_new_epoch=not is_current_source(info, self._relay.state.source)
            )
            has_stops = self._receiver.records.lowest_version() >= MIN_VERSION_FOR_READER_STOPS
            reason = "" if request.accept_unproven or choice.is_unchecked else _describe_anonymous_part(examined)
            if reason and has_stops:
                add_reader_stops(choice, [ReaderStop(reason=reason)])
            await self._record_copy(examined, choice)
            await self._receiver.records.waive(left_out)
            # Record the new source with a compare-and-set on the `SourceChoice` record. The write fails if that record
            # has changed since the check above, for example because an operator called off the promotion.
            try:
                await self._receiver.records.store_source_choice(choice)
            except ConcurrentSourceChoiceUpdateError as error:
                kept = f". {escape_and_truncate(str(left_out), 500)} is left out for good" if left_out else ""
                raise UnavailableError(str(error), hint=f"repeating is safe{kept}") from error
            await self._receiver.records.waive(waived, harmless=examined.relay_source_state.own_transactions.harmless)
            config = copy_with_addresses(stored, [address, *(a for a in stored.addresses if a != address)])
            config.started = True
            await self._propose(Command(source_config=config))
            self._receiver.inquiry.hand_over(comparison)
        _log.warning("source failover", source=address, before=before.address)
        is_managed = judge_source_hosting(self._relay.state).is_managed and not examined.report.replicates_from_relay
        notes = _advice_for_unwritable_source(address, info, is_managed=is_managed)
        notes += self._lost_transaction_notes(last.former, info)
        if stored.semi_sync and not request.promotion and last.former is not None and last.former.info is not None:
            notes += warn_of_waiting_commits(last.former.info, info)
        if purged := waived.intersect(info.gtid_purged):
            notes.append(
                f"readers go on without {escape_and_truncate(str(purged), 500)}, which {address} has purged. If these "
                "transactions changed your tables, the readers need a new snapshot"
            )
        if left_out:
            notes.append(f"left out: {escape_and_truncate(str(left_out), 500)}. No reader gets these transactions")
        notes += _describe_what_readers_lack(examined, choice, has_stops=has_stops)
        notes += describe_earlier_waiver(examined.relay_source_state, info, waived_before)
        is_drained = last.former is not None and last.former.info is not None
        if loss and not is_drained and address != before.address:
            notes.append(
                f"the old source {before.address} may have confirmed commits to clients that the "
                f"relay never received: {loss}"
            )
        if skipped := self._relay.state.gtids_skipped_by_recovery.subtract(decode_optional_gtid_set(before.left_out)):
            can_clone = ReplicationSqlDialect.from_version_string(info.version).has_clone_plugin
            notes.append(
                f"the new source {address} was restored without {escape_and_truncate(str(skipped), 500)}. Replicas "
                "that have applied these transactions have different rows although their GTID sets are equal: rebuild "
                f"them with `{format_instance_seed_command(can_clone=can_clone)} --from {quote_shell_word(address)}`"
            )
        return address, notes + await self.wait_for_first_event(address, answer_at)

    async def refuse_to_abandon_commits(
        self, stored: SourceConfig, password: str, request: models.Failover, doubt: str
    ) -> None:
        """Raise SourceRefusedError if the source is lost, and `doubt` says why it may have commits of its own."""
        choice = self._receiver.records.choice(stored)
        old = choice.address
        addresses = candidate_source_addresses(stored, self._relay.state.source)
        address = request.to or next_failover_address(addresses, old)
        if not doubt or address in {"", old}:
            return
        _check_no_promotion_conflict(choice, address, request)
        login = SourceLoginParameters(config=stored, address=address, password=Secret(password), is_trusted=True)
        if (await self._query_old_source(self.build_old_login(login, old))).info is not None:
            return
        context = SourceDecisionContext(is_failover=True, has_lost_place=stored.mode == FILE_POSITION_MODE)
        examined = await self.examine_candidate(login, context)
        known, report = examined.relay_source_state, examined.report
        if report.info is None:
            raise SourceRefusedError(examined.source_decision.text, hint=examined.source_decision.hint)
        if not abandons_commits(CandidateSourceServer(known, report, report.info, context)):
            return
        given = {"--at": request.at, "--accept-errant": request.accept_errant, "--leave-out": request.leave_out}
        words = ["--to", address, *(word for option in given.items() if option[1] for word in option), "--accept-loss"]
        words += ["--accept-unproven"] if request.accept_unproven else []
        raise SourceRefusedError(
            f"the old source {old} does not answer, and may have confirmed commits that the relay lacks: {doubt}",
            hint="Bring it or its disk back, so that the relay can fetch them. To go on without them: "
            f"kingbus source failover {quote_shell_words(words)}",
        )

    async def _find_other_columns(self, login: SourceLoginParameters, context: SourceDecisionContext) -> list[str]:
        """Return the tables that `--accept-unproven` accepts: those which a refusal would name, and no others."""
        asked = replace(context, accepts_unverified_history=False, is_planned=True, has_definitions_compared=False)
        with own_delay.move_on_after(CANDIDATE_CHECK_SECONDS_MAX):
            examined = await self._receiver.inquiry.examine(
                login, lambda: asked, compare_seconds=COMPARE_SECONDS_MAX, waits=False
            )
            return list(examined.report.proof.other_columns) if examined.report.proof else []
        return []

    def accept_other_columns(self, choice: SourceChoice, tables: Iterable[str], *, is_new_epoch: bool) -> None:
        """Note in `choice` that the operator has prepared the readers for the new source's columns of these tables."""
        if self._receiver.records.lowest_version() >= MIN_VERSION_FOR_READER_STOPS:
            accept_other_columns(choice, tables, self._relay.state.epoch + is_new_epoch)

    async def lift_reader_stops(self, request: models.Failover) -> list[str]:
        """Let readers pass their stops, if the request names the present source and accepts that. Return a note."""
        choice = self._relay.state.choice
        if choice is None or not (choice.reader_stops and request.accept_unproven and request.to == choice.address):
            return []
        stops = list(choice.reader_stops)

        def lift(wanted: SourceChoice) -> None:
            del wanted.reader_stops[: len(stops)]

        await self._receiver.records.update_source_choice(lift)
        return [f"readers may now go on, although {describe_reader_stops(stops)}"]

    async def _record_copy(self, examined: ServerExamination, choice: SourceChoice) -> None:
        """Record a copy, and let the new source's `choice` follow that record.

        This comes first, because any leader may go on at the new source once the copy is waived.
        """
        copy = find_copy_to_record(examined.relay_source_state, examined.report)
        if copy is not None and await self._receiver.records.record_copy(copy):
            choice.number += 1
            choice.copies.add(own=copy.own.encode(), originals=copy.originals.encode())

    async def _refuse_before_pause(self, login: SourceLoginParameters, request: models.Failover) -> None:
        """Refuse a needless or hopeless failover without interrupting replication."""
        examined = await self.examine_candidate(login, _build_failover_context(request))
        if self._already_replicates_from(login.config, examined):
            raise ConflictError(f"the cluster already pulls from {login.address}", code=ALREADY_SOURCE)
        _check_no_promotion_conflict(examined.relay_source_state.choice, login.address, request)
        _raise_if_candidate_refused(examined.source_decision, _RETRYABLE_FAILOVER_REFUSALS)

    def _already_replicates_from(self, stored: SourceConfig, examined: ServerExamination) -> bool:
        """Return whether the relay already replicates from this server, so that a failover to it would
        change nothing.
        """
        status, address = self._receiver.status(), examined.report.address
        is_stored = stored.started and stored.addresses[0] == address == status.address
        if not is_stored or status.status != "running":
            return False
        info = examined.report.info
        return info is None or examined.relay_source_state.choice.server_uuid in {"", info.server_uuid.lower()}

    async def _query_other_servers_gtids(
        self, login: SourceLoginParameters, context: SourceDecisionContext
    ) -> SourceDecisionContext:
        """Before a failover, query the GTID sets of the old source and of the other configured servers, and return
        `context` with them. They show whether the failover would leave transactions behind.
        """
        chosen = self._receiver.records.choice(login.config).address
        others: list[SourceInfo] = []

        async def ask(address: str) -> None:
            with trio.move_on_after(OLD_SOURCE_IDLE_SECONDS), contextlib.suppress(KingbusError):
                others.append(await self._receiver.inquiry.info(replace(login, address=address)))

        async with trio.open_nursery() as nursery:
            for address in set(login.config.addresses) - {chosen, login.address}:
                nursery.start_soon(ask, address)
            former = await self._query_old_source(self.build_old_login(login, chosen))
            if former.info is not None:
                nursery.cancel_scope.cancel()
        return replace(context, former=former, others=tuple(others))

    def build_old_login(self, login: SourceLoginParameters, address: str) -> SourceLoginParameters:
        """Return the login at the old source, which has the stored account even if the new one gets another."""
        return replace(login, address=address, config=self._relay.state.source_config or login.config, password=None)

    async def _query_old_source(self, login: SourceLoginParameters) -> OldSourceReport:
        """Before a failover, query the old source's executed GTIDs.

        If the query fails, the report instead says whether the old source may still be alive, judging by the relay's
        existing replication connection to it.
        """
        receiver, link = self._receiver, self._receiver.get_session_state()
        record = receiver.records.choice(login.config).promotion
        is_hung = link.hung_source == login.address and record.state == PROMOTION_BEGUN
        if is_hung and (link.has_recent_idle_heartbeat or login.config.semi_sync):
            # Its hanging commits have GTIDs, but will neither arrive nor be confirmed.
            return OldSourceReport(address=login.address)
        seconds = SOURCE_LOST_AFTER_SECONDS
        if not (link.is_running or link.failures):
            # Allow more time for the login to the old source if the relay has not tried to replicate from it. This
            # login is then the only evidence of whether the old source is alive.
            seconds = login_timeout_seconds(login.config, CANDIDATE_CHECK_SECONDS_MAX) / 2
        is_lost = record.state == PROMOTION_BEGUN and record.is_cut_off
        # A guard acts on the votes of a majority. A command may only have failed to look it up.
        is_voted_lost = is_lost and record.by_guard
        if not (is_voted_lost or await resolver.has_address(login.address, seconds=seconds)):
            doubt = f"the leader cannot look up the host name of {login.address}"
            return OldSourceReport(address=login.address, unknown_state_reason=doubt)
        # The members' logins, the leader's among them, have waited beside a connection that is still silent. A source
        # that woke up would be heard there, so do not wait a second time.
        has_waited = is_voted_lost and link.source_silence_seconds >= (
            PROBE_LOGIN_TIMEOUT_SECONDS + SILENT_SOURCE_LOGIN_SECONDS
        )
        refusal, at_least = ("", _FAILOVER_POLL_SECONDS if has_waited else SILENT_SOURCE_LOGIN_SECONDS)
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + seconds
            nursery.start_soon(self._cancel_when_source_is_silent, nursery.cancel_scope, at_least)
            try:
                info = await receiver.inquiry.info(login)
            except KingbusError as error:
                # A refused login normally shows that the old source is alive. It does not if the current promotion has
                # already declared that source dead, because a wiped or different server must then be answering.
                is_alive = isinstance(error, SourceBusyError) or not (
                    is_lost or isinstance(error, SourceUnreachableError)
                )
                refusal = str(error) if is_alive else ""
            else:
                if receiver.records.choice(login.config).server_uuid in {"", info.server_uuid.lower()}:
                    return OldSourceReport(address=login.address, info=info)
            finally:
                nursery.cancel_scope.cancel()
        link = receiver.get_session_state()
        if link.is_running and link.source_silence_seconds < SOURCE_LOST_AFTER_SECONDS:
            doubt = "" if link.has_recent_idle_heartbeat else refusal or f"{login.address} is still sending some"
            return OldSourceReport(address=login.address, unknown_state_reason=doubt)
        return OldSourceReport(address=login.address, unknown_state_reason=refusal)

    async def _cancel_when_source_is_silent(self, scope: trio.CancelScope, at_least: float) -> None:
        """Cancel the query of the old source (`scope`) once its replication stream has sent nothing for
        `SOURCE_LOST_AFTER_SECONDS`.

        Silence from before the failover request counts too, so the failover does not wait a second time for a frozen
        source.
        """
        await trio.sleep(at_least)
        while self._receiver.get_session_state().source_silence_seconds < SOURCE_LOST_AFTER_SECONDS:  # noqa: ASYNC110 - no event
            await trio.sleep(_FAILOVER_POLL_SECONDS)
        scope.cancel()

    async def _requery_old_source(
        self, login: SourceLoginParameters, context: SourceDecisionContext
    ) -> SourceDecisionContext:
        """Query the old source again during a failover if it answered before, to see whether it is still being written
        to. Return the updated context.
        """
        before = context.former
        if before is None or before.info is None:
            return context
        now = await self._query_old_source(self.build_old_login(login, before.address))
        if now.info is None:
            return context
        written = GtidSet() if now.info.read_only else now.info.gtid_executed.subtract(before.info.gtid_executed)
        unknown = written.union(self._find_unrelayed_gtids(now.info))
        harmless = GtidSet()
        if unknown:
            harmless = await self._receiver.inquiry.find_harmless_gtids(
                self.build_old_login(login, before.address), now.info, unknown, seconds=OLD_SOURCE_READ_SECONDS
            )
        was_reset = not (now.info.read_only or now.info.gtid_executed.contains(before.info.gtid_executed))
        is_written_to = was_reset or not harmless.contains(written)
        return replace(context, former=replace(now, has_commits_since_switch_request=is_written_to, harmless=harmless))

    async def _receive_remaining_transactions(
        self, login: SourceLoginParameters, context: SourceDecisionContext
    ) -> None:
        """Before a failover, wait briefly for the old source's remaining transactions to arrive, so that none is left
        behind.

        Raises SourceRefusedError if some remain, or ConflictError if replication is stopped and cannot fetch them.
        """
        former, began = context.former, trio.current_time()
        if former is not None and former.info is not None and not former.info.read_only:
            await trio.sleep(OLD_SOURCE_IDLE_SECONDS)
            context = await self._requery_old_source(login, context)
        elif former is not None and not self._receiver.get_session_state().is_running and self._may_have_more(former):
            context = await self._requery_old_source(login, context)
        while former is not None and self._may_have_more(context.former or former):
            examined = await self.examine_candidate(login, context)
            decision = examined.source_decision
            if decision.code != SourceDecisionCode.UNDRAINED:
                _raise_if_candidate_refused(decision, _RETRYABLE_FAILOVER_REFUSALS)
                return
            if not login.config.started:
                consents = " ".join(list_consents(examined.relay_source_state, context, loss=True))
                raise ConflictError(
                    f"{decision.text}, but the relay cannot fetch these transactions because the receiver is stopped",
                    hint="run kingbus source start, and repeat the failover. To fail over without the old source's "
                    "remaining transactions: "
                    f"kingbus source failover --to {quote_shell_word(login.address)} {consents}",
                )
            is_hopeless = former.info is None or (
                context.former is not None and context.former.has_commits_since_switch_request
            )
            if is_hopeless or trio.current_time() - began >= OLD_SOURCE_DRAIN_SECONDS_MAX:
                raise SourceRefusedError(decision.text, hint=decision.hint)
            await trio.sleep(_FAILOVER_POLL_SECONDS)

    def _may_have_more(self, former: OldSourceReport) -> bool:
        """Return whether the old source may have transactions that the relay should wait for."""
        if former.unknown_state_reason or former.has_commits_since_switch_request:
            return True
        return former.info is not None and not former.harmless.contains(self._find_unrelayed_gtids(former.info))

    def _find_unrelayed_gtids(self, info: SourceInfo) -> GtidSet:
        state = self._relay.state
        had = state.executed.union(state.mariadb_gtids_before_last_file)
        return create_server_gtid_comparer(info).find_gtids_missing_at_relay(had).union(info.gtid_owned.subtract(had))

    def _lost_transaction_notes(self, former: OldSourceReport | None, info: SourceInfo) -> list[str]:
        """After a failover, return a warning that lists the transactions which exist only on the old source. Return an
        empty list if none are known.
        """
        if former is None or former.info is None or (info.group is not None and info.group.role):
            return []
        left = (
            create_server_gtid_comparer(former.info)
            .find_gtids_missing_at_relay(self._relay.state.executed.union(info.gtid_executed))
            .subtract(former.harmless)
        )
        return [f"{former.address} has transactions that the relay never received: {left}"] if left else []

    async def examine_candidate(
        self, login: SourceLoginParameters, context: SourceDecisionContext
    ) -> ServerExamination:
        await resolver.wait_for_address(login.address)
        try:
            with own_delay.fail_after(CANDIDATE_CHECK_SECONDS_MAX):
                return await self._receiver.candidates.examine_server(login, context, waits=False)
        except trio.TooSlowError:
            raise SourceRefusedError(
                f"{login.address} did not answer within {CANDIDATE_CHECK_SECONDS_MAX:.0f} s",
                hint=(
                    "A failover cannot wait longer for a login, whatever source.connect-timeout says. If this server's "
                    "logins are slow, promote it by hand once it has caught up, and then run: kingbus source stop, "
                    f"kingbus source set --addr {quote_shell_word(login.address)}, kingbus source start"
                ),
            ) from None

    async def wait_for_received_events_applied(self, stored: SourceConfig) -> SourceConfig | None:
        """After replication was paused for a failover, wait until all events already received from the old source are
        committed and applied through Raft. Return the current source settings.

        The unchanged settings are written to the Raft log again as a barrier, because that entry follows all pending
        entries.
        """
        try:
            with trio.fail_after(OLD_SOURCE_DISCONNECT_SECONDS_MAX):
                await self._receiver.wait_until_suspended()
        except trio.TooSlowError:
            raise UnavailableError(
                "the failover did not take place: replication from the old source did not stop within "
                f"{OLD_SOURCE_DISCONNECT_SECONDS_MAX:.0f} s",
                hint="repeating is safe",
            ) from None
        if stored.started:
            # `stored` may have new settings, which count only with the new source.
            await self._propose(Command(source_config=copy_protobuf_message(self._relay.state.source_config or stored)))
        return self._relay.state.source_config

    async def _wait_for_candidate_catch_up(
        self, login: SourceLoginParameters, context: SourceDecisionContext
    ) -> ServerExamination:
        """Wait until the new source has every transaction that the relay has, while replication from the old source is
        paused.
        """
        give_up_at = trio.current_time() + NEW_SOURCE_CATCH_UP_SECONDS_MAX
        while True:
            examined = await self.examine_candidate(login, context)
            decision, info = examined.source_decision, examined.report.info
            if decision.allows_replication:
                return examined
            if (
                decision.code == SourceDecisionCode.UNCOMPARED
                and info is not None
                and not find_possibly_errant_gtids(examined.relay_source_state, info)
            ):
                # Accept the new source although comparing its binary log with the relay's has not finished. This is
                # safe, because the comparison is repeated before replication starts.
                return examined
            # Stop waiting at the deadline, or at once if the new source lacks transactions of the old source and
            # replicates through the relay. The relay is paused, so it cannot deliver them.
            is_late = trio.current_time() >= give_up_at or (
                decision.code == SourceDecisionCode.UNDRAINED and examined.report.replicates_from_relay
            )
            _raise_if_candidate_refused(decision, () if is_late else _RETRYABLE_FAILOVER_REFUSALS)
            await trio.sleep(_FAILOVER_POLL_SECONDS)

    async def wait_for_first_event(self, address: str, answer_at: float) -> list[str]:
        """Wait until events arrive from the new source. Return a note for the operator if none arrive."""
        with trio.move_on_at(min(answer_at, trio.current_time() + FIRST_EVENT_SECONDS_MAX)):
            while self._receiver.status().status != "running":
                await self._receiver.wait_for_change()
            return []
        error = self._receiver.status().error
        return [
            (
                f"the failover is recorded, but no session with {address} has begun replicating yet: "
                f"{error or 'see kingbus source status'}"
            )
        ]


def _build_candidate_login(
    stored: SourceConfig, password: str, address: str, request: models.Accepting, *, is_trusted: bool
) -> SourceLoginParameters:
    left_out = _parse_gtids("leave_out", request.leave_out)
    return SourceLoginParameters(
        config=stored,
        address=address,
        password=Secret(password),
        accepted_errant_gtids=_parse_gtids("accept_errant", request.accept_errant).union(left_out),
        left_out_gtids=left_out,
        is_trusted=is_trusted,
    )


def _parse_gtids(name: str, text: str) -> GtidSet:
    try:
        return GtidSet.parse(text)
    except MalformedGtidSetError as error:
        raise BadRequestError(f"{name} must be a GTID set: {error}") from None


def leaves_checks_to_receiver(examined: ServerExamination, context: SourceDecisionContext) -> bool:
    """Return whether the receiver must decide on the columns and anonymous transactions, for lack of time here.

    With semi-sync it does not, because the new source's commits would wait for that.
    """
    known, report = examined.relay_source_state, examined.report
    assert report.info is not None
    is_open = examined.source_decision.code == SourceDecisionCode.UNCOMPARED and context.is_switch_by_hand
    case = CandidateSourceServer(known, report, report.info, context)
    return is_open and case.must_have_same_columns and not known.config.semi_sync


def warn_of_waiting_commits(old: SourceInfo, new: SourceInfo) -> list[str]:
    """Return a note if the relay has left a source that is writable and needs its semi-sync acknowledgements.

    That is no reason to refuse, because scripts may stop the writes without making the old source read-only.
    """
    if old.server_uuid == new.server_uuid or old.read_only or not (old.has_semi_sync and old.semi_sync):
        return []
    text = (
        f"{old.address} is still writable, but the relay no longer acknowledges its commits, so they can hang. "
        f"If applications still write there, go back: kingbus source failover --to {quote_shell_word(old.address)}"
    )
    return [text]


def _describe_anonymous_part(examined: ServerExamination) -> str:
    """Return why readers may lack what the new source changed before `gtid_mode=ON`, or "" if that is settled."""
    known, info = examined.relay_source_state, examined.report.info
    assert info is not None
    part = known.anonymous_part
    if known.has_settled_on(info) or known.is_at_takeover_gap:
        return ""
    if part.has_anonymous_changes:
        return f"{info.address} {part.describe(GtidSet())}"
    return f"it is unknown what {info.address} changed by itself before gtid_mode=ON" if part.unread_from else ""


def _describe_what_readers_lack(examined: ServerExamination, choice: SourceChoice, *, has_stops: bool) -> list[str]:
    """Return notes on the other columns and anonymous transactions that have not held up a failover."""
    report, notes = examined.report, []
    stopped = "Readers get an error instead of wrong rows, and `kingbus status` then says how to go on"
    if report.proof is not None and report.proof.other_columns:
        then = stopped if has_stops else "Readers may store wrong values, unless you make the same change there"
        notes.append(
            f"{report.address} has other columns in {name_tables_with_differences(report.proof.other_columns)}. {then}"
        )
    if not choice.is_unchecked and (reason := _describe_anonymous_part(examined)):
        is_stopped = any(each.reason == reason for each in choice.reader_stops)
        notes.append(f"{reason}. {stopped if is_stopped else 'Readers need a new snapshot of any changed table'}")
    return notes


def _build_failover_context(request: models.Accepting) -> SourceDecisionContext:
    return SourceDecisionContext(
        is_failover=True,
        is_requested_by_operator=True,
        accepts_unverified_history=request.accept_unproven,
        accepts_loss=request.accept_loss,
        is_switch_by_hand=isinstance(request, models.Failover) and not request.promotion,
    )


def _check_no_promotion_conflict(choice: SourceChoice, address: str, request: models.Failover) -> None:
    """Raise ConflictError if a failover to `address` conflicts with the unfinished promotion of another replica, or if
    the promotion that this failover is part of has been called off.
    """
    record = choice.promotion
    if request.promotion and (record.id != request.promotion or record.state not in _IN_PROGRESS_PROMOTION_STATES):
        raise ConflictError(
            "the failover did not take place, because the promotion was called off by another request",
            code=OTHER_PROMOTION,
        )
    if record.state == PROMOTION_CALLING_OFF or (record.state == PROMOTION_BEGUN and record.candidate != address):
        raise build_promotion_in_progress_error(record)


def _raise_if_candidate_refused(decision: SourceDecision, codes: Iterable[SourceDecisionCode]) -> None:
    if not decision.allows_replication and decision.code not in codes:
        raise SourceRefusedError(decision.text, hint=decision.hint)


def _build_source_choice(examined: ServerExamination, request: models.Accepting, waived: GtidSet) -> SourceChoice:
    """Build the `SourceChoice` record that makes the examined server the new source. Because an operator named the
    server, it is chosen even if it was the source before an earlier failover.
    """
    named = SourceDecision(action="change", code=SourceDecisionCode.FAILOVER)
    choice = derive_source_choice(examined.relay_source_state, examined.report, named)
    choice.accepted = encode_optional_gtid_set(examined.relay_source_state.accepted_errant_gtids)
    choice.unproven_at = examined.relay_source_state.executed.union(waived).count() if request.accept_unproven else 0
    return choice


def describe_earlier_waiver(known: RelaySourceState, info: SourceInfo, waived: GtidSet) -> list[str]:
    """Return a note if the request asks to relay transactions that are `waived` already, which cannot be undone."""
    gtids = known.newly_accepted_gtids.intersect(waived).subtract(known.left_out_gtids).subtract(info.gtid_purged)
    if not gtids:
        return []
    return [
        (
            f"not relayed despite --accept-errant: {escape_and_truncate(str(gtids), 500)}. These transactions were "
            "left out earlier, perhaps by a failover that then failed, and no reader gets them. If they changed your "
            "tables, the readers need a new snapshot"
        )
    ]


def next_failover_address(addresses: list[str], present: str) -> str:
    """Return the default failover target: the address that follows the current source (`present`) in `addresses`,
    wrapping around. Return an empty string if there is no other address.
    """
    others = [each for each in addresses if each != present]
    behind = addresses[addresses.index(present) + 1 :] if present in addresses else []
    return (behind or others or [""])[0]


def copy_with_addresses(config: SourceConfig, addresses: list[str]) -> SourceConfig:
    """Return a copy of the source settings whose list of server addresses is replaced by `addresses`."""
    copy = copy_protobuf_message(config)
    del copy.addresses[:]
    copy.addresses.extend(addresses)
    return copy


def _check_group_member_role(stored: SourceConfig, info: SourceInfo) -> None:
    """Raise ConflictError if the new source is a Group Replication member without the configured role (primary or
    secondary), because the relay would immediately switch to another member.
    """
    role = configured_group_role(stored)
    better = list_members_with_role(info.group, role, stored)
    if better:
        raise ConflictError(
            f"cannot fail over: {info.address} is not a {role} of its replication group, so the "
            f"relay would move to {better[0]} at once",
            hint="to replicate from any member of the group, stop replication and run: kingbus source set --follow any",
        )


def _advice_for_unwritable_source(address: str, info: SourceInfo, *, is_managed: bool) -> list[str]:
    """Return advice for the operator if the new source is read-only or has left its replication group."""
    if info.group is not None and info.group.is_writable_outside_group:
        return [
            (
                f"{address}: {WRITES_OUTSIDE_GROUP_REASON}. The relay follows only this server, not its replication "
                "group, from now on"
            )
        ]
    if not info.read_only or (info.group is not None and info.group.members):
        return []
    if is_managed:
        return [f"{address} is read-only, but is now the relay's source. Make it the primary at its provider"]
    promote = format_promotion_command(address)
    return [
        (
            f"{address} is read-only, but is now the relay's source. Promote it to accept writes, "
            f"unless that is in progress: {promote}"
        )
    ]
