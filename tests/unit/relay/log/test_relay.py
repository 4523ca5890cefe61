"""The node's state machine: what it writes, reads again and shares, and whom it wakes."""

import contextlib
from pathlib import Path

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base import metrics
from kingbus.base.pb.command_pb2 import AcceptGap, Command, MemberAttributes, Purge
from kingbus.base.pb.record_pb2 import Members
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.state_store import StateDatabaseWrite, StateStore
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.log import channel_log
from kingbus.relay.log import relays as relay_module
from kingbus.relay.log.relays import RelayStateLoadError, RelayStateMachine
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.state import packed_sets
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.command import decode_command, encode_command
from tests.support.relay_feed import Feed, history, steps
from tests.support.relay_logs import UUID_A, BinlogFile, batch_command, gtids, packets_of
from tests.support.relay_node import Applied, MemoryDatabase, RelayNode, by_position, run_inline


def binlog(count: int, size: int = 10) -> BinlogFile:
    file = BinlogFile("binlog.000001", UUID_A, gtids(""))
    for number in range(1, count + 1):
        file.transaction(number, [size])
    return file


@given(actions=steps, sizes=st.lists(st.integers(1, 30), min_size=1))
@settings(max_examples=100, deadline=None)
def test_applying_entries_singly_or_in_batches_gives_the_same_state(
    actions: list[tuple[str, object]], sizes: list[int]
) -> None:
    """Applying entries one by one or in one run gives the same rows, files and state."""
    feed = history(actions)
    entries, single = feed.node.log.entries, feed.node.database
    other = RelayNode()
    at = 0
    for size in sizes * len(entries):
        if at < len(entries):
            other.commit(*[entry.data for entry in entries[at : at + size]])
            at += size
    assert other.database.rows == single.rows
    assert other.database.files == single.files
    assert other.relay.state.digest() == feed.node.relay.state.digest()
    other.restart()
    assert other.relay.state.digest() == feed.node.relay.state.digest()


async def test_new_receiver_session_drops_the_unfinished_transaction_even_in_one_apply_batch() -> None:
    """Two abandoned transactions and two sessions in one run leave the same rows as one by one."""
    single = RelayNode()
    file = binlog(2)
    packets = packets_of(file.events)
    single.session()
    single.batch(file, packets[:2])
    for _ in range(2):
        single.batch(file, packets[2:4])
        single.batch(file, packets[4:5])
        single.session()
    entries = single.log.entries
    assert sorted(single.database.rows) == [2]
    for size in range(1, len(entries) + 1):
        node = RelayNode()
        for at in range(0, len(entries), size):
            node.commit(*[entry.data for entry in entries[at : at + size]])

        assert node.database.rows == single.database.rows
        rows = await node.relay.read_rows(0, 10)
        assert [row.index for row in rows] == [2]


class PowerCutError(Exception):
    """The database takes nothing more."""


class CutDatabase(MemoryDatabase):
    """A database that takes so many writes and no more."""

    def __init__(self, writes: int) -> None:
        super().__init__()
        self.writes = writes

    def write(self, changes: StateDatabaseWrite) -> None:
        if not self.writes:
            raise PowerCutError
        self.writes -= 1
        super().write(changes)


@pytest.mark.parametrize("writes", range(5))
def test_crash_between_two_database_writes_of_one_apply_leaves_a_consistent_state(writes: int) -> None:
    """Each write of a run has the checkpoint and the membership that belong to it.

    The run purges a file, then begins a session that abandons a transaction: one write cannot do both. Behind the first
    one no older checkpoint fits, for the rows of that file are gone.
    """
    node = RelayNode()
    change = Entry(term=1, index=1, type=EntryType.CONF_CHANGE_V2, data=b"a change")
    node.log.entries.append(change)
    node.machine.apply(Applied(entries=[change]))
    feed = Feed(node)
    feed.session()
    feed.commit(5)
    feed.send_all()
    feed.next_file(rotate=True)
    feed.send_all()
    node.command(Command(purge=Purge(first_index=node.relay.state.files[1].first_index)))
    feed.commit(5, 5)
    feed.send(2)  # the transaction stays open
    feed.session()
    feed.send_all()
    entries, members = node.log.entries, Members(cluster_id=7, index=1)

    database = CutDatabase(writes)
    relay = RelayStateMachine.load(database=database, log=node.log, runner=run_inline)
    with contextlib.suppress(PowerCutError):
        relay.apply(Applied(entries=entries, members={1: members}))
    database.writes = 1000
    again = RelayStateMachine.load(database=database, log=node.log, runner=run_inline)

    applied = again.applied_index
    assert (applied == len(entries)) == (writes >= 3)
    assert database.members_record == (members if applied else None)
    again.apply(Applied(entries=entries[applied:]))
    assert again.state.digest() == node.relay.state.digest()
    assert (database.rows, database.files) == (node.database.rows, node.database.files)


async def test_applied_index_advances_for_empty_conf_change_and_garbage_entries() -> None:
    """An entry of a new leader, a membership change, and data that is no command."""
    node = RelayNode()
    members = Members(cluster_id=7, index=2)
    entries = [
        Entry(term=1, index=1, data=b""),
        Entry(term=1, index=2, type=EntryType.CONF_CHANGE_V2, data=b"whatever"),
        Entry(term=2, index=3, data=b"garbage"),
        Entry(
            term=2, index=4, data=encode_command(Command(member_attributes=MemberAttributes(member_id=1, version="1")))
        ),
    ]
    node.log.entries.extend(entries)
    node.machine.apply(Applied(entries=entries, members={2: members}))

    assert node.machine.applied_index == node.database.applied_index == 4
    assert node.database.members_record == members
    assert list(node.relay.state.members) == [1]
    node.machine.apply(Applied(entries=[]))
    with pytest.raises(AssertionError):
        node.machine.apply(Applied(entries=[Entry(term=2, index=6)]))


@pytest.mark.parametrize("does_postponed", [True, False])
def test_crash_right_after_a_binlog_rotation_with_a_large_gtid_set_loses_no_state(
    monkeypatch: pytest.MonkeyPatch, does_postponed: bool
) -> None:
    """The node does it in turns of their own. A crash before that loses nothing."""
    monkeypatch.setattr(relay_module, "HEAVY_INTERVALS", 1)
    monkeypatch.setattr(packed_sets, "PACKED_FROM_BYTES", 0)
    node = RelayNode()
    feed = Feed(node)
    feed.session()
    for _ in range(4):
        feed.commit(5)
        feed.send_all()
        feed.next_file(rotate=True)
        feed.send_all()
        relay = node.machine
        assert relay.has_postponed
        while does_postponed and relay.has_postponed:
            relay.run_one_postponed_task()
        if does_postponed:
            assert node.database.record.index == relay.applied_index
            assert not any(row.previous_gtids for row in relay.state.files[1:-1])
        else:
            assert node.database.record.index < relay.applied_index
        before = relay.state.digest()
        node.restart()
        assert node.relay.state.digest() == before


async def test_checkpoint_is_written_when_applied_bytes_reach_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """So a restart never reads more of the log than that."""
    monkeypatch.setattr(relay_module, "CHECKPOINT_BYTES", 1000)
    node = RelayNode()
    packets = packets_of(binlog(20).events)
    file = binlog(0)
    node.session()
    node.batch(file, packets[:2])
    behind = []
    for at in range(2, len(packets), 4):
        node.batch(file, packets[at : at + 4])
        assert node.database.record is not None
        behind.append(node.database.applied_index - node.database.record.index)
    assert max(behind) == 3
    assert min(behind) == 0


def test_relay_bytes_metric_counts_only_applied_event_batches() -> None:
    """Each node counts the packets that it applies; other entries do not count."""
    node = RelayNode()
    packets = packets_of(binlog(1).events)
    before = metrics.value("kingbus_relay_bytes_total")
    node.session()
    assert metrics.value("kingbus_relay_bytes_total") == before
    node.batch(binlog(1), packets)
    assert metrics.value("kingbus_relay_bytes_total") == before + sum(len(packet.data) for packet in packets)


async def test_startup_fails_when_state_database_and_raft_log_do_not_match() -> None:
    """The error names the database and both indexes."""
    node = RelayNode()
    node.hold(binlog(3), size=4)
    del node.log.entries[-1]
    with pytest.raises(RelayStateLoadError, match=r"state .* ends at index 4"):
        node.restart()
    node = RelayNode()
    node.hold(binlog(3), size=4)
    node.log.first = 4
    with pytest.raises(RelayStateLoadError, match=r"state .* begins at index 4"):
        node.restart()


async def test_startup_reads_only_entries_after_the_checkpoint() -> None:
    """The restarted node serves what was applied before."""
    node = RelayNode()
    file = binlog(50)
    node.hold(file, size=4)
    assert node.database.record is not None
    node.database.record = node.relay.state.to_record()
    node.log.reads = 0

    node.restart()

    assert node.log.reads == 0
    request = by_position()
    assert b"".join((await node.dump(request)).stored) == file.bytes()


@pytest.mark.parametrize(("intervals", "is_heavy"), [(10, False), (10_000, True)])
def test_apply_cost_estimate_for_a_new_binlog_grows_with_the_executed_gtid_set(intervals: int, is_heavy: bool) -> None:
    """So that few such entries are applied in one turn of the event loop."""
    node = RelayNode()
    executed = gtids(":".join(["bbbbbbbb-0000-0000-0000-000000000002", *map(str, range(1, 2 * intervals, 2))]))
    node.session(start_set=executed)
    node.hold(binlog(8), size=4)
    batches = [entry for entry in node.log.entries if decode_command(entry.data)[0].HasField("event_batch")]
    more = [node.machine.estimate_apply_cost(entry) - len(entry.data) for entry in batches]
    assert [each > 0 for each in more] == [is_heavy, *[False] * (len(batches) - 1)]
    assert len(batches) > 1


async def test_all_waiting_binlog_readers_wake_when_new_transactions_become_visible() -> None:
    """Thousands wait, and each sees every visible end that it waits for."""
    node = RelayNode()
    file = binlog(10)
    packets = packets_of(file.events)
    seen = [0] * 1000

    async def wait(number: int) -> None:
        visible = VisibleEnd()
        while visible.position < file.end:
            await node.relay.wait_for_new_events(visible)
            assert node.relay.state.visible != visible
            visible = node.relay.state.visible
            seen[number] += 1

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            for number in range(len(seen)):
                nursery.start_soon(wait, number)
            await trio.testing.wait_all_tasks_blocked()
            node.session()
            for at in range(0, len(packets), 3):
                node.batch(file, packets[at : at + 3])
                await trio.testing.wait_all_tasks_blocked()
    assert set(seen) == {11}


async def test_unfinished_transaction_does_not_wake_waiting_readers() -> None:
    """Only a new visible end wakes readers."""
    node = RelayNode()
    file = binlog(2)
    packets = packets_of(file.events)
    node.session()
    node.batch(file, packets[:6])
    woken = trio.Event()

    async def wait() -> None:
        await node.relay.wait_for_new_events(node.relay.state.visible)
        woken.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        node.batch(file, packets[6:8])
        node.session()
        await trio.testing.wait_all_tasks_blocked()
        assert not woken.is_set()
        node.batch(file, packets[6:])
        with trio.fail_after(5):
            await woken.wait()


async def test_index_read_racing_with_a_truncation_returns_no_discarded_events() -> None:
    """A row that is read while a session truncates it shows nothing of what was cut off."""
    node = RelayNode()
    file = binlog(3)
    packets = packets_of(file.events)
    node.session()
    node.batch(file, packets[:2])
    node.batch(file, packets[2:8])
    node.batch(file, packets[8:9])
    node.relay._recent.first = 1 << 60  # rows come from the database
    read_rows = node.relay.read_rows

    async with trio.open_nursery() as nursery:
        found = []

        async def read() -> None:
            found.extend(await read_rows(0, 100))

        # The reader has its rows of before the fence when the fence and more are applied.
        real = node.database.read_batch_metadata_rows

        def racing(channel: int, first_index: int, limit: int) -> list:
            rows = real(channel, first_index, limit)
            node.session()
            node.batch(file, packets[6:])
            return rows

        node.database.read_batch_metadata_rows = racing  # type: ignore[method-assign]
        nursery.start_soon(read)
    assert [(row.index, row.batch_row.packets) for row in found] == [(2, 2), (3, 4)]
    assert found[-1].batch_row.end_position == file.events[5].end


async def test_concurrent_readers_of_a_batch_share_one_read() -> None:
    node = RelayNode()
    node.hold(binlog(30), size=4)
    node.restart()
    node.relay._shared._items.clear()
    node.log.reads = 0
    batches, (row,) = [], await node.relay.read_rows(2, 1)

    async def read() -> None:
        batches.append(await node.relay.read_batch(row))

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(read)
    assert node.log.reads == 1
    assert all(batch is batches[0] for batch in batches)
    assert await node.relay.read_batch(row) is batches[0]
    assert node.log.reads == 1


async def test_position_lookup_tolerates_a_concurrent_purge() -> None:
    """The row in which a large event begins may be gone when the search gets to it."""
    node, file = RelayNode(), binlog(1, size=17 << 20)
    node.hold(file, size=5)
    event = max(file.events, key=lambda each: len(each.data))
    row = node.relay.state.files[0]
    found = await node.relay.find_row(row, event.start)
    assert found is not None and not found.batch_row.begins_in_event
    del node.database.rows[found.index]
    assert await node.relay.find_row(row, event.start) is None


async def test_shared_batch_cache_is_limited_by_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are bounded by bytes, and one large entry does not push out the others."""
    monkeypatch.setattr(channel_log, "SHARED_BYTES", 10_000)
    node = RelayNode()
    file = binlog(100)
    node.hold(file, size=4)
    shared = node.relay._shared
    assert 0 < sum(batch.size for batch in shared._items.values()) <= 10_000
    assert max(shared._items) == len(node.log.entries)
    count = len(shared._items)
    large = BinlogFile("binlog.000002", UUID_A, gtids("a:1-100"))
    large.transaction(101, [5000])
    node.hold(large)
    assert len(shared._items) == count
    assert (await node.relay.read_start(node.relay.state.files[-1])).count == 6


def test_accepting_a_gtid_gap_deletes_the_index_rows_of_earlier_binlogs() -> None:
    """A gap, a session and the next file are applied in one run, with files before them; a restart gives the same
    state.
    """
    node = RelayNode()
    feed = Feed(node)
    feed.session()
    feed.commit(5)
    feed.send_all()
    node.command(Command(accept_gap=AcceptGap(gtids=gtids("a:50-60").encode())))
    feed.failover(0)
    feed.session()
    feed.commit(5)
    feed.send_all()
    feed.next_file(rotate=True)
    feed.send_all()
    alone = node.relay.state
    assert [row.epoch for row in alone.files] == [2, 2] and not alone.accepted_gap
    assert min(node.database.rows) == alone.files[0].first_index
    assert sorted(node.database.files) == [row.ordinal for row in alone.files[:-1]]

    database = MemoryDatabase()
    together = RelayStateMachine.load(database=database, log=node.log, runner=run_inline)
    together.apply(Applied(entries=node.log.entries))
    assert together.state.digest() == alone.digest()
    assert database.rows == node.database.rows and database.files == node.database.files
    again = RelayStateMachine.load(database=database, log=node.log, runner=run_inline)
    assert again.state.digest() == alone.digest()


async def test_reading_a_purged_batch_raises_an_error_naming_the_log_entry() -> None:
    """The reader gets an error that names the cause."""
    node = RelayNode()
    node.hold(binlog(30), size=4)
    node.relay._shared._items.clear()
    node.log.first = 10
    with pytest.raises(PurgedWhileReadingError, match="entry 3"):
        await node.relay.read_batch(IndexedBatchMetadata(3, node.database.rows[3]))


async def test_waiting_reader_takes_over_a_batch_read_whose_first_reader_was_cancelled() -> None:
    """Another reader takes over."""
    node = RelayNode()
    node.hold(binlog(5), size=4)
    node.relay._shared._items.clear()
    held, row = trio.Event(), IndexedBatchMetadata(3, node.database.rows[3])

    async def slow(function, *args):  # type: ignore[no-untyped-def]
        if not held.is_set():
            held.set()
            await trio.sleep_forever()
        return function(*args)

    node.relay._runner = slow
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            first = trio.CancelScope()

            async def cancelled() -> None:
                with first:
                    await node.relay.read_batch(row)

            nursery.start_soon(cancelled)
            await held.wait()
            nursery.start_soon(node.relay.read_batch, row)
            await trio.testing.wait_all_tasks_blocked()
            first.cancel()


class StoredNode(RelayNode):
    """The same over the real stores, reading in real threads."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = RaftLogStore.open(
            directory / "log", segment_bytes=1 << 20, reserve_bytes=64 << 20, cache_bytes=1 << 16
        )
        self.states = StateStore.open(directory / "state")
        super().__init__()
        self.database = MemoryDatabase()

    def load(self) -> RelayStateMachine:
        return RelayStateMachine.load(database=self.states, log=self.store, runner=trio.to_thread.run_sync)

    def commit(self, *data: bytes) -> None:
        entries = [self.entry(each) for each in data]
        write = RaftLogWriteRequest(entries=entries)
        self.store.write(write)
        self.store.publish(write)
        self.machine.apply(Applied(entries=entries))

    def batch(self, file, packets, *, gap_before=0):  # type: ignore[no-untyped-def]
        meta, raw = self.cutter.cut(file, packets, gap_before=gap_before)
        self.command(batch_command(meta), raw)
        return len(self.log.entries)

    def close(self) -> None:
        self.store.close()
        self.states.close()


async def test_the_relay_works_with_a_real_database_and_real_segment_files(tmp_path: Path) -> None:
    """Rows and packets from database and segments, a session, a restart, and a waiting dump."""
    node = StoredNode(tmp_path)
    try:
        feed = Feed(node)
        feed.session()
        for number in range(60):
            feed.commit(20_000, 30_000, number)
            feed.send(7)
            if number % 20 == 19:
                feed.session()
                feed.next_file(rotate=number % 40 == 19)
            if number % 25 == 24:
                feed.failover(2)
                feed.session()
        before = node.relay.state
        node.restart()
        assert node.relay.state.digest() == before.digest()
        node.relay._recent.first = len(node.log.entries)
        known = GtidSet()
        expected = b"".join(event.data for found in feed.visible_transactions() for event in found)

        request = DumpRequest(kind="gtid", gtid_set=known, checksum="CRC32", non_blocking=True)
        with trio.fail_after(30):
            replica = await node.dump(request)
        sent = b"".join(e for e in replica.stored if e[4] not in {3, 4, 15, 35})
        assert sent == expected
        row = node.relay.state.files[0]
        for event in feed.visible()[0][1][5:40:7]:
            found = await node.relay.find_row(row, event.start)
            assert found is not None
            assert found.batch_row.start_position <= event.start < found.batch_row.end_position
    finally:
        node.close()
