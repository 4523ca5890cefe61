"""Determines whether the nodes can reach the source, for automatic failover, the `/primary` check and the choice of
leader.

While the relay receives events or heartbeats, the source is reachable. Otherwise every voting node tries to log in to
the source; see `probe`.

The leader may also hear a source that the other machines cannot reach.
A firewall on the source's machine causes that, because leadership moves to the node on that machine. The relay then
works, but the applications probably do not. The voters report their side in the leader's roll calls.
"""

import json
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final, Literal, cast, get_args

import trio

from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.net import resolver
from kingbus.base.problems import get_problem_kind
from kingbus.base.tasks import BroadcastNotification, next_aligned_wakeup_time, run_for_each
from kingbus.cluster.node.fitness import SourceAccessLevel
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.wire.driver import LoginProgress
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.monitor.restarts import SourceRestartDetector, UnverifiedHistoryReason
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.source.reach.outages import LeaderlessPeriodTracker
from kingbus.relay.source.reach.probe import PROBE_LOGIN_TIMEOUT_SECONDS, SourceLivenessProbe, SourceProbeResult
from kingbus.relay.source.reach.silence import SilenceTimer
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.source.spare import is_source_being_opened
from kingbus.relay.state.instances import stays_closed
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.transport.transport import Transport

PROBE_RPC_METHOD: Final = "reach"
SOURCE_SILENCE_SECONDS_MAX: Final = 1.5 * SOURCE_HEARTBEAT_PERIOD_SECONDS
LEADER_LINK_SILENCE_SECONDS: Final = 1.2 * SOURCE_HEARTBEAT_PERIOD_SECONDS
"""If the source sends no event or heartbeat for this long, the Raft leader checks whether another node can reach the
source better and should lead.
"""
BINLOG_DUMP_START_SECONDS_MAX: Final = 0.2
"""With semi-sync, if the Raft leader has had no replication stream from the source for this long, it checks whether
another node can reach the source better and should lead.
"""
NEW_SOURCE_START_SECONDS_MAX: Final = 5.0
"""How long a leader may take to start its dump at a source that is not writable yet. No commit waits there, and another
leader would only begin again.
"""
PROBE_ROUND_TRIP_SECONDS: Final = 0.5
"""The time that is added to the timeout when another node checks the source, to allow for the round trip between the
two nodes.
"""
PROBE_RESULT_VALID_SECONDS: Final = 2.0
"""How long a cached answer to "is the source server alive?" stays valid, on top of the time that the next round of test
logins may take.
"""
PROBE_ROUND_PAUSE_SECONDS: Final = 0.3
_ROLL_CALL_SECONDS: Final = 1.0
_CALM_ROLL_CALLS: Final = 5
"""After this many roll calls without a change in the cluster, only one in as many is held."""
_NO_LOGIN: Final = ""
"""In place of the source's address, asks a node only whether it can resolve the source's name, and is connected."""
_TEST_CONNECTION: Final = "?"
"""The same, and has the node try a new connection for a later answer."""
_GUARD_DOUBT_SECONDS: Final = 15.0
REFUSED_LOGIN_PAUSE_SECONDS: Final = 60.0
"""How long to wait before the next test login after the source refused one, because repeated failures may lock the
account.
"""
_PROBE_PAUSE_SECONDS_BY_RESULT: Final[Mapping[SourceProbeResult | None, float]] = {
    "refuses": REFUSED_LOGIN_PAUSE_SECONDS,
    "busy": 10.0,
    "silent": 10.0,
    "frozen": 10.0,
}
"""The seconds to wait before the next test login to the source, by the result of the previous one.
The pauses are long, because each hanging login occupies one of the source's connections, and repeated refused logins
may lock the account.
"""

SOURCE_LACKS_TRANSACTIONS_REASON: Final = "does not have all transactions that the relay has received"
SOURCE_DISK_HANGS_REASON: Final = "cannot commit, because its disk hangs"
SOURCE_RESTARTED_READ_ONLY_REASON: Final = "has restarted read-only, and is suspect"
_LOGGED_IN_PROBE_RESULTS: Final = frozenset({"writable", "read-only"})
_SOURCE_LOSS_REASON_BY_RESULT: Final[Mapping[SourceProbeResult, str]] = {
    "lacking": SOURCE_LACKS_TRANSACTIONS_REASON,
    "unfit-stranger": "does not answer: another server is at its address",
    "locked-out": "does not accept the relay's login since its restart",
}
_SOURCE_LOST_PROBE_RESULTS: Final = frozenset({"none", "frozen", *_SOURCE_LOSS_REASON_BY_RESULT})
_UNVERIFIED_PROBE_RESULTS: Final = frozenset(get_args(UnverifiedHistoryReason))
_REFUSED_PROBE_RESULTS: Final = frozenset({"refuses", "locked-out"})
_SOURCE_ALIVE_PROBE_RESULTS: Final = _LOGGED_IN_PROBE_RESULTS | {"busy", "refuses", "restarted", "stranger"}

ISOLATION_SECONDS_MIN: Final = 6.0
"""After a restart or a stall of the source, the followers may need this long to connect again."""
_RETEST_SECONDS: Final = 20.0
_REFUSED_RETEST_SECONDS: Final = 600.0
_RESULT_VALID_SECONDS: Final = 10.0


class ConnectionTest:
    """Tries a new connection on request, because a firewall may let only the established ones through."""

    def __init__(self, inquiry: SourceExaminer) -> None:
        self._inquiry = inquiry
        self._due_at = -math.inf
        self._failed = "", -math.inf

    def has_failed(self, address: str) -> bool:
        return self._failed[0] == address and trio.current_time() < self._failed[1] + _RESULT_VALID_SECONDS

    async def run_if_due(self, login: SourceLoginParameters) -> None:
        if trio.current_time() < self._due_at:
            return
        self._due_at, progress, is_refused = math.inf, LoginProgress(), False
        try:
            with own_delay.move_on_after(PROBE_LOGIN_TIMEOUT_SECONDS), progress.track_current_login():
                (await self._inquiry.connect(login)).close()
        except KingbusError as error:
            is_refused = not isinstance(error, SourceUnreachableError)
        now = trio.current_time()
        if is_refused or progress.is_connected or progress.is_waiting_for_token:
            self._failed, self._due_at = ("", now), now + (_REFUSED_RETEST_SECONDS if is_refused else _RETEST_SECONDS)
        else:
            self._failed, self._due_at = (login.address, now), now


def describe_isolation(source: str, cut_off_seconds: Mapping[str, float], *, leader: str) -> str:
    """Say who cannot reach a source that the leader hears, or return "" if that is a minority of the voters.

    `cut_off_seconds` has an item for each voter that is up, and 0 for those that reach the source.
    """
    cut_off = sorted(name for name, seconds in cut_off_seconds.items() if seconds >= ISOLATION_SECONDS_MIN)
    names = ", ".join(cut_off)
    if cut_off and cut_off_seconds.keys() <= {leader, *cut_off}:
        return f"only {leader} can reach the source {source}, and {names} cannot: it may admit only its own machine"
    return f"{names} cannot reach the source {source}" if 2 * len(cut_off) > len(cut_off_seconds) else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceReachability:
    """Whether the cluster's nodes can reach the source server.

    `state` is `heard` if binlog events or heartbeats are arriving, `reached` if test logins show that the server is
    alive, `lost` if neither the Raft leader nor a majority of the voting nodes can reach it, and otherwise `unknown`.
    """

    state: Literal["heard", "reached", "lost", "unknown"]
    is_read_only: bool = False
    members_reaching_source: tuple[str, ...] = ()
    """The members that can reach the source although the leader cannot."""
    lacks: str = ""
    """Why the source counts as dead although a server answers at its address, such as "does not have all transactions
    that the relay has received". The text follows the words "the source".
    """
    is_restart_unverified: bool = False
    """Whether the source answers after a restart, but the relay has not yet verified that it still has all
    transactions.
    """
    is_server_identity_unknown: bool = False
    """Whether the server at a semi-sync source's address refuses all logins, so that the relay cannot tell whether it
    is still the same server.
    """


UNKNOWN_REACHABILITY: Final = SourceReachability(state="unknown")


def combine_source_probe_results(
    answers: Mapping[str, SourceProbeResult], *, leader: str, voters: int
) -> SourceReachability:
    """Decide whether the source is reachable or lost, from the results of the nodes' test logins so far, keyed by node
    name. Nodes without a result are not counted.
    """
    alive = tuple(sorted(name for name, answer in answers.items() if answer in _SOURCE_ALIVE_PROBE_RESULTS))
    is_read_only = "read-only" in answers.values()
    gone = [name for name, answer in answers.items() if answer in _SOURCE_LOST_PROBE_RESULTS]
    silent = [name for name, answer in answers.items() if answer == "silent"]
    # Decide whether the source has restarted and is not yet verified to have all transactions. Prefer the leader's own
    # check, because a lagging node may still report a restart that has since been verified.
    is_unverified = answers.get(leader) in {"restarted", "stranger", "lacking"} or (
        "writable" not in answers.values() and not _UNVERIFIED_PROBE_RESULTS.isdisjoint(answers.values())
    )
    reached = SourceReachability(state="reached", is_read_only=is_read_only, is_restart_unverified=is_unverified)
    # A leader without the source's address has no vote, and leaves the decision to the others.
    if leader not in gone + silent and answers.get(leader) != "unresolved":
        is_reached = leader in alive or 2 * len(alive) > voters
        return reached if is_reached else UNKNOWN_REACHABILITY
    is_complete = len(answers) >= voters
    if is_complete and not alive and "frozen" in answers.values():
        # If one node found the source frozen and no node reached it, also count the nodes that got no MySQL greeting as
        # votes that the source is dead.
        gone, silent = gone + silent, []
    if 2 * len(gone) > voters:
        return SourceReachability(state="lost", lacks=_SOURCE_LOSS_REASON_BY_RESULT.get(answers[leader], ""))
    if 2 * len(alive) > voters or (is_complete and (alive or silent)):
        return replace(reached, members_reaching_source=alive)
    return UNKNOWN_REACHABILITY


class SourceReachabilityMonitor:
    """Determines whether one channel's MySQL source is alive, by having the cluster's nodes try to log in to it.

    `ask_member` makes another node try. It takes the node's id, the source's address and a timeout in seconds.
    """

    def __init__(
        self,
        *,
        node: RaftDriver,
        relay: ChannelBinlogReader,
        receiver: BinlogReceiver,
        ask_member: Callable[[int, str, float], Awaitable[SourceProbeResult]],
    ) -> None:
        self._node = node
        self._relay = relay
        self._receiver = receiver
        self._restarts = SourceRestartDetector(receiver.inquiry)
        self._ask_member = ask_member
        self.outages = LeaderlessPeriodTracker(lambda: bool(node.leader_id), lambda: node.leadership.term)
        self._led_source = 0, ""
        """The latest term in which this node led, and the source's address at that time."""
        self._unresolved: set[int] = set()
        self._cut_off_since: dict[int, float] = {}
        """Since when each voter has failed to reach the source while this leader heard it."""
        self._connection_test = ConnectionTest(receiver.inquiry)
        self._doubted_until = -math.inf
        self._wanted = trio.Event()
        self._found = BroadcastNotification()
        self._last: tuple[str, float, SourceReachability] | None = None
        """The cached result of the last round of test logins to the source, as (source address, expiry time,
        reachability).
        """
        self._probe: SourceLivenessProbe | None = None
        self._silence = SilenceTimer(receiver, self._source_address, self._start_source_probe)
        self._nursery: trio.Nursery | None = None
        self._without_dump = 0, math.inf
        """The current Raft term, and the time since which this leader has had no replication connection to the source
        during that term.
        """

    async def now(self, *, seconds: float) -> SourceReachability:
        """Return whether the source server is reachable. Without a recent result, have the nodes try to log in to it,
        and wait up to `seconds` before answering `unknown`.
        """
        with trio.move_on_after(seconds):
            while (found := self._cached_reachability()) is None:
                self._wanted.set()
                await self._found.wait_for_notification()
            return found
        return UNKNOWN_REACHABILITY

    def contact(self) -> SourceContact:
        """Describe the nodes' contact with the source from what is known, without a new login."""
        voters = [member for member in self._node.cluster if not member.learner]
        found = self._known_reachability()
        promotion = get_unfinished_promotion(self._relay.state.choice)
        problems = self._receiver.status().problems
        return SourceContact(
            is_pulling=self._receiver.get_session_state().is_running,
            is_lost=found is not None and found.state == "lost",
            voters=len(voters),
            promoting=promotion.candidate if promotion else "",
            unresolved=[each.name for each in voters if each.id in self._unresolved],
            isolation=self.isolation(),
            refusal=next((each.text for each in problems if get_problem_kind(each.code).may_mean_refused_login), ""),
        )

    def isolation(self) -> str:
        """Say who cannot reach the source, if that is most voters although this leader hears it."""
        if not (self._cut_off_since and self.is_source_sending()):
            return ""
        now, own_id = trio.current_time(), self._node.status().member_id
        up = {own_id, *self._node.peers.active()}
        names = {each.id: each.name for each in self._node.cluster if not each.learner and each.id in up}
        seconds = {name: now - self._cut_off_since.get(id_, now) for id_, name in names.items()}
        return describe_isolation(self._source_address(), seconds, leader=names.get(own_id, ""))

    def note_failed_guard_login(self) -> None:
        """Have the voters check for a while whether they can still open connections to the source."""
        if self.is_source_sending():
            self._doubted_until = trio.current_time() + _GUARD_DOUBT_SECONDS

    def is_checked_since_outage(self) -> bool:
        """Tell whether the log's record of safe commits also covers the relay's last outage."""
        choice, link = self._relay.state.choice, self._receiver.get_session_state()
        if choice is not None and self._node.leadership.is_ready:
            term, address = self._led_source
            self._led_source = self._node.leadership.term, choice.address
            is_replaced = term == self._led_source[0] and address != choice.address
            is_drained = link.read_only and link.has_recent_idle_heartbeat
            if is_replaced or is_drained or not choice.is_safe:
                self.outages.note_checked()
            elif (at := self._receiver.records.found_safe_at) is not None:
                self.outages.note_checked(at)
        return self.outages.is_checked()

    def has_hung_disk(self) -> bool:
        """Tell whether the source counts as lost although it answers, because commits hang at its disk."""
        hung = self._receiver.get_session_state().hung_source
        return bool(hung) and hung == self._source_address()

    def is_source_sending(self) -> bool:
        """Return whether the replication connection has recently delivered a binlog event or heartbeat from
        the source.
        """
        link = self._receiver.get_session_state()
        return link.is_running and link.source_silence_seconds < SOURCE_SILENCE_SECONDS_MAX

    async def wait_for_change(self) -> None:
        """Wait until a sending source may have stopped, or its record has changed."""
        silence = self._receiver.get_session_state().source_silence_seconds
        with trio.move_on_after(max(0.0, SOURCE_SILENCE_SECONDS_MAX - silence)):
            await self._receiver.wait_for_change()

    def _is_starting_dump(self) -> bool:
        """Return whether this leader lacks a dump only because it is switching or connecting."""
        receiver, link = self._receiver, self._receiver.get_session_state()
        if receiver.is_suspended:
            return True
        if link.is_running or link.failures or not self._node.leadership.is_ready:
            return False
        since, seconds = receiver.start_progress_at, LEADER_LINK_SILENCE_SECONDS
        if is_source_being_opened(self._relay):
            seconds = NEW_SOURCE_START_SECONDS_MAX
            if self._without_dump[0] == self._node.leadership.term:
                since = max(since, self._without_dump[1])
        return own_delay.seconds_since(since) < seconds

    @property
    def is_replication_enabled(self) -> bool:
        """Whether replication from the source is started, and this node has the cluster key that decrypts the source's
        password.
        """
        config = self._relay.state.source_config
        return config is not None and config.started and self._receiver.inquiry.has_cluster_key

    @property
    def is_semi_sync_configured(self) -> bool:
        config = self._relay.state.source_config
        return config is not None and config.semi_sync

    def may_have_lost_source_link(self) -> bool:
        """Return whether this leader may have lost its connection to the source, so that another node might be a better
        leader. Call this at every Raft tick.
        """
        link, term, now = (self._receiver.get_session_state(), self._node.leadership.term, trio.current_time())
        if link.is_running or term != self._without_dump[0]:
            self._without_dump = term, now
        is_silent = link.unanswered_attempts > 0 or link.source_silence_seconds >= LEADER_LINK_SILENCE_SECONDS
        if (link.is_running and not is_silent) or self._is_starting_dump() or self.has_hung_disk():
            return False
        if not (link.is_running or link.unanswered_attempts) and self._has_lost_commits():
            # The source has lost transactions, so no other node would replicate from it either. Keep this leader,
            # because a Raft election would only delay the failover.
            return False
        is_late = (
            self.is_semi_sync_configured
            and own_delay.seconds_since(self._without_dump[1]) > BINLOG_DUMP_START_SECONDS_MAX
        )
        return bool(term) and (is_late or is_silent)

    async def measure_source_access(self, seconds: float) -> SourceAccessLevel:
        """Measure how well this node can reach the MySQL source within `seconds`, so that the best-connected node can
        lead. The levels are no contact, a server greeting, a successful login, and an already open session.
        """
        if self._has_live_binlog_dump() or self._is_starting_dump():
            return SourceAccessLevel.SESSION
        if self._receiver.get_session_state().is_login_or_privilege_refused:
            return SourceAccessLevel.GREETING
        recent = self._find_reusable_probe(seconds)
        probe = recent or self._start_or_join_source_probe()
        if probe is None:
            return SourceAccessLevel.NONE
        with own_delay.move_on_after(seconds):
            await probe.ended.wait()
        if probe.has_session or self._has_live_binlog_dump() or self._is_starting_dump():
            return SourceAccessLevel.SESSION
        link, leads = self._receiver.get_session_state(), self._node.leadership.is_ready
        is_greeted = (
            probe.answer in _SOURCE_ALIVE_PROBE_RESULTS if probe.answer else probe.progress.has_received_server_greeting
        )
        # The leader's idle connection to the source has stopped answering, for example because a firewall dropped its
        # state. Rate the leader below a successful login, so that a node with a working connection is preferred.
        if leads and probe.is_spare_silent:
            return SourceAccessLevel.GREETING if is_greeted else SourceAccessLevel.NONE
        if probe.answer in _LOGGED_IN_PROBE_RESULTS:
            return SourceAccessLevel.LOGIN
        if leads and not link.failures and probe.progress.is_connected and probe.answer != "none":
            # The leader cannot query its idle connection once replication has taken that connection over. Count the
            # leader as logged in if replication is about to begin, or is only waiting while the source writes a large
            # transaction.
            is_waiting = link.is_running and is_greeted
            if is_waiting or link.source_silence_seconds < LEADER_LINK_SILENCE_SECONDS:
                return SourceAccessLevel.LOGIN
        return SourceAccessLevel.GREETING if is_greeted and (leads or not recent) else SourceAccessLevel.NONE

    def _has_live_binlog_dump(self) -> bool:
        link = self._receiver.get_session_state()
        return link.is_running and link.source_silence_seconds < LEADER_LINK_SILENCE_SECONDS

    def _has_lost_commits(self) -> bool:
        choice = self._relay.state.choice
        return choice is not None and self._restarts.has_lost_transactions(choice.server_uuid)

    def _cached_reachability(self) -> SourceReachability | None:
        """Return what is known, and have a result of test logins renewed."""
        found = self._known_reachability()
        if self._last is not None and found is self._last[2]:
            self._wanted.set()
        return found

    def _known_reachability(self) -> SourceReachability | None:
        if self.has_hung_disk():
            return SourceReachability(state="lost", lacks=SOURCE_DISK_HANGS_REASON)
        if self.is_source_sending():
            self._last, is_read_only = None, self._receiver.get_session_state().read_only
            if is_read_only and stays_closed(self._relay.state.choice):
                return SourceReachability(state="lost", is_read_only=True, lacks=SOURCE_RESTARTED_READ_ONLY_REASON)
            return SourceReachability(state="heard", is_read_only=is_read_only)
        if self.is_semi_sync_configured and self._has_lost_commits():
            return SourceReachability(state="lost", lacks=_SOURCE_LOSS_REASON_BY_RESULT["lacking"])
        if self._last is None:
            return None
        address, until, found = self._last
        return found if address == self._source_address() and trio.current_time() < until else None

    def _source_address(self) -> str:
        config = self._relay.state.source_config
        return "" if config is None else self._receiver.records.choice(config).address

    def _probe_timeout_seconds(self) -> float:
        config = self._relay.state.source_config
        return max(PROBE_LOGIN_TIMEOUT_SECONDS, 0 if config is None else config.connect_timeout)

    async def run(self) -> None:
        """Have all voting nodes try to reach the source whenever a caller needs to know whether it is alive. Never
        returns.
        """
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._run_roll_calls)
            nursery.start_soon(self._silence.run)
            try:
                await self._run_source_probe_rounds()
            finally:
                self._nursery = None

    async def _run_roll_calls(self) -> None:
        """While leading, keep asking the voters whether they can resolve the source's name, and reach it.

        Each question also passes `is_checked_since_outage` on, for a later leader.
        """

        async def ask(member_id: int) -> None:
            if member_id == self._node.status().member_id:
                answer = await self.probe_source_liveness(_NO_LOGIN)
            else:
                is_tested = trio.current_time() < self._doubted_until
                answer = await self._ask_member(
                    member_id, _TEST_CONNECTION if is_tested else _NO_LOGIN, _ROLL_CALL_SECONDS
                )
                if answer == "none" and self.is_source_sending():
                    self._cut_off_since.setdefault(member_id, trio.current_time())
                else:
                    self._cut_off_since.pop(member_id, None)
            self._unresolved.discard(member_id)
            if answer == "unresolved":
                self._unresolved.add(member_id)

        before, calm = None, 0
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(_ROLL_CALL_SECONDS))
            if not (self.is_semi_sync_configured and self._node.leadership.is_ready):
                self._unresolved.clear()
                self._cut_off_since.clear()
                before = None
                continue
            status = self._node.status()
            peers = {id_: each.facts and each.facts.last_accepted for id_, each in status.peers.items()}
            heard = set(self._node.peers.active())
            now = status.term, peers, heard, self._source_address(), self.is_checked_since_outage()
            before, calm = now, calm + 1 if now == before and not (self._unresolved or self._cut_off_since) else 0
            if calm > _CALM_ROLL_CALLS and calm % _CALM_ROLL_CALLS:
                continue
            await run_for_each((member.id for member in self._node.cluster if not member.learner), ask)

    async def _run_source_probe_rounds(self) -> None:
        while True:
            await self._wanted.wait()
            # A new source's dump is about to answer the question, and logins would slow it down.
            with trio.move_on_after(LEADER_LINK_SILENCE_SECONDS):
                while is_source_being_opened(self._relay) and self._is_starting_dump():
                    await self._receiver.wait_for_change()
            if self.is_source_sending():
                self._wanted = trio.Event()
                self._found.notify_all_waiters()
                continue
            address = self._source_address()
            found, pause = await self._probe_from_all_voters(address)
            until = trio.current_time() + pause + self._probe_timeout_seconds() + PROBE_RESULT_VALID_SECONDS
            self._last, self._wanted = (address, until, found), trio.Event()
            self._found.notify_all_waiters()
            with trio.move_on_after(pause):
                while self._last and address == self._source_address():  # noqa: ASYNC110 - no event
                    await trio.sleep(PROBE_ROUND_PAUSE_SECONDS / 6)

    async def _probe_from_all_voters(self, address: str) -> tuple[SourceReachability, float]:
        """Have all voting nodes try to log in to the source. As soon as the results decide whether it is alive, return
        that verdict and the seconds to wait before checking again.
        """
        voters = [member for member in self._node.cluster if not member.learner]
        own_id, seconds = self._node.status().member_id, self._probe_timeout_seconds()
        leader = next((member.name for member in voters if member.id == own_id), "")
        answers: dict[str, SourceProbeResult] = {}

        async def ask_once(member_id: int) -> SourceProbeResult:
            if member_id == own_id:
                return await self.probe_source_liveness(address)
            return await self._ask_member(member_id, address, seconds + PROBE_ROUND_TRIP_SECONDS)

        async def ask(member_id: int, name: str) -> None:
            # Ask again within this round, because the next one would first wait for a silent member.
            while (answer := await ask_once(member_id)) == "stalled" and not self.is_source_sending():  # noqa: ASYNC110
                await trio.sleep(PROBE_ROUND_PAUSE_SECONDS / 2)
            answers[name] = answer
            if answers[name] == "stranger" and self._receiver.get_session_state().is_server_rejected:
                answers[name] = "unfit-stranger"
            if combine_source_probe_results(answers, leader=leader, voters=len(voters)) is not UNKNOWN_REACHABILITY:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for member in voters:
                nursery.start_soon(ask, member.id, member.name)
        found = combine_source_probe_results(answers, leader=leader, voters=len(voters))
        if found.state == "reached" and "writable" not in answers.values():
            # No node saw the source as writable, and a busy or refusing source does not report read_only. Fall back to
            # the value that the replication connection last saw.
            was_read_only = self._receiver.get_session_state().read_only
            found = replace(found, is_read_only=found.is_read_only or was_read_only)
        doubts = _UNVERIFIED_PROBE_RESULTS.intersection(answers.values())
        is_idle = not self.is_replication_enabled or self._receiver.get_session_state().has_fatal_error
        if is_idle and not self.is_semi_sync_configured and doubts == {"restarted"}:
            # The source has restarted and its GTIDs look complete. Report it as verified, because replication is not
            # running and so will not compare the transactions, and because without semi-sync applications need not wait
            # for the relay.
            found = replace(found, is_restart_unverified=False)
        if answers.get(leader) in _REFUSED_PROBE_RESULTS or _REFUSED_PROBE_RESULTS.issuperset(answers.values()):
            is_unidentified = self.is_semi_sync_configured and "writable" not in answers.values()
            return replace(found, is_server_identity_unknown=is_unidentified), REFUSED_LOGIN_PAUSE_SECONDS
        return found, PROBE_ROUND_PAUSE_SECONDS if answers.get(leader) in _SOURCE_LOST_PROBE_RESULTS else 1.0

    async def probe_source_liveness(self, address: str) -> SourceProbeResult:
        """Check from this node whether the MySQL source at `address` is alive. Return `unknown` if this node's
        configuration names a different source.
        """
        if address in {_NO_LOGIN, _TEST_CONNECTION}:
            return await self._answer_roll_call(tests=address == _TEST_CONNECTION)
        probe = self._start_or_join_source_probe() if address == self._source_address() else None
        if probe is None:
            return "unknown"
        answer = await self._silence.vote(probe)
        if probe.answer in _LOGGED_IN_PROBE_RESULTS:
            self._receiver.reconnect_if_source_was_down()
        return answer

    async def _answer_roll_call(self, *, tests: bool) -> SourceProbeResult:
        address, config, test = self._source_address(), self._relay.state.source_config, self._connection_test
        if not await resolver.has_address(address, seconds=0):
            return "unresolved"
        if (tests or test.has_failed(address)) and config is not None and self._nursery is not None:
            self._nursery.start_soon(test.run_if_due, SourceLoginParameters(config=config, address=address))
        return "none" if self._receiver.spare.is_cut_off or test.has_failed(address) else "unknown"

    def _last_probe(self) -> SourceLivenessProbe | None:
        """Return this node's latest check of the source, or None if the source or its configuration has
        changed since.
        """
        probe, config = self._probe, self._relay.state.source_config
        if probe is None or (probe.login.address, probe.login.config) != (self._source_address(), config):
            return None
        return probe

    def _find_reusable_probe(self, seconds: float) -> SourceLivenessProbe | None:
        """Return this node's previous liveness check of the source if its result should be reused, and otherwise None.

        A result is reused while new logins would hang or be refused, or if a login takes longer than the caller's limit
        of `seconds`.
        """
        probe = self._last_probe()
        if probe is None or not probe.ended.is_set() or self._receiver.spare.is_ready:
            return None
        is_far = probe.answer in _LOGGED_IN_PROBE_RESULTS and probe.ended_at > probe.began_at + seconds
        lasts = PROBE_RESULT_VALID_SECONDS if is_far else _PROBE_PAUSE_SECONDS_BY_RESULT.get(probe.answer, 0.0)
        return probe if trio.current_time() < probe.ended_at + lasts else None

    def _start_or_join_source_probe(self) -> SourceLivenessProbe | None:
        """Start a liveness check of the source server from this node, or return the check that is already running.
        Return None if no source is configured, its password cannot be decrypted, or the monitor is not running.
        """
        last = self._last_probe()
        return self._start_source_probe() if last is None or last.ended.is_set() else last

    def _start_source_probe(self) -> SourceLivenessProbe | None:
        config, address, last = (self._relay.state.source_config, self._source_address(), self._last_probe())
        if config is None or self._nursery is None:
            return None
        if not (address and self._receiver.inquiry.has_cluster_key):
            return None
        login = SourceLoginParameters(config=config, address=address)
        self._probe = SourceLivenessProbe(self._receiver, self._restarts, login, last)
        self._nursery.start_soon(self._silence.run_probe, self._probe)
        return self._probe


class SourceProbeRpc:
    """Sends and handles the node-to-node call in which the leader asks another node whether that node can reach the
    MySQL source.

    `of` returns the `SourceReachabilityMonitor` for a channel's name.
    """

    def __init__(self, transport: Transport, of: Callable[[str], SourceReachabilityMonitor]) -> None:
        self._transport = transport
        self._of = of
        self._tokens: dict[tuple[str, int], str] = {}
        """The outage token from each member's last reply, by channel and member."""

    async def ask(self, channel: str, member_id: int, address: str, seconds: float) -> SourceProbeResult:
        # A member of 0.9.0 gives coarser answers without `knows_frozen`.
        question = {"channel": channel, "address": address, "knows_frozen": True}
        try:
            question["token"] = self._tokens.get((channel, member_id), "")
            question["is_checked"] = self._of(channel).is_checked_since_outage()
            body = json.dumps(question).encode()
            reply = await self._transport.call(member_id, PROBE_RPC_METHOD, body, timeout=seconds, repeatable=True)
        except KingbusError:
            return "unknown"
        text = reply.body.decode(errors="replace") if reply.status == 200 else ""
        answer, _, self._tokens[channel, member_id] = text.partition(" ")
        return cast("SourceProbeResult", answer) if answer in get_args(SourceProbeResult) else "unknown"

    async def handle_probe_request(self, _caller: int, body: bytes) -> bytes:
        question = json.loads(body)
        monitor = self._of(question["channel"])
        # A question can wait in a socket throughout an outage, and then says nothing about it.
        if question["is_checked"] and question["token"] == monitor.outages.token():
            monitor.outages.note_checked()
        answer = await monitor.probe_source_liveness(question["address"])
        return f"{answer} {monitor.outages.token()}".encode()
