"""Validates and proposes changes to the Raft cluster's member list. This code runs on the leader.

Each change is checked against the current member list and against which members are up. Only one change runs at a time,
and it is complete once the leader has applied it. This module must not depend on how a change alters the list
(kingbus.base.membership), or on how it is encoded in the log (`changes`).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NoReturn

import trio

from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import ChangeKind, MemberChange
from kingbus.base.membership.errors import MembershipError, UnhealthyClusterError
from kingbus.base.membership.member import Member, derive_member_id, normalize_urls
from kingbus.cluster.node.changes import to_conf_change
from kingbus.cluster.node.errors import (
    LaggingVoterError,
    LeaderRemovalError,
    LeadershipTransferError,
    LearnerNotCaughtUpError,
    MembershipChangeInProgressError,
    NotLeaderError,
)
from kingbus.cluster.node.handover import LeadershipTransferManager, RaftLeaderInterface
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES
from kingbus.cluster.node.peers import PeerTracker
from kingbus.cluster.node.proposals import Proposal
from kingbus.raft.errors import ProposalDroppedError
from kingbus.raft.raw_node import RawNode

_log = get_logger("node")


@dataclass(eq=False, repr=False, kw_only=True)
class MembershipChanger:
    """Adds, promotes, replaces and removes cluster members on the Raft leader, one change at a time. Changes are
    proposed through the Raft driver; this class only reads the Raft core's state.
    """

    driver: RaftLeaderInterface
    raw: RawNode
    peers: PeerTracker
    handover: LeadershipTransferManager

    async def add(
        self,
        name: str,
        peer_urls: Sequence[str],
        admin_urls: Sequence[str] = (),
        *,
        learner: bool = False,
        promote: bool = False,
    ) -> Member:
        """Add a member to the Raft cluster as a voter, or with `learner` as a non-voting learner.
        With `promote`, a learner automatically becomes a voter once it has caught up.

        A new voter is also added as such a learner if the Raft log is long or the cluster has only one voter, because
        commits would otherwise wait for the new member. Raises MembershipError, MembershipChangeInProgressError,
        NotLeaderError or ProposalLeadershipLostError.
        """
        urls = normalize_urls(peer_urls)

        def change() -> MemberChange:
            member = self._build_new_member(name, urls, admin_urls)
            if learner:
                member = replace(member, learner=True, promote=promote)
            elif len(self.driver.cluster.voters) == 1 or self._is_log_too_long_for_quick_join:
                member = replace(member, learner=True, promote=True)
            return MemberChange(kind=ChangeKind.ADD, member=member)

        done = await self._commit_member_change(change)
        return self.driver.cluster.require(done.member.id)

    @property
    def _is_log_too_long_for_quick_join(self) -> bool:
        """Whether the Raft log has so many entries that a new, empty member would need more than a moment
        to catch up.
        """
        return self.raw.last_index > CATCHING_UP_THRESHOLD_ENTRIES

    def _build_new_member(self, name: str, urls: Sequence[str], admin_urls: Sequence[str]) -> Member:
        # Include the Raft index of the change in the new member's id, so that a member that is re-added with the same
        # name and URL gets a different id.
        index = self.raw.last_index + 1
        return Member(
            id=derive_member_id(name, urls, index=index),
            name=name,
            peer_urls=tuple(urls),
            admin_urls=normalize_urls(admin_urls),
        )

    async def promote(self, member_id: int) -> None:
        """Promote a learner to a voter. Raises LearnerNotCaughtUpError if the learner lags, and the same errors as
        `add`.
        """

        def change() -> MemberChange:
            member = self.driver.cluster.require(member_id)
            change = MemberChange(kind=ChangeKind.PROMOTE, member=member.promoted())
            self.driver.cluster.check(change)
            self._require_member_caught_up(member)
            return change

        await self._commit_member_change(change)

    async def demote(self, member_id: int) -> None:
        """Make a voter a learner. A leader hands over first, and raises the same errors as `remove`."""
        self.driver.check_leader()
        member = self.driver.cluster.require(member_id)
        change = partial(MemberChange, kind=ChangeKind.DEMOTE, member=replace(member, learner=True))
        if member_id == self.driver.member_id:
            await self._step_down_and_redirect_change(member, change)
        await self._commit_member_change(change)

    def _require_member_caught_up(self, member: Member) -> None:
        if not self.peers.has_caught_up(member.id):
            raise LearnerNotCaughtUpError(f"{member.name} has not caught up with the leader's log yet")

    async def remove(self, member_id: int) -> None:
        """Remove a member from the cluster. Raises the same errors as `add`.

        A leader never removes itself: it transfers leadership and raises NotLeaderError, which names the new leader to
        ask. Raises LeaderRemovalError if no member can take over.
        """
        self.driver.check_leader()
        member = self.driver.cluster.require(member_id)
        change = partial(self._build_removal_change, member_id)
        if member_id == self.driver.member_id:
            await self._step_down_and_redirect_change(member, change)
        await self._commit_member_change(change)

    async def check_removal(self, member_id: int) -> None:
        """Check that the member could be removed from the cluster now, without removing it. Raises MembershipError,
        MembershipChangeInProgressError, LaggingVoterError or NotLeaderError if it could not.
        """
        await self.handover.retry_on_temporary_failure(
            lambda: self._check_change_allowed(self._build_removal_change(member_id))
        )

    def _build_removal_change(self, member_id: int) -> MemberChange:
        return MemberChange(kind=ChangeKind.REMOVE, member=self.driver.cluster.require(member_id))

    async def replace(
        self, member_id: int, name: str, peer_urls: Sequence[str] = (), admin_urls: Sequence[str] = ()
    ) -> Member:
        """Replace the Raft voter `member_id` with the member `name` in one step, and return the new voter.

        With `peer_urls`, a new member is created. Otherwise `name` must be a learner that has caught up. The call waits
        up to one election timeout for joint consensus to end; any later leader ends it too. If the Raft log is long, a
        new member is instead added as a learner, and the old voter is then removed. Raises the errors of `add`,
        `promote` and `remove`.
        """
        driver = self.driver
        driver.check_leader()
        replaced = driver.cluster.require(member_id)
        urls = normalize_urls(peer_urls)

        def change() -> MemberChange:
            by = self._build_new_member(name, urls, admin_urls) if urls else driver.cluster.find(name)
            change = MemberChange(kind=ChangeKind.REPLACE, member=by.promoted(), replaced=member_id)
            driver.cluster.check(change)
            if not urls:
                self._require_member_caught_up(by)
            return change

        added = driver.cluster.named(name)
        is_added = added is not None and added.promote and added.peer_urls == tuple(urls)
        if not is_added and member_id == driver.member_id:
            await self._step_down_and_redirect_change(replaced, change)
        if urls and self._is_log_too_long_for_quick_join:
            # Add the new member only if an interrupted earlier attempt has not added it already.
            if not is_added:
                await self.handover.retry_on_temporary_failure(lambda: self._check_change_allowed(change()))
                await self.add(name, urls, admin_urls)
            await self.remove(member_id)
            return driver.cluster.find(name)
        done = await self._commit_member_change(change)
        with trio.move_on_after(driver.settings.election_seconds):
            while replaced.id in driver.cluster:
                await driver.wait_for_raft_progress()
        return driver.cluster.require(done.member.id)

    async def update(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """Change the peer URLs at which the other members reach a member. Open connections stay in use until they end,
        and the operator must restart the member at its new address.

        The member counts as down for the majority check. If it is the leader, it transfers leadership first. Raises the
        same errors as `remove`.
        """
        self.driver.check_leader()
        known = self.driver.cluster.require(member_id)
        member = Member(id=member_id, name=known.name, peer_urls=normalize_urls(peer_urls))

        def change() -> MemberChange:
            return MemberChange(kind=ChangeKind.UPDATE, member=member)

        if member_id == self.driver.member_id and len(self.driver.cluster.voters) > 1:
            await self._step_down_and_redirect_change(known, change)
        await self._commit_member_change(change)

    def promote_caught_up_learner(self) -> None:
        """Propose the promotion to voter of one Raft learner that is marked for automatic promotion and has caught up
        with the leader, if there is such a learner.
        """
        for member in self.driver.cluster:
            if not (member.learner and member.promote and self.peers.has_caught_up(member.id)):
                continue
            try:
                self._propose_member_change(MemberChange(kind=ChangeKind.PROMOTE, member=member.promoted()))
            except (
                MembershipChangeInProgressError,
                MembershipError,
                LearnerNotCaughtUpError,
                ProposalDroppedError,
            ) as error:
                _log.debug("promotion postponed", member=member.name, reason=str(error))
            return

    async def _step_down_and_redirect_change(self, member: Member, change: Callable[[], MemberChange]) -> NoReturn:
        """Hand over Raft leadership because the requested change removes or moves the leader itself. Then raise
        NotLeaderError with the new leader's id, so that the request is repeated there.

        The change is validated first. Raises LeaderRemovalError if no other voter can take over.
        """
        await self.handover.retry_on_temporary_failure(lambda: self._check_change_allowed(change()))
        try:
            leader_id = await self.handover.transfer(None)
        except LeadershipTransferError as error:
            raise LeaderRemovalError(f"{member.name} leads, and {error}") from error
        raise NotLeaderError(leader_id)

    async def _commit_member_change(self, make: Callable[[], MemberChange]) -> MemberChange:
        """Propose the membership change that `make` builds, retrying while it is temporarily impossible, and wait until
        the change is applied.

        `make` is called again for each attempt, because the member list and the Raft log may have changed.
        """

        def attempt() -> tuple[MemberChange, Proposal]:
            change = make()
            return change, self._propose_member_change(change)

        change, proposal = await self.handover.retry_on_temporary_failure(attempt)
        await proposal.applied()
        return change

    def _propose_member_change(self, change: MemberChange) -> Proposal:
        self._check_change_allowed(change)
        proposal = self.driver.propose_change(to_conf_change(change))
        _log.info("membership change proposed", kind=change.kind.value, member=change.member.name)
        return proposal

    def _check_change_allowed(self, change: MemberChange) -> None:
        driver = self.driver
        driver.check_leader()
        driver.cluster.check(change)
        if not driver.leadership.is_ready or self.raw.may_have_pending_change:
            # Refuse a membership change while an earlier change may still be unapplied. The Raft library would
            # otherwise silently replace the new change with an empty entry.
            raise MembershipChangeInProgressError("another membership change may be in progress")
        if self.raw.lead_transferee:
            raise MembershipChangeInProgressError("leadership is being transferred")
        # Check last that enough members are running. A member that a pending membership change removes may already have
        # exited, which would make the cluster look unhealthy when it is only busy.
        driver.cluster.check_health(change, self.peers.active())
        self._require_caught_up_majority(change)

    def _require_caught_up_majority(self, change: MemberChange) -> None:
        """Raise LaggingVoterError if the voters would have no majority, before or after the membership change, without
        counting members whose Raft log is far behind.
        """
        cluster, active = self.driver.cluster, self.peers.active()
        lagging = {each for each in active if each in cluster and self.peers.is_peer_lagging(each)}
        try:
            cluster.check_health(change, active - lagging)
        except UnhealthyClusterError:
            names = ", ".join(sorted(cluster.require(each).name for each in lagging))
            raise LaggingVoterError(f"commits would have to wait for {names}, which has not caught up yet") from None
