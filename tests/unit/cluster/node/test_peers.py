"""A member has taken part only once it has a log: without one it could never start again."""

from dataclasses import replace

import pytest
from trio.testing import wait_all_tasks_blocked

from kingbus.raft.types import Entry, MessageType
from tests.support.node.single_driver import Bench

NEWCOMER = 3


async def newcomer_and_peer(nursery):
    """A member with an empty log whose disk hangs, and another member."""
    newcomer, peer = Bench(), Bench()
    newcomer.runner.close()
    nursery.start_soon(newcomer.node.run)
    await wait_all_tasks_blocked()
    return newcomer, peer.node


async def pass_on(newcomer, peer):
    """Give the peer what the newcomer has sent."""
    await wait_all_tasks_blocked()
    peer.receive([replace(each, from_=NEWCOMER) for each in newcomer.transport.sent])


@pytest.mark.parametrize("kind", ["HEARTBEAT", "PRE_VOTE"])
async def test_member_with_an_empty_log_is_not_marked_bootstrapped_by_its_raft_reply(nursery, autojump_clock, kind):
    newcomer, peer = await newcomer_and_peer(nursery)
    newcomer.hear(MessageType[kind])
    await pass_on(newcomer, peer)

    assert newcomer.disk.hard_state.is_empty
    assert peer.peers.was_heard(NEWCOMER)
    assert not peer.peers.is_known_to_have_log(NEWCOMER)


async def test_member_with_an_empty_log_is_not_marked_bootstrapped_by_a_read_index_request(nursery, autojump_clock):
    """An original voter asks for a read index as soon as it knows a leader."""
    newcomer, peer = await newcomer_and_peer(nursery)
    newcomer.hear(MessageType.HEARTBEAT)
    nursery.start_soon(newcomer.node.read_index)
    await newcomer.transport.wait_for(MessageType.READ_INDEX)
    await pass_on(newcomer, peer)

    assert not peer.peers.is_known_to_have_log(NEWCOMER)


@pytest.mark.parametrize(
    ("kind", "fields"),
    [("VOTE", {}), ("APP", {"entries": [Entry(1, 1)]}), ("APP", {"index": 5, "log_term": 1})],
    ids=["vote", "append", "rejected append"],
)
async def test_node_is_marked_as_bootstrapped_once_its_raft_hard_state_is_written(
    nursery, autojump_clock, kind, fields
):
    newcomer, peer = await newcomer_and_peer(nursery)
    newcomer.hear(MessageType[kind], **fields)
    await pass_on(newcomer, peer)
    assert not peer.peers.is_known_to_have_log(NEWCOMER)

    newcomer.runner.opened.set()
    await pass_on(newcomer, peer)
    assert not newcomer.disk.hard_state.is_empty
    assert peer.peers.is_known_to_have_log(NEWCOMER)
