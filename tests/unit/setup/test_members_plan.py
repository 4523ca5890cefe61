"""Nodes come and go in an order that keeps a majority, and three or five of them vote."""

import itertools
from dataclasses import replace

import pytest

from kingbus.setup.folder.site import Changes, SetupError
from kingbus.setup.running.members import Member, plan_members
from kingbus.setup.running.steps import Action


def cluster(voters, learners="", down=""):
    return {e: Member(name=e, id=e, is_up=e not in down, votes=e in voters, listener=e) for e in voters + learners}


def changes(add="", remove="", lost=""):
    return Changes(
        new_nodes=tuple(add + lost), lost_members={e: e for e in lost}, retired_members={e: e for e in remove}
    )


@pytest.mark.parametrize(
    ("members", "wanted", "steps"),
    [
        (cluster("abcd"), changes(), ""),
        (cluster("abc"), changes(add="d"), "JOIN d"),
        (cluster("abc", "d"), changes(add="e"), "JOIN e, PROMOTE e, PROMOTE d"),
        (cluster("abc", "d", down="d"), changes(add="e"), "JOIN e"),
        (cluster("abc", "d"), changes(remove="a"), "PROMOTE d, RETIRE_NODE a"),
        (cluster("abcde", down="b"), changes(remove="a"), "DEMOTE b, RETIRE_NODE a"),
        (cluster("abc", down="a"), changes(remove="a"), "RETIRE_NODE a"),
        (cluster("abc", "de", down="a"), changes(lost="a"), "JOIN a"),
        (cluster("bc"), changes(lost="a"), "JOIN a, PROMOTE a"),
        (cluster("abc"), changes(lost="a"), ""),
        (cluster("a"), changes(add="b"), "JOIN b"),
        (cluster("a"), changes(add="bc"), "JOIN b, JOIN c, PROMOTE b, PROMOTE c"),
        (cluster("abc"), Changes(retired_members={"a": "an earlier member of that name"}), ""),
    ],
)
def test_steps(members, wanted, steps):
    assert ", ".join(f"{each.action.name} {each.address}" for each in plan_members(wanted, members)) == steps


@pytest.mark.parametrize(
    ("members", "text"),
    [(cluster("abc"), "one more node"), (cluster("abc", down="b"), "lose its majority"), (cluster("a"), "last node")],
)
def test_refusals(members, text):
    with pytest.raises(SetupError, match=text):
        plan_members(changes(remove="a"), members)


def test_a_dead_node_is_no_excuse_for_retiring_a_running_one():
    with pytest.raises(SetupError, match="one more node"):
        plan_members(changes(remove="bc"), cluster("abc", down="c"))


def test_a_plan_that_is_made_again_after_each_step_ends_and_never_loses_the_majority():
    finished = 0
    for voters, learners, down, add, remove in itertools.product(
        ("abc", "abcd", "abcde"), ("", "l"), ("", "a", "c", "l"), ("", "x", "xy", "xyz"), ("", "a", "ab", "abc")
    ):
        members, wanted = cluster(voters, learners, down), changes(add, remove)
        try:
            count = len(plan_members(wanted, members))
        except SetupError:
            continue
        for _ in range(count):
            step = plan_members(wanted, members)[0]
            found = members.pop(step.address, None) or cluster("", step.address)[step.address]
            if step.action is not Action.RETIRE_NODE:
                members[found.name] = replace(found, votes=step.action is Action.PROMOTE)
            voting = [each.is_up for each in members.values() if each.votes]
            assert 2 * sum(voting) > len(voting)
        assert not plan_members(wanted, members)
        assert set(members) == set(voters + learners + add) - set(remove)
        finished += 1
    assert finished > 300


def test_a_relay_only_site_is_promised_no_move_of_replicas():
    *_, step = plan_members(changes(remove="a"), cluster("abc", "d"), moves_replicas=False)
    assert step.text == "remove the node a from the cluster"
