"""Clusters of real members on a mock clock: fixed seeds, and with `-m thorough` new ones."""

import random
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor

import pytest

from tests.simulation.layer import Outcome
from tests.simulation.nodes.options import CLOCK_FAULTS, FAULTS, MEMBER_FAULTS, draw
from tests.simulation.nodes.run import COPIES, NODES, simulate
from tests.simulation.seeds import attempts, blocks, outcomes

BLOCK = 12
FIXED_BLOCKS = 4
FRESH_SEEDS = 6
REPEATED = (3, 6, 17, 22)
"""Of both kinds of machine, with a purge and with membership changes."""


FIXED = range(FIXED_BLOCKS * BLOCK)
RARE = ("cut", "ended", "gives up", "installs", "leads", "refused", "removed", "moved", "clone noted")
"""What every block of fixed seeds has to reach: the log is cut, a snapshot installed, ..."""


def check(runner: ProcessPoolExecutor, seeds: range) -> Counter[str]:
    ended = outcomes(runner, NODES, seeds)
    assert sum(found.transactions for found in ended) > 30 * len(ended), "little was committed"
    assert sum(found.received for found in ended) > 300 * len(ended), "little was received"
    return sum((Counter(found.counts) for found in ended), Counter())


@pytest.mark.parametrize("block", blocks(1, FIXED_BLOCKS - 1))
@pytest.mark.process
def test_node_simulation_with_fixed_seeds_violates_no_invariant(runner: ProcessPoolExecutor, block: int) -> None:
    """No fault makes real members break an invariant, and without faults all gets done."""
    reached = check(runner, FIXED[block * BLOCK : (block + 1) * BLOCK])
    assert not [what for what in RARE if not reached[what]], reached


@pytest.mark.parametrize("seeds", [(6, 12, 14), pytest.param(range(20, 40), marks=pytest.mark.thorough)], ids=len)
@pytest.mark.process
def test_simulated_raft_log_copies_between_members_violate_no_invariant(
    runner: ProcessPoolExecutor, seeds: Sequence[int]
) -> None:
    """New members, those that were away, and those without an index, also if they are killed."""
    reached = {what for found in outcomes(runner, COPIES, seeds) for what in found.counts}
    assert {"copies all", "copies the rest", "copies the index", "ends copying"} <= reached


def test_fixed_simulation_seeds_cover_every_fault_type() -> None:
    """The fixed seeds know all that can go wrong, on both kinds of machine."""
    options = [draw(seed) for seed in FIXED]
    for fault in FAULTS | MEMBER_FAULTS | CLOCK_FAULTS:
        assert sum(fault in each.faults for each in options) >= 3, fault
    for kind in (True, False):
        assert sum(each.volatile is kind for each in options) >= 10
        assert sum(each.forms is kind for each in options) >= 10
    assert {each.voters for each in options} == {1, 3, 4, 5}


@pytest.mark.thorough
@pytest.mark.process
def test_node_simulation_with_random_seeds_violates_no_invariant(runner: ProcessPoolExecutor) -> None:
    """The same for seeds that nobody has seen; a failure names its seed."""
    first = random.SystemRandom().randrange(10**9, 10**12)
    check(runner, range(first, first + FRESH_SEEDS))


@pytest.mark.process
def test_simulation_is_deterministic_for_a_given_seed(runner: ProcessPoolExecutor) -> None:
    """Each line of the trace is the same again, in this process and in another one."""
    elsewhere = dict(attempts(runner, NODES, REPEATED, 5.0))
    for seed in REPEATED:
        found = elsewhere[seed]
        assert isinstance(found, Outcome), found
        assert simulate(seed, 5.0).digest == found.digest, f"seed {seed}"
