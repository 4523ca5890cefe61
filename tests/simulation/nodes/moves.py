"""The fault `move_member`: members get new addresses while another one is away, and one of them then leads.

The calm at the end demands that every member is connected to the leader, so one that keeps dialling an old address
fails the run. Catching up proves less, because appends might arrive over the leader's connections alone.
"""

import random
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from kingbus.base.membership.cluster import Cluster
from tests.simulation.nodes.member import Member

if TYPE_CHECKING:
    from tests.simulation.nodes.world import World

STEP_SECONDS_MAX = 3.0
AWAY_SECONDS_MAX = 20.0


class Moves:
    """An operator who follows "Moving a member" in the manual."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._port = 1

    async def happen(self, rng: random.Random) -> None:
        world = self._world
        leader = world.leader()
        if leader is None:
            return
        present = [each for each in world.members.values() if each.is_running and each.id in leader.node.cluster]
        rng.shuffle(present)
        if len(present) < 2:
            return
        # A voter that is away may leave too few for a change, so learners go first.
        away, *others = sorted(present, key=lambda each: each.node.role != "learner")
        self._cut_off(away, AWAY_SECONDS_MAX)
        moved = others[: rng.choice((1, 1, 2, len(others)))]
        for member in moved:
            await self._move(member)
        await self._make_leader(moved[-1])
        await trio.sleep(rng.random())
        self._cut_off(away, 0.0)
        if rng.random() < 0.5:
            await away.kill()

    def _cut_off(self, member: Member, seconds: float) -> None:
        for name in self._world.members:
            self._world.network.cut(member.name, name, seconds)
            self._world.network.cut(name, member.name, seconds)

    async def _move(self, member: Member) -> None:
        self._port += 1
        url, asked = f"http://{member.name}:{self._port}", None
        with trio.move_on_after(STEP_SECONDS_MAX):
            while not (member.url == url and member.is_running):
                leader = self._world.leader()
                if leader not in {None, asked} and member.url != url:
                    update = partial(leader.node.membership.update, member.id, [url])
                    self._world._ask(asked := leader, f"the move of {member.name}", update)
                await trio.sleep(0.1)

    async def _make_leader(self, member: Member) -> None:
        """Ask until `member` leads, or else a leader at its old address would tell the absent member of the move."""
        with trio.move_on_after(2 * STEP_SECONDS_MAX):
            while (leader := self._world.leader()) is not member:
                if leader is not None:
                    self._world._ask(leader, "a transfer", partial(leader.node.handover.transfer, member.id))
                await trio.sleep(0.5)

    async def restart_moved_members(self) -> None:
        """Give each member the address that the newest membership has for it, and restart it there."""
        world, newest = self._world, Cluster(cluster_id=0)
        while True:
            await trio.sleep(0.2)
            known = [each.node.cluster for each in world.members.values() if each.id and hasattr(each, "node")]
            newest = max([newest, *known], key=lambda each: each.index)
            for recorded in newest:
                with suppress(KeyError):
                    member = world.members[recorded.name]
                    if self._port > 1 and not member.is_up:
                        member.initial = self._listed(member, newest)
                    if member.url not in recorded.peer_urls:
                        await member.kill()
                        member.url, member.initial = recorded.peer_urls[0], self._listed(member, newest)
                        world.note("moved", member.name, member.url)

    @staticmethod
    def _listed(member: Member, cluster: Cluster) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """Return the `initial-cluster` for a member. A founder without a log needs the original one."""
        if not member.disk.durable.last_index():
            return member.initial
        return tuple((each.name, each.peer_urls) for each in cluster)
