"""Members that have moved, and second processes of one member, on the simulator's network and a mock clock."""

import random
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.raft.types import Message, MessageType
from kingbus.transport import SilentEvents, Transport
from kingbus.transport.clones import REFUSAL_VALID_SECONDS
from kingbus.transport.errors import CloneError
from tests.simulation.nodes.network import Network

CLUSTER = replace(Cluster.initial([(name, [f"http://{name}:1"]) for name in "abc"]), index=3)
LONG_SECONDS = 3 * REFUSAL_VALID_SECONDS


def moved(name, port, *, index):
    members = [replace(each, peer_urls=(f"http://{name}:{port}",)) if each.name == name else each for each in CLUSTER]
    return replace(CLUSTER, members=tuple(members), index=index)


class Process(SilentEvents):
    """A transport that sends heartbeats, with its own number as their term."""

    is_dead_machine = False

    def __init__(self, site, member, number, cluster, *, has_id):
        self.name, self.number, self.id = f"{member}{number}", number, cluster.named(member).id
        self.addresses = dict[str, Process]()
        """Where URLs lead from this machine, unlike from the others."""
        self.heard = set[int]()
        self.listens, self.is_clone = True, False
        self._site = site
        self._network = Network(random.Random(number), latency=0.001, find=self._find)
        self.transport = Transport(
            member_id=self.id,
            cluster=cluster,
            random=random.Random(number),
            dial=self._network.dialler(self.name),
            process_id=number if has_id else 0,
        )
        self.transport.attach(self)

    def _find(self, url):
        return self.addresses.get(url) or self._site.addresses.get(url)

    def receive(self, messages):
        self.heard.update(each.term for each in messages)

    def accept(self, wire):
        self.nursery.start_soon(self.transport.accept, wire)

    def stop(self):
        self.listens = False
        self.nursery.cancel_scope.cancel()

    async def _stop_if_clone(self):
        with pytest.raises(CloneError):
            await self.transport.raise_if_clone()
        self.is_clone = True
        self.stop()

    async def live(self, task_status):
        async with trio.open_nursery() as self.nursery:
            await self.nursery.start(self.transport.run)
            self.nursery.start_soon(self._stop_if_clone)
            task_status.started()
            while True:
                for each in self.transport.peer_names():
                    self.transport.send_one(Message(MessageType.HEARTBEAT, each, self.id, term=self.number))
                await trio.sleep(0.5)


class Site:
    def __init__(self, nursery):
        self.addresses = dict[str, Process]()
        self._nursery = nursery
        self._all = list[Process]()

    async def start(self, member, *, port=1, cluster=CLUSTER, has_id=True):
        """Start a process. Without a port, no address leads to it."""
        self._all.append(process := Process(self, member, len(self._all) + 1, cluster, has_id=has_id))
        await self._nursery.start(process.live)
        if port:
            self.addresses[f"http://{member}:{port}"] = process
        return process

    async def settle(self):
        """Let time pass, and keep only what is heard at its end."""
        await trio.sleep(LONG_SECONDS)
        for each in self._all:
            each.heard.clear()
        await trio.sleep(2)


@asynccontextmanager
async def new_site():
    async with trio.open_nursery() as nursery:
        yield Site(nursery)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("has_id", [True, False], ids=["current", "older"])
async def test_a_member_that_was_away_dials_the_address_of_the_newer_membership(autojump_clock, has_id):
    async with new_site() as site:
        away = await site.start("a")
        leader = await site.start("b", port=3, cluster=moved("b", 3, index=9), has_id=has_id)
        await site.settle()
        assert (leader.heard, away.heard) == ({away.number}, {leader.number})

        away.transport.set_cluster(moved("b", 2, index=5))
        assert away.transport._peers[leader.id].urls == ("http://b:3",), "the replay of an earlier move"
        away.transport.set_cluster(moved("b", 4, index=12))
        assert away.transport._peers[leader.id].urls == ("http://b:4",), "a later move"


async def test_a_wrong_claim_does_not_hide_the_recorded_address(autojump_clock):
    async with new_site() as site:
        member = await site.start("a")
        wrong = await site.start("b", port=0, cluster=moved("b", 2, index=1000))
        await site.settle()
        wrong.stop()
        right = await site.start("b")
        await site.settle()
        assert (right.heard, member.heard) == ({member.number}, {right.number})


@pytest.mark.parametrize("is_first", [True, False], ids=["claim first", "recorded first"])
async def test_a_claimed_address_waits_while_another_process_answers_at_the_recorded_one(autojump_clock, is_first):
    """The claim is that of a cloned cluster with new addresses, or of a moved member whose old process still runs."""
    async with new_site() as site:
        member = await site.start("a")
        if is_first:
            claimant = await site.start("b", port=2, cluster=moved("b", 2, index=9))
            await site.settle()
        recorded = await site.start("b")
        await site.settle()
        if not is_first:
            claimant = await site.start("b", port=2, cluster=moved("b", 2, index=9))
        await site.settle()
        assert (member.heard, recorded.heard, claimant.heard) == ({recorded.number}, {member.number}, set())
        assert not (claimant.is_clone or recorded.is_clone)
        facts = claimant.transport.facts(member.id)
        assert not facts.displaces_this_node
        assert trio.current_time() - facts.last_unreached < 1, "so a leader reports the member as stuck"
        assert "the other process there" in facts.last_error

        recorded.stop()
        await site.settle()
        assert (member.heard, claimant.heard) == ({claimant.number}, {member.number})


@pytest.mark.parametrize("is_first", [True, False], ids=["clone first", "original first"])
@pytest.mark.parametrize("has_id", [True, False], ids=["current original", "older original"])
async def test_a_clone_is_never_heard_and_stops_once_the_original_runs(autojump_clock, is_first, has_id):
    async with new_site() as site:
        witness = await site.start("a")
        if is_first:
            clone = await site.start("c", port=0)
            await trio.sleep(LONG_SECONDS)
            assert not clone.is_clone, "it may be a pod whose name does not lead to it yet"
        original = await site.start("c", has_id=has_id)
        await trio.sleep(5)
        since = witness.transport.facts(original.id).connected_since
        if not is_first:
            clone = await site.start("c", port=0)
        await trio.sleep(LONG_SECONDS)

        facts = witness.transport.facts(original.id)
        assert (clone.is_clone, original.is_clone) == (True, False)
        assert (witness.heard, clone.heard) == ({original.number}, set())
        assert facts.connected_since == since
        assert not facts.clone.keeps_running(trio.current_time())


async def test_a_restart_at_an_address_that_arrives_late_is_no_clone(autojump_clock):
    async with new_site() as site:
        witness, before = await site.start("a"), await site.start("c")
        await site.settle()
        before.stop()
        after = await site.start("c", port=0)
        await site.settle()
        site.addresses["http://c:1"] = after
        await site.settle()
        assert witness.heard == {after.number}
        assert witness.transport.facts(after.id).clone is None


async def test_the_old_process_of_a_moved_member_gives_way_to_the_one_at_the_new_address(autojump_clock):
    async with new_site() as site:
        witness, old = await site.start("a"), await site.start("c")
        await site.settle()
        for each in (witness, old):
            each.transport.set_cluster(moved("c", 2, index=9))
        await site.settle()
        assert witness.heard == {old.number}
        new = await site.start("c", port=2, cluster=moved("c", 2, index=9))
        await site.settle()
        assert (old.is_clone, witness.heard, new.heard) == (True, {new.number}, {witness.number})


async def test_neither_process_speaks_or_stops_while_the_members_disagree_about_the_address(autojump_clock):
    async with new_site() as site:
        misled, other = await site.start("a"), await site.start("b")
        clone = misled.addresses["http://c:1"] = await site.start("c", port=0)
        original = await site.start("c")
        await site.settle()
        assert (misled.heard, other.heard) == ({other.number}, {misled.number})
        assert not (clone.is_clone or original.is_clone)
        assert other.transport.facts(clone.id).clone.keeps_running(trio.current_time())

        clone.stop()
        await site.settle()
        assert original.number in other.heard
