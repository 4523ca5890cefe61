"""What the seeds of `scripts/drill guard --machines` cover."""

import itertools

from tests.drills.guard import machine_faults
from tests.drills.guard.machine_faults import FLAVORS, KINDS, LOAD_ALONE, LOADS, RUNAWAY, MachineFault, faults_of

_DEATHS = machine_faults.HANG, machine_faults.POWER_CUT, machine_faults.HANGING_DISK


def _faults(first: int, count: int, load: str | None = None) -> list[MachineFault]:
    return [fault for seed in range(first, first + count) for fault in faults_of(seed, load=load)]


def test_any_twenty_seeds_in_a_row_have_each_kind_on_both_flavors() -> None:
    for first in range(50):
        drawn = {(each.kind, each.flavor) for each in _faults(first, 20)}
        assert drawn == set(itertools.product(machine_faults.ALL_KINDS, FLAVORS))


def test_the_first_twenty_seeds_have_each_kind_with_and_without_the_leader() -> None:
    faults = map(MachineFault.of, range(1, 21))
    assert {(each.kind, each.has_leader) for each in faults} == set(itertools.product(KINDS, (True, False)))


def test_any_twenty_seeds_in_a_row_have_each_load_alone_and_with_a_dying_primary() -> None:
    for first, kinds in itertools.product(range(200), (_DEATHS, (LOAD_ALONE,))):
        loads = [each.load for each in _faults(first, 20) if each.load and each.kind in kinds]
        assert {each.resource for each in loads} == set(machine_faults.RESOURCES)
        assert {each.place for each in loads if each.resource == machine_faults.CPU} == set(machine_faults.PLACES)


def test_the_first_twenty_seeds_have_each_resource_on_both_flavors() -> None:
    drawn = {(each.load.resource, each.flavor) for each in _faults(1, 20) if each.load}
    assert drawn == set(itertools.product(machine_faults.RESOURCES, FLAVORS))


def test_more_seeds_have_each_load_with_each_death_on_both_flavors() -> None:
    drawn = {(each.kind, str(each.load), each.flavor) for each in _faults(1, 300) if each.load}
    assert drawn == set(itertools.product((*_DEATHS, LOAD_ALONE), LOADS, FLAVORS))


def test_more_seeds_have_each_load_alone_with_and_without_the_leader() -> None:
    drawn = {(str(each.load), each.has_leader) for each in _faults(1, 300) if each.kind == LOAD_ALONE}
    assert drawn == set(itertools.product(LOADS, (True, False)))


def test_a_chosen_load_replaces_the_drawn_ones() -> None:
    assert {str(each.load) for each in _faults(1, 20, "memory-at-candidate") if each.load} == {"memory-at-candidate"}
    assert not any(each.load or each.kind == LOAD_ALONE for each in _faults(1, 20, machine_faults.NO_LOAD))


def test_a_chosen_kind_has_a_load_only_if_one_is_named_or_needed() -> None:
    assert [(each.kind, each.load) for each in faults_of(1, kind=RUNAWAY)] == [(RUNAWAY, None)]
    assert [each.load for each in faults_of(2, kind=RUNAWAY, load="cpu-at-primary")] == [LOADS["cpu-at-primary"]]
    assert all(each.load for seed in range(10) for each in faults_of(seed, kind=LOAD_ALONE))
