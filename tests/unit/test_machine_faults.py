"""What the seeds of `scripts/drill guard --machines` cover."""

import itertools

from tests.drills.guard.machine_faults import FLAVORS, KINDS, MachineFault


def test_any_twenty_seeds_in_a_row_have_each_kind_on_both_flavors() -> None:
    for first in range(50):
        faults = map(MachineFault.of, range(first, first + 20))
        assert {(each.kind, each.flavor) for each in faults} == set(itertools.product(KINDS, FLAVORS))


def test_the_first_twenty_seeds_have_each_kind_with_and_without_the_leader() -> None:
    faults = map(MachineFault.of, range(1, 21))
    assert {(each.kind, each.has_leader) for each in faults} == set(itertools.product(KINDS, (True, False)))
