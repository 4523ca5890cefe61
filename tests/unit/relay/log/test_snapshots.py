"""The relay's part of snapshots: what readers get during an installation, and what is made."""

import pytest
import trio

from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.base.pb.record_pb2 import BatchRow, Members
from kingbus.cluster.storage.snapshot_files import UnreadableSnapshotError, encode_snapshot_payload
from kingbus.raft.errors import SnapshotTemporarilyUnavailableError
from kingbus.raft.types import ConfState, Snapshot
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError, SnapshotInstallingError
from kingbus.relay.log.snapshots import RelaySnapshots
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.relay_node import RelayNode, Replica, by_gtid, run_inline


def files(count):
    made = []
    for number in range(1, count + 1):
        before = f"a:1-{number - 1}" if number > 1 else ""
        file = BinlogFile(f"binlog.{number:06d}", UUID_A, gtids(before))
        file.transaction(number)
        made.append(file)
    return made


async def test_dump_started_during_a_snapshot_install_gets_retryable_error_1105(autojump_clock):
    """It gets an error after which a replica tries again, and is served after the installation."""
    node = RelayNode()
    node.hold(*files(2))
    node.machine.begin_snapshot_install()
    refused = await node.dump(by_gtid())
    assert (refused.refusal.code, bytes(refused.raw)) == (1105, b"")

    node.machine.install(node.relay.state)
    assert (await node.dump(by_gtid())).finished


@pytest.mark.parametrize("held", [0, 2])
async def test_a_snapshot_install_ends_a_waiting_dump(autojump_clock, held):
    """Both at the end of the log and while it waits for the first file."""
    node = RelayNode()
    node.hold(*files(held))
    async with node.dumping(by_gtid(non_blocking=False)) as replica:
        assert replica.refusal is None
        node.machine.begin_snapshot_install()
        await trio.testing.wait_all_tasks_blocked()
        assert replica.refusal.code == 1105
        assert not node.relay.readers


async def test_a_snapshot_install_ends_a_dump_to_a_slow_replica(autojump_clock):
    """It must not keep anything of the old log while its replica is slow."""
    node = RelayNode()
    node.hold(*files(2))

    async def stuck(_buffers):
        await trio.sleep_forever()

    replica = Replica(by_gtid(non_blocking=False))
    replica.send = stuck
    async with trio.open_nursery() as nursery:
        nursery.start_soon(replica.attach, node)
        await trio.testing.wait_all_tasks_blocked()
        assert node.relay.readers
        node.machine.begin_snapshot_install()
    assert replica.refusal.code == 1105


async def test_cancelled_read_raises_snapshot_installing_error_only_during_a_snapshot_install(autojump_clock):
    """A cancellation from elsewhere does not become an InstallingError."""
    node = RelayNode()
    with trio.move_on_after(1) as scope, node.relay.guard_long_read():
        await trio.sleep_forever()
    assert scope.cancelled_caught
    node.machine.begin_snapshot_install()
    with pytest.raises(SnapshotInstallingError), node.relay.guard_long_read():
        await trio.sleep_forever()


def test_raft_entries_before_the_first_binlog_are_kept_until_a_binlog_purge():
    """Entries before the first file may still be needed by a member that is far behind."""
    node = RelayNode()
    snapshots = RelaySnapshots(relays=node.machine, database=Starts({}), runner=run_inline)
    with pytest.raises(SnapshotTemporarilyUnavailableError):
        snapshots.make_snapshot()
    node.hold(*files(3))
    assert node.relay.state.files[0].first_index > 1
    assert snapshots.first_index == 1

    second = node.relay.state.files[1].first_index
    node.command(Command(purge=Purge(first_index=second)))
    assert snapshots.first_index == second
    with pytest.raises(SnapshotTemporarilyUnavailableError):
        snapshots.make_snapshot()


class Starts:
    """Nothing but the starts of files."""

    def __init__(self, starts):
        self.starts = starts

    def start(self, channel, ordinal):
        assert channel == 0
        return self.starts.get(ordinal)

    def begin_snapshot_install(self, snapshot): ...
    def finish_snapshot_install(self, snapshot, *, state, members): ...
    def sync(self): ...


def snapshot_of(state, *, index=50, members=None):
    return Snapshot(index, 1, ConfState((1,)), encode_snapshot_payload(members or Members(), state), 60)


def test_unusable_snapshots_are_refused_before_installation():
    """A snapshot of another index, of a later version, or without a relay state."""
    snapshots = RelaySnapshots(relays=RelayNode().machine, database=Starts({}), runner=run_inline)
    record = RelayState().to_record()
    record.index = 50
    snapshots.check_snapshot(snapshot_of(record.SerializeToString()))
    with pytest.raises(UnreadableSnapshotError, match="51 has the relay state of index 50"):
        snapshots.check_snapshot(snapshot_of(record.SerializeToString(), index=51))
    with pytest.raises(UnreadableSnapshotError, match="does not decode"):
        snapshots.check_snapshot(snapshot_of(b"\xff\xff"))
    record.visible_index = 4
    record.first_file = 7
    record.file.ordinal = 9
    with pytest.raises(UnreadableSnapshotError, match="contradicts itself"):
        snapshots.check_snapshot(snapshot_of(record.SerializeToString()))


async def test_snapshot_install_clears_cached_state_and_wakes_waiting_readers(autojump_clock):
    """Nothing of the old state remains in memory, and waiting readers look again."""
    node = RelayNode(in_memory=100)
    node.hold(*files(2))
    held = node.relay.state.files[0].first_index
    assert (await node.relay.read_batch(IndexedBatchMetadata(held, BatchRow()))).count
    assert await node.relay.read_rows(0, 10)
    told = []
    snapshots = RelaySnapshots(
        relays=node.machine, database=Starts({}), runner=run_inline, installed=lambda: told.append(1)
    )
    record = RelayState().to_record()
    record.index = 50
    snapshot = snapshot_of(record.SerializeToString())
    waited = trio.Event()

    async def wait(visible):
        await node.relay.wait_for_new_events(visible)
        waited.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait, node.relay.state.visible)
        await trio.testing.wait_all_tasks_blocked()
        await snapshots.begin(snapshot)
        assert node.relay.is_installing
        await snapshots.finish(snapshot)
    assert waited.is_set()
    assert told == [1]
    assert not node.relay.is_installing
    assert node.machine.applied_index == 50
    # As the real stores are by now.
    node.database.rows.clear()
    node.log.first = 51
    assert await node.relay.read_rows(0, 10) == []
    with pytest.raises(PurgedWhileReadingError):
        await node.relay.read_batch(IndexedBatchMetadata(held, BatchRow()))
