"""Elections after the leader's process has ended: in turns, and only while nobody leads."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.cluster.node.elections import EarlyElectionSchedule
from kingbus.raft.types import Message, MessageType
from kingbus.transport.peer import PeerFacts
from tests.support.node.single_driver import ELECTION_SECONDS, Bench

LEADER = 2


def turns(member_id, voters):
    """When a member stands if no one ever leads."""
    succession = EarlyElectionSchedule(member_id)
    succession.begin(voters=voters, leader_id=LEADER, term=1, now=10.0)
    found = []
    while (at := succession.next_election_time) < float("inf"):
        assert not succession.consume_due_election(leader_id=0, term=1, now=at - 0.001)
        assert succession.consume_due_election(leader_id=0, term=1, now=at)
        found.append(at)
    return found


@given(st.sets(st.integers(1, 9), max_size=7))
def test_each_voter_gets_distinct_early_election_times(voters):
    """Each voter has several turns, the others and the leader that ended have none."""
    by_member = {member_id: turns(member_id, voters | {LEADER}) for member_id in range(1, 10)}
    every = [at for found in by_member.values() for at in found]
    assert len(set(every)) == len(every)
    assert {member for member, found in by_member.items() if found} == voters - {LEADER}


@pytest.mark.parametrize("now", [{"leader_id": 3, "term": 1}, {"leader_id": 0, "term": 2}])
def test_scheduled_early_election_is_cancelled_by_a_new_leader_or_a_vote(now):
    """Somebody leads, or this member has voted for somebody."""
    succession = EarlyElectionSchedule(1)
    succession.begin(voters=(1, 2, 3), leader_id=LEADER, term=1, now=0.0)
    assert not succession.consume_due_election(**now, now=100.0)
    assert succession.next_election_time == float("inf")


@pytest.mark.parametrize("is_down", [True, False])
async def test_election_starts_early_only_if_the_leader_is_known_to_be_down(nursery, autojump_clock, is_down):
    """One that is only unreachable has until the election timeout."""
    bench = Bench()
    bench.transport.of_peers = PeerFacts(is_down=is_down)
    began = autojump_clock.current_time()
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    bench.node.report_unreachable(3)
    bench.node.report_unreachable(LEADER)
    await bench.transport.wait_for(MessageType.PRE_VOTE)

    waited = autojump_clock.current_time() - began
    assert (waited < ELECTION_SECONDS / 2) == is_down
    assert (waited >= ELECTION_SECONDS) != is_down


async def test_no_election_starts_if_the_lost_leader_sends_heartbeats_again(nursery, autojump_clock):
    """It was started again before anybody stood."""
    bench = Bench()
    bench.transport.of_peers = PeerFacts(is_down=True)
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    bench.node.report_unreachable(LEADER)
    await bench.node.wait_for_next_iteration()
    bench.transport.of_peers = PeerFacts()
    for _ in range(20):
        bench.node.receive([Message(MessageType.HEARTBEAT, to=1, from_=LEADER, term=1)])
        await bench.node.wait_for_next_iteration()

    assert MessageType.PRE_VOTE not in bench.transport.kinds()
