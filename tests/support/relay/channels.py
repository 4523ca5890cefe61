"""Helpers for relays with several channels."""

from pathlib import Path

from kingbus.base.pb.record_pb2 import Members
from kingbus.cluster.storage.snapshot_files import encode_snapshot_payload
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import ConfState, Snapshot
from kingbus.relay.log.snapshots import RelaySnapshots
from tests.support.relay_node import RelayNode, run_inline

# -- snapshots ------------------------------------------------------------------------------------


class Inert:
    """A snapshot on its way from one node to another."""

    def __init__(self, path: Path) -> None:
        self.node = RelayNode(database=StateStore.open(path))

    @property
    def snapshots(self) -> RelaySnapshots:
        assert isinstance(self.node.database, StateStore)
        return RelaySnapshots(relays=self.node.machine, database=self.node.database, runner=run_inline)


async def transferred(old: Inert, new: Inert) -> int:
    """Start the second node from the first one's snapshot and log; returns the snapshot's index."""
    index, state = old.snapshots.make_snapshot()
    snapshot = Snapshot(
        index=index,
        term=1,
        conf_state=ConfState(voters=(1,)),
        data=encode_snapshot_payload(Members(cluster_id=1, index=index), state),
        conf_index=index,
    )
    new.snapshots.check_snapshot(snapshot)
    await new.snapshots.begin(snapshot)
    new.node.log.entries = old.node.log.entries
    new.node.log.first = index + 1
    await new.snapshots.finish(snapshot)
    assert new.node.machine.applied_index == index
    return index


def assert_no_trace(node: RelayNode) -> None:
    """The database has nothing of channels that were removed."""
    state, database = node.relay.state, node.database
    assert isinstance(database, StateStore)
    assert set(node.machine.channels) == {0, *state.channels.values()}
    assert set(database.list_non_default_channel_numbers()) <= set(state.channels.values())
    for number in range(1, state.highest_channel_number + 1):
        if state.is_channel_removed(number):
            assert not database.file_rows(number)
            assert not database.read_batch_metadata_rows(number, 0, 1)
            assert database.start(number, 1) is None
