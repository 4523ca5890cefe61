"""The plan of `member keep`."""

import pytest

from kingbus.admin.health.shrinking import ShrinkRefusedError, plan_shrinking

DOWN = {"isUp": False, "problem": "connection refused", "behind_seconds": None}


def status(readers_at="", **changes):
    fit = {"role": "voter", "isUp": True, "problem": None, "behind_seconds": 0, "listener": "host:3390"}
    changes = {"d": {"role": "leader"}, **changes}
    members = [{"name": name, "Id": f"{name}1", **fit, **changes.get(name, {})} for name in "abcde"]
    return {"members": members, "replicas": [{"node": name} for name in readers_at]}


def order(plan):
    return "".join(each["name"] for each in plan.removals)


def test_members_that_are_down_go_first_and_the_node_that_is_asked_last():
    plan = plan_shrinking(status(e=DOWN), ["a", "b1"], asked="c")
    assert (order(plan), plan.new_leader) == ("edc", "a")


def test_members_that_are_down_go_although_one_that_stays_is_down_too():
    plan = plan_shrinking(status(a=DOWN, e=DOWN), list("abcd"), asked="b")
    assert (order(plan), plan.new_leader) == ("e", "")


def test_nothing_is_checked_if_nobody_leaves():
    assert not plan_shrinking(status(d=DOWN), list("abcdef"), asked="a").removals


@pytest.mark.parametrize(
    ("found", "names", "reason"),
    [
        (status(), "abx", "no member x"),
        (status(d=DOWN), "abc", "no leader"),
        (status(a=DOWN), "abc", "a does not answer"),
        (status(a={**DOWN, "is_empty": True}), "abc", "a has an empty data directory"),
        (status(b={"behind_seconds": 60}), "abc", "b has not caught up"),
        (status(b={"role": "learner", "awaits_promotion": True}), "abc", "b has not caught up"),
        (status(a={"role": "learner"}), "a", "no voter would be left"),
        (status("e", a={"listener": None}), "a", "the replicas of e would find no listener"),
    ],
)
def test_refusals(found, names, reason):
    with pytest.raises(ShrinkRefusedError, match=reason):
        plan_shrinking(found, list(names), asked="a")
