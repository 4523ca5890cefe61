"""`setup apply` performs the steps of its plan, in their order, and nothing else."""

from pathlib import Path

import pytest

from kingbus.base.errors import NOTHING_CHANGED, KingbusError
from kingbus.failover.readiness.shortfalls import CheckedFeature
from kingbus.setup.apply.context import Context
from kingbus.setup.apply.plan import Plan
from kingbus.setup.apply.runner import PERFORM, perform
from kingbus.setup.running.nodes import changing_nothing
from kingbus.setup.running.steps import Action, Step


def plan_of(*steps, unlisted=()):
    return Plan(
        primary="db1:3306",
        steps=[Step(action, address, "") for action, address in steps],
        unlisted=unlisted,
        candidates=frozenset(),
        notes=(),
        trials={},
        reminders=(),
    )


def performed(plan, more=None):
    """Perform a plan with a table that records its calls. `more` says what else an action does."""
    unused = dict.fromkeys(("site", "nodes", "operator", "pending"))
    context = Context(**unused, report=print, goal=CheckedFeature.FAILOVER, path=Path(), copy_command="", no_promote=())
    context.plan, calls = plan, []

    def entry(action):
        def call(context, addresses):
            calls.append((action, *addresses))
            (more or {}).get(action, lambda _: None)(context)

        return call

    perform(context, {action: entry(action) for action in PERFORM})
    return calls


def test_every_kind_of_step_is_performed_in_the_order_of_the_actions():
    steps = [(action, action.name) for action in Action]
    assert performed(plan_of(*steps)) == steps
    assert performed(plan_of()) == []


@pytest.mark.parametrize("action", Action)
def test_nothing_else_is_performed(action):
    assert performed(plan_of((action, "a"), (action, "b"))) == [(action, "a", "b")]


def test_nodes_lose_their_votes_in_the_order_that_keeps_the_majority():
    steps = [(Action.RETIRE_NODE, "down"), (Action.DEMOTE, "up"), (Action.RETIRE_NODE, "leaving")]
    assert performed(plan_of(*steps)) == steps


def test_waits_run_without_a_step_and_never_twice():
    plan = plan_of((Action.MOVE, "a"), (Action.SPREAD, ""), unlisted={Action.SPREAD, Action.AWAIT_PULL})
    assert performed(plan) == [(Action.AWAIT_PULL, ""), (Action.MOVE, "a"), (Action.SPREAD, "")]


def test_the_plan_after_a_seed_replaces_only_the_later_steps():
    def plan_again(context):
        context.plan = plan_of((Action.JOIN, "n"), (Action.GUARD_ACCOUNT, "a"))

    calls = performed(plan_of((Action.SEED, "a"), (Action.RELAY_ACCOUNT, "a")), {Action.SEED: plan_again})
    assert calls == [(Action.SEED, "a"), (Action.GUARD_ACCOUNT, "a")]


def test_a_failed_step_ends_the_run_and_takes_back_what_an_earlier_one_noted():
    seen = []

    def fail(_):
        raise KingbusError("refused")

    more = {
        Action.RELAY_ACCOUNT: lambda context: context.undo.callback(seen.append, "dropped"),
        Action.PULL: fail,
        Action.MOVE: lambda _: seen.append("moved"),
    }
    with pytest.raises(KingbusError, match="refused"):
        performed(plan_of(*((action, "a") for action in more)), more)
    assert seen == ["dropped"]


@pytest.mark.parametrize("outcome", [NOTHING_CHANGED, "Xq zzy"])
def test_an_error_has_one_outcome_whatever_its_words(outcome):
    with pytest.raises(KingbusError) as raised, changing_nothing():
        raise KingbusError("db2 is busy", hint="wait").with_outcome(outcome)
    assert raised.value.explain() == "db2 is busy. Nothing was changed (wait)"
