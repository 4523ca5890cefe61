"""Tracks, in the Raft leader's memory, the current state of the MySQL servers that take part in failover.

Nodes have no administrative MySQL account, so the guards report each server's state. The leader also logs in with the
replication account, to compare transactions and to notice a dead server when no guard runs.
"""

import contextlib
import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

import trio

from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import GuardFailure, SourceChoice, SourceConfig
from kingbus.base.problems import Effect, Problem, get_problem_kind
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.texts import (
    escape_and_truncate,
    format_instance_add_command,
    format_instance_verify_command,
    format_source_rejoin_command,
    quote_shell_word,
)
from kingbus.failover.fitness import (
    FitnessMemory,
    PromotionObstacleKind,
    channel_connects_to,
    format_reseed_command,
    list_recorded_promotion_obstacles,
)
from kingbus.failover.node.binlog_ends import BinlogEndPoll
from kingbus.failover.node.differences import CandidateDifferences
from kingbus.failover.node.stopped_replicas import ReplicaSight, StoppedReplicas, describe_stopped_replica
from kingbus.failover.node.suspect_advice import REBUILD_FROM_DUMP, Completeness, possible_row_loss_problem
from kingbus.failover.node.suspects import PossibleRowLossOperations
from kingbus.failover.problems import FailoverProblem
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import SourceBusyError, SourceUnreachableError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.mysql.servers.sighting import find_data_error
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.candidates import CANDIDATE_QUERY_SECONDS_MAX, login_timeout_seconds
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.differences import find_missing_gtids
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.source.host import RelayIdentityProvider
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.guard_failures import Task, drop_failures, find_failure, record_failure
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.instances import (
    ROLE_FORMER_SOURCE,
    ROLE_REPLICA,
    ROLE_SEEDING,
    ROLE_SOURCE,
    DatabaseInstance,
    format_approve_address_command,
    is_maintenance_in_effect,
    list_approved_database_addresses,
)
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.suspects import find_server_record

_log = get_logger("admin")

GUARD_REPORT_VALID_SECONDS: Final = 5.0
"""How long a report about a database server from a guard stays valid. An older report is ignored."""
SERVER_POLL_INTERVAL_SECONDS: Final = 3.0
HISTORY_COMPARE_INTERVAL_SECONDS: Final = 30.0
"""How often the transaction history of a healthy failover candidate is compared with the relay's.
Each comparison makes the server read its binary log from the last bookmark.
"""
REPLICA_OBSERVE_INTERVAL_SECONDS: Final = 5.0
SOURCE_OBSERVE_INTERVAL_SECONDS: Final = 60.0
"""How often the leader reads the source's start time and flush settings, to notice a crash that may have lost rows.
`REPLICA_OBSERVE_INTERVAL_SECONDS` is the same for replicas.
"""
REFUSED_LOGIN_PAUSE_SECONDS: Final = 60.0
"""How long to wait before logging in to a database server again after it refused the login, because repeated failures
may lock the account.
"""
DOWN_REPORT_DELAY_SECONDS: Final = 10.0
"""How long a database server must have been unreachable, or unfit for promotion to source, before a problem is
reported.
"""
FAILED_SOURCE_ASSUMED_DOWN_SECONDS: Final = 30.0
"""For this long after a failover, the failed source server is reported as down without a new check, unless it is seen
to answer.
"""
_MONITOR_LOOP_INTERVAL_SECONDS: Final = 1.0
_OWN_SIGHT_VALID_SECONDS: Final = 15.0
_PARSED_REPORTS_MAX: Final = 3
_FAILED_LOGIN_CODES: Final = frozenset({SourceDecisionCode.UNREACHABLE, SourceDecisionCode.REFUSED})
_LOST_TRANSACTION_CODES: Final = frozenset(
    {SourceDecisionCode.LOST, SourceDecisionCode.DIFFERS, SourceDecisionCode.ON_RECORD, SourceDecisionCode.ABANDONED}
)
_TEMPORARY_PROMOTION_OBSTACLES: Final = frozenset({PromotionObstacleKind.LOCKED, PromotionObstacleKind.BLOCKED})
"""The temporary reasons why a replica cannot be promoted to source, such as a lock during a nightly backup. They do not
cause a health warning.
"""


@dataclass(slots=True, kw_only=True)
class _ServerPollState:
    """The outcome and timing of the leader's periodic logins to one database server. It is discarded when the server's
    UUID, role or start time, or the source settings, change.
    """

    cache_key: object
    last_result: PromotionAssessment | None = None
    last_poll_time: float = -math.inf
    login_failing_since: float = math.inf
    not_promotable_since: float = math.inf
    settings_read_at: float = -math.inf
    is_poll_running: bool = False
    binlog_end: BinlogEndPoll = field(default_factory=BinlogEndPoll)
    overdue: GtidSet = field(default_factory=GtidSet)
    """The relay's transactions that the server lacked at both of the last two polls."""

    def record_poll_result(self, found: PromotionAssessment) -> None:
        self.overdue = found.missing_set.intersect((self.last_result or found).missing_set)
        self.last_result, self.last_poll_time = found, trio.current_time()
        self.login_failing_since = (
            min(self.login_failing_since, self.last_poll_time) if found.code in _FAILED_LOGIN_CODES else math.inf
        )

    def is_poll_due(self, seconds: float) -> bool:
        is_refused = self.last_result is not None and self.last_result.code == SourceDecisionCode.REFUSED
        return trio.current_time() - self.last_poll_time >= (REFUSED_LOGIN_PAUSE_SECONDS if is_refused else seconds)


class DatabaseServerMonitor:
    """Polls the database servers that are tracked for failover on one replication channel, and assesses whether each
    could be promoted to source.
    """

    def __init__(
        self,
        *,
        relay: ChannelBinlogReader,
        receiver: BinlogReceiver,
        identity: RelayIdentityProvider,
        suspects: PossibleRowLossOperations,
        clock: Callable[[], float],
        count_proxies_lacking: Callable[[str], int] = lambda _address: 0,
    ) -> None:
        self._clock = clock
        self.count_proxies_lacking = count_proxies_lacking
        self._suspects = suspects
        self._source_observed: tuple[object, float] = None, -math.inf
        """The relay's connection to the source during which the leader last read the source's start time and flush
        settings, and the time of that read. A new connection may mean a restart, so it triggers another read.
        """
        self._relay = relay
        self._receiver = receiver
        self._identity = identity
        self._server_ids: dict[tuple[str, str], int] = {}
        """By address and identity. They outlast the facts, because the user of a lost server is named after one."""
        self._facts: dict[str, tuple[float, DatabaseServerFacts]] = {}
        self._parsed: dict[str, deque[tuple[Mapping[str, Any], DatabaseServerFacts]]] = {}
        self._seen: dict[str, _ServerPollState] = {}
        self.differences = CandidateDifferences()
        self._fitness = FitnessMemory()
        self._stops = StoppedReplicas()
        self._stopped: dict[str, GuardFailure | None] = {}
        """What the latest review has found at each replica that it could judge. The Raft log may lag behind it."""
        self._storing_stops = trio.Lock()
        self._restart_seen_at = -math.inf
        self._comparing = trio.Lock()

    def store_guard_observations(self, reported: Mapping[str, Mapping[str, Any] | None]) -> None:
        """Store the states of database servers that a guard has reported.

        A guard that cannot reach a server does not erase another guard's report about that server.
        """
        for entry in self._receiver.records.list_recorded_servers():
            if data := reported.get(entry.address):
                # Ignore server facts that cannot be parsed, which a guard of a different kingbus version may send.
                with contextlib.suppress(ValueError):
                    now, facts = trio.current_time(), self._parse_facts(entry.address, data)
                    self._facts[entry.address] = now, facts
                    if facts.uuid == entry.identity:
                        self._server_ids[entry.address, entry.identity] = facts.server_id
                    if entry.role == ROLE_SOURCE and entry.started not in {0, facts.started}:
                        self._restart_seen_at = now

    def _parse_facts(self, address: str, data: Mapping[str, Any]) -> DatabaseServerFacts:
        """Parse a server's facts, unless a guard has just sent the same."""
        recent = self._parsed.setdefault(address, deque(maxlen=_PARSED_REPORTS_MAX))
        for known, facts in recent:
            if known == data:
                return facts
        recent.appendleft((data, facts := DatabaseServerFacts.from_json(data)))
        return facts

    def is_restart_recent(self) -> bool:
        """Tell whether a guard was dealing with a restart of the source just now.

        The relay learns only from its next poll that the guard has made the source writable.
        """
        return trio.current_time() - self._restart_seen_at < DOWN_REPORT_DELAY_SECONDS

    def recent_guard_observation(self, address: str) -> DatabaseServerFacts | None:
        at, facts = self._facts.get(address, (-math.inf, None))
        return facts if trio.current_time() - at < GUARD_REPORT_VALID_SECONDS else None

    def last_seen_server_id(self, entry: DatabaseInstance) -> int | None:
        return self._server_ids.get((entry.address, entry.identity))

    def are_filters_unchecked(self, address: str) -> bool:
        """Return whether neither the relay's account nor a guard can see the replication filters of the database server
        at `address`.
        """
        return address in self._suspects.servers_with_hidden_filters and self.recent_guard_observation(address) is None

    def is_replicating(self, address: str) -> bool | None:
        """Return whether the database server at `address` is replicating, or None if no guard has recently reported on
        that server.

        If the server has a channel to the relay or the source, its other channels do not count. The server's promotion
        check (`PromotionAssessment`) cannot answer this, because it names only the first problem found.
        """
        facts = self.recent_guard_observation(address)
        if facts is None:
            return None
        names = self._relay_and_source_names()
        ours = [link for link in facts.links if channel_connects_to(link, names)]
        return any(link.is_running for link in ours or facts.links)

    def approved_guard_addresses(self) -> list[str]:
        """List the server addresses that an administrator has approved, so that guards may log in there."""
        config = self._relay.state.source_config or SourceConfig()
        return list_approved_database_addresses(self._receiver.records.choice(config), config)

    def assess_promotability(
        self,
        entry: DatabaseInstance,
        decision: PromotionAssessment | None = None,
        *,
        waived: Collection[PromotionObstacleKind] = (),
    ) -> PromotionAssessment:
        """Decide whether a database server could be promoted to source, from the guards' latest report on it and a
        comparison of its transactions with the relay's.

        `decision` is the comparison to use, by default the leader's most recent one. Obstacles listed in `waived` are
        ignored.
        """
        decision = decision or self._get_server_poll_state(entry).last_result
        facts = self.recent_guard_observation(entry.address)
        if self._is_old_source_still_down(entry, decision):
            return replace(decision or _assume_old_source_unreachable(entry), address=entry.address)
        if facts is None and decision is not None and decision.verdict == "unreachable":
            return replace(decision, address=entry.address)
        entry = self._fill_in_last_seen_uuid(entry)
        found = self._fitness.assess(entry, facts, decision, ours=self._relay_and_source_names(), waived=waived)
        identity = facts.uuid if facts else decision.server_uuid.lower() if decision else ""
        if leftover := self._find_leftover_address(entry, identity, is_down=False):
            found = replace(found, reason=leftover.text, hint=leftover.action, hint_erases=False)
        source = self._relay.state.choice.address if self._relay.state.choice else ""
        differences = self.differences.get(source, entry.address).differences
        return replace(found, unknown_to_proxies=self.count_proxies_lacking(entry.address), differences=differences)

    def _is_old_source_still_down(self, entry: DatabaseInstance, found: PromotionAssessment | None) -> bool:
        """Return whether the source that a failover replaced is still down. Such a server is reported as a problem at
        once, without waiting for `DOWN_REPORT_DELAY_SECONDS`.

        `found` is the result of the leader's last login to it since the failover. The guards' reports are ignored just
        after a failover, because they may date from before the crash.
        """
        if entry.role != ROLE_FORMER_SOURCE:
            return False
        choice = self._relay.state.choice or SourceChoice()
        is_recent = self._clock() - choice.promotion.time < FAILED_SOURCE_ASSUMED_DOWN_SECONDS
        is_just_lost = (
            entry.awaits_rejoin
            and not entry.held
            and entry.address == choice.promotion.replaces
            and (is_recent or get_unfinished_promotion(choice) is not None)
        )
        if found is None:
            return is_just_lost and not self._has_answered_since(entry, choice.promotion.time)
        has_no_facts = self.recent_guard_observation(entry.address) is None
        return found.code == SourceDecisionCode.UNREACHABLE and (is_just_lost or has_no_facts)

    def _has_answered_since(self, entry: DatabaseInstance, unix_time: float) -> bool:
        """Return whether the guard has reported on this database server recently enough to prove that the server was
        alive after `unix_time`.
        """
        reported_at, _ = self._facts.get(entry.address, (-math.inf, None))
        age = trio.current_time() - reported_at
        return age < GUARD_REPORT_VALID_SECONDS and self._clock() - age > unix_time + GUARD_REPORT_VALID_SECONDS

    def _fill_in_last_seen_uuid(self, entry: DatabaseInstance) -> DatabaseInstance:
        """If a database server may have lost rows, return its record with the UUID of the server last seen at its
        address filled in. The commands that are suggested to the operator need that UUID.
        """
        choice = self._relay.state.choice or SourceChoice()
        record = find_server_record(choice, entry.identity, entry.address)
        return replace(entry, identity=record.identity) if entry.data_risk_reason else entry

    def _relay_and_source_names(self) -> frozenset[str]:
        """Collect the addresses and UUIDs of the relay and of its current and former sources, to recognize a
        replication channel that points to one of them.
        """
        config = self._relay.state.source_config or SourceConfig()
        choice = self._receiver.records.choice(config)
        ours = {
            self._identity.server_uuid_of(config).lower(),
            derive_server_identity("", self._identity.server_id_of(config)),
            *config.addresses,
            *(name for each in choice.retired for name in (each.address, each.server_uuid)),
            choice.server_uuid,
        }
        return frozenset(ours - {""})

    def _judge_completeness(self, entry: DatabaseInstance) -> Completeness:
        """Judge whether a server has the relay's transactions, apart from those just arriving."""
        is_pulling = self._receiver.get_session_state().is_running
        has_lost = self._suspects.has_lost_transactions(entry.identity)
        if entry.role == ROLE_SOURCE:
            unpulled = Completeness.LOST if has_lost else Completeness.UNKNOWN
            return Completeness.COMPLETE if is_pulling else unpulled
        seen = self._get_server_poll_state(entry)
        found, is_stuck = seen.last_result, self._is_applier_stuck(entry.address)
        if found is None or not found.version or entry.identity not in {"", found.server_uuid.lower()}:
            is_seen_stuck = is_stuck and self.recent_guard_observation(entry.address)
            unpolled = Completeness.STUCK if is_seen_stuck else Completeness.UNKNOWN
            return Completeness.LOST if has_lost else unpolled
        if found.code in _LOST_TRANSACTION_CODES or (has_lost and not found.is_promotable):
            return Completeness.LOST
        if is_stuck:
            return Completeness.STUCK
        missing = seen.overdue if is_pulling else found.missing_set
        if missing and (facts := self.recent_guard_observation(entry.address)):
            missing = facts.missing_gtids(missing)
        return Completeness.BEHIND if missing else Completeness.COMPLETE

    def _is_applier_stuck(self, address: str) -> bool:
        """Tell whether a guard, or else the leader, sees an applier stopped at differing data."""
        if (facts := self.recent_guard_observation(address)) is None:
            return bool(self._suspects.apply_errors.get(address))
        names = self._relay_and_source_names()
        return bool(find_data_error(e for e in facts.links if channel_connects_to(e, names)))

    def problems(self) -> Iterator[Problem]:
        """Yield the problems of the replicas and former sources that are tracked for failover, such as being down. Also
        report any server, including the source, that may have lost rows.
        """
        entries = [self._fill_in_last_seen_uuid(each) for each in self._receiver.records.list_recorded_servers()]
        if any(each.data_risk_reason for each in entries):
            known = {each.address: self._judge_completeness(each) for each in entries}
            for entry in entries:
                polls = self._seen.get(entry.address)
                version = polls.last_result.version if polls and polls.last_result else ""
                record = find_server_record(self._relay.state.choice or SourceChoice(), entry.identity)
                if problem := possible_row_loss_problem(
                    entry,
                    entries,
                    known,
                    version,
                    record.omissions,
                    is_managed=self._is_managed,
                    has_donor=self._has_donor(entry),
                ):
                    yield problem
        choice = self._relay.state.choice
        is_guarded, approved = (choice is not None and choice.is_guarded, self.approved_guard_addresses())
        guards_act = is_guarded and not is_maintenance_in_effect(choice or SourceChoice(), self._clock())
        for entry in self._list_monitored_servers():
            seen, facts = (self._get_server_poll_state(entry), self.recent_guard_observation(entry.address))
            found = seen.last_result or PromotionAssessment(verdict="unchecked")
            is_down = facts is None and seen.last_poll_time - seen.login_failing_since >= DOWN_REPORT_DELAY_SECONDS
            identity = facts.uuid if facts else found.server_uuid.lower()
            if leftover := self._find_leftover_address(entry, identity, is_down=is_down):
                yield leftover
                continue
            if self._is_old_source_still_down(entry, seen.last_result):
                last = seen.last_result or _assume_old_source_unreachable(entry)
                yield _build_server_down_problem(entry, last, guards_act=guards_act, is_managed=self._is_managed)
            # Report a server that has been failing logins as down. The exception is a configured address that has only
            # ever refused the login, because the replication account may not have been created there yet.
            elif is_down and (entry.identity or found.code == SourceDecisionCode.UNREACHABLE):
                yield _build_server_down_problem(entry, found, guards_act=guards_act, is_managed=self._is_managed)
            # Warn that no administrator has approved this address for automatic failover, unless a guard reports on the
            # server anyway, as it does for an address given with --candidate.
            if is_guarded and facts is None and entry.address not in approved:
                yield _build_unapproved_address_problem(entry.address)
            yield from _find_problems_needing_operator(entry, identity, has_donor=self._has_donor(entry))
            if not is_down and entry.identity == (identity or entry.identity):
                yield from self._find_stop_problems(entry, facts)
            if facts is not None and not any(list_recorded_promotion_obstacles(entry, identity)):
                yield from self._find_unfit_replica_problems(entry, seen)
                if choice is not None:
                    yield from self.differences.problems(choice.address, entry.address)

    @property
    def _is_managed(self) -> bool:
        return judge_source_hosting(self._relay.state).is_managed

    def _has_donor(self, entry: DatabaseInstance) -> bool:
        """Tell whether some server could be copied to `entry`. A provider's server cannot."""
        others = (
            each for each in (self._relay.state.choice or SourceChoice()).instances if each.address != entry.address
        )
        return not self._is_managed or any(each.role == ROLE_REPLICA for each in others)

    def _find_stop_problems(self, entry: DatabaseInstance, facts: DatabaseServerFacts | None) -> Iterator[Problem]:
        """Yield a problem for a stopped replica, unless it is a candidate that is unfit or suspect for that reason."""
        state = self._relay.state
        failure = self._stopped.get(entry.address, find_failure(state.choice, Task.REPLICATE, entry.address))
        if failure is None or not _should_replicate(entry):
            return
        found = self.assess_promotability(entry, waived=_TEMPORARY_PROMOTION_OBSTACLES)
        is_unfit = facts is not None and found.code == PromotionObstacleKind.STOPPED
        if not (entry.may_promote and (is_unfit or (entry.suspect and self._is_applier_stuck(entry.address)))):
            has_gtids = state.source_config is not None and state.source_config.mode != FILE_POSITION_MODE
            rebuild = format_reseed_command(entry, found.version) if has_gtids and self._has_donor(entry) else ""
            yield describe_stopped_replica(failure, rebuild=rebuild)

    def _get_replica_sight(self, entry: DatabaseInstance) -> ReplicaSight | None:
        """Return what a guard has just seen of a replica's channels, or else what the leader has."""
        if (facts := self.recent_guard_observation(entry.address)) is not None:
            is_busy = bool(facts.backup_lock or facts.loading)
            return ReplicaSight(links=facts.links, dialect=facts.dialect, is_busy=is_busy)
        at, links = self._suspects.channels.get(entry.address, (-math.inf, ()))
        found = self._get_server_poll_state(entry).last_result
        if found is None or not found.version or trio.current_time() - at > _OWN_SIGHT_VALID_SECONDS:
            return None
        return ReplicaSight(links=links, dialect=ReplicationSqlDialect.from_version_string(found.version))

    def _review_stops(self, nursery: trio.Nursery) -> None:
        """Judge which replicas have stopped, and begin to store what has changed."""
        choice, records = self._relay.state.choice, self._receiver.records
        stored = {e.address: e for e in (choice.failures if choice else ()) if e.task == Task.REPLICATE}
        before, self._stopped = self._stopped, {}
        for entry in records.list_recorded_servers():
            address = entry.address
            if not _should_replicate(entry):
                self._stops.forget(address)
                self._stopped[address] = None
            elif (sight := self._get_replica_sight(entry)) is not None:
                was_reported = before.get(address, stored.get(address)) is not None
                self._stopped[address] = self._stops.judge(
                    address, sight, self._relay_and_source_names(), was_reported=was_reported, now=trio.current_time()
                )
        changed = {address: found for address, found in self._stopped.items() if found != stored.get(address)}
        is_free = not (self._storing_stops.locked() or get_unfinished_promotion(choice))
        if changed and is_free and records.is_source_chosen:
            nursery.start_soon(self._store_stops, changed)

    async def _store_stops(self, changed: Mapping[str, GuardFailure | None]) -> None:
        def change(choice: SourceChoice) -> None:
            drop_failures(choice, lambda each: each.task == Task.REPLICATE and each.address in changed)
            for failure in changed.values():
                if failure is not None:
                    record_failure(choice, failure)

        async with self._storing_stops:
            with contextlib.suppress(KingbusError):  # The next review tries again.
                await self._receiver.records.update_source_choice(change)

    def _find_leftover_address(self, entry: DatabaseInstance, identity: str, *, is_down: bool) -> Problem | None:
        """Report a recorded address whose server must not, or without GTIDs cannot, be seeded or rejoined."""
        choice, config = self._relay.state.choice, self._relay.state.source_config
        is_by_position = config is not None and config.mode == FILE_POSITION_MODE
        is_replaced = bool(identity) and entry.identity not in {"", identity}
        is_former = entry.role == ROLE_FORMER_SOURCE
        if is_replaced and is_former and choice is not None and identity == choice.server_uuid:
            code, state = FailoverProblem.INSTANCE_REPLACED, f"leads to the source {choice.address} now"
        elif (is_by_position or (is_former and self._is_managed)) and is_replaced:
            code, state = FailoverProblem.INSTANCE_REPLACED, f"is another server now: {identity}, not {entry.identity}"
        elif is_by_position and is_down and is_former:
            code, state = FailoverProblem.INSTANCE_DOWN, "is a former source, and does not answer"
        else:
            return None
        remove = f"kingbus instance remove {quote_shell_word(entry.address)}"
        text = f"{entry.address} {state}"
        return Problem(code=code, subject=entry.address, text=text, action=remove, effect=Effect.NONE)

    def _find_unfit_replica_problems(self, entry: DatabaseInstance, seen: _ServerPollState) -> Iterator[Problem]:
        """Yield a problem for a replica that has been unfit for promotion to source for some time. Without it, the
        operator would not notice as long as another replica keeps automatic failover ready.
        """
        found, now = (self.assess_promotability(entry, waived=_TEMPORARY_PROMOTION_OBSTACLES), trio.current_time())
        is_unfit = entry.role == ROLE_REPLICA and found.verdict == "unfit"
        seen.not_promotable_since = min(seen.not_promotable_since, now) if is_unfit else math.inf
        if now - seen.not_promotable_since >= DOWN_REPORT_DELAY_SECONDS:
            yield Problem(
                code=FailoverProblem.INSTANCE_UNFIT,
                subject=entry.address,
                text=f"the replica {entry.address} could not be promoted if the source "
                f"failed: {escape_and_truncate(found.reason, 500)}",
            )

    async def compare_all_server_histories(self) -> None:
        """Compare the transactions of every replica and former source with the relay's now, to refresh which servers
        could be promoted. Concurrent requests share one comparison.
        """
        began = trio.current_time()
        async with self._comparing, trio.open_nursery() as nursery:
            for entry in self._list_monitored_servers():
                seen = self._get_server_poll_state(entry)
                if seen.last_poll_time <= began and seen.is_poll_due(0):
                    seen.settings_read_at = -math.inf
                    nursery.start_soon(self._poll_database_server, entry.address, seen, True)

    async def record_server_settings(self, addresses: Iterable[str]) -> None:
        """Log in to the database servers at `addresses`, and save each server's start time, flush settings and
        replication filters, which show whether it may have lost rows.
        """
        config = self._relay.state.source_config or SourceConfig()
        async with trio.open_nursery() as nursery:
            for address in addresses:
                login = SourceLoginParameters(config=config, address=address)
                nursery.start_soon(self._record_settings, login)

    async def _record_settings(self, login: SourceLoginParameters) -> None:
        try:
            await self._suspects.check_server_for_row_loss(login, self._relay_and_source_names())
        except Exception:  # noqa: BLE001 - one server's odd answer must not end the others' checks
            _log.exception("cannot read a database server's settings", address=login.address)

    def _source_due_for_settings_check(self) -> list[str]:
        """Return the source's address in a list if its start time and settings should be read again, which is after a
        reconnect or a long interval. Otherwise return an empty list.
        """
        state, now = self._relay.state, trio.current_time()
        session, at = self._source_observed
        is_due = session != state.session or now - at >= SOURCE_OBSERVE_INTERVAL_SECONDS
        if not (is_due and state.choice and self._receiver.get_session_state().is_running):
            return []
        if not self._receiver.inquiry.budget_at(state.choice.address).allows_poll:
            return []
        self._source_observed = state.session, now
        return [state.choice.address]

    async def run(self) -> None:
        """Periodically log in to each known replica and former source, in separate tasks, while this node replicates
        from the source. Never returns.
        """
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep_until(next_aligned_wakeup_time(_MONITOR_LOOP_INTERVAL_SECONDS))
                self._facts = {at: each for at, each in self._facts.items() if self.recent_guard_observation(at)}
                self._parsed = {at: each for at, each in self._parsed.items() if at in self._facts}
                if due := self._source_due_for_settings_check():
                    nursery.start_soon(self.record_server_settings, due)
                entries = self._list_monitored_servers()
                if not entries or (status := self._receiver.status()).status == "stopped":
                    if not self._comparing.locked():
                        self._seen.clear()
                    self._stops, self._stopped = StoppedReplicas(), {}
                    continue
                self._review_stops(nursery)
                self._seen = {each.address: self._get_server_poll_state(each) for each in entries}
                # If the source refuses the replication account, do not try that account on the replicas. A password
                # change has replicated to them too, and repeated failed logins could lock the account.
                is_denied = any(get_problem_kind(each.code).may_mean_refused_login for each in status.problems)
                if is_denied or get_unfinished_promotion(self._relay.state.choice):
                    continue
                for address, seen in self._seen.items():
                    if not self._receiver.inquiry.budget_at(address).allows_poll:
                        continue
                    self._start_bookmarking(nursery, address, seen)
                    has_facts = address in self._facts
                    is_fit = has_facts and seen.last_result is not None and seen.last_result.is_promotable
                    if (
                        seen.is_poll_due(HISTORY_COMPARE_INTERVAL_SECONDS if is_fit else SERVER_POLL_INTERVAL_SECONDS)
                        and not seen.is_poll_running
                    ):
                        nursery.start_soon(self._poll_database_server, address, seen, has_facts)

    def _start_bookmarking(self, nursery: trio.Nursery, address: str, seen: _ServerPollState) -> None:
        config, visible = self._relay.state.source_config, self._relay.state.visible
        if config is None or config.mode == FILE_POSITION_MODE:
            return
        end = visible.file, visible.position
        if seen.last_result and seen.last_result.version and seen.binlog_end.is_due(end):
            login = SourceLoginParameters(config=config, address=address)
            nursery.start_soon(seen.binlog_end.poll, self._receiver.inquiry, login, end)

    def _list_monitored_servers(self) -> list[DatabaseInstance]:
        return [
            each
            for each in self._receiver.records.list_recorded_servers()
            if each.role not in {ROLE_SOURCE, ROLE_SEEDING}
        ]

    def _get_server_poll_state(self, entry: DatabaseInstance) -> _ServerPollState:
        key = entry.identity, entry.role, entry.started, self._relay.state.source_config
        if entry.address not in self._seen or self._seen[entry.address].cache_key != key:
            self._seen[entry.address] = _ServerPollState(cache_key=key)
        return self._seen[entry.address]

    async def _poll_database_server(self, address: str, seen: _ServerPollState, compares: bool) -> None:
        login = SourceLoginParameters(config=self._relay.state.source_config or SourceConfig(), address=address)
        seen.is_poll_running = True
        try:
            if compares and login.config.mode != FILE_POSITION_MODE:
                context = SourceDecisionContext(is_failover=True, is_requested_by_operator=True)
                # If comparing the server's transactions with the relay's fails, for example because the relay's own log
                # cannot be read, keep the previous result until the next poll.
                with contextlib.suppress(KingbusError):
                    seen.record_poll_result(
                        (await self._receiver.candidates.rank_failover_candidates([login], context))[0]
                    )
            else:
                seen.record_poll_result(await self._identify_server(login))
            has_answered = seen.last_result is not None and bool(seen.last_result.version)
            if has_answered and trio.current_time() - seen.settings_read_at >= REPLICA_OBSERVE_INTERVAL_SECONDS:
                seen.settings_read_at = trio.current_time()
                await self._suspects.check_server_for_row_loss(login, self._relay_and_source_names())
        except Exception as error:  # noqa: BLE001 - as in `_record_settings`
            reason = f"{address} could not be checked ({type(error).__name__}); see the leader's log"
            _log.exception("cannot check a database server", address=address)
            seen.record_poll_result(PromotionAssessment(verdict="unchecked", reason=reason))
        finally:
            seen.is_poll_running = False

    async def _identify_server(self, login: SourceLoginParameters) -> PromotionAssessment:
        """Log in to a database server to read its UUID, version and number of missing transactions, and skip the
        expensive comparison of its binary log with the relay's. A failed login is reported in the result.
        """
        inquiry, address = self._receiver.inquiry, login.address
        info, failure = None, None
        if address in login.config.addresses and (poll := self._receiver.last_poll(address)):
            known, info, failure = poll.relay_source_state, poll.report.info, poll.report.failure
        else:
            known = inquiry.collect_relay_source_state(login)
            with own_delay.move_on_after(login_timeout_seconds(login.config, CANDIDATE_QUERY_SECONDS_MAX)):
                try:
                    info = await inquiry.info(login)
                except KingbusError as error:
                    failure = error
        if info is not None:
            missing = find_missing_gtids(known, info)
            return PromotionAssessment(
                verdict="unchecked",
                code=PromotionObstacleKind.UNSEEN,
                version=info.version,
                server_uuid=info.server_uuid,
                missing=missing.count(),
                missing_set=missing,
            )
        reason = str(failure or f"{address}: no answer")
        if isinstance(failure, SourceBusyError):
            return PromotionAssessment(verdict="unchecked", reason=reason)
        if failure is None or isinstance(failure, SourceUnreachableError):
            return PromotionAssessment(verdict="unreachable", code=SourceDecisionCode.UNREACHABLE, reason=reason)
        return PromotionAssessment(verdict="unfit", code=SourceDecisionCode.REFUSED, reason=reason, hint=failure.hint)


def _should_replicate(entry: DatabaseInstance) -> bool:
    """Tell whether a server is on record as a replica. A mere address in the source's settings has no identity."""
    return entry.role == ROLE_REPLICA and bool(entry.identity) and not (entry.is_wiped or entry.held)


def _build_unapproved_address_problem(address: str) -> Problem:
    return Problem(
        code=FailoverProblem.INSTANCE_UNFIT,
        subject=address,
        text=f"the guards do not watch the database server {address}, because no "
        "administrator has approved its address",
        action=format_approve_address_command(address),
        advice="if this database server is yours, approve it as a user with the role admin: "
        f"`{format_approve_address_command(address)}`. If not: `kingbus instance remove {quote_shell_word(address)}`",
    )


def _assume_old_source_unreachable(entry: DatabaseInstance) -> PromotionAssessment:
    """Build an `unreachable` assessment for the failed source that a failover has just replaced. It is used until the
    leader has actually tried to log in to that server.
    """
    reason = f"{entry.address} has not answered since it was lost"
    return PromotionAssessment(verdict="unreachable", code=SourceDecisionCode.UNREACHABLE, reason=reason)


def _build_server_down_problem(
    entry: DatabaseInstance, found: PromotionAssessment, *, guards_act: bool, is_managed: bool
) -> Problem:
    word, effect = quote_shell_word(entry.address), Effect.NONE
    state, action = "does not answer", f"start the database server at {entry.address}"
    if found.code == SourceDecisionCode.REFUSED:
        state = "refuses the relay's login, and may be another server now"
        action = f"give {entry.address} the account with which the relay logs in to the source"
    elif entry.awaits_rejoin and guards_act and not (entry.held or entry.is_wiped):
        action += "; a guard then makes it a replica"
    elif entry.role == ROLE_FORMER_SOURCE and is_managed:
        action = f"if its provider has retired it: `kingbus source forget {word}`"
    elif entry.role == ROLE_FORMER_SOURCE:
        action += f" with read_only=ON, then run `{format_source_rejoin_command(entry.address)}`"
        effect = Effect.CHANGES_ROLE
    return Problem(
        code=FailoverProblem.INSTANCE_DOWN,
        subject=entry.address,
        text=f"{entry.address}, a {entry.role.replace('-', ' ')}, {state}",
        cause=found.reason,
        effect=effect,
        action=action,
        advice=f"{action}. If the database server is gone for good, remove its record: "
        f"`kingbus instance remove {word}`",
    )


def _find_problems_needing_operator(entry: DatabaseInstance, identity: str, *, has_donor: bool) -> Iterator[Problem]:
    """Yield the problems of a database server that automatic failover will not repair: the server was wiped or
    replaced, or it has transactions that no other server has.

    `identity` is the UUID of the server that now answers at the address, or empty if unknown.
    """
    address, word = entry.address, quote_shell_word(entry.address)
    seed, remove = f"kingbus instance seed {word} --as USER", f"kingbus instance remove {word}"
    is_stranger = identity and entry.identity not in {"", identity}
    if is_stranger or entry.is_wiped:
        what = f"is another server now: {identity}, not {entry.identity}"
        add, verify = format_instance_add_command(address), format_instance_verify_command(address)
        action = seed if has_donor else f"{REBUILD_FROM_DUMP}: `{add}`"
        way = (
            f"to copy the data to this server if it is empty: `{seed}`; to replace its data, add --erase. Once "
            f"the server has all data: `{add}`"
        )
        yield Problem(
            code=FailoverProblem.INSTANCE_REPLACED,
            subject=address,
            text=f"{address} {what if is_stranger else 'was wiped'}; the guards will not change this database server",
            action=action,
            advice=(
                f"{way if has_donor else action}, then `{verify}`. "
                f"If the server does not belong to this cluster: `{remove}`"
            ),
        )
    elif entry.held:
        rejoin = format_source_rejoin_command(address)
        yield Problem(
            code=FailoverProblem.TRANSACTIONS_KEPT,
            subject=address,
            text=entry.held if address in entry.held else f"{address}: {entry.held}",
            action=rejoin,
            advice=f"show and save the transactions that only this server has: `{rejoin}`. "
            "Repeat at the source the changes that must stay. Then undo the transactions: "
            f"`{rejoin} --rewind`, or rebuild the server: `{format_reseed_command(entry)}`",
        )
