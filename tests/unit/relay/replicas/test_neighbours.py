"""What the members tell each other about their replicas."""

import json
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
import trio

from kingbus.base.errors import KingbusError
from kingbus.relay.replicas.nodes.neighbours import (
    DRAIN_RPC_METHOD,
    DRAINED_BEFORE_REMOVAL_SECONDS_MAX,
    REPLICA_REPORT_RPC_METHOD,
    NodeReplicasReport,
    ReplicaLocationTracker,
)


@dataclass
class Door:
    """A listener with replicas, all of which follow the nodes."""

    replicas: list[str] = field(default_factory=list)
    others: bool = True

    def attached_replica_ids(self) -> list[str]:
        return list(self.replicas)

    def has_movable_replicas(self) -> bool:
        return bool(self.replicas)

    def other_node_accepts_replicas(self) -> bool:
        return self.others


@dataclass(frozen=True)
class Answer:
    status: int
    body: bytes


class Members:
    """Members in one process, and which of them are connected."""

    def __init__(self, count: int) -> None:
        self.connected = set(range(1, count + 1))
        self.doors: dict[int, Mapping[int, Door]] = {member: {0: Door(), 3: Door()} for member in self.connected}
        self.running = {member: self.make(member) for member in sorted(self.connected)}
        self.calls = 0

    def make(self, member: int) -> ReplicaLocationTracker:
        return ReplicaLocationTracker(
            transport=self,
            member_id=member,
            listeners=lambda: self.doors[member],
            connected=lambda: self._connected(member),
        )

    def _connected(self, member: int) -> Collection[int]:
        return self.connected - {member} if member in self.connected else ()

    async def call(
        self,
        target: int | str,
        method: str,
        body: bytes = b"",
        timeout: float = 10.0,  # noqa: ASYNC109
    ) -> Answer:
        await trio.lowlevel.checkpoint()
        self.calls += 1
        assert isinstance(target, int)
        if target not in self.connected:
            raise KingbusError("unreachable")
        caller = next(each for each in self.connected if each != target)
        if method == DRAIN_RPC_METHOD:
            return Answer(200, await self.running[target].handle_drain_rpc(caller, body))
        assert method == REPLICA_REPORT_RPC_METHOD
        return Answer(200, await self.running[target].handle_replica_report_rpc(caller, body))

    @contextmanager
    def all_running(self, nursery: trio.Nursery) -> Iterator[None]:
        for each in self.running.values():
            nursery.start_soon(each.run)
        yield
        nursery.cancel_scope.cancel()


async def test_members_exchange_their_lists_of_attached_replicas(autojump_clock: trio.abc.Clock) -> None:
    """By channel; what a member told is forgotten when it is gone, and nothing is said twice."""
    members = Members(2)
    first, second = members.running.values()
    async with trio.open_nursery() as nursery:
        with members.all_running(nursery):
            assert second.replicas(1, 0) is None
            await trio.sleep(2)
            assert second.replicas(1, 0) == ()

            members.doors[1][3].replicas.append("a")
            assert first.replicas(1, 3) == ["a"]
            await trio.sleep(2)
            assert (second.replicas(1, 0), second.replicas(1, 3)) == ((), ["a"])

            calls = members.calls
            await trio.sleep(60)
            assert members.calls == calls

            members.connected.remove(1)
            await trio.sleep(2)
            assert second.replicas(1, 3) is None


async def test_replica_list_is_resent_to_a_peer_after_a_call_whose_reply_was_lost(
    autojump_clock: trio.abc.Clock,
) -> None:
    """It has arrived, and the replica leaves again: all is as in the last report with a reply."""
    members = Members(2)
    _, second = members.running.values()
    call = members.call

    async def call_in_vain(*arguments: object, **options: object) -> Answer:
        await call(*arguments, **options)
        raise KingbusError("no reply in time")

    async with trio.open_nursery() as nursery:
        with members.all_running(nursery):
            await trio.sleep(3.5)  # so that nothing changes at the moment of a report
            members.call = call_in_vain
            members.doors[1][0].replicas.append("a")
            await trio.sleep(3)
            assert second.replicas(1, 0) == ["a"]
            members.doors[1][0].replicas.clear()
            members.call = call
            await trio.sleep(3)
            assert second.replicas(1, 0) == ()


async def test_listener_shutdown_waits_for_replicas_to_move_to_other_nodes(autojump_clock: trio.abc.Clock) -> None:
    """All members know it at once; it waits for them, but not for ever and not in vain."""
    members = Members(2)
    leaving, other = members.running.values()
    async with trio.open_nursery() as nursery:
        with members.all_running(nursery):
            await trio.sleep(2)
            began = trio.current_time()
            await leaving.move_replicas_away([0])
            assert trio.current_time() == began

            members.doors[1][0].replicas.append("a")
            nursery.start_soon(leaving.move_replicas_away, [0])
            await trio.sleep(0.1)
            assert other.is_member_draining_channel(1, 0)
            assert not other.is_member_draining_channel(1, 3)
            leaving.cancel_leaving_announcement(0)
            await trio.sleep(0.1)
            assert not other.is_member_draining_channel(1, 0)

            with trio.fail_after(8):
                await leaving.move_replicas_away([0])
            members.doors[1][0].others = False
            began = trio.current_time()
            await leaving.move_replicas_away([0])
            assert trio.current_time() == began


async def test_member_removal_first_moves_its_replicas_to_other_nodes(autojump_clock: trio.abc.Clock) -> None:
    """All its listeners send their replicas away. If it is not removed after all, it takes replicas again; one that is
    dead is not waited for.
    """
    members = Members(3)
    first, second, _ = members.running.values()
    members.doors[2][3].replicas.append("a")
    async with trio.open_nursery() as nursery:
        with members.all_running(nursery):
            await trio.sleep(2)
            nursery.start_soon(first.drain_member_replicas, 2)
            await trio.sleep(0.1)
            assert first.is_member_draining_channel(2, 0)
            assert first.is_member_draining_channel(2, 3)
            assert second.is_member_draining_channel(2, 3)
            members.doors[2][3].replicas.clear()
            await trio.sleep(DRAINED_BEFORE_REMOVAL_SECONDS_MAX + 2)
            assert not first.is_member_draining_channel(2, 3)

            members.connected.remove(3)
            began = trio.current_time()
            await first.drain_member_replicas(3)
            assert trio.current_time() == began
            await first.drain_member_replicas(1)
            assert first.is_member_draining_channel(1, 0)


@pytest.mark.parametrize("body", [b"", b"[]", b"{}", b'{"replicas": {"x": []}, "leaving": []}'])
async def test_malformed_member_report_raises_and_changes_no_state(body: bytes) -> None:
    """Whoever sends it is told that the call failed."""
    member = Members(2).running[1]
    with pytest.raises((ValueError, KeyError, TypeError, AttributeError)):
        await member.handle_replica_report_rpc(2, body)
    assert member.replicas(2, 0) is None
    told = NodeReplicasReport({0: ["a"], 3: []}, {3})
    assert json.loads(told.encode()) == {"replicas": {"0": ["a"]}, "leaving": [3], "stuck": False}
