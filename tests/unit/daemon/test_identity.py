"""When a cluster draws its identity, and that it is final."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from kingbus.daemon import identity
from kingbus.daemon.identity import UNNUMBERED_LOG_ID, URGENT_VERSIONS_WAIT_SECONDS_MAX, LogId, ServerIdentityGenerator
from kingbus.pb.command_pb2 import ClusterKey, Command, DrawnIdentity, MemberAttributes
from kingbus.state.command import COMMAND_FORMAT_VERSION_MAX, MIN_VERSION_FOR_CLUSTER_IDENTITY
from kingbus.state.relay_state import RelayState
from kingbus.storage.directory import DataDirectory, NodeIdentity
from tests.support.memory_node import run_in_thread
from tests.support.relay_logs import binlog
from tests.support.relay_node import RelayNode

DRAWN = Command(drawn_identity=DrawnIdentity(number=7))


def leader_of(
    state: RelayState, monkeypatch: pytest.MonkeyPatch, *versions: int, agreed: int = 0
) -> ServerIdentityGenerator:
    """Of three members; the first ones have announced these versions."""

    async def propose(_node: object, cluster: RelayState, command: Command) -> None:
        assert cluster.apply(cluster.index + 1, command).is_accepted

    monkeypatch.setattr(identity, "propose", propose)
    for member, version in enumerate(versions):
        state.members[member] = MemberAttributes(member_id=member, command_version=version)
    members = [SimpleNamespace(id=each) for each in range(3)]
    node: Any = SimpleNamespace(leadership=SimpleNamespace(is_ready=True), cluster=members)
    return ServerIdentityGenerator(node, SimpleNamespace(state=state, changed=trio.Event()), agreed=agreed)


async def test_each_new_cluster_generates_its_own_random_identity(monkeypatch: pytest.MonkeyPatch) -> None:
    states = RelayState(), RelayState()
    for state in states:
        draw = leader_of(state, monkeypatch, *[COMMAND_FORMAT_VERSION_MAX] * 3)
        assert await draw.step() and await draw.step() and await draw.wait()
    assert len({0, *(state.drawn_identity for state in states)}) == 3


async def test_generating_the_cluster_identity_waits_briefly_for_a_late_member(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """It may be too old for a drawn identity; then the cluster has none."""
    for is_old in (True, False):
        state = RelayState()
        draw = leader_of(state, monkeypatch, COMMAND_FORMAT_VERSION_MAX, COMMAND_FORMAT_VERSION_MAX)
        assert not await draw.step(needs_key=True)
        await trio.sleep(URGENT_VERSIONS_WAIT_SECONDS_MAX)
        assert not await draw.step()
        if is_old:
            state.members[2] = MemberAttributes(command_version=MIN_VERSION_FOR_CLUSTER_IDENTITY - 1)
        else:
            assert await draw.step(needs_key=True)
        assert await draw.step()
        assert bool(state.drawn_identity) != is_old


def test_cluster_server_id_and_uuid_are_never_replaced_once_possibly_in_use() -> None:
    """That of a cluster with a key, of a restored log, and one that was drawn before."""
    with_key, restored, drawn = RelayNode(), RelayNode(), RelayNode()
    with_key.command(Command(cluster_key=ClusterKey(key_id="k")))
    restored.hold(binlog(1, range(1, 3)))
    drawn.command(Command(drawn_identity=DrawnIdentity(number=5)))
    for node, number in ((with_key, 0), (restored, 0), (drawn, 5)):
        state = node.relay.state
        assert not state.apply(state.index + 1, DRAWN).is_accepted
        assert RelayState.from_record(state.to_record()).drawn_identity == number
    assert drawn.relay.state.to_record().version == MIN_VERSION_FOR_CLUSTER_IDENTITY


async def test_the_first_leader_logs_the_id_on_which_the_founders_agreed(monkeypatch: pytest.MonkeyPatch) -> None:
    state = RelayState()
    assert await leader_of(state, monkeypatch, *[COMMAND_FORMAT_VERSION_MAX] * 3, agreed=42).step()
    assert state.drawn_identity == 42


@pytest.mark.parametrize(("drawn", "expected"), [(7, 7), (0, UNNUMBERED_LOG_ID)])
async def test_an_older_directory_remembers_its_log_id_without_its_database(tmp_path, drawn, expected) -> None:
    state = RelayState()
    state.drawn_identity, state.cluster_key = drawn, ClusterKey(key_id="k")
    with DataDirectory.open_or_create(tmp_path) as directory:
        directory.write_identity_file(NodeIdentity(name="a", member_id=1, cluster_id=2))
        assert LogId(directory, RelayState, run_in_thread).get() == 0
        await LogId(directory, lambda: state, run_in_thread).store()
    with DataDirectory.open_existing(tmp_path) as directory:
        assert LogId(directory, RelayState, run_in_thread).get() == expected
