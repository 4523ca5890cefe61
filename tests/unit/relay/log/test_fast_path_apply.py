"""The fast path of applying and serving ends where the general path does, whatever the entry."""

import random
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from struct import pack, unpack

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base import metrics
from kingbus.base.pb.command_pb2 import Command, EventBatch, GtidRun
from kingbus.cluster.storage.state_store import StateStore
from kingbus.mysql.binlog.gtid import GTID_NUMBER_MAX, GtidSet
from kingbus.mysql.binlog.mariadb_gtid import make_domain_server_key
from kingbus.raft.types import EntryType
from kingbus.relay.log import relays
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.replicas.dump.shared_sender import REPLICAS_BETWEEN_YIELDS, CaughtUpReplicaSender
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX, UnknownCommandVersionError, decode_command
from tests.support.channel_node import ChannelNode, add_channel
from tests.support.relay_feed import Feed, begun, perform, step
from tests.support.relay_logs import UUID_A, UUID_B
from tests.support.relay_node import Applied, MemoryDatabase, RelayNode, by_gtid
from tests.support.replicas.dumped_transactions import missing, some_of, transactions_in
from tests.support.replicas.together import Together


class FastPathNode(RelayNode):
    """Takes the fast path where it can; `taken` counts how often."""

    taken = 0

    def apply(self, data: bytes) -> bool:
        entry = self.entry(data)
        if self.machine.try_apply_on_fast_path(entry):
            self.taken += 1
            return True
        self.machine.apply(Applied(entries=[entry]))
        return False

    def commit(self, *data: bytes) -> None:
        for each in data:
            self.apply(each)
        self.machine.deliver_fast_path_batches()


class Twins(RelayNode):
    """A node on the general path, whose entries also go to one on the fast path."""

    def __init__(self) -> None:
        super().__init__(in_memory=1000)
        self.fast = FastPathNode(in_memory=1000)

    def commit(self, *data: bytes) -> None:
        super().commit(*data)
        for each in data:
            self.fast.apply(each)


def stored(database: MemoryDatabase) -> object:
    others = {number: stored(each) for number, each in database.others.items() if each.rows}
    return database.rows, database.files, database.record, database.applied_index, others


def assert_same(general: RelayNode, fast: RelayNode) -> None:
    assert fast.machine.applied_index == general.machine.applied_index
    assert fast.machine.digest() == general.machine.digest()
    for number, log in general.machine.channels.items():
        twin = fast.machine.channels[number]
        assert twin.state.visible == log.state.visible
        assert twin.recent_rows(0, 1000) == log.recent_rows(0, 1000)
    fast.machine.flush_deferred_writes()
    assert stored(fast.database) == stored(general.database)


@asynccontextmanager
async def sending(*nodes: RelayNode) -> AsyncIterator[Callable[[RelayNode, Together], None]]:
    """A shared sender for each node, and a function that attaches a replica to a node."""
    senders = {node: CaughtUpReplicaSender(node.relay) for node in nodes}
    async with trio.open_nursery() as nursery:
        for sender in senders.values():
            await nursery.start(sender.run)
        yield lambda node, replica: nursery.start_soon(partial(replica.attach, node, sender=senders[node]))
        nursery.cancel_scope.cancel()


def commit(feed: Feed, *sizes: int) -> None:
    feed.commit(*sizes)
    feed.send(100)


def shown(replica: Together) -> tuple[object, ...]:
    at = replica.progress
    return at.state, at.file, at.position, at.oldest_unsent_event_time, at.last_gtid


# -- valid entries ----------------------------------------------------------------------------

whole = st.tuples(st.just("whole"), st.lists(st.integers(1, 10), min_size=1, max_size=3))
"""Batches that are applied together, each with so many whole transactions."""


@given(actions=st.lists(step | whole | whole, max_size=30), named=st.booleans(), data=st.data())
@settings(max_examples=40)
def test_fast_and_general_apply_paths_store_and_send_the_same_events(actions, named, data) -> None:
    """Also when several entries are applied before they are served, and sockets are full."""

    async def main() -> None:
        twins = Twins()
        general = add_channel(twins, "east") if named else twins
        fast = ChannelNode(twins.fast, 1) if named else twins.fast
        feed, noise = begun(general), random.Random(data.draw(st.integers(0, 999)))
        is_in_step = noise.random() < 0.5

        def room() -> int:
            return 1 << 30 if is_in_step else noise.choice((0, 100, 1 << 30, 1 << 30))

        pairs: list[tuple[Together, Together]] = []
        async with sending(general, fast) as attach:
            for action in actions:
                if len(pairs) < 3 and noise.random() < 0.5:
                    twins.fast.machine.deliver_fast_path_batches()
                    known = some_of(feed, data)
                    request = DumpRequest(kind="gtid", gtid_set=known, checksum="CRC32")
                    pairs.append((Together(request), Together(request, room)))
                    attach(general, pairs[-1][0])
                    attach(fast, pairs[-1][1])
                    await trio.testing.wait_all_tasks_blocked()
                if action[0] == "whole":
                    feed.send_all()
                    for count in action[1]:
                        for size in range(count):
                            feed.commit(size)
                        feed.send(100)
                else:
                    perform(feed, action)
                if is_in_step or noise.random() < 0.6:
                    twins.fast.machine.deliver_fast_path_batches()
                if is_in_step or noise.random() < 0.6:
                    await trio.testing.wait_all_tasks_blocked()
            twins.fast.machine.deliver_fast_path_batches()
            await trio.testing.wait_all_tasks_blocked()
            for one, other in pairs:
                other.check()
                assert transactions_in(other) == missing(feed, other.request.gtid_set)
                assert (other.stored, shown(other)) == (one.stored, shown(one))
                # Otherwise the heartbeats after skipped events depend on when a dump sees the end.
                assert not is_in_step or other.raw == one.raw
        add_channel(twins, "west")  # writes the checkpoints of all channels that have changed
        assert_same(twins, twins.fast)
        assert twins.fast.load().digest() == twins.load().digest()

    trio.run(main)


# -- any entries ------------------------------------------------------------------------------

Change = Callable[[EventBatch], None]


def set_to(name: str, make: Callable) -> Change:
    return lambda meta: setattr(meta, name, make(getattr(meta, name)))


def with_runs(*runs: tuple[bytes, str, int, int], falls: bool = False) -> Change:
    def change(meta: EventBatch) -> None:
        del meta.gtid_runs[:]
        meta.gtid_runs.extend(GtidRun(uuid=u, tag=t, first=f, last=n) for u, t, f, n in runs)
        meta.falls = falls

    return change


def with_number(name: str, place: int, make: Callable[[tuple[int, ...]], int]) -> Change:
    def change(meta: EventBatch) -> None:
        encoded = getattr(meta, name)
        if (count := len(encoded) // 4) > 1:
            numbers = list(unpack(f"<{count}I", encoded[: 4 * count]))
            numbers[place] = make(numbers) % (1 << 32)
            setattr(meta, name, pack(f"<{count}I", *numbers))

    return change


def ending_at(make: Callable[[EventBatch], int]) -> Change:
    def change(meta: EventBatch) -> None:
        meta.visible_position = meta.end_position = max(make(meta), 0)

    return change


# The batch that is changed has a:2-3, in eight packets.
FAST_PATH_CHANGES: dict[str, Change] = {
    "as it is": lambda _: None,
    "received": set_to("received_time", lambda _: 1_800_000_000),
    "no last transaction": lambda meta: meta.ClearField("last_transaction"),
    "no time": set_to("last_time", lambda _: 0),
    "after a hole": with_runs((UUID_A, "", 5, 6)),
    "another uuid": with_runs((UUID_B, "", 1, 2)),
    "two uuids": with_runs((UUID_B, "", 1, 1), (UUID_A, "", 2, 2)),
    "out of order": with_runs((UUID_A, "", 3, 3), (UUID_A, "", 2, 2)),
    "tagged": with_runs((UUID_A, "blue", 2, 3)),
    "anonymous": with_runs((b"", "", 1, 2)),
    "anonymous at the end": with_runs((UUID_A, "", 2, 2), (b"", "", 1, 1)),
    "MariaDB": with_runs((make_domain_server_key(0, 1), "", 7, 8)),
    "MariaDB falls": with_runs(
        (make_domain_server_key(0, 1), "", 7, 7), (make_domain_server_key(0, 2), "", 3, 3), falls=True
    ),
}


def other_changes() -> Iterator[tuple[str, Change]]:
    """Each field is changed, so a new one whose check the fast path lacks is noticed."""
    for field in EventBatch.DESCRIPTOR.fields:
        name = field.name
        if field.type == field.TYPE_BOOL:
            yield name, set_to(name, lambda value: not value)
        elif field.type in {field.TYPE_UINT32, field.TYPE_UINT64}:
            yield f"{name} + 1", set_to(name, lambda value: value + 1)
            yield f"{name} - 1", set_to(name, lambda value: max(value - 1, 0))
            yield f"{name} = 0", set_to(name, lambda _: 0)
        elif field.type == field.TYPE_BYTES:
            yield f"{name} longer", set_to(name, lambda value: value + b"\0")
            yield f"{name} shorter", set_to(name, lambda value: value[:-4])
            yield f"{name} empty", set_to(name, lambda _: b"")
            yield f"{name} begin later", with_number(name, 0, lambda _: 1)
            yield f"{name} repeat", with_number(name, -1, lambda all_: all_[-2])
            yield f"{name} close", with_number(name, -1, lambda all_: all_[-2] + 3)
            yield f"{name} 8", with_number(name, -1, lambda _: 8)
            yield f"{name} beyond", with_number(name, -1, lambda _: 60_000)
    yield "another file", set_to("file_name", lambda name: name + "0")
    yield "file start", lambda meta: meta.file_start.SetInParent()
    yield "ends before it begins", ending_at(lambda meta: meta.start_position - 1)
    yield "ends where it begins", ending_at(lambda meta: meta.start_position)
    yield "no runs", with_runs()
    yield "held", with_runs((UUID_A, "", 1, 2))
    yield "held and next", with_runs((UUID_A, "", 1, 1), (UUID_A, "", 2, 3))
    yield "too few", with_runs((UUID_A, "", 2, 2))
    yield "too many", with_runs((UUID_A, "", 2, 4))
    yield "twice", with_runs((UUID_A, "", 2, 2), (UUID_A, "", 2, 2))
    yield "backwards", with_runs((UUID_A, "", 2, 1))
    yield "from zero", with_runs((UUID_B, "", 0, 1))
    yield "too high", with_runs((UUID_A, "", GTID_NUMBER_MAX, GTID_NUMBER_MAX + 1))
    yield "short uuid", with_runs((UUID_A[:15], "", 2, 3))
    yield "bad tag", with_runs((UUID_A, "1!", 2, 3))


CHANGES = FAST_PATH_CHANGES | dict(other_changes())


def before_a_batch() -> tuple[Twins, Command, bytes]:
    """Twins with a:1, and the command and the packets of the next batch."""
    feed = begun()
    feed.send_all()
    feed.commit(10)
    commit(feed, 20)
    *before, last = (entry.data for entry in feed.node.log.entries)
    twins = Twins()
    for each in before:
        twins.commit(each)
    command, packets = decode_command(last)
    return twins, command, bytes(packets)


def data_of(command: Command, packets: bytes) -> bytes:
    """Without the assertions of `encode`."""
    body = command.SerializeToString()
    return pack("<I", len(body)) + body + packets


def test_fast_apply_path_validates_each_batch_field_like_the_general_path() -> None:
    for name, change in CHANGES.items():
        twins, command, packets = before_a_batch()
        change(command.event_batch)
        twins.commit(data_of(command, packets))
        assert twins.fast.machine.digest() == twins.machine.digest(), name
        assert name not in FAST_PATH_CHANGES or twins.fast.taken == 1, name
        assert_same(twins, twins.fast)


@given(
    batches=st.lists(st.lists(st.sampled_from(list(CHANGES)), max_size=3), min_size=1, max_size=4),
    damage=st.lists(st.tuples(st.integers(0, 200), st.integers(0, 255)), max_size=2),
    kept=st.none() | st.integers(0, 600),
)
@settings(max_examples=100)
def test_fast_and_general_apply_paths_agree_on_corrupted_batches(batches, damage, kept) -> None:
    """Changed batches, each where the one before has left the log; the last is also damaged."""
    twins, usual, packets = before_a_batch()
    for number, names in enumerate(batches, 1):
        command, state = Command.FromString(usual.SerializeToString()), twins.relay.state
        meta = command.event_batch
        meta.sequence, meta.start_position = state.next_sequence, state.next_batch_position
        meta.visible_position = meta.end_position = state.next_batch_position + 300
        meta.gtid_runs[0].first, meta.gtid_runs[0].last = 2 * number, 2 * number + 1
        for name in names:
            CHANGES[name](meta)
        data = bytearray(data_of(command, packets))
        if number == len(batches):
            for at, value in damage:
                data[at] = value
            data = data[:kept]
        try:
            twins.commit(bytes(data))
        except UnknownCommandVersionError:
            assert not twins.fast.machine.try_apply_on_fast_path(twins.log.entries[-1])
        assert_same(twins, twins.fast)


def test_fast_apply_path_accepts_only_the_next_event_batch() -> None:
    twins, command, packets = before_a_batch()
    machine, entry = twins.fast.machine, twins.fast.entry(data_of(command, packets))
    for version in (0, COMMAND_FORMAT_VERSION_MAX + 1):
        other = Command(version=version, event_batch=command.event_batch)
        assert not machine.try_apply_on_fast_path(replace(entry, data=data_of(other, packets)))
    assert not machine.try_apply_on_fast_path(replace(entry, data=entry.data + bytes(64 << 10)))
    assert not machine.try_apply_on_fast_path(replace(entry, index=entry.index + 1))
    assert not machine.try_apply_on_fast_path(replace(entry, type=EntryType(1)))
    machine.begin_snapshot_install()
    assert not machine.try_apply_on_fast_path(entry)
    assert machine.digest() == twins.machine.digest()
    machine.install(machine.state)
    assert machine.try_apply_on_fast_path(entry)


def test_event_batch_already_covered_by_a_snapshot_is_not_applied_twice() -> None:
    """A channel may be ahead of the log."""
    twins, command, packets = before_a_batch()
    for node in (twins, twins.fast):
        node.relay.state.skip_log_entry(len(node.log.entries) + 1)
    twins.commit(data_of(command, packets))
    assert_same(twins, twins.fast)


def test_fast_and_general_apply_paths_agree_at_the_maximum_gtid_number() -> None:
    twins, command, packets = before_a_batch()
    for node in (twins, twins.fast):
        node.relay.state.executed.add(UUID_A, "", 2, GTID_NUMBER_MAX - 1)
    CHANGES["too high"](command.event_batch)
    twins.commit(data_of(command, packets))
    assert_same(twins, twins.fast)


# -- the rest of what the general path does ---------------------------------------------------


def at_the_end(node: RelayNode) -> Feed:
    feed = begun(node)
    feed.send_all()
    return feed


@pytest.mark.parametrize(("limit", "value"), [("CHECKPOINT_ENTRIES", 4), ("CHECKPOINT_BYTES", 1500)])
def test_fast_apply_path_writes_checkpoints_as_often_as_the_normal_path(monkeypatch, limit, value) -> None:
    monkeypatch.setattr(relays, limit, value)
    twins = Twins()
    feed = at_the_end(add_channel(twins, "east"))
    for _ in range(10):
        commit(feed, 10)
        assert_same(twins, twins.fast)
    assert 5 < twins.fast.taken < 10


def test_checkpoint_includes_channels_updated_only_by_the_fast_path() -> None:
    twins = Twins()
    feed = at_the_end(add_channel(twins, "east"))
    add_channel(twins, "west")
    commit(feed, 10)
    add_channel(twins, "north")
    assert (twins.fast.taken, twins.fast.load().digest()) == (1, twins.machine.digest())


async def test_fast_apply_path_answers_a_pending_state_hash_request() -> None:
    twins, command, packets = before_a_batch()
    found = []

    async def ask() -> None:
        found.append(await twins.fast.machine.wait_for_state_hash_at_index(len(twins.log.entries) + 1))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        twins.commit(data_of(command, packets))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert found == [twins.machine.digest()]


def test_unflushed_index_rows_lost_in_a_crash_are_rebuilt_from_the_raft_log() -> None:
    twins = Twins()
    feed = at_the_end(twins)
    for _ in range(3):
        commit(feed, 10)
    node = twins.fast
    assert len(node.database.deferred) == 3
    node.database.deferred.clear()
    node.restart()
    node.machine.apply(Applied(entries=node.log.entries[node.machine.applied_index :]))
    assert node.machine.digest() == twins.machine.digest()
    assert stored(node.database) == stored(twins.database)


async def test_binlog_position_lookup_finds_index_rows_that_are_not_yet_flushed(tmp_path) -> None:
    twins, command, packets = before_a_batch()
    store = StateStore.open(tmp_path / "state")
    try:
        node = FastPathNode(database=store)
        node.commit(*(entry.data for entry in twins.log.entries), data_of(command, packets))
        row = await node.relay.find_row(node.relay.state.files[0], command.event_batch.end_position)
    finally:
        store.close()
    assert (node.taken, row.index) == (1, len(node.log.entries))


# -- serving ----------------------------------------------------------------------------------


def waiting() -> Together:
    return Together(by_gtid("a:1", non_blocking=False))


@pytest.mark.parametrize("count", [1, REPLICAS_BETWEEN_YIELDS, REPLICAS_BETWEEN_YIELDS + 1])
async def test_new_events_are_sent_without_a_task_switch_when_few_replicas_are_waiting(count) -> None:
    node = FastPathNode()
    feed, replicas = at_the_end(node), [waiting() for _ in range(count)]
    async with sending(node) as attach:
        assert not node.machine.has_readers()
        for replica in replicas:
            attach(node, replica)
        await trio.testing.wait_all_tasks_blocked()
        assert node.machine.has_readers()
        reads = node.log.reads, node.database.reads
        sent, applied = (metrics.value(f"kingbus_{each}_bytes_total") for each in ("dump", "relay"))
        before = len(replicas[0].raw)
        commit(feed, *[5] * 40)
        assert {len(each.raw) > before for each in replicas} == {count <= REPLICAS_BETWEEN_YIELDS}
        await trio.testing.wait_all_tasks_blocked()
        for replica in replicas:
            replica.check()
            assert transactions_in(replica) == missing(feed, replica.request.gtid_set)
        assert (node.log.reads, node.database.reads) == reads
        size = len(replicas[0].raw) - before
        assert metrics.value("kingbus_relay_bytes_total") - applied == size
        assert metrics.value("kingbus_dump_bytes_total") - sent == size * count
    assert not node.machine.has_readers()


async def test_event_batches_applied_together_are_sent_to_a_replica_in_one_write() -> None:
    twins, replica = Twins(), waiting()
    feed = at_the_end(twins)
    async with sending(twins.fast) as attach:
        attach(twins.fast, replica)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(3):
            commit(feed, 10)
        twins.fast.machine.deliver_fast_path_batches()
        assert (twins.fast.taken, replica.at_once) == (3, 1)
        assert transactions_in(replica) == missing(feed, replica.request.gtid_set)


async def test_caught_up_dump_gets_new_events_without_disk_or_database_reads() -> None:
    node, replica = FastPathNode(), waiting()
    feed, replica.can_send_nowait = at_the_end(node), False
    async with sending(node) as attach:
        attach(node, replica)
        await trio.testing.wait_all_tasks_blocked()
        reads = node.log.reads, node.database.reads
        commit(feed, 10)
        await trio.testing.wait_all_tasks_blocked()
        assert transactions_in(replica) == missing(feed, replica.request.gtid_set) != []
        assert (node.taken, node.log.reads, node.database.reads) == (1, *reads)


async def test_rotate_event_is_sent_to_each_replica_individually() -> None:
    """Its session has to know that the file has ended, and under which name the next is served."""
    node, replica = FastPathNode(), waiting()
    feed = at_the_end(node)
    async with sending(node) as attach:
        attach(node, replica)
        await trio.testing.wait_all_tasks_blocked()
        feed.commit(10)
        feed.next_file(rotate=True)
        feed.send(100)
        assert (node.taken, replica.at_once) == (1, 0)
        await trio.testing.wait_all_tasks_blocked()
        assert replica.kinds[-1] == "4"


async def test_a_failing_dump_does_not_end_other_dumps() -> None:
    """The task that applies is Raft's, and must not see the error."""
    node, broken, sound = FastPathNode(), waiting(), waiting()
    feed, sender = at_the_end(node), CaughtUpReplicaSender(node.relay)

    def fail() -> int:
        raise trio.BrokenResourceError

    async def attach_broken() -> None:
        with pytest.raises(trio.BrokenResourceError):
            await broken.attach(node, sender=sender)
        nursery.cancel_scope.cancel()

    broken.room = fail
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(sender.run)
            nursery.start_soon(attach_broken)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(partial(sound.attach, node, sender=sender))
            await trio.testing.wait_all_tasks_blocked()
            commit(feed, 10)
    assert transactions_in(sound) == missing(feed, sound.request.gtid_set) != []


def test_gtid_set_fast_append_accepts_only_gtids_that_extend_the_last_interval() -> None:
    gtids = GtidSet()
    assert not gtids.add_range_if_consecutive(UUID_A, "", 1, 2)
    gtids.add(UUID_A, "", 1, 2)
    gtids.add(UUID_A, "", 5, 6)
    assert str(gtids).endswith(":1-2:5-6")
    assert [gtids.add_range_if_consecutive(UUID_A, "", first, 9) for first in (3, 6, 8, 7)] == [0, 0, 0, 1]
    assert str(gtids).endswith(":1-2:5-9")
