"""A channel that is removed leaves nothing, and nothing brings it back."""

from pathlib import Path

import pytest
import trio
import trio.testing

from kingbus.base.pb.command_pb2 import Channel, Command, ServerConfig, User, UserChanges
from kingbus.cluster.storage.state_store import StateStore
from kingbus.relay.state.command import encode_command
from kingbus.relay.state.configuration import REMOVED_CHANNEL_NAMES_MAX, REPLICATION_CHANNELS_MAX
from kingbus.relay.state.relay_state import RelayState
from tests.support.channel_node import ChannelNode, add_channel, remove_channel
from tests.support.relay.channels import Inert, assert_no_trace, transferred
from tests.support.relay_logs import binlog
from tests.support.relay_node import Applied, RelayNode, by_gtid


def removal(number: int, name: str) -> Command:
    return Command(channel_removal=Channel(number=number, name=name))


def bound(name: str, channel: int) -> Command:
    return Command(user_changes=UserChanges(users=[User(name=name, channel=channel)]))


def test_channel_removal_deletes_its_rows_checkpoint_and_users(tmp_path: Path) -> None:
    """No rows, no checkpoint, no users; others keep theirs; the same after a restart."""
    node = RelayNode(database=StateStore.open(tmp_path))
    one, two = add_channel(node, "one"), add_channel(node, "two")
    for channel in (node, one, two):
        channel.hold(binlog(1, range(1, 3)), binlog(2, range(3, 5)))
    for name, number in (("ana", 1), ("ben", 2), ("cleo", 0)):
        node.command(bound(name, number))
    remove_channel(node, "one")
    for _ in range(2):
        assert list(node.machine.named) == ["two"]
        assert list(node.relay.state.users) == ["ben", "cleo"]
        assert_no_trace(node)
        assert len(node.database.file_rows(2)) == len(node.database.file_rows(0)) == 1
        node.restart()
    assert isinstance(node.database, StateStore)
    node.database.close()


def test_channel_can_be_recreated_under_the_same_name_right_after_its_removal(tmp_path: Path) -> None:
    """Even if all of it is applied together, with commands of the old channel that come late."""
    node = RelayNode(database=StateStore.open(tmp_path))
    one = add_channel(node, "one")
    one.session()
    late = len(node.log.entries)
    one.hold(binlog(1, range(1, 3)))
    batch = next(each.data for each in node.log.entries[late:])
    node.commit(
        batch,
        encode_command(bound("ana", 1)),
        encode_command(removal(1, "one")),
        batch,
        encode_command(bound("ben", 1)),
        encode_command(Command(server_config=ServerConfig(channel=1, member_id=7))),
        encode_command(Command(channel=Channel(number=2, name="one"))),
        encode_command(removal(1, "one")),
        encode_command(bound("cleo", 2)),
    )
    assert node.relay.state.channels == {"one": 2}
    assert list(node.relay.state.users) == ["cleo"]
    assert node.relay.state.servers == {}
    assert_no_trace(node)
    again = ChannelNode(node, 2)
    again.hold(binlog(1, range(1, 3)))
    assert len(again.relay.state.files) == 1
    node.restart()
    assert len(node.machine.named["one"].state.files) == 1
    assert isinstance(node.database, StateStore)
    node.database.close()


def test_a_user_bound_to_an_already_removed_channel_is_dropped() -> None:
    """Whoever could read only this channel must not read any other now."""
    node = RelayNode()
    add_channel(node, "one")
    node.command(bound("ana", 0))
    remove_channel(node, "one")
    node.command(bound("ana", 1))
    assert node.relay.state.users == {}


@pytest.mark.parametrize("number", [0, 3])
def test_removing_an_unknown_channel_changes_nothing(number: int) -> None:
    """Number 0 is the default channel."""
    node = RelayNode()
    add_channel(node, "one")
    add_channel(node, "two")
    before = node.relay.state.digest()
    node.command(removal(number, "one"))
    assert node.relay.state.channels == {"one": 1, "two": 2}
    assert node.relay.state.removed_channels is None
    assert node.relay.state.digest() != before  # only the index


def test_removed_channels_do_not_count_towards_the_channel_limit() -> None:
    """The limit is for those that are there; names are remembered in limited number."""
    node = RelayNode()
    for number in range(1, 3 * REMOVED_CHANNEL_NAMES_MAX):
        add_channel(node, f"c{number}")
        remove_channel(node, f"c{number}")
    removed = node.relay.state.removed_channels
    assert removed is not None
    assert len(removed.names) == REMOVED_CHANNEL_NAMES_MAX
    for number in range(REPLICATION_CHANNELS_MAX):
        add_channel(node, f"c{number}")
    assert len(node.machine.named) == REPLICATION_CHANNELS_MAX


def test_channel_removal_survives_in_the_saved_state() -> None:
    node = RelayNode()
    add_channel(node, "one")
    remove_channel(node, "one")
    record = node.relay.state.to_record()
    assert RelayState.from_record(record).digest() == node.relay.state.digest()


async def test_readers_of_a_removed_channel_get_an_error() -> None:
    """With the error that stops a replica for good, and the channel's name."""
    node = RelayNode()
    one = add_channel(node, "one")
    one.hold(binlog(1, range(1, 3)))
    async with one.dumping(by_gtid("", non_blocking=False)) as attached:
        remove_channel(node, "one")
        await trio.testing.wait_all_tasks_blocked()
    late = await one.dump(by_gtid(""))
    for replica in (attached, late):
        assert replica.refusal is not None
        assert replica.refusal.code == 1236
        assert "channel one was removed" in replica.refusal.message


@pytest.mark.parametrize("is_used", [True, False])
async def test_removed_channel_no_longer_prevents_raft_log_truncation(tmp_path: Path, is_used: bool) -> None:
    """A removed channel keeps no entries, and a member can still begin from a snapshot."""
    old, new = Inert(tmp_path / "old"), Inert(tmp_path / "new")
    one = add_channel(old.node, "one")
    one.hold(binlog(1, range(1, 3)))
    old.node.command(bound("ana", 1))
    if is_used:
        old.node.hold(binlog(1, range(1, 3)))
    assert old.snapshots.first_index == 1
    remove_channel(old.node, "one")
    first = old.snapshots.first_index
    files = old.node.relay.state.files
    assert first == (files[0].first_index if is_used else len(old.node.log.entries))
    index = await transferred(old, new)
    assert not new.node.machine.named
    for entry in old.node.log.entries[index:]:
        new.node.machine.apply(Applied(entries=[entry]))
    assert new.node.machine.digest() == old.node.machine.digest()
    for each in (old, new):
        assert_no_trace(each.node)
        assert isinstance(each.node.database, StateStore)
        each.node.database.close()


async def test_a_member_that_missed_the_removal_drops_the_channel_with_the_snapshot(tmp_path: Path) -> None:
    """It still had the channel when the snapshot came."""
    old, new = Inert(tmp_path / "old"), Inert(tmp_path / "new")
    one = add_channel(old.node, "one")
    one.hold(binlog(1, range(1, 3)))
    new.node.machine.apply(Applied(entries=old.node.log.entries[:]))
    held = new.node.machine.channels[1]
    old.node.hold(binlog(1, range(1, 3)))
    remove_channel(old.node, "one")
    index = await transferred(old, new)
    assert held.removed
    for entry in old.node.log.entries[index:]:
        new.node.machine.apply(Applied(entries=[entry]))
    assert new.node.machine.digest() == old.node.machine.digest()
    for each in (old, new):
        assert_no_trace(each.node)
        assert isinstance(each.node.database, StateStore)
        each.node.database.close()
