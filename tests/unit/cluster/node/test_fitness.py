"""Who should lead."""

import itertools
from graphlib import TopologicalSorter

import pytest

from kingbus.base.delay.starvation import CpuSupply
from kingbus.cluster.node.fitness import (
    SourceAccessLevel,
    VoterHealth,
    find_voters_healthier_than_leader,
    next_leader_sort_key,
)

NONE, GREETING, LOGIN, SESSION = SourceAccessLevel
FREE = CpuSupply(slowdown=0.3, usual_slowdown=0.3)
CROWDED = CpuSupply(slowdown=1, usual_slowdown=15)
RECOVERED = CpuSupply(was_starved=True, slowdown=0.3, usual_slowdown=2)
RELIEVED = CpuSupply(is_starved=True, was_starved=True, slowdown=2, usual_slowdown=9)
STARVED = CpuSupply(is_starved=True, was_starved=True, slowdown=30, usual_slowdown=9)


def voter(shop=SESSION, logs=LOGIN, *, is_full=False, **disk):
    """With two channels, of which `shop` has semi-sync."""
    access = {"shop": shop, "logs": logs}
    return VoterHealth(
        is_disk_full=is_full, source_access_by_channel=access, semi_sync_channels=frozenset({"shop"}), **disk
    )


@pytest.mark.parametrize(
    ("leader", "other", "why"),
    [
        (voter(is_full=True), voter(logs=NONE), "full"),
        (voter(is_full=True), VoterHealth(), "full"),
        (voter(delay=2, logs=NONE), voter(logs=NONE), "stalls"),
        (voter(delay=0.2), voter(), "slower"),
        (voter(is_damaged=True), voter(), "damaged"),
        (voter(NONE), voter(logs=NONE, delay=0.2), "reaches"),
        (voter(logs=NONE), voter(), "reaches"),
        (voter(GREETING), voter(), "reaches"),
        (voter(cpu=STARVED), voter(cpu=FREE), "starved"),
        (voter(cpu=STARVED, delay=0.3), voter(cpu=FREE), "starved"),
        (voter(is_full=True, troubled_seconds=0), voter(cpu=STARVED), "full"),
        (voter(NONE, troubled_seconds=4), voter(cpu=STARVED), "reaches"),
    ],
)
def test_healthier_voter_is_chosen_for_leadership_transfer_with_a_reason(leader, other, why):
    assert why in find_voters_healthier_than_leader(leader, {2: other})[2]


@pytest.mark.parametrize(
    ("leader", "other"),
    [
        (voter(LOGIN), voter()),
        (voter(is_damaged=True), voter(is_damaged=True)),
        (voter(is_damaged=True), voter(NONE)),
        (voter(GREETING), voter(LOGIN)),
        (voter(NONE), VoterHealth()),
        (voter(NONE), voter(is_full=True)),
        (voter(NONE), voter(waiting=1)),
        (voter(delay=0.2), voter(logs=NONE)),
        (voter(delay=0.05), voter()),
        (voter(delay=1.6), voter(NONE)),
        *((voter(cpu=STARVED, delay=0.3), voter(cpu=each)) for each in (None, CROWDED, RECOVERED, STARVED)),
        (voter(cpu=STARVED), voter(NONE, cpu=FREE)),
        (voter(cpu=STARVED), voter(is_full=True, cpu=FREE)),
        (voter(cpu=RELIEVED), voter(cpu=FREE)),
        (voter(cpu=CROWDED), voter(cpu=FREE)),
        (voter(delay=0.3, cpu=FREE), voter(cpu=RECOVERED)),
        (voter(NONE, troubled_seconds=1), voter(cpu=STARVED)),
    ],
)
def test_leader_keeps_leadership_if_no_other_voter_is_healthier(leader, other):
    assert not find_voters_healthier_than_leader(leader, {2: other})


def test_health_based_leadership_transfers_never_form_a_cycle():
    supplies = [None, FREE, CROWDED, RECOVERED, STARVED]
    kinds = itertools.product(SourceAccessLevel, [NONE, LOGIN], [False, True], [0, 0.2, 0.4, 1, 20], supplies)
    voters = {
        number: voter(shop, logs, is_full=is_full, delay=delay, waiting=delay, cpu=cpu)
        for number, (shop, logs, is_full, delay, cpu) in enumerate(kinds)
    }
    moves = {number: find_voters_healthier_than_leader(each, voters) for number, each in voters.items()}
    assert len(list(TopologicalSorter(moves).static_order())) == len(voters)


def test_successor_ranking_prefers_the_fully_healthy_voter():
    best_first = [voter(), voter(LOGIN), voter(delay=0.2), voter(cpu=STARVED), voter(logs=NONE), voter(NONE)]
    others = dict(enumerate([*best_first, voter(is_full=True)]))
    ranks = [next_leader_sort_key(each, voter(), others) for each in others.values()]
    assert ranks == sorted(set(ranks))
