"""When a cluster draws its identity, and that it is final."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from kingbus.base.pb.command_pb2 import ClusterKey, Command, DrawnIdentity
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.daemon import identity
from kingbus.daemon.identity import UNNUMBERED_LOG_ID, LogId, ServerIdentityGenerator
from kingbus.relay.state.relay_state import RelayState
from tests.support.memory_node import run_in_thread
from tests.support.relay_logs import binlog
from tests.support.relay_node import RelayNode

DRAWN = Command(drawn_identity=DrawnIdentity(number=7))


def leader_of(state: RelayState, monkeypatch: pytest.MonkeyPatch, *, agreed: int = 0) -> ServerIdentityGenerator:
    async def propose(_node: object, cluster: RelayState, command: Command) -> None:
        assert cluster.apply(cluster.index + 1, command).is_accepted

    monkeypatch.setattr(identity, "propose", propose)
    node: Any = SimpleNamespace(leadership=SimpleNamespace(is_ready=True))
    return ServerIdentityGenerator(node, SimpleNamespace(state=state, changed=trio.Event()), agreed=agreed)


async def test_each_new_cluster_generates_its_own_random_identity(monkeypatch: pytest.MonkeyPatch) -> None:
    states = RelayState(), RelayState()
    for state in states:
        draw = leader_of(state, monkeypatch)
        assert await draw.step() and await draw.step() and await draw.wait()
    assert len({0, *(state.drawn_identity for state in states)}) == 3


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


async def test_the_first_leader_logs_the_id_on_which_the_founders_agreed(monkeypatch: pytest.MonkeyPatch) -> None:
    state = RelayState()
    assert await leader_of(state, monkeypatch, agreed=42).step()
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
