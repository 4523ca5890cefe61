"""A transfer of leadership and an election survive the loss of one of their messages."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.raft.types import Message, MessageType
from tests.support.memory_node import eventually, loopback_cluster
from tests.support.node.single_driver import ELECTION_SECONDS, TERM, Bench

TICK = 0.1


def lose_first(cluster, kind, *, by_reopening):
    """Lose the first such message, alone or with all connections of its receiver."""
    lost = []
    for member in cluster.running():

        def send(messages, send=member.transport.send):
            for message in messages:
                if message.type is kind and not lost:
                    lost.append(message)
                    if not by_reopening:
                        continue
                    cluster.of(message.to).transport.renew()
                send([message])

        member.transport.send = send
    return lost


@pytest.mark.parametrize("by_reopening", [False, True], ids=["dropped", "reopened"])
@pytest.mark.parametrize("kind", ["TIMEOUT_NOW", "VOTE", "VOTE_RESP"])
async def test_leadership_transfer_survives_a_lost_message(kind, by_reopening):
    """Members reopen their connections when they begin to require certificates."""
    async with loopback_cluster("a", "b") as cluster:
        node = (await cluster.elect("a")).node
        await cluster.wait_equal("b")
        term = node.status().term
        lost = lose_first(cluster, MessageType[kind], by_reopening=by_reopening)

        assert await node.handover.transfer(None) == cluster.ids["b"]
        await eventually(lambda: cluster.members["b"].node.leadership.is_ready)
        assert (len(lost), node.status().term) == (1, term + 1)


async def receivers(bench, kind, *, ticks):
    """Who is sent this kind of message during the next ticks, in order."""
    await wait_all_tasks_blocked()
    bench.transport.sent.clear()
    await trio.sleep(ticks * TICK)
    return [message.to for message in bench.transport.sent if message.type is kind]


async def candidate(nursery, members):
    bench = Bench(members=members)
    nursery.start_soon(bench.node.run)
    await trio.sleep(TICK / 2)  # between two ticks from here on
    bench.hear(MessageType.TIMEOUT_NOW)
    await wait_all_tasks_blocked()
    return bench


async def test_vote_requests_are_resent_only_to_voters_that_have_not_answered(nursery, autojump_clock):
    """A refusal is an answer, too; one of an earlier term is not."""
    bench = await candidate(nursery, (1, 2, 3, 4, 5))
    bench.node.receive(
        [
            Message(MessageType.VOTE_RESP, to=1, from_=2, term=TERM),
            Message(MessageType.VOTE_RESP, to=1, from_=3, term=TERM, reject=True),
            Message(MessageType.VOTE_RESP, to=1, from_=4, term=TERM - 1),
        ]
    )
    assert await receivers(bench, MessageType.VOTE, ticks=2) == [4, 5, 4, 5]


@pytest.mark.parametrize(
    ("kind", "term"),
    [("VOTE_RESP", TERM), ("HEARTBEAT", TERM), ("TIMEOUT_NOW", TERM + 1)],
    ids=["won", "lost", "next term"],
)
async def test_vote_requests_are_not_resent_after_the_election_ends(nursery, autojump_clock, kind, term):
    """It was won, another member leads, or a newer one has begun."""
    bench = await candidate(nursery, (1, 2, 3))
    bench.hear(MessageType[kind], term=term)
    await receivers(bench, MessageType.VOTE, ticks=2)
    assert (MessageType.VOTE, TERM) not in {(each.type, each.term) for each in bench.transport.sent}


async def test_candidate_stops_resending_vote_requests_after_the_election_timeout(nursery, autojump_clock):
    """Each request would make a voter wait another election timeout."""
    bench = await candidate(nursery, (1, 2, 3))
    await trio.sleep(2 * ELECTION_SECONDS)
    assert await receivers(bench, MessageType.VOTE, ticks=30) == []


async def transferring(nursery):
    """Node 1 leads, and has asked member 2 to take over."""
    bench = await candidate(nursery, (1, 2, 3))
    bench.hear(MessageType.VOTE_RESP, term=TERM)
    await wait_all_tasks_blocked()
    bench.hear(MessageType.APP_RESP, term=TERM, index=1)
    bench.node.begin_transfer(2)
    return bench


async def test_timeout_now_message_is_resent_until_the_leadership_transfer_is_aborted(nursery, autojump_clock):
    """It ignores the request while a membership change is not applied there, such as its own."""
    bench = await transferring(nursery)
    assert await receivers(bench, MessageType.TIMEOUT_NOW, ticks=3) == [2, 2, 2]
    for _ in range(7):
        bench.hear(MessageType.HEARTBEAT_RESP, term=TERM)
        await trio.sleep(TICK)
    assert await receivers(bench, MessageType.TIMEOUT_NOW, ticks=3) == []
    assert bench.node.role == "leader"


async def test_leadership_transfer_message_is_not_sent_to_a_target_that_lacks_entries(nursery, autojump_clock):
    """Not with the request of an earlier transfer either: it would depose the leader and lose."""
    bench = await transferring(nursery)
    await wait_all_tasks_blocked()
    bench.node.begin_transfer(1)
    bench.node.propose_without_waiting(b"new")
    bench.node.begin_transfer(2)
    assert await receivers(bench, MessageType.TIMEOUT_NOW, ticks=3) == []
