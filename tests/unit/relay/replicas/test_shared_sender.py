"""Dumps at the end of the log, served together: each replica gets what it would get alone."""

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import ReaderStop, SourceChoice
from kingbus.relay.replicas.dump import next_packets, shared_sender
from kingbus.relay.replicas.dump.dump import run_binlog_dump
from kingbus.relay.replicas.dump.request import STATE_ALL_SENT, STATE_SENDING, DumpRequest
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from tests.support.disk_node import Attached
from tests.support.relay_feed import Feed, begun, perform, steps
from tests.support.relay_logs import UUID_B, gtids, packets_of
from tests.support.relay_node import Replica, by_gtid
from tests.support.replicas.dumped_transactions import missing, some_of, transactions_in
from tests.support.replicas.together import Together


def one_transaction() -> Feed:
    """A relay with a:1."""
    feed = begun()
    feed.send_all()
    return feed


@asynccontextmanager
async def sending(feed: Feed) -> AsyncIterator[tuple[CaughtUpReplicaSender, trio.Nursery]]:
    """The shared sender of a feed's relay, and a nursery for dumps."""
    sender = CaughtUpReplicaSender(feed.node.relay)
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            await nursery.start(sender.run)
            yield sender, nursery
            nursery.cancel_scope.cancel()


def waiting(known: str = "a:1", **more: object) -> DumpRequest:
    """The request of a replica that has everything, and stays."""
    return by_gtid(known, non_blocking=False, **more)


async def attached(feed: Feed, sender: CaughtUpReplicaSender, nursery: trio.Nursery, *replicas: Replica) -> None:
    """Let these dumps begin, and be sent a first transaction.

    A plain `Replica` is served alone, because it takes nothing at once.
    """
    for replica in replicas:
        nursery.start_soon(partial(replica.attach, feed.node, sender=sender))
    await trio.testing.wait_all_tasks_blocked()
    commit(feed)
    await trio.testing.wait_all_tasks_blocked()


def commit(feed: Feed, *sizes: int) -> None:
    """One transaction, visible at once."""
    feed.commit(*(sizes or (10,)))
    feed.send(100)


@given(actions=steps, data=st.data())
@settings(max_examples=150, deadline=None)
def test_shared_sender_and_individual_dump_send_a_replica_the_same_events(
    actions: list[tuple[str, object]], data: st.DataObject
) -> None:
    """Whatever happens to the log and whatever sockets take; never a part of a transaction."""

    async def main() -> None:
        feed = begun()
        noise = random.Random(data.draw(st.integers(0, 999)))

        def room() -> int:
            return noise.choice((0, 1, 100, 1 << 30, 1 << 30))

        pairs: list[tuple[Together, Replica]] = []
        async with sending(feed) as (sender, nursery):
            for step in actions:
                if len(pairs) < 4 and data.draw(st.integers(0, 3)) == 0:
                    request = DumpRequest(kind="gtid", gtid_set=some_of(feed, data), checksum="CRC32")
                    pairs.append((Together(request, room), Replica(request)))
                    for replica in pairs[-1]:
                        nursery.start_soon(partial(replica.attach, feed.node, sender=sender))
                    await trio.testing.wait_all_tasks_blocked()
                perform(feed, step)
                if data.draw(st.integers(0, 2)):
                    await trio.testing.wait_all_tasks_blocked()
            await trio.testing.wait_all_tasks_blocked()
            for together, alone in pairs:
                together.check()
                assert without_beats(together) == without_beats(alone)
                assert transactions_in(together) == missing(feed, together.request.gtid_set)
                assert facts(together) == facts(alone)

    trio.run(main)


def without_beats(replica: Replica) -> list[bytes]:
    """When a replica is told of what is skipped depends on when its dump sees the end."""
    return [event for kind, event in zip(replica.kinds, replica.events, strict=True) if not kind.startswith("beat")]


def facts(replica: Replica) -> tuple[object, ...]:
    """What status pages show of a dump."""
    at = replica.progress
    return at.state, at.file, at.position, at.oldest_unsent_event_time, at.last_gtid


@pytest.mark.parametrize("sizes", [(5, 70), (5,) * 40], ids=["few packets", "many"])
async def test_new_events_are_broadcast_to_all_caught_up_replicas(sizes) -> None:
    """Each with its own sequence numbers; counters and positions as if it were alone."""
    feed, many = one_transaction(), [Together(waiting()) for _ in range(300)]
    for number, replica in enumerate(many):
        replica.progress.next_sequence = number & 255
    alone = Replica(waiting())
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, alone, *many)
        before = [replica.at_once for replica in many]
        commit(feed, *sizes)
        await trio.testing.wait_all_tasks_blocked()
        assert {replica.at_once - had for replica, had in zip(many, before, strict=True)} == {1}
        for number, replica in enumerate(many):
            assert replica.events == alone.events
            assert facts(replica) == facts(alone)
            assert replica.progress.bytes_sent == len(replica.raw) == len(alone.raw)
            numbers = [sequence for sequence, _ in replica.packets]
            assert numbers == [(number + at) & 255 for at in range(len(numbers))]
            assert replica.progress.next_sequence == (numbers[-1] + 1) & 255


async def test_slow_replica_does_not_delay_others_and_rejoins_the_event_broadcast() -> None:
    """The rest goes out first, then what came meanwhile, and then it is served with all others."""
    feed, slow, quick = one_transaction(), Together(waiting()), Together(waiting())
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, slow, quick)
        slow.drained, taken = trio.Event(), iter([7])
        slow.room = lambda: next(taken, 1 << 30)
        for _ in range(3):
            commit(feed)
            await trio.testing.wait_all_tasks_blocked()
        assert len(slow.raw) < len(quick.raw)
        assert slow.progress.state == STATE_SENDING
        assert slow.progress.bytes_sent < len(slow.raw), "counted when it is whole"
        slow.drained.set()
        await trio.testing.wait_all_tasks_blocked()
        assert slow.raw == quick.raw
        assert slow.progress.state == STATE_ALL_SENT
        had = slow.at_once
        commit(feed)
        await trio.testing.wait_all_tasks_blocked()
        assert (slow.at_once, slow.raw) == (had + 1, quick.raw)


async def test_replica_catches_up_and_joins_the_event_broadcast_under_continuous_writes() -> None:
    """The log grows while each buffer is sent, so the dump is always a little behind."""
    feed = one_transaction()

    class Chasing(Together):
        async def send(self, buffers: bytes | bytearray | memoryview) -> None:
            assert len(self.sizes) < 5, "it is still served alone"
            commit(feed)
            await super().send(buffers)

    replica = Chasing(waiting())
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, replica)
        replica.check()
        assert transactions_in(replica) == missing(feed, gtids("a:1"))


async def test_event_broadcast_stops_sending_to_a_cancelled_dump() -> None:
    """Not even if the sender is in the middle of its round; a packet that has begun is finished."""
    feed, many = (one_transaction(), [Together(waiting()) for _ in range(4 * shared_sender.REPLICAS_BETWEEN_YIELDS)])
    scopes = [trio.CancelScope() for _ in many]
    half = Together(waiting(), lambda: 7)

    async def dump(replica: Together, scope: trio.CancelScope, sender: CaughtUpReplicaSender) -> None:
        with scope:
            await replica.attach(feed.node, sender=sender)

    async with sending(feed) as (sender, nursery):
        for replica, scope in zip(many, scopes, strict=True):
            nursery.start_soon(dump, replica, scope, sender)
        scope = trio.CancelScope()
        nursery.start_soon(dump, half, scope, sender)
        await trio.testing.wait_all_tasks_blocked()
        commit(feed)
        await trio.testing.wait_all_tasks_blocked()
        before = bytes(many[0].raw)
        half.drained = trio.Event()
        commit(feed)
        while all(replica.raw == before for replica in many):
            await trio.lowlevel.checkpoint()
        ended = next(at for at, replica in enumerate(many) if replica.raw == before)
        scopes[ended].cancel()
        await trio.testing.wait_all_tasks_blocked()
        assert many.pop(ended).raw == before
        assert all(replica.raw == many[0].raw != before for replica in many)
        scope.cancel()
        half.drained.set()
        await trio.testing.wait_all_tasks_blocked()
        assert half.raw == many[0].raw
        half.check()


async def test_other_tasks_run_while_the_sender_serves_many_replicas() -> None:
    """However many replicas there are."""
    feed, turns = one_transaction(), 0
    many = [Together(waiting()) for _ in range(10 * shared_sender.REPLICAS_BETWEEN_YIELDS)]
    came: list[int] = []
    for replica in many:
        replica.room = lambda: came.append(turns) or (1 << 30)

    async def count() -> None:
        nonlocal turns
        while True:
            turns += 1
            await trio.lowlevel.checkpoint()

    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, *many)
        came.clear()
        async with trio.open_nursery() as counting:
            counting.start_soon(count)
            commit(feed)
            while len(came) < len(many):
                await trio.lowlevel.checkpoint()
            counting.cancel_scope.cancel()
    # The counter may run first in one turn of the loop and last in the next.
    assert max(map(came.count, set(came))) <= 2 * shared_sender.REPLICAS_BETWEEN_YIELDS


async def test_heartbeats_are_sent_only_when_there_are_no_events(autojump_clock: object) -> None:
    """The period begins with the last packet, whoever sent it."""
    del autojump_clock
    feed, replica = one_transaction(), Together(waiting(heartbeat_period_s=10.0))
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, replica)
        for _ in range(5):
            await trio.sleep(7)
            commit(feed)
            await trio.testing.wait_all_tasks_blocked()
        last = trio.current_time()
        assert "beat" not in "".join(replica.kinds[4:])
        await trio.sleep(25)
        end = feed.node.relay.state.visible
        told = f"beat1 {end.served_name}:{end.position}"
        assert replica.kinds[-3:] == ["16", told, told]
        assert replica.sent_at[-2:] == pytest.approx([last + 10, last + 20])
        commit(feed)
        await trio.testing.wait_all_tasks_blocked()
        replica.check()
        assert replica.kinds[-1] == "16"


async def test_one_replicas_short_heartbeat_period_does_not_apply_to_other_replicas(autojump_clock: object) -> None:
    """Another one gets its heartbeats together with that one's, but at most twice as often."""
    del autojump_clock
    feed, calm = one_transaction(), Together(waiting(heartbeat_period_s=1.0))
    hasty = Together(waiting(heartbeat_period_s=0.001))
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, calm, hasty)
        had = len(calm.sent_at), len(hasty.sent_at)
        await trio.sleep(10)
        assert 10 <= len(calm.sent_at) - had[0] <= 20
        assert len(hasty.sent_at) - had[1] > 100


@pytest.fixture
def looked_at(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """What `next_packets` said, each time."""
    said: list[object] = []

    def noted(*arguments: object) -> object:
        said.append(next_packets.next_packets(*arguments))
        return said[-1]

    monkeypatch.setattr(shared_sender, "next_packets", noted)
    return said


async def test_rotations_large_batches_and_gaps_are_sent_to_each_replica_individually(looked_at: list[object]) -> None:
    """The next file, the ROTATE before it, what is large or behind a gap; then all are together again."""
    feed = one_transaction()
    together, alone = Together(waiting()), Replica(waiting())
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, together, alone)

        async def after(*step: Callable[[], object]) -> bool:
            """Whether what these steps add is sent to all alike."""
            looked_at.clear()
            for each in step:
                each()
            await trio.testing.wait_all_tasks_blocked()
            assert together.raw == alone.raw
            return looked_at[0] is not None

        assert await after(lambda: commit(feed))
        assert not await after(lambda: feed.next_file(rotate=True), lambda: feed.send(100))
        assert not await after(lambda: feed.send(100))
        assert not await after(lambda: commit(feed, next_packets.SHARED_PACKETS_BYTES_MAX))
        assert await after(lambda: commit(feed), lambda: commit(feed))

        def leap() -> None:
            file = feed.files[feed.epoch, "binlog.000002"]
            gap = file.leap(file.end + 500)
            file.transaction(99)
            feed.node.batch(file, packets_of(file.events[-4:]), gap_before=gap)

        assert not await after(leap)
        assert together.kinds[-5].startswith("beat")


async def test_event_broadcast_skips_transactions_already_in_a_replicas_gtid_set() -> None:
    """Which others at the same place lack."""
    feed = one_transaction()
    has, lacks = Together(waiting("a:1,b:3")), Together(waiting())
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, has, lacks)
        feed.files[feed.epoch, "binlog.000001"].uuid = UUID_B
        for _ in range(3):
            commit(feed)
            await trio.testing.wait_all_tasks_blocked()
        assert transactions_in(lacks) == missing(feed, gtids("a:1"))
        assert transactions_in(has) == missing(feed, gtids("a:1,b:3"))
        assert len(has.stored) == len(lacks.stored) - 4
        has.check()


async def test_event_broadcast_skips_a_binlogs_last_event_after_a_skipped_transaction() -> None:
    """As in a dump that is served alone, and in MySQL's."""
    feed = one_transaction()
    alone, together = Replica(waiting("a:1,b:3")), Together(waiting("a:1,b:3"))
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, alone, together)
        feed.files[feed.epoch, "binlog.000001"].uuid = UUID_B
        commit(feed)
        await trio.testing.wait_all_tasks_blocked()
        feed.next_file(rotate=False)
        feed.send(1)
        await trio.testing.wait_all_tasks_blocked()
        assert feed.node.relay.state.visible.packets == 1
        assert together.stored == alone.stored


async def test_a_failing_dump_does_not_affect_other_dumps() -> None:
    """What is raised while it is served ends this dump as if it had been alone."""
    feed, bad, good = one_transaction(), Together(waiting()), Together(waiting())

    def broken() -> int:
        raise trio.BrokenResourceError

    async with sending(feed) as (sender, nursery):

        async def dump() -> None:
            with pytest.raises(trio.BrokenResourceError):
                await bad.attach(feed.node, sender=sender)
            bad.finished = True

        nursery.start_soon(dump)
        await attached(feed, sender, nursery, good)
        bad.room = broken
        commit(feed)
        await trio.testing.wait_all_tasks_blocked()
        assert bad.finished
        assert transactions_in(good) == missing(feed, gtids("a:1"))


@pytest.mark.parametrize("ends", [False, True])
async def test_event_broadcast_keeps_packets_intact_when_socket_buffers_fill(*, ends: bool) -> None:
    """With real sockets: some readers stop, one is killed with half a packet, and all is whole."""
    feed = one_transaction()
    readers = [Attached(waiting()) for _ in range(6)]
    for reader in readers[::2]:
        reader.stop_at = 200_000

    async with sending(feed) as (sender, nursery):
        dumper = partial(run_binlog_dump, feed.node.relay, identity=feed.node, sender=sender)
        for reader in readers:
            nursery.start_soon(reader.run, dumper)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(60):
            commit(feed, 30_000)
            await trio.testing.wait_all_tasks_blocked()
        assert any(reader.sink.is_broken for reader in readers[::2]), "no socket is full"
        assert all(reader.raw == readers[1].raw for reader in readers[1::2])
        if ends:
            readers[0].scope.cancel()
        for reader in readers:
            reader.reads.set()
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert all(reader.raw == readers[1].raw for reader in readers[1:])
        readers[0].check()
        assert readers[1].raw.startswith(readers[0].raw)
        assert (len(readers[0].raw) < len(readers[1].raw)) == ends
        for reader in readers:
            reader.scope.cancel()
        await trio.testing.wait_all_tasks_blocked(0.01)  # all sockets are closed


async def test_reader_stop_ends_a_dump_that_is_served_together() -> None:
    feed, replica = one_transaction(), Together(waiting(is_server=True))
    async with sending(feed) as (sender, nursery):
        await attached(feed, sender, nursery, replica)
        assert replica.at_once
        state, sent = feed.node.relay.state, replica.stored
        stop = ReaderStop(epoch=1, file_name=state.visible.file_name, position=state.visible.position)
        state.choice = SourceChoice(reader_stops=[stop])
        commit(feed)
        await trio.testing.wait_all_tasks_blocked()
        assert replica.refusal is not None
        assert replica.stored == sent
