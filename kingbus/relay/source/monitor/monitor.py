"""Polls the source and the other known database servers in parallel with replication.

This lets the relay switch to a newly promoted server while its source hangs or is read-only, and notice a former source
that keeps committing. This module derives the source's health from the polls, builds the problem of a source that has
become read-only or a replica, and sets the polling intervals. The module `decision` decides whether to switch.
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import ReceiverSession, SourceChoice, SourceConfig
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.tasks import BroadcastNotification
from kingbus.base.texts import add_channel_option_to_commands, format_promotion_command, format_source_rejoin_command
from kingbus.mysql.servers.errors import SourceRefusedError
from kingbus.mysql.servers.group import candidate_source_addresses, list_stored_group_members
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo, replica_keyword
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.differences import find_recorded_harmless_gtids
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.server_sets import filter_gtids_originating_on_server
from kingbus.relay.source.choice.inputs import OldSourceReport, SourceDecisionContext, SourceHealth
from kingbus.relay.source.choice.inquiry import ServerExamination, SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.rules.case import (
    is_source_awaiting_promotion,
    looks_like_primary,
    wants_replica_as_source,
)
from kingbus.relay.source.monitor.address import ServerAddressPollState, needs_close_polls
from kingbus.relay.state.choice import REASON_FAILOVER
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, FailoverObstacle, FailoverObstacleKind
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.instances import is_maintenance_in_effect
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.suspects import describe_data_loss_risk

_log = log.get_logger("receiver")

UNANSWERED_CONNECT_ATTEMPTS_MAX: Final = 3
"""The number of unanswered connection attempts in a row after which the source counts as lost."""

_OPEN_BY_HAND: Final = "at the source: `SET GLOBAL read_only = OFF`"
_AWAIT_SUCCESSOR: Final = (
    "If a new server is taking over this address, as in a blue/green switch, wait: the relay follows the address. "
    "If the new primary has another address: `kingbus source failover --to HOST:PORT`. "
    "Leave this server read-only, unless you know that no other has replaced it"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationConnectionState:
    """The state of the relay's replication connection to its source, from which the source's health is derived."""

    is_running: bool = False
    has_recent_idle_heartbeat: bool = False
    """Whether the source has just signalled, by a heartbeat, that it has nothing more to send."""
    source_silence_seconds: float = 0.0
    failures: int = 0
    """The number of consecutive connection attempts that did not lead to a replication session."""
    unanswered_attempts: int = 0
    """How many of the most recent connection attempts in a row got no answer."""
    read_only: bool = False
    is_server_rejected: bool = False
    """Whether a server answers at the source's address, but the relay refuses to replicate from it, for example because
    its transactions have diverged.
    """
    has_fatal_error: bool = False
    """Whether replication from the source has stopped with an error that an operator must resolve."""
    is_login_or_privilege_refused: bool = False
    """Whether the source refuses this node's login or replication privilege."""
    hung_source: str = ""
    """See `SourceDiskWatch.hung_source`."""


@dataclass(eq=False, kw_only=True)
class SourceMonitor:
    """Polls the source and the other known database servers of one replication channel, to detect failures and
    promotions. The leader runs `run` while replication is started.

    `link` returns the state of the replication connection. `changed` is called when the relay has selected another
    source. While the relay's disk quota is used up, a lack of new events is not blamed on any server.
    """

    inquiry: SourceExaminer
    link: Callable[[], ReplicationConnectionState]
    changed: Callable[[], None]
    _woken: BroadcastNotification = field(default_factory=BroadcastNotification, init=False)
    _config: SourceConfig | None = field(default=None, init=False)
    _monitors: dict[str, ServerAddressPollState] = field(default_factory=dict, init=False)
    _examined: tuple[float, ReceiverSession | None] | None = field(default=None, init=False)
    """When the source was last examined, and its stored settings then. None if something has happened since."""

    def __post_init__(self) -> None:
        self.relay, self.records = self.inquiry.relay, self.inquiry.records
        self.pace = self.inquiry.host.timings.poll_intervals

    def get_address_monitor(self, address: str) -> ServerAddressPollState:
        """Return the `ServerAddressPollState` that holds the login and poll results for one database server's address,
        creating it on first use.
        """
        if address not in self._monitors:
            self._monitors[address] = ServerAddressPollState(
                address,
                stored=lambda: self.relay.state.source_config,
                changed=self.trigger_immediate_polls,
                refused_seconds=self.pace.refused,
            )
        return self._monitors[address]

    def _current_source_monitor(self, config: SourceConfig) -> ServerAddressPollState:
        return self.get_address_monitor(self.records.choice(config).address)

    def _polls_of_other_servers(self) -> list[ServerExamination]:
        """Return the latest poll result of each database server other than the relay's current source."""
        return [monitor.other for monitor in self._monitors.values() if monitor.other is not None]

    def trigger_immediate_polls(self) -> None:
        """Poll all servers at once instead of waiting for the next interval, because the source's state has changed."""
        self._examined = None
        self._woken.notify_all_waiters()

    def discard_all_poll_results(self) -> None:
        """Discard the poll results of all database servers, and poll them again at once. The results become invalid
        when the relay switches to another source.
        """
        for monitor in self._monitors.values():
            monitor.discard_poll_results()
        self.trigger_immediate_polls()

    def clear_login_refusals(self) -> None:
        """Forget which database servers have refused the relay's login. This is called when replication starts, which
        shows that the stored password works.
        """
        for monitor in self._monitors.values():
            monitor.clear_login_refusal()

    # The following methods derive the source's health and the reported problems from the latest polls.

    def assess_source_health(self, config: SourceConfig) -> SourceHealth:
        """Return the health of the relay's source: `working`, `doubtful` (failing, briefly silent or unexpectedly
        read-only), `demoted` (now a replica) or `lost` (unreachable for long).
        """
        link, choice = self.link(), self.records.choice(config)
        if link.unanswered_attempts >= UNANSWERED_CONNECT_ATTEMPTS_MAX or link.source_silence_seconds >= self.pace.lost:
            return "lost"
        seen = self.get_address_monitor(choice.address).source
        info = seen.report.info if seen is not None else None
        is_member = bool(list_stored_group_members(config, self.relay.state.source))
        has_led = not choice.is_replica and not is_member
        is_loop = seen is not None and seen.source_decision.code == SourceDecisionCode.LOOP
        if is_loop or (has_led and info is not None and info.replication == "running"):
            return "demoted"
        is_failing = not link.is_running and seen is not None and not seen.source_decision.allows_replication
        if link.failures or is_failing or link.source_silence_seconds >= self.pace.doubtful_after_seconds:
            return "doubtful"
        should_lead = not is_member and (has_led or choice.reason == REASON_FAILOVER)
        return "doubtful" if link.read_only and should_lead else "working"

    def problems(self) -> Iterator[Problem]:
        """Yield the problems that polling has found at the database servers, such as a diverged server or a source that
        has become read-only. Errors that stop replication itself are reported separately.
        """
        config = self._config
        if config is None:
            return
        for seen in self._polls_of_other_servers():
            # For a server other than the source, report only diverged transactions or semi-sync left on by a former
            # source. Its other faults matter only at a failover.
            if seen.source_decision.is_divergence:
                yield build_divergence_problem(seen.report.address, seen.source_decision)
            elif found := _find_former_source_stall_problem(seen):
                is_managed = judge_source_hosting(self.relay.state).is_managed
                yield replace(found, action="", advice="") if is_managed else found
        # During a promotion the source is expected to be read-only, and the unfinished promotion is already reported,
        # so do not report the read-only source too.
        if get_unfinished_promotion(self.records.choice(config)) is None:
            yield from self._iter_source_demotion_problems(config)
        chosen = self._current_source_monitor(config)
        if self.link().is_running and (refusal := chosen.login_retry_state.build_refused_login_problem(chosen.address)):
            yield refusal

    def _iter_source_demotion_problems(self, config: SourceConfig) -> Iterator[Problem]:
        link, choice = self.link(), self.records.choice(config)
        chosen = self.get_address_monitor(choice.address)
        seen = chosen.source
        if not link.is_running or list_stored_group_members(config, self.relay.state.source):
            return
        info = seen.report.info if seen is not None else None
        is_attached = seen is not None and seen.report.replicates_from_relay
        is_fed = info is not None and info.replication == "running" and not is_attached
        is_loop = seen is not None and seen.source_decision.code == SourceDecisionCode.LOOP
        promote, elsewhere = format_promotion_command(choice.address), "kingbus source candidates"
        may_be_retired = config.mode == FILE_POSITION_MODE or judge_source_hosting(self.relay.state).is_managed
        # An operator who leaves the provider has switched to a replica of the relay, which is theirs to promote.
        if config.mode == FILE_POSITION_MODE or (may_be_retired and not is_attached):
            promote = "make it the primary, by its provider's switch or by hand"
            elsewhere = "kingbus source failover --to HOST:PORT"
        if is_source_awaiting_promotion(choice) and link.read_only and not is_fed:
            yield Problem(
                code=ProblemCode.NOT_PROMOTED,
                subject=choice.address,
                text=f"the new source {choice.address} is still read-only",
                action=promote,
            )
        elif is_loop or (link.read_only and not choice.is_replica):
            found = build_demotion_problem(
                choice, time.time(), is_replica=is_attached or is_fed, is_loop=is_loop, may_be_retired=may_be_retired
            )
            yield replace(found, is_only_warning=is_fed and not config.semi_sync)
        elif link.read_only and config.semi_sync:
            yield Problem(
                code=ProblemCode.SEMI_SYNC_OFF,
                subject=choice.address,
                text=f"confirmed commits are not safe: the source {choice.address} is a replica",
                action="Pull from the primary: `kingbus source failover --to HOST:PORT`. Or do "
                "without semi-sync: `kingbus source set --no-semi-sync`",
                effect=Effect.CHANGES_ROLE,
            )
        elif link.read_only and info is not None and _has_replication_stopped(info, chosen):
            start = f"at the source: START {replica_keyword(info)}"
            quoted = f"at the source: `START {replica_keyword(info)}`"
            if judge_source_hosting(self.relay.state).is_managed:
                start = quoted = ProblemCode.NOT_REPLICATING.kind.remedies[-1].action
            yield Problem(
                code=ProblemCode.NOT_REPLICATING,
                subject=choice.address,
                text=f"the source {choice.address} is a replica whose replication is stopped",
                action=start,
                advice=f"{quoted}. Or find another source: `{elsewhere}`",
            )

    def list_server_rejection_reasons(self) -> Iterator[str]:
        """Yield, for each reachable database server other than the source, the reason why the relay does not replicate
        from that server.
        """
        for seen in self._polls_of_other_servers():
            if not seen.source_decision.allows_replication and seen.report.info is not None:
                yield seen.source_decision.format_text_with_address(seen.report.address)

    # The following methods poll each database server in a task of its own.

    async def run(self, config: SourceConfig) -> None:
        """Poll the source and every other candidate server until cancelled. Each address has its own task, so that a
        slow server delays no other.
        """
        self._config = config
        watched: set[str] = set()
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    for address in self._list_addresses_to_poll(config):
                        if address not in watched:
                            watched.add(address)
                            nursery.start_soon(self._poll_address_repeatedly, config, address, watched)
                    await self._sleep_until_woken(self.pace.other_servers_seconds)
        finally:
            self._config = None
            self.discard_all_poll_results()

    def _list_addresses_to_poll(self, config: SourceConfig) -> list[str]:
        chosen = self.records.choice(config).address
        return list(dict.fromkeys([chosen, *candidate_source_addresses(config, self.relay.state.source)]))

    async def _sleep_until_woken(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._woken.wait_for_notification()

    async def _poll_address_repeatedly(self, config: SourceConfig, address: str, watched: set[str]) -> None:
        pace = self.pace
        # Wait before the first poll of this server, so that the relay's replication connection can log in first.
        await self._sleep_until_woken(pace.unhealthy_source_seconds)
        while address in self._list_addresses_to_poll(config):
            await self.inquiry.budget_at(address).wait_for_turn(logs_in=True)
            choice = self.records.choice(config)
            if self._is_poll_due(config, choice, address) and not await self._glance_at_source(config, choice, address):
                try:
                    is_refused = (await self._poll_server(config, choice, address)).code == SourceDecisionCode.REFUSED
                    if is_refused and address != choice.address:
                        await trio.sleep(pace.refused)
                except KingbusError:
                    # The node has lost leadership, or another source was chosen meanwhile.
                    pass
                except Exception:  # noqa: BLE001 - the other servers must still be watched
                    _log.exception("cannot check a database server", address=address)
            if (
                self.assess_source_health(config) != "working"
                or self.get_address_monitor(address).ahead_since is not None
            ):
                await trio.sleep(pace.unhealthy_source_seconds)
            else:
                is_awaited = address != choice.address or self._current_source_monitor(config).source is None
                await self._sleep_until_woken(pace.other_servers_seconds if is_awaited else pace.source)
        watched.discard(address)
        self._monitors.pop(address, None)

    def _is_poll_due(self, config: SourceConfig, choice: SourceChoice, address: str) -> bool:
        is_working = self.assess_source_health(config) == "working"
        if self.inquiry.host.is_full():
            return False
        chosen, monitor = (self.get_address_monitor(choice.address), self.get_address_monitor(address))
        is_early = trio.current_time() < monitor.login_retry_state.next_retry_time
        if monitor is chosen:
            # Poll the source only while replication is running. A reconnect attempt shows the source's state anyway,
            # and the MySQL user may be limited to one connection.
            return self.link().is_running and not is_early
        if is_working and chosen.login_retry_state.is_password_rejected and is_early:
            # The source has just rejected the stored password. Do not poll this other server, which would reject the
            # same password and might lock the account.
            return False
        is_member = address in list_stored_group_members(config, self.relay.state.source)
        if is_working and is_member:
            # While the source works, the other members of its replication group need no polling. Discard their results
            # from the source's last outage.
            monitor.other = None
            return False
        return not is_working or chosen.source is not None

    async def _glance_at_source(self, config: SourceConfig, choice: SourceChoice, address: str) -> bool:
        """Only try a login at a source that is polled lightly. Return whether that makes an examination needless."""
        monitor, state, now = self.get_address_monitor(address), self.relay.state, trio.current_time()
        seen, check = monitor.source, monitor.login_retry_state
        if address != choice.address or seen is None or seen.report.info is None or self._examined is None:
            return False
        examined_at, settings = self._examined
        is_fresh = now < examined_at + self.pace.unchanged_source_seconds and settings is state.source
        is_well = seen.source_decision.allows_replication and self.assess_source_health(config) == "working"
        if not (is_fresh and is_well and monitor.is_polled_lightly) or check.refusal or needs_close_polls(state):
            return False
        login, registers = SourceLoginParameters(config=config, address=address), now >= check.next_privilege_check_time
        try:
            is_unchanged = await self.inquiry.is_unchanged(login, seen.report.info, registers=registers)
        except SourceRefusedError as error:
            # An examination would be refused too, and each refusal may count towards locking the account.
            monitor.record_login_refusal(check, error)
            return True
        except KingbusError:
            return False
        if is_unchanged:
            check.record_successful_login(trio.current_time(), with_privilege=registers)
        return is_unchanged

    async def _poll_server(self, config: SourceConfig, choice: SourceChoice, address: str) -> SourceDecision:
        monitor = self.get_address_monitor(address)
        if address == choice.address:
            self._examined = trio.current_time(), self.relay.state.source
        check = monitor.login_retry_state
        registers = address == choice.address and trio.current_time() >= check.next_privilege_check_time
        seen = await self.inquiry.examine(
            SourceLoginParameters(config=config, address=address),
            lambda: self._build_decision_context(config, monitor),
            waits=False,
            registers=registers,
        )
        now, decision, info = self.records.choice(config), seen.source_decision, seen.report.info
        if (now.address, now.server_uuid) != (choice.address, choice.server_uuid):
            return decision
        monitor.record_login_result(check, seen, with_privilege=registers)
        is_other = info is not None and info.server_uuid.lower() != choice.server_uuid
        if address == choice.address and not is_other:
            monitor.record_source_examination(seen)
        else:
            if address == choice.address:
                self._examined = None  # Only an examination ends what was found about the other server.
            self._record_other_server_poll(monitor, seen)
            await self._remember_purged_harmless_gtids(seen)
        if decision.differs is not None and (is_other or address != choice.address):
            await self.records.record_divergence(decision.differs)
        if decision.allows_replication:
            await self.records.record_server_as_source(seen.relay_source_state, seen.report, decision)
        if decision.action == "change":
            _log.warning("changing the source", source=address, because=decision.code.value)
            self.changed()
        elif decision.code == SourceDecisionCode.OTHER_SERVER and is_other and address == choice.address:
            _log.warning("the source's address leads to another server, so connecting again", source=address)
            self.changed()
        return decision

    async def _remember_purged_harmless_gtids(self, seen: ServerExamination) -> None:
        """Store what a former source's transactions were once it purges them, since no later leader can read them."""
        info, harmless = seen.report.info, seen.relay_source_state.own_transactions.harmless
        if info is not None and harmless and create_server_gtid_comparer(info).select_purged_gtids(harmless):
            await self.records.remember_harmless_gtids(info.server_uuid, harmless)

    def _record_other_server_poll(self, monitor: ServerAddressPollState, seen: ServerExamination) -> None:
        """Store the poll result of a database server other than the source, and note since when that server has had
        transactions that the relay lacks.
        """
        info, decision, before = seen.report.info, seen.source_decision, monitor.other
        if decision.action == "stop" and (before is None or before.source_decision.code != decision.code):
            _log.warning(decision.text, code=decision.code.value)
        monitor.other = seen
        if info is not None:
            monitor.record_locally_written_gtids(info, delay=self.pace.doubtful_after_seconds)
        more = None
        if info is not None and self.link().has_recent_idle_heartbeat:
            known = seen.relay_source_state
            more = create_server_gtid_comparer(info).find_gtids_missing_at_relay(
                known.executed.union(known.gtids_before_newest_file)
            )
            more = more.subtract(known.accepted_errant_gtids).subtract(known.own_transactions.harmless)
            more = more.subtract(find_recorded_harmless_gtids(known, info))
            is_former = any(old.server_uuid == info.server_uuid.lower() for old in known.choice.retired)
            if not (is_former or looks_like_primary(info, is_attached=seen.report.replicates_from_relay)):
                # Ignore a replica's own errant transactions, which do not mean that it is ahead of the relay.
                more = more.subtract(filter_gtids_originating_on_server(info, more))
        has = self.relay.state.executed.count()
        if not more or not (wants_replica_as_source(seen.relay_source_state) or self.link().read_only):
            monitor.ahead_since = None
        elif monitor.ahead_since is None or monitor.ahead_since[1] != has:
            monitor.ahead_since = trio.current_time(), has

    def _build_decision_context(self, config: SourceConfig, monitor: ServerAddressPollState) -> SourceDecisionContext:
        health, source, former = (self.assess_source_health(config), self._current_source_monitor(config).source, None)
        if source is not None and health != "lost":
            report = source.report
            info = report.info if self.link().is_running else None
            former = OldSourceReport(
                address=report.address, info=info, is_replica_of_relay=report.replicates_from_relay
            )
        since, had = monitor.ahead_since or (0.0, -1)
        is_long = trio.current_time() - since >= self.pace.doubtful_after_seconds
        return SourceDecisionContext(
            health=health,
            # While replication is running, do not compare the source's transactions with the relay's again. That was
            # checked when replication started.
            resumes_in_last_file=self.link().is_running,
            is_stalled=is_long and had == self.relay.state.executed.count(),
            gtids_written_while_watched=monitor.gtids_written_while_watched,
            former=former,
        )


def _has_replication_stopped(info: SourceInfo, monitor: ServerAddressPollState) -> bool:
    """Return whether the server is a replica whose replication is stopped. If the user may not read the replica status,
    this is assumed for a server that has replicated before and shows no sign of it now.
    """
    has_replicated = monitor.has_replicated or bool(info.applied.last)
    return info.replication == "stopped" or (info.replication == "unseen" and has_replicated)


def _find_former_source_stall_problem(seen: ServerExamination) -> Problem | None:
    """Return a problem if a former source now replicates from the relay with source-side semi-sync still enabled, or
    else None. Its SQL thread would wait for acknowledgements without showing an error.
    """
    info, address = seen.report.info, seen.report.address
    if info is None or not (info.has_semi_sync and info.semi_sync and seen.report.replicates_from_relay):
        return None
    if info.group_name:
        # Ignore members of a replication group, which have semi-sync on but do not wait for acknowledgements.
        return None
    if all(old.server_uuid != info.server_uuid.lower() for old in seen.relay_source_state.choice.retired):
        return None
    return Problem(
        code=ProblemCode.NOT_REJOINED,
        subject=address,
        text=f"{address}, a former source, replicates with semi-sync still on, so its applier "
        "waits for acknowledgements",
        action=format_source_rejoin_command(address),
    )


def build_divergence_problem(address: str, decision: SourceDecision) -> Problem:
    """Build the `kingbus status` problem for a server whose transactions have diverged from the relay's. The suggested
    action lists every remedy, because each may lose data and the operator must choose.
    """
    text = decision.format_text_with_address(address)
    return Problem(code=decision.problem, subject=address, text=text, action=decision.advice, effect=decision.effect)


def build_demotion_problem(
    choice: SourceChoice,
    now: float,
    *,
    is_replica: bool = False,
    is_loop: bool = False,
    may_be_retired: bool = False,
) -> Problem:
    """Say how the source becomes the primary again. With `is_loop`, it replicates from the relay.

    With `may_be_retired`, another server may be taking over its address, so the advice does not make it writable.
    """
    state = "a replica of the relay" if is_loop else "read-only"
    found = Problem(
        code=ProblemCode.DEMOTED, subject=choice.address, text=f"the source {choice.address} is {state} now"
    )
    if may_be_retired and not choice.is_guarded:
        return replace(found, action=_AWAIT_SUCCESSOR)
    if is_replica:
        promote = f"`{format_promotion_command(choice.address)}`"
        return replace(found, action=_advise_choice(promote))
    if describe_data_loss_risk(choice, choice.server_uuid):
        action = "it may have lost rows, so do not make it writable: see `kingbus doctor`"
        return replace(found, action=action, effect=Effect.NONE)
    if not choice.is_guarded:
        return replace(found, action=_advise_choice(_OPEN_BY_HAND))
    # Unlike SET read_only = OFF, a guard enables semi-sync before it allows writes.
    step = "wait for a guard to make it writable"
    if is_maintenance_in_effect(choice, now):
        step = f"run `{END_MAINTENANCE_COMMAND}` and {step}"
    return replace(found, action=_advise_reopening(step), awaits_guard=True)


def name_reopening_obstacle(found: Problem, obstacle: FailoverObstacle | None, channel: str = "") -> Problem:
    """Replace the advice to wait for a guard with what keeps the guard from its work."""
    if not found.awaits_guard or obstacle is None or obstacle.kind is not FailoverObstacleKind.NOT_REOPENED:
        return found
    step = f"mend this, and a guard makes it writable: {obstacle.cause}"
    return replace(found, action=add_channel_option_to_commands(_advise_reopening(step), channel), awaits_guard=False)


def _advise_reopening(step: str) -> str:
    return f"If only a restart has made it read-only, {step}. {_advise_choice(_OPEN_BY_HAND)}"


def _advise_choice(way_back: str) -> str:
    return (
        "If another server has been promoted: `kingbus source failover --to HOST:PORT`. "
        f"Otherwise make this one the primary again, {way_back}"
    )
