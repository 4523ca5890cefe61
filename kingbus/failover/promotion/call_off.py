"""Calls off an unfinished promotion of a replica to source, and restores the database servers to their earlier state.

The cluster's record of the promotion is authoritative: once it says `calling-off`, the relay can no longer switch to
the replica. That record also holds the old source's earlier settings, so any command can call off the promotion, not
only the command that began it.

`CallOff.run_after_failure` calls off a promotion that has failed in this process, and tells the operator what is left.
"""

from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.base.texts import format_promotion_command
from kingbus.failover.channel.change import stop_started_threads
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME, disconnect, find_lock_holder
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.promotion import notes
from kingbus.failover.shared import statements
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.observations import (
    ConcurrentPromotionError,
    PromotionError,
    PromotionRecord,
    RelayState,
    SettingsBeforeFence,
    has_started_read_only,
    is_temporary_kingbus_channel,
    would_write_without_semi_sync,
)
from kingbus.failover.shared.relay import PromotionRelayClient, parse_promotion_record
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import ENABLE_SEMI_SYNC_COMMAND
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.promotion import (
    OPEN,
    PROMOTION_BEGUN,
    PROMOTION_CALLED_OFF,
    PROMOTION_CALLING_OFF,
    PROMOTION_SOURCE_SWITCHED,
)

_CALL_OFF_LOCK_NAME: Final = "kingbus_call_off"
_CALL_OFF_LOCK_WAIT_SECONDS: Final = 8
LOGIN_TIMEOUT_SECONDS: Final = 2.0
_ANSWER_SECONDS_MAX: Final = 10.0
_URGENT_ANSWER_SECONDS_MAX: Final = 1.5
"""How long the candidate may take while the next promotion waits. A probe for locks takes a second."""
_STUCK_CALL_OFF_SECONDS: Final = 3


def call_off(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    report: Callable[[str], None],
    *,
    only_if_abandoned: bool = False,
    is_urgent: bool = False,
) -> list[str]:
    """Call off the unfinished promotion of a replica, restore the servers' earlier settings, and return notes for the
    operator. Raises KingbusError on failure.
    """
    data = member.api.get_binlog_syncer_status(channel=channel).get("promotion")
    if data is None or data["state"] not in OPEN:
        report("no promotion is under way, so there is nothing to call off")
        return []
    record = parse_promotion_record(data)
    if record.state == PROMOTION_SOURCE_SWITCHED:
        raise PromotionError(
            f"the relay has changed to {record.candidate} as its source already, so the promotion "
            "of that server cannot be called off",
            hint=f"finish it instead, by running: {format_promotion_command(record.candidate, account.user)}",
        )
    with closing(_connect_to_candidate(account, record, is_urgent=is_urgent)) as candidate:
        relay = PromotionRelayClient(member, FailoverRequest(candidate_address=record.candidate, channel=channel))
        if only_if_abandoned and record.state == PROMOTION_BEGUN and _may_promotion_still_be_running(candidate, relay):
            raise ConcurrentPromotionError(f"another command or guard may be promoting {record.candidate} right now")
        record = relay.record_promotion_state(record, PROMOTION_CALLING_OFF)
        notes = CallOff(relay, account, report, record, relay.state(), is_urgent).restore_servers()
    report(f"the promotion of {record.candidate} is called off, and the old source stays in place")
    return notes


def _may_promotion_still_be_running(candidate: AdminServerConnection, relay: PromotionRelayClient) -> bool:
    """Return whether another process may still be promoting the replica `candidate`, as shown by its promotion lock. If
    the relay can reach the replica but this host cannot, assume so.
    """
    try:
        return not candidate.acquire_named_lock(PROMOTION_LOCK_NAME)
    except ServerConnectionLostError:
        return relay.can_relay_reach_server(candidate.address)


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedRun:
    """What a run knows beyond the cluster's record, so that it can go back even while the cluster is down."""

    candidate: DatabaseServerFacts
    may_be_changed: bool
    """Whether a request to switch the relay may have taken effect."""
    has_changed: bool
    has_upstreams: bool
    links_before: Sequence[ReplicaStatus]
    undo: list[str]
    temporary_user: str


@dataclass(frozen=True, slots=True)
class CallOff:
    """The call-off of the promotion `record`, by the relay's `state`."""

    relay: PromotionRelayClient
    account: OperatorAccount
    report: Callable[[str], None]
    record: PromotionRecord
    state: RelayState
    is_urgent: bool
    """Whether no server takes writes until another promotion begins."""
    is_recorded: bool = True
    """Whether the cluster knows of the call-off. Only then is it told of reopened servers, and of the end."""

    def run_after_failure(self, run: FailedRun) -> list[str]:
        """Restore the servers' settings unless it is too late, and return notes on their state."""
        record, call_off = self.record, f"`{self.account.command('call-off')}`"
        # Decide whether the promotion can still be called off. That is possible before the relay has switched to the
        # new source, and even afterwards while that server still replicates from its own primary.
        is_open = record.state == PROMOTION_BEGUN and (not run.may_be_changed or run.has_upstreams)
        is_recorded = False
        try:
            if record.id:
                record, is_recorded = (self.relay.begin_call_off(record), True)
        except AdminApiError as error:
            is_open = (
                self._was_promotion_called_off_elsewhere(record) if error.status == HTTPStatus.CONFLICT else is_open
            )
        if not (is_open or is_recorded):
            if not run.may_be_changed:
                return []  # There is nothing to undo, because another server has become the source.
            changed = f"the relay {'has' if run.has_changed else 'may have'} changed"
            ways = "keep the old source read-only, and repeat this or promote another server"
            return [f"{changed} to {record.candidate}: {ways}"]

        try:
            found = replace(self, record=record, is_recorded=is_recorded).restore_servers(run.links_before)
        except ConcurrentPromotionError as error:
            return [f"{error}: kingbus source status"]
        except KingbusError as error:
            return [f"{error}; the old source may still be read-only. To restore it, run {call_off}"]
        found.append(f"the promotion is called off; the relay's source is {self.state.source}, as before")
        if record.id and not is_recorded:
            found.append(f"if `kingbus status` still shows the promotion as unfinished, run {call_off}")
        return found + notes.candidate_cleanup_notes(run.candidate, run.undo, run.temporary_user)

    def _was_promotion_called_off_elsewhere(self, record: PromotionRecord) -> bool:
        """Return whether the cluster shows that another command has called off this promotion, and the relay still has
        its old source. Return False if the cluster cannot be asked.
        """
        with suppress(KingbusError):
            relay = self.relay.state()
            last = relay.promotion
            is_over = last is not None and (last.id, last.state) == (record.id, PROMOTION_CALLED_OFF)
            return is_over and relay.source == record.replaces
        return False

    def restore_servers(self, links_before: Sequence[ReplicaStatus] = ()) -> list[str]:
        """After a called-off promotion, restore the old source's and the replica's earlier settings.
        Return notes about servers that could not be restored.

        Raises ServerError if a server refuses, so that the promotion stays unfinished for another attempt.
        `links_before` are the replica's channels from before the promotion, if known.
        """
        notes, record, relay, account = [], self.record, self.state, self.account
        for before in record.fenced:
            if relay.is_changed and before.address == relay.old_source_address:
                # Leave this server read-only. The relay had already switched away from it before the called-off
                # promotion began, so it is not the source.
                continue
            is_former = before.address == relay.old_source_address
            if is_former and relay.has_source_lost_transactions:
                notes.append(
                    f"the old source {before.address} stays read-only: it has lost transactions that "
                    "the relay has already received"
                )
                continue
            with closing(
                account.create_server_connection(before.address, login_seconds=LOGIN_TIMEOUT_SECONDS)
            ) as server:
                obstacles = self._restore_writability(server, before)
            if self.is_recorded and not obstacles and "read_only" not in before.were_on:
                self.relay.record_source_writable_again(relay, before.address)
            notes += obstacles
        try:
            with closing(_connect_to_candidate(account, record, is_urgent=self.is_urgent)) as candidate:
                if self.is_urgent:
                    _take_call_off_lock_at_once(candidate)
                self._acquire_lock(candidate)
                self._resume_candidate_replication(candidate, links_before)
        except ServerError as error:
            rejoin = account.command("rejoin", record.candidate)
            risk = "semi-sync may be on at that replica, which would stop its applier"
            notes.append(f"{error}; {risk}. To repair that, run: {rejoin}")
        if self.is_recorded:
            self.relay.record_promotion_state(record, PROMOTION_CALLED_OFF)
        return notes

    def _acquire_lock(self, server: AdminServerConnection) -> None:
        """Take the named lock for calling off a promotion on the database server, and check that no newer promotion
        has begun.

        This keeps a process that was suspended for a while from undoing a newer promotion. While the process holds the
        lock, nobody else completes the call-off, and a long suspension makes its session time out.
        """
        if not server.acquire_named_lock(_CALL_OFF_LOCK_NAME, seconds=_CALL_OFF_LOCK_WAIT_SECONDS):
            raise ConcurrentPromotionError(f"another command or guard is calling the promotion off at {server.address}")
        # If the call-off could not be recorded in the cluster, the cluster is probably unreachable. Ignore API errors
        # in that case, and rely on this process's own copy of the promotion's state.
        with nullcontext() if self.is_recorded else suppress(AdminApiError):
            self.relay.check_is_latest_promotion(self.record)

    def _restore_writability(self, server: AdminServerConnection, before: SettingsBeforeFence) -> list[str]:
        identity = self.state.former_source_uuid if before.address == self.state.old_source_address else ""
        try:
            self._acquire_lock(server)
            facts = look(server)
            if identity not in {"", facts.uuid}:
                return [
                    (
                        f"{before.address} leads to another server now, with a different UUID, so that "
                        "server's settings were not changed"
                    )
                ]
            restoring = statements.restore_read_only_settings_sql(facts, before)
            if has_started_read_only(facts) and (reason := self.relay.report_start_and_check_row_loss(server, facts)):
                return [f"{before.address} stays read-only, because it is suspect and may have lost rows: {reason}"]
            if would_write_without_semi_sync(self.state, before, facts):
                why = f"{before.address} has restarted without semi-sync, so it stays read-only"
                by_hand = f"run there: {'; '.join(restoring)}; and then: {ENABLE_SEMI_SYNC_COMMAND}"
                guard = "A guard makes it writable automatically. If `kingbus source guard` is not running"
                return [f"{why}. {guard}, {by_hand}"]
            if restoring:
                server.execute_statements(restoring)
                is_open = "read_only" not in before.were_on
                self.report(f"{before.address} is {'writable again' if is_open else 'as it was before'}")
        except ServerConnectionLostError as error:
            return [f"{error}; the old source may still be read-only, which `kingbus status` will show"]
        return []

    def _resume_candidate_replication(
        self, candidate: AdminServerConnection, links_before: Sequence[ReplicaStatus]
    ) -> None:
        """After a called-off promotion, make the replica replicate as before: switch off the semi-sync that the
        promotion enabled, stop the threads that it started, and restart those that it stopped.

        If the promotion added a temporary replication channel to the relay, that channel is kept instead.
        """
        state = look(candidate)
        if state.semi_sync is not None and state.semi_sync.is_enabled and not self.record.had_semi_sync:
            candidate.execute_statements(statements.disable_semi_sync_statements(state))
            self.report(f"switched semi-sync off again at {state.address}")
        if stop_started_threads(candidate, links_before):
            self.report(f"stopped replication again at {state.address}")
        if any(map(is_temporary_kingbus_channel, state.links)):
            return
        upstream = self.state.upstream | {before.address for before in self.record.fenced}
        were_stopped = {link.name for link in links_before if link.receives == "No"}
        for link in state.links:
            is_cut = link.applies and link.receives == "No" and not link.receive_error
            if is_cut and link.name not in were_stopped and channel_connects_to(link, upstream):
                candidate.ask(statements.start_channel_statement(state.dialect, link.name))
                self.report(f"{state.address} receives from {link.address} again")


def _connect_to_candidate(
    account: OperatorAccount, record: PromotionRecord, *, is_urgent: bool
) -> AdminServerConnection:
    seconds = _URGENT_ANSWER_SECONDS_MAX if is_urgent else _ANSWER_SECONDS_MAX
    return account.create_server_connection(
        record.candidate, login_seconds=min(seconds, LOGIN_TIMEOUT_SECONDS), seconds=seconds
    )


def _take_call_off_lock_at_once(candidate: AdminServerConnection) -> None:
    """Take the lock, also from a holder that is stuck. Raises ServerError if a hanging statement keeps it."""
    if candidate.acquire_named_lock(_CALL_OFF_LOCK_NAME, seconds=1):
        return
    holder = find_lock_holder(candidate, _CALL_OFF_LOCK_NAME)
    if holder is None or holder.seconds < _STUCK_CALL_OFF_SECONDS or not disconnect(candidate, holder):
        raise ConcurrentPromotionError(f"another command or guard is calling the promotion off at {candidate.address}")
    if not candidate.acquire_named_lock(_CALL_OFF_LOCK_NAME, seconds=1):
        raise ServerError(f"an earlier call-off hangs at {candidate.address}")
