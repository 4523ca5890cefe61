"""The fault `clone`: a second process with a member's identity runs at another address, before or beside the original.

Nobody dials a clone, so it needs no log. It is the production transport, and asks for votes as a node without a leader
does. None of its messages may reach a member, and it must stop. An original that is told to stop fails the run like any
other unexpected error.
"""

import random
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.cluster.node.bootstrap import BootstrapResult
from kingbus.cluster.node.discovery import fetch_cluster_info
from kingbus.cluster.node.errors import StaleDataDirectoryError
from kingbus.cluster.node.restart_check import check_restart, draw_process_id
from kingbus.cluster.storage.directory import NodeIdentity
from kingbus.raft.types import HardState, Message, MessageType
from kingbus.transport.clones import list_witnesses
from kingbus.transport.errors import CloneError
from kingbus.transport.transport import Transport

if TYPE_CHECKING:
    from tests.simulation.nodes.member import Member
    from tests.simulation.nodes.world import World

CLONES_MAX: Final = 2
_MARK: Final = b"of a clone"


def refuse_messages_of_clones(member: Member) -> None:
    """Fail the run if the member's transport delivers a clone's message."""
    receive = member.node.receive

    def watched(messages: Sequence[Message]) -> None:
        with member.world.watching():
            assert all(each.context != _MARK for each in messages), f"{member} takes a message of a clone"
        receive(messages)

    member.node.receive = watched


class Clones:
    def __init__(self, world: World) -> None:
        self._world = world
        self._count = 0
        self._running: dict[str, tuple[int, Cluster]] = {}

    async def happen(self, rng: random.Random) -> None:
        original = self._world.some(rng)
        if original is None or original.id not in original.node.cluster or len(self._running) >= CLONES_MAX:
            return
        self._count += 1
        name, cluster, status = f"{original.name}-clone{self._count}", original.node.cluster, original.node.status()
        identity = NodeIdentity(name=original.name, member_id=original.id, cluster_id=cluster.cluster_id, created="")
        if rng.random() < 0.5:
            await original.kill()
        self._running[name] = original.id, cluster
        prepared = BootstrapResult(path="restart", identity=identity, cluster=cluster)
        generator = random.Random(f"{name} of {self._world.seed}")
        self._world.nursery.start_soon(self._live, name, prepared, status.term, status.last_index, generator)

    async def _live(self, name: str, prepared: BootstrapResult, term: int, last: int, rng: random.Random) -> None:
        world, own, process_id = self._world, prepared.identity.member_id, draw_process_id(rng)
        dial = world.network.dialler(name)
        transport = Transport(member_id=own, cluster=prepared.cluster, random=rng, dial=dial, process_id=process_id)

        async def campaign() -> None:
            while True:
                for member_id in transport.peer_names():
                    transport.send_one(Message(MessageType.PRE_VOTE, member_id, own, term=term + 1, context=_MARK))
                await trio.sleep(0.3)

        try:
            with suppress(StaleDataDirectoryError):
                ask = partial(fetch_cluster_info, dial=dial)
                await check_restart(prepared, HardState(term=term), last, process_id=process_id, ask=ask, dial=dial)
                async with trio.open_nursery() as nursery:
                    await nursery.start(transport.run)
                    nursery.start_soon(campaign)
                    await transport.raise_if_clone()
        except* CloneError:
            world.note("clone stops", name)
            facts = [each.transport.facts(own) for each in world.members.values() if hasattr(each, "transport")]
            if any(each is not None and each.clone is not None for each in facts):
                world.note("clone noted", name)
        world.network.process_ended(name)
        del self._running[name]

    def missing(self, now: Cluster) -> str:
        """Name a clone that still runs, although it knows the address of a member that could tell it to stop."""
        for name, (own, then) in self._running.items():
            witnesses = list_witnesses(own, voters=then.voters, peers={each.id for each in then} - {own})
            if own in now and any(
                e in now and now.require(e).peer_urls == then.require(e).peer_urls for e in witnesses
            ):
                return f"that {name} stops"
        return ""
