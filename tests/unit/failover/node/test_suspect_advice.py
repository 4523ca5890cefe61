"""The advice for suspect servers never rests on a server that lacks transactions."""

from itertools import product

import pytest

from kingbus.failover.node.suspect_advice import Completeness, possible_row_loss_problem
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.relay.state.suspects import APPLIER_REASON_PREFIX

CRASH, DIFFERENCE = "it has crashed", "a comparison found that shop.orders differs"
LOST_SOURCE = Completeness.LOST, Completeness.COMPLETE


def advise(marks, states, version=""):
    entries = [
        DatabaseInstance(
            address=f"db{n}:1", identity=f"id{n}", role="replica" if n else "source", may_promote=True, suspect=mark
        )
        for n, mark in enumerate(marks)
    ]
    known = {each.address: state for each, state in zip(entries, states, strict=True)}
    return [found for e in entries if (found := possible_row_loss_problem(e, entries, known, version))]


def test_lacking_server_is_neither_a_choice_nor_the_measure():
    for marks, states in product(product(("", CRASH, DIFFERENCE), repeat=3), product(Completeness, repeat=3)):
        said = " ".join(f"{each.action} {each.advice}" for each in advise(marks, states))
        for number, state in enumerate(states):
            if state in {Completeness.BEHIND, Completeness.STUCK, Completeness.LOST}:
                assert f"reseeded id{number}" not in said
                assert f"--against db{number}" not in said


@pytest.mark.parametrize("marks", [(CRASH, CRASH), ("", CRASH), ("", DIFFERENCE)])
def test_only_complete_server_is_chosen(marks):
    assert {each.action for each in advise(marks, LOST_SOURCE)} == {"kingbus source reseeded id1"}


def test_source_that_lost_commits_is_replaced_without_a_comparison():
    (problem,) = advise((CRASH, ""), LOST_SOURCE)
    assert problem.action == "kingbus source failover --to db1:1 --as USER"


@pytest.mark.parametrize(
    ("source", "own", "start"),
    [
        (Completeness.COMPLETE, Completeness.STUCK, "kingbus instance seed db1:1"),
        (Completeness.UNKNOWN, Completeness.STUCK, "at db1:1, put right"),
        (Completeness.COMPLETE, Completeness.BEHIND, "let db1:1 catch up"),
        (Completeness.COMPLETE, Completeness.COMPLETE, "kingbus instance verify db1:1"),
    ],
)
def test_failed_applier_must_run_again_before_a_comparison(source, own, start):
    (problem,) = advise(("", APPLIER_REASON_PREFIX), (source, own))
    assert problem.action.startswith(start)


@pytest.mark.parametrize("version", ["5.7.44", "10.11.19-MariaDB", "8.4.0"])
def test_rebuilding_needs_a_copy_command_without_the_clone_plugin(version):
    (problem,) = advise(("", DIFFERENCE), [Completeness.COMPLETE] * 2, version)
    assert problem.action.endswith("--erase" if version == "8.4.0" else "--with COMMAND")
