"""Several channels in one log: each has the state that it would have alone."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio
import trio.testing
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import Channel, Command, MemberAttributes, Purge, ServerConfig
from kingbus.cluster.storage.state_store import StateStore
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.command import decode_command
from kingbus.relay.state.configuration import REPLICATION_CHANNELS_MAX
from kingbus.relay.state.relay_state import RelayState
from tests.support.channel_node import ChannelNode, add_channel, cut, remove_channel
from tests.support.relay.channels import Inert, assert_no_trace, transferred
from tests.support.relay_feed import Feed, begun, perform, step
from tests.support.relay_logs import binlog, packets_of
from tests.support.relay_node import Applied, MemoryDatabase, RelayNode, Replica, by_gtid, by_position


def alone(node: RelayNode, channel: int) -> RelayState:
    """The state that the channel reaches by its own commands alone, at their indexes."""
    state = RelayState(channel=channel)
    for entry in node.log.entries:
        command, packets = decode_command(entry.data)
        kind = command.WhichOneof("kind") or ""
        mine = getattr(getattr(command, kind), "channel", 0) == channel
        if mine and (kind != "channel" or not channel):
            state.apply(entry.index, command, packet_bytes=len(packets))
        else:
            state.skip_log_entry(entry.index)
    return state


def same(one: RelayState, other: RelayState) -> bool:
    last = max(one.index, other.index)
    for state in (one, other):
        state.skip_log_entry(last)
    return one.digest() == other.digest()


Actions = Sequence[tuple[int, tuple[str, object]]]

PURGES = [("cut", None), ("mark", None), ("cut at mark", None), ("purge", None), ("replace", None)]

actions_of_three = st.lists(
    st.tuples(st.integers(0, 2), st.one_of(step, step, step, st.sampled_from(PURGES))), max_size=60
)
"""What happens in which of three channels."""


def mixed(actions: Actions, node: RelayNode) -> list[RelayNode]:
    """Three channels with all kinds of events; the default one is first."""
    nodes = [node, add_channel(node, "one"), add_channel(node, "two")]
    feeds: list[Feed] = [begun(each) for each in nodes]
    for channel, action in actions:
        held = nodes[channel]
        match action[0]:
            case "cut":
                cut(held)
            case "mark":
                cut(held, mark=True)
            case "cut at mark":
                cut(held, first_index=held.relay.state.pending_partial_purge_index + 1)
            case "purge":
                last = held.relay.state.files[-1].first_index
                held.command(Command(purge=Purge(channel=held.channel, first_index=last)))
            case "replace":
                if channel:
                    name = ("", "one", "two")[channel]
                    remove_channel(node, name)
                    nodes[channel] = add_channel(node, name)
                    feeds[channel] = begun(nodes[channel])
            case _:
                perform(feeds[channel], action)
    return nodes


@given(actions_of_three)
def test_interleaved_channels_reach_the_same_state_as_each_channel_alone(actions: Actions) -> None:
    """Also with the same file names and transactions in several channels, and over a restart."""
    node = RelayNode()
    nodes = mixed(actions, node)
    for each in nodes:
        assert same(each.relay.state, alone(node, each.channel))
    again = node.load()
    assert again.applied_index == len(node.log.entries)
    assert again.channels.keys() == node.machine.channels.keys()
    for number, relay in node.machine.channels.items():
        assert same(again.channels[number].state, relay.state)


def test_idle_channel_is_not_checkpointed_again_or_replayed_at_restart() -> None:
    """Its checkpoint is old, and later log entries may be gone except those of other channels."""
    node = RelayNode()
    idle = add_channel(node, "idle")
    idle.hold(binlog(1, range(1, 3)))
    node.hold(binlog(1, range(1, 3)))  # a file begins: a checkpoint
    assert isinstance(node.database, MemoryDatabase)
    written = node.database.others[1].record
    node.hold(binlog(2, range(3, 5)))
    assert node.database.others[1].record is written
    assert written is not None
    node.log.first = node.machine.applied_index
    again = node.load()
    assert same(again.channels[1].state, idle.relay.state)


def test_commands_for_an_unknown_channel_are_ignored() -> None:
    """Every member ignores them, whatever it was told before."""
    node = RelayNode()
    before = node.relay.state.digest()
    node.command(Command(purge=Purge(channel=4, first_index=9)))
    node.command(Command(server_config=ServerConfig(channel=4, member_id=1)))
    assert list(node.machine.channels) == [0]
    assert node.relay.state.servers == {}
    alone_state = RelayState()
    alone_state.skip_log_entry(2)
    assert node.relay.state.digest() == alone_state.digest() != before


def test_named_channel_ignores_cluster_wide_raft_commands() -> None:
    """A named channel's state ignores such commands. Only its listeners are its own."""
    node = RelayNode()
    named = add_channel(node, "one")
    node.command(Command(member_attributes=MemberAttributes(member_id=7)))
    node.command(Command(server_config=ServerConfig(member_id=7, address="a:1")))
    named.command(Command(server_config=ServerConfig(member_id=7, address="a:2")))
    assert named.relay.state.members == {}
    assert node.relay.state.servers[7].address == "a:1"
    assert named.relay.state.servers[7].address == "a:2"
    for state in (node.relay.state, named.relay.state):
        other = ServerConfig(channel=2, member_id=8, address="a:3")
        assert not state.apply(state.index + 1, Command(server_config=other)).is_accepted


@pytest.mark.parametrize(
    ("number", "name"), [(1, "one"), (2, "one"), (3, "two"), (2, "Two"), (2, ""), (2, "a" * 33), (2, "-a"), (0, "two")]
)
def test_adding_a_channel_with_a_taken_or_invalid_name_or_number_is_ignored(number: int, name: str) -> None:
    """A name or number that is taken or invalid changes nothing."""
    node = RelayNode()
    add_channel(node, "one")
    node.command(Command(channel=Channel(number=number, name=name)))
    assert node.relay.state.channels == {"one": 1}


def test_the_number_of_channels_is_limited() -> None:
    """The next one is ignored."""
    node = RelayNode()
    for number in range(REPLICATION_CHANNELS_MAX):
        add_channel(node, f"c{number}")
    node.command(Command(channel=Channel(number=REPLICATION_CHANNELS_MAX + 1, name="more")))
    assert len(node.relay.state.channels) == len(node.machine.named) == REPLICATION_CHANNELS_MAX


# -- the cut --------------------------------------------------------------------------------------


def quiet_and_busy() -> tuple[RelayNode, ChannelNode]:
    """A channel in which nothing happens any more, and the default one, which continues."""
    node = RelayNode()
    quiet = add_channel(node, "quiet")
    quiet.hold(binlog(1, range(1, 3)))
    file = binlog(2, range(3, 6))
    quiet.hold(file)
    node.hold(binlog(1, range(1, 3)), binlog(2, range(3, 5)))
    return node, quiet


def description(node: RelayNode) -> bytes:
    file = binlog(2, range(3, 6))
    return file.events[0].data


def test_purging_an_open_binlog_keeps_the_executed_gtids_and_resume_point() -> None:
    """Executed set, session and resume point stay, and the purged set becomes the executed one."""
    node, quiet = quiet_and_busy()
    state = quiet.relay.state
    before = state.get_replication_resume_position()
    cut(quiet, description=description(quiet))
    after = state.get_replication_resume_position()
    assert (after.by_position, after.file_name, after.position, after.session) == (
        before.by_position,
        before.file_name,
        before.position,
        before.session,
    )
    assert after.executed == before.executed == state.purged
    assert [row.name for row in state.files] == ["binlog.000002"]
    assert isinstance(node.database, MemoryDatabase)
    assert node.database.others[1].rows == {}
    assert node.database.others[1].files == {}


def test_purge_of_the_active_binlog_is_ignored_after_new_events_or_mid_transaction() -> None:
    """A batch has come since the cut was proposed, or a transaction is open."""
    _, quiet = quiet_and_busy()
    state = quiet.relay.state
    cut(quiet, first_index=state.visible.index)
    assert state.files[0].ordinal == 1
    file = binlog(3, range(6, 9))
    packets = packets_of(file.events)
    quiet.batch(file, packets[:4])  # ends inside a transaction
    assert state.in_transaction
    cut(quiet)
    assert state.files[0].ordinal == 1
    quiet.batch(file, packets[4:])
    cut(quiet)
    assert state.files[0].ordinal == 3
    position = state.files[0].cut_position
    cut(quiet, mark=True)
    assert state.pending_partial_purge_index == 0, "nothing is held"
    cut(quiet)
    assert state.files[0].first_index == state.index + 1, "the log may begin later now"
    assert state.files[0].cut_position == position


async def test_a_mark_that_an_earlier_release_saved_hashes_like_the_replayed_one() -> None:
    """Otherwise `storage verify` and `cluster scrub` would report damage after an upgrade."""
    _, quiet = quiet_and_busy()
    cut(quiet, mark=True, description=description(quiet))
    state = quiet.relay.state
    replayed = state.digest()
    assert state.mark is not None
    state.mark.version = 4
    assert state.digest() == replayed
    state.mark.visible_position += 1
    assert state.digest() != replayed


async def test_partial_purge_of_the_active_binlog_keeps_events_after_the_purge_position() -> None:
    """Replicas that have what came before the mark continue in the file; others get error 1236."""
    node, quiet = quiet_and_busy()
    end = quiet.relay.state.visible.position
    cut(quiet, mark=True, description=description(quiet))
    marked = quiet.relay.state.pending_partial_purge_index
    assert marked == len(node.log.entries)
    assert quiet.relay.state.files[0].ordinal == 1, "nothing is dropped by a mark"
    more = binlog(2, range(3, 9))
    events = more.events[len(binlog(2, range(3, 6)).events) :]
    packets = packets_of(events)
    quiet.batch(more, packets[:2])
    quiet.batch(more, packets[2:])
    cut(quiet, first_index=marked + 1)
    state = quiet.relay.state
    assert (state.files[0].cut_position, state.pending_partial_purge_index) == (end, 0)
    assert len(await quiet.relay.read_rows(0, 9)) == 2
    behind = await quiet.dump(by_gtid("a:1-6"))
    assert behind.refusal is None
    missing = await quiet.dump(by_gtid("a:1-4"))
    assert missing.refusal is not None
    for request in (by_gtid("a:1-5"), by_position("binlog.000002", end)):
        fit = await quiet.dump(request)
        assert fit.stored[1:] == [event.data for event in events]


async def test_cdc_client_can_read_a_partly_purged_binlog_but_never_silently_misses_events() -> None:
    """Flink CDC's `earliest-offset` names no file; `timestamp` needs each file's first event."""
    _, quiet = quiet_and_busy()
    state = quiet.relay.state
    cut(quiet, description=description(quiet))
    more = binlog(2, range(3, 9))
    events = more.events[len(binlog(2, range(3, 6)).events) :]
    quiet.batch(more, packets_of(events))
    connector = partial(by_position, is_connector=True, rising_names=lambda: state.monotonic_file_names)
    earliest = await quiet.dump(connector())
    assert earliest.stored[1:] == [event.data for event in events]
    for position, sent in ((4, earliest.stored[:1]), (5, [])):
        named = await quiet.dump(connector("binlog.000002", position))
        assert named.stored == sent
        assert f"purged up to position {state.files[0].cut_position}." in str(named.refusal)
    for request in (by_position(), connector(is_server=True)):
        other = await quiet.dump(request)
        assert other.refusal is not None
        assert not other.raw


def test_pending_purge_position_survives_a_restart_and_is_cleared_on_binlog_rotation() -> None:
    """Until then it is kept, also over a restart."""
    node, quiet = quiet_and_busy()
    cut(quiet, mark=True)
    marked = quiet.relay.state.pending_partial_purge_index
    node.restart()
    again = ChannelNode(node, 1)
    assert again.relay.state.pending_partial_purge_index == marked > 0
    again.session()
    again.hold(binlog(3, range(6, 8)))
    assert again.relay.state.pending_partial_purge_index == 0
    cut(again, first_index=marked + 1)
    assert [row.ordinal for row in again.relay.state.files] == [1, 2, 3]


@pytest.mark.parametrize("cuts", [1, 2])
async def test_open_binlog_purge_sends_error_1236_only_to_lagging_replicas(cuts: int) -> None:
    """By set and by position, waiting or connecting. The error names the missing set. Also after a second cut, before
    which nothing came.
    """
    _, quiet = quiet_and_busy()
    end = quiet.relay.state.visible.position
    name = "binlog.000002"
    async with quiet.dumping(by_gtid("", non_blocking=False)) as attached:
        described = description(quiet)
        for _ in range(cuts):
            cut(quiet, description=described)
            await trio.testing.wait_all_tasks_blocked()
        more = binlog(2, range(3, 9))
        events = more.events[len(binlog(2, range(3, 6)).events) :]
        quiet.batch(more, packets_of(events))
        await trio.testing.wait_all_tasks_blocked()
    assert attached.refusal is None
    whole = [event.data for file in (binlog(1, range(1, 3)), more) for event in file.events]
    assert attached.stored == whole

    late = await quiet.dump(by_gtid("a:1-4"))
    assert late.refusal is not None
    assert (late.refusal.code, "a" * 8 in late.refusal.message) == (1236, True)
    for position in (4, end - 1):
        refused = await quiet.dump(by_position(name, position))
        assert refused.refusal is not None and refused.refusal.code == 1236

    begun_with, *rest = [event.data for event in events]
    for request in (by_gtid("a:1-5"), by_position(name, end)):
        fit = await quiet.dump(request)
        assert fit.refusal is None
        first, *stored = fit.stored
        assert first[4] == described[4]
        assert stored == [begun_with, *rest]


async def test_dump_started_right_after_an_open_binlog_purge_waits_for_new_events() -> None:
    """Nothing of the file is held then, but nothing is missing either."""
    _, quiet = quiet_and_busy()
    end = quiet.relay.state.visible.position
    described = description(quiet)
    for _ in range(2):
        cut(quiet, description=described)
    for request in (by_gtid("a:1-5"), by_position("binlog.000002", end)):
        empty = await quiet.dump(request)
        assert empty.refusal is None
        assert len(empty.stored) == 1


async def test_lagging_dump_ends_with_error_1236_when_the_open_binlog_is_purged() -> None:
    """It is told no position that it does not have, even if nothing follows."""
    _, quiet = quiet_and_busy()

    class Slow(Replica):
        async def send(self, buffers: bytes | bytearray | memoryview) -> None:
            await super().send(buffers)
            if not done:
                done.append(True)
                cut(quiet, description=description(quiet))

    done: list[bool] = []
    slow = Slow(by_gtid("", non_blocking=False))
    with trio.fail_after(10):
        await slow.attach(quiet)
    assert slow.refusal is not None
    assert slow.refusal.code == 1236


@settings(max_examples=40, deadline=None)
@given(actions=actions_of_three, restarts=st.booleans())
@example(actions=[(2, ("send", 3)), (2, ("cut", None))], restarts=False)
@example(actions=[(0, ("send", 10)), (0, ("mark", None)), (2, ("replace", None))], restarts=False)
async def test_snapshot_transfer_reproduces_the_state_of_every_channel(actions: Actions, restarts: bool) -> None:
    """For all channels, in memory and in the database, over restarts."""
    with TemporaryDirectory() as directory:
        old, new = Inert(Path(directory) / "old"), Inert(Path(directory) / "new")
        mixed(actions, old.node)
        index = await transferred(old, new)
        for entry in old.node.log.entries[index:]:
            new.node.machine.apply(Applied(entries=[entry]))
            if restarts and entry.index % 7 == 0:
                new.node.restart()
        last = old.node.machine.applied_index
        assert await new.node.machine.wait_for_state_hash_at_index(
            last
        ) == await old.node.machine.wait_for_state_hash_at_index(last)
        again = new.node.load()
        assert await again.wait_for_state_hash_at_index(last) == await old.node.machine.wait_for_state_hash_at_index(
            last
        )
        for number, relay in old.node.machine.channels.items():
            other = new.node.machine.channels[number]
            assert await other.read_rows(0, 1000) == await relay.read_rows(0, 1000)
            database = new.node.database
            assert [row.ordinal for row in database.file_rows(number)] == [
                row.ordinal for row in relay.state.files[:-1]
            ]
        for each in (old, new):
            assert_no_trace(each.node)
        for each in (old, new):
            assert isinstance(each.node.database, StateStore)
            each.node.database.close()


@pytest.mark.parametrize("how", ["purged", "cut", "empty"])
async def test_member_restored_from_a_snapshot_has_the_same_state_in_every_channel(tmp_path: Path, how: str) -> None:
    """With a purged channel, one that was cut and one without files, and also over a restart."""
    old, new = Inert(tmp_path / "old"), Inert(tmp_path / "new")
    node = old.node
    one = add_channel(node, "one")
    two = add_channel(node, "two")
    one.hold(binlog(1, range(1, 3)))
    if how != "empty":
        node.hold(binlog(1, range(1, 3)))
    three = add_channel(node, "three")
    three.session()
    one.hold(binlog(2, range(3, 6)))
    if how == "cut":
        two.hold(binlog(1, range(1, 4)))
        cut(two, description=b"described")
        cut(two, description=b"described")
    first = one.relay.state.files[1].first_index
    one.command(Command(purge=Purge(first_index=first)))
    if how != "empty":
        node.hold(binlog(2, range(3, 5)))
        second = node.relay.state.files[1].first_index
        node.command(Command(purge=Purge(first_index=second)))
    first_index = old.snapshots.first_index
    index = await transferred(old, new)
    assert index + 1 == first_index
    one.hold(binlog(3, range(6, 8)))
    two_more = binlog(1, range(1, 6))
    if how == "cut":
        events = two_more.events[len(binlog(1, range(1, 4)).events) :]
        two.batch(two_more, packets_of(events))
    three.hold(binlog(1, range(1, 3)))
    rest = node.log.entries[index:]
    middle = len(rest) // 2
    new.node.machine.apply(Applied(entries=rest[:middle]))
    new.node.restart()
    assert new.node.machine.applied_index == index + middle
    new.node.machine.apply(Applied(entries=rest[middle:]))
    last = node.machine.applied_index
    assert await new.node.machine.wait_for_state_hash_at_index(last) == await node.machine.wait_for_state_hash_at_index(
        last
    )
    assert new.node.relay.state.channels == {"one": 1, "two": 2, "three": 3}
    again: RelayStateMachine = new.node.load()
    assert await again.wait_for_state_hash_at_index(last) == await node.machine.wait_for_state_hash_at_index(last)
    rows = new.node.machine.channels[1]
    assert [each.index for each in await rows.read_rows(0, 100)] == [
        each.index for each in await one.relay.read_rows(0, 100)
    ]
