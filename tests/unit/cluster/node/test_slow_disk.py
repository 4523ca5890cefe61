"""A leader gives way if only its own disk is slow."""

import pytest

from kingbus.cluster.node.fitness import (
    HUNG_DISK_WRITE_THRESHOLD_SECONDS,
    VoterHealth,
    VoterWriteDelayTracker,
    find_voters_healthier_than_leader,
)

ELECTION = 10


def handovers(*, own, others, every=1, ticks=300):
    """The ticks at which the leader gives way, with a new entry `every` ticks.

    Its own writes and those of the others take so many ticks.
    """
    leader, follower = VoterWriteDelayTracker(), VoterWriteDelayTracker()

    def index(tick):
        return tick // every + 1 if tick >= 0 else 0

    def gives_way(tick):
        leader.update_delay_on_tick(appended=index(tick), written=index(tick - own))
        follower.update_delay_on_tick(appended=index(tick), written=index(tick - others))
        delay = leader.waiting if leader.waiting >= HUNG_DISK_WRITE_THRESHOLD_SECONDS * ELECTION else leader.usual
        other = VoterHealth(delay=follower.worst_case_delay_ticks / ELECTION, waiting=follower.waiting / ELECTION)
        return find_voters_healthier_than_leader(VoterHealth(delay=delay / ELECTION), {2: other})

    return [tick for tick in range(ticks) if gives_way(tick)]


@pytest.mark.parametrize("every", [1, 7, 1000])
def test_a_leader_whose_disk_stalls_hands_over_leadership(every):
    """Also if there is only a single entry."""
    assert ELECTION < handovers(own=1000, others=1, every=every)[0] <= HUNG_DISK_WRITE_THRESHOLD_SECONDS * ELECTION


@pytest.mark.parametrize("every", [1, 16])
def test_a_leader_whose_disk_is_always_slow_hands_over_leadership(every):
    """Also if each entry comes after the one before is written, as with a semi-sync client."""
    assert handovers(own=15, others=1, every=every)
    assert handovers(own=2, others=0, every=every)


@pytest.mark.parametrize(("own", "every"), [(0, 1), (2, 1), (14, 150)])
def test_occasional_slow_writes_do_not_trigger_a_leadership_transfer(own, every):
    assert not handovers(own=own, others=1, every=every)


@pytest.mark.parametrize("every", [1, 100])
def test_leader_keeps_leadership_if_all_members_disks_are_slow(every):
    """No election would end: a vote has to be written within an election timeout."""
    assert not handovers(own=3, others=2, every=every)
    assert not handovers(own=80, others=20, every=every)


def test_fast_writes_that_are_often_under_way_at_a_tick_are_no_delay():
    """With a long `heartbeat-interval`, half a tick would be enough for a transfer."""
    leader = VoterWriteDelayTracker()
    for index in range(1, 30):
        if index % 4:
            leader.update_delay_on_tick(appended=index, written=index - 1)
        leader.update_delay_on_tick(appended=index, written=index)
        assert leader.usual == 0


def test_writes_that_a_starved_leader_has_timed_are_not_held_against_the_disk():
    tracker = VoterWriteDelayTracker()
    for index in range(1, 20):
        for written in (index - 1, index - 1, index - 1, index):
            tracker.update_delay_on_tick(appended=index, written=written, is_slowed=True)
    assert tracker.usual == tracker.worst_case_delay_ticks == 0
