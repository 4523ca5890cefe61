"""Transfers Raft leadership, either on request or automatically when another voter is healthier than the leader (for
example, when the leader's disk is full).

The module `fitness` compares the voters. The leader asks the other voters about their health only while it has a
problem, and before a transfer that names no target.

Membership changes use two parts of this module too: the retry of an operation while it fails for a temporary reason,
and the interface of the Raft driver that such operations need.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final, Protocol

import trio

from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.errors import JointConfigurationError, UnhealthyClusterError
from kingbus.cluster.node.errors import (
    LaggingVoterError,
    LeadershipTransferError,
    LearnerNotCaughtUpError,
    MembershipChangeInProgressError,
)
from kingbus.cluster.node.fitness import (
    HUNG_DISK_WRITE_THRESHOLD_SECONDS,
    SLOW_DISK_WRITE_THRESHOLD_SECONDS,
    SUCCESSOR_WRITE_SECONDS_MAX,
    VoterHealth,
    VoterWriteDelayTracker,
    find_voters_healthier_than_leader,
    next_leader_sort_key,
)
from kingbus.cluster.node.leadership import LeadershipTracker
from kingbus.cluster.node.peers import PeerTracker
from kingbus.cluster.node.proposals import Proposal
from kingbus.cluster.node.status import NodeSettings
from kingbus.raft.raw_node import RawNode
from kingbus.raft.types import ConfChangeV2
from kingbus.transport.peer import PeerFacts

_log = log.get_logger("node")

VOTER_HEALTH_POLL_BACKOFF_SECONDS: Final = 0.1, 1.0
"""The initial and the maximum pause before a leader with a persistent problem, such as a full disk, asks the other
voters about their health again.
"""
TRANSFER_BACKOFF_SECONDS: Final = 1.0, 60.0
"""The initial and the maximum pause before an unhealthy leader tries again to hand over Raft leadership.

The pause follows a failed transfer, or a transfer to a voter that did not report whether its disk is full.
"""
_STARVED: Final = "starved"


class RaftLeaderInterface(Protocol):
    """The methods of `RaftDriver` that the leader needs to change the cluster's membership and to transfer
    leadership.
    """

    @property
    def member_id(self) -> int: ...
    @property
    def settings(self) -> NodeSettings: ...
    @property
    def leadership(self) -> LeadershipTracker: ...
    @property
    def cluster(self) -> Cluster:
        """The cluster's membership, as of the last Raft entry that this node has applied."""
        ...

    def check_leader(self) -> None:
        """Raise NotLeaderError unless this node is the Raft leader."""
        ...

    def propose_change(self, change: ConfChangeV2) -> Proposal:
        """Append a membership change to the Raft log, and return a `Proposal` on which to await the result. The caller
        must have checked that the change is allowed.
        """
        ...

    def begin_transfer(self, member_id: int) -> None:
        """Start transferring Raft leadership to the voter `member_id`. The leader accepts no new entries while the
        transfer is in progress.
        """
        ...

    async def wait_for_raft_progress(self) -> None:
        """Wait until this node's Raft role, term, known leader or applied index changes."""
        ...

    async def wait_for_next_iteration(self) -> None:
        """Wait until the Raft driver has processed its inputs once more, after which any Raft state may
        have changed.
        """
        ...


class LeaderHealthMonitor(Protocol):
    """Reports problems that should make a Raft leader hand over, such as a full disk or an unreachable MySQL source."""

    def suspected_problems(self) -> set[str]:
        """Return a name for each suspected problem of this Raft leader, such as a full disk.
        Called at every Raft tick.
        """
        ...

    async def query_voter_health(self, voters: Collection[int]) -> tuple[VoterHealth, dict[int, VoterHealth]]:
        """Ask the given Raft voters about their health. Return this member's own health, and that of each voter that
        answers within about a second.
        """
        ...


@dataclass(eq=False, repr=False, kw_only=True)
class LeadershipTransferManager:
    """Transfers Raft leadership to another voter, on request or automatically when another voter is healthier than the
    leader.

    The callback `connection_to` returns the state of the network connection to a member. This class changes Raft state
    only through `driver`.
    """

    driver: RaftLeaderInterface
    raw: RawNode
    peers: PeerTracker
    connection_to: Callable[[int], PeerFacts | None]

    def __post_init__(self) -> None:
        self.duties: LeaderHealthMonitor | None = None
        self._delays: dict[int, VoterWriteDelayTracker] = defaultdict(VoterWriteDelayTracker)
        self._troubles: set[str] = set()
        self._untroubled_at = 0.0
        self._due = trio.Event()
        self._surveys, self._survey_at = ExponentialBackoff(*VOTER_HEALTH_POLL_BACKOFF_SECONDS), 0.0
        self._retries, self._retry_at = ExponentialBackoff(*TRANSFER_BACKOFF_SECONDS), 0.0
        self._tried: set[int] = set()

    def reset_voter_write_delays(self) -> None:
        """Discard the voters' disk write delays that were measured in earlier Raft terms. Called when this node becomes
        the leader.
        """
        self._delays.clear()
        self._survey_at, self._untroubled_at = 0.0, trio.current_time()

    def update_write_delays_and_health(self, *, written: int) -> None:
        """On each Raft tick of the leader, update each voter's disk write delay. If the leader has a problem, wake the
        task that looks for a better leader.

        `written` is the last Raft index on the leader's own disk.
        """
        driver, raw = self.driver, self.raw
        voters, appended = driver.cluster.voters, raw.last_index
        if len(voters) < 2:
            return
        meter = own_delay.meter()
        for member_id in voters:
            delay = self._delays[member_id]
            if member_id == driver.member_id:
                delay.update_delay_on_tick(appended=appended, written=written, is_slowed=meter.is_slowed)
            elif not delay.is_idle(appended) and (progress := raw.progress(member_id)):
                delay.update_delay_on_tick(appended=appended, written=progress.match, is_slowed=meter.is_slowed)
        troubles = self.duties.suspected_problems() if self.duties is not None else set()
        if self._leader_disk_write_seconds() >= SLOW_DISK_WRITE_THRESHOLD_SECONDS:
            troubles.update(
                find_voters_healthier_than_leader(*self._add_write_delays_to_health(VoterHealth(), {})).values()
            )
        if not troubles:
            self._untroubled_at = trio.current_time()
        if meter.is_starved:
            troubles.add(_STARVED)
        if troubles - self._troubles:
            self._surveys.reset()
            self._retries.reset()
            self._tried.clear()
            self._survey_at = self._retry_at = 0.0
        self._troubles = troubles
        if troubles and trio.current_time() >= max(self._survey_at, self._retry_at):
            self._due.set()

    async def run(self) -> None:
        """Whenever this leader has a problem such as a full disk, transfer Raft leadership to a healthier voter if
        there is any. Runs until cancelled.
        """
        while True:
            await self._due.wait()
            term = self.raw.term
            own, others = await self._collect_voter_health()
            better = find_voters_healthier_than_leader(own, others)
            if better and self._troubles and term == self.raw.term and not self.raw.lead_transferee:
                target = self._choose_next_leader(own, {each: others[each] for each in better}, self._tried)
                await self._transfer_leadership_or_back_off(target, better[target], others[target])
            self._due, self._survey_at = (trio.Event(), trio.current_time() + self._surveys.next_delay())

    async def _transfer_leadership_or_back_off(self, target: int, reason: str, fitness: VoterHealth) -> None:
        _log.warning("transferring leadership", reason=reason)
        try:
            await self.transfer(target)
        except KingbusError as error:
            _log.warning("leadership was not transferred", reason=error.explain())
        else:
            if fitness.is_disk_full is not None:
                return
        self._tried.add(target)
        self._retry_at = trio.current_time() + self._retries.next_delay()

    async def transfer(self, member_id: int | None = None) -> int:
        """Transfer Raft leadership to the voter `member_id`, or by default to the healthiest voter, and return the new
        leader's id.

        Raises LeadershipTransferError if no voter can take over, or if leadership has not moved within two election
        timeouts. Because writes are blocked during a transfer, a voter that is down is never tried, and a lagging
        `member_id` raises LaggingVoterError.
        """
        driver = self.driver
        driver.check_leader()
        if member_id is not None and driver.cluster.require(member_id).learner:
            name = driver.cluster.require(member_id).name
            raise LeadershipTransferError(f"{name} is a learner and cannot lead")
        if member_id == driver.member_id:
            return member_id
        if member_id is None:
            said = await self._collect_voter_health()
            target = await self.retry_on_temporary_failure(
                lambda: self._choose_next_leader(*self._add_write_delays_to_health(*said))
            )
        else:
            target = await self.retry_on_temporary_failure(lambda: self._require_target_up_and_caught_up(member_id))
        member = driver.cluster.require(target)
        driver.begin_transfer(target)
        with trio.move_on_after(2 * driver.settings.election_seconds):
            while self.raw.leader_id in {0, driver.member_id}:
                await driver.wait_for_raft_progress()
        leader_id = self.raw.leader_id
        if leader_id in {0, driver.member_id} or (member_id is not None and leader_id != target):
            raise LeadershipTransferError(f"leadership did not move to {member.name}")
        return leader_id

    async def retry_on_temporary_failure[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt`, a membership change or leadership transfer on the Raft leader, and return its result. Retry
        temporary failures for up to two election timeouts.

        A failure is temporary if another change or transfer is in progress, if a voter is catching up, or if a new
        leader does not yet know which members are up.
        """
        driver = self.driver
        with trio.move_on_after(2 * driver.settings.election_seconds):
            while True:
                driver.check_leader()
                try:
                    return attempt()
                except MembershipChangeInProgressError, JointConfigurationError:
                    pass
                except LaggingVoterError:
                    pass  # Retry, because the lagging voter may catch up in a moment.
                except UnhealthyClusterError, LearnerNotCaughtUpError, LeadershipTransferError:
                    if self.peers.can_judge_liveness:
                        raise
                await driver.wait_for_next_iteration()
        driver.check_leader()
        return attempt()

    def _require_target_up_and_caught_up(self, member_id: int) -> int:
        member = self.driver.cluster.require(member_id)
        if member_id not in self.peers.active():
            raise LeadershipTransferError(f"{member.name} is not up")
        if self.peers.is_peer_lagging(member_id):
            raise LaggingVoterError(f"{member.name} has not caught up with the leader's log yet")
        return member_id

    def _running_other_voter_ids(self) -> list[int]:
        """Return the ids of the other voters that are up."""
        up = self.peers.active() - {self.driver.member_id}
        return [each for each in self.driver.cluster.voters if each in up]

    async def _collect_voter_health(self) -> tuple[VoterHealth, dict[int, VoterHealth]]:
        if self.duties is None or not self._running_other_voter_ids():
            return self._add_write_delays_to_health(VoterHealth(), {})
        return self._add_write_delays_to_health(*await self.duties.query_voter_health(self._running_other_voter_ids()))

    def _tick_seconds(self) -> float:
        """Return how much of a tick is held against a disk."""
        return self.driver.settings.heartbeat_seconds * own_delay.pace()

    def _leader_disk_write_seconds(self) -> float:
        """Return the usual time, in seconds, that this leader's disk takes to store a Raft entry.

        If one write is hanging and the other voters have already committed its entry, return how long that write has
        been hanging instead.
        """
        delay, tick = self._delays[self.driver.member_id], self._tick_seconds()
        hangs = delay.waiting * tick >= HUNG_DISK_WRITE_THRESHOLD_SECONDS and self.raw.committed >= delay.index
        return (delay.waiting if hangs else delay.usual) * tick

    def _add_write_delays_to_health(
        self, own: VoterHealth, said: Mapping[int, VoterHealth]
    ) -> tuple[VoterHealth, dict[int, VoterHealth]]:
        """Return the health reports of this Raft leader and of the running voters, completed with each one's measured
        disk write delay.
        """
        tick = self._tick_seconds()
        own = replace(
            own,
            delay=self._leader_disk_write_seconds(),
            cpu=own_delay.meter().supply(),
            troubled_seconds=own_delay.seconds_since(self._untroubled_at),
        )
        return own, {
            each: replace(
                said.get(each, VoterHealth()),
                delay=self._delays[each].worst_case_delay_ticks * tick,
                waiting=SUCCESSOR_WRITE_SECONDS_MAX
                if self.peers.has_large_apply_backlog(each)
                else self._delays[each].waiting * tick,
            )
            for each in self._running_other_voter_ids()
        }

    def _choose_next_leader(
        self, own: VoterHealth, others: Mapping[int, VoterHealth], tried: Collection[int] = ()
    ) -> int:
        def order(member_id: int) -> tuple[float, ...]:
            progress, connection = self.raw.progress(member_id), self.connection_to(member_id)
            since = connection.connected_since if connection is not None else None
            # Among equally healthy voters, choose as the next leader the voter with the longest Raft log, and then the
            # voter that has been connected longest, as Docker's swarmkit does.
            return (
                member_id in tried,
                *next_leader_sort_key(others[member_id], own, others),
                -progress.match if progress is not None else 0,
                since if since is not None else float("inf"),
                -member_id,
            )

        if not others:
            raise LeadershipTransferError(
                "no other voter is up to take over the cluster's leadership", hint="Bring another voter up, or add one."
            )
        return min(others, key=order)
