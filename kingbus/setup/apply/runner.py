"""Makes a checked plan, performs its steps, and waits for the evidence that the site has reached the chosen step.

No progress is stored. After each step the site works, and the next plan leaves that step out.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.failover.readiness.candidates import Disputed, list_candidate_warnings
from kingbus.failover.readiness.runner import assess_channel_readiness
from kingbus.failover.readiness.shortfalls import CheckedFeature, select_blocking_requirements
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind, read_obstacle
from kingbus.setup.apply import machines, replication
from kingbus.setup.apply.context import PULL_SECONDS_MAX, Context
from kingbus.setup.apply.plan import Plan, Trial, make_plan, make_relay_plan
from kingbus.setup.apply.rehearsal import Rehearsal
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import Changes, SetupError
from kingbus.setup.renewal.runner import RelayOnlyRenewal, Renewal
from kingbus.setup.running import checks
from kingbus.setup.running.nodes import changing_nothing, read_patiently
from kingbus.setup.running.state import read_cluster, read_site
from kingbus.setup.running.steps import Action, Step
from kingbus.setup.update.runner import settle

Performer = Callable[[Context, Sequence[str]], object]
OTHER_GUARDS_SECONDS_MAX: Final = 10.0
_PAUSE_HINTS: Final = {
    FailoverObstacleKind.COOL_DOWN: "there is nothing to do; `kingbus status` says when the pause ends",
    FailoverObstacleKind.PAUSED: "after your maintenance: kingbus source maintenance off",
}


def plan(context: Context) -> None:
    """Read the site, and put its plan into the context. Nothing is changed."""
    with changing_nothing():
        read_patiently(context.nodes, partial(_try_plan, context))
    context.plan = replace(context.plan, notes=[*context.plan.notes, *_warn_of_candidates(context)])


def plan_again(context: Context) -> None:
    """Refuse if the site has come to need steps that the operator has not seen."""
    shown = context.plan
    plan(context)
    if not set(context.plan.steps) <= set(shown.steps):
        raise KingbusError("the site has changed since the plan was made", hint="repeat this command")


def try_remaining_logins(context: Context) -> None:
    """Make the checks that pause a replica's receiver. Call it once the plan is confirmed."""
    with changing_nothing():
        replication.try_logins(context, Trial.CONFIRMED)


def run(context: Context) -> Folder | None:
    """Perform the plan. If the folder had anything pending, save it without that, and return it."""
    is_new = not checks.is_applied(context.site, context.state.cluster)
    if is_new:
        context.repeat(partial(_record, context, is_applied=False))
    perform(context, PERFORM)
    if is_new:
        context.repeat(partial(_record, context, is_applied=True))
    if context.plan.steps:
        context.notes += _warn_of_candidates(context)
    if context.pending is None:
        return None
    (settled := settle(context.pending)).save(context.path, context.pending)
    return settled


def perform(context: Context, table: Mapping[Action, Performer]) -> None:
    """Hand each run of like steps to its entry of `table`. An entry may replace the plan for the later turns."""
    with context.undo:
        for turn in Action:
            for action, steps in groupby(context.plan.of(turn), lambda each: each.action):
                table[action](context, [each.address for each in steps])


def _try_plan(context: Context, is_last: bool) -> Plan | None:
    cluster = read_cluster(context.site, context.nodes)
    checks.require_current(context.site, cluster)
    if checks.is_applied(context.site, cluster):
        context.site = replace(context.site, changes=Changes(), former=())
    state = read_site(context.site, context.nodes, context.operator, cluster)
    if context.site.kind.has_one_server:
        found = make_relay_plan(context.site, state)
    else:
        found = make_plan(context.site, state, context.goal, context.no_promote)
    # Just after a failover, the guards take some steps anyway.
    theirs = {*found.addresses(Action.MOVE), *found.addresses(Action.SEMI_SYNC)} - {*context.site.changes.new_servers}
    if theirs and cluster.is_armed and cluster.has_promoted and not is_last:
        return None
    renewals = [Step(Action.RENEW, "", each) for each in _renewal(context).check(state)] if context.site.former else []
    context.state, context.plan = state, replace(found, steps=[*found.steps, *renewals])
    if not context.site.kind.has_one_server:
        rehearsal = Rehearsal(context)
        rehearsal.check_moves()
        rehearsal.try_logins(found.trials[Trial.AT_ONCE])
    machines.check(context)
    if not cluster.source:
        context.plan = replace(context.plan, start=replication.plan_start(context))
    return context.plan


def _warn_of_candidates(context: Context) -> list[str]:
    found, user = context.plan, context.site.relay.name
    filled = found.candidates.difference(found.addresses(Action.SEED))
    disputed = Disputed.fetch(context.nodes)
    return list_candidate_warnings(context.operator, found.primary, filled, relay_user=user, disputed=disputed)


def _record(context: Context, *, is_applied: bool) -> list[str]:
    """Record the folder's revision, from which on other copies are outdated.

    Raises AdminApiError, with status 409 if this folder is outdated.
    """
    if (site := context.site).revision:
        context.nodes.api.put_site({"revision": site.revision, "based_on": site.based_on, "is_applied": is_applied})
    return []


def _renewal(context: Context) -> Renewal:
    assert context.pending is not None
    variant = RelayOnlyRenewal if context.site.kind.logs_accounts else Renewal
    return variant(context.pending, context.nodes, context.operator, context.report, context.path)


def _seed(context: Context, addresses: Sequence[str]) -> None:
    _each(machines.seed)(context, addresses)
    # A copy can take hours, and may or may not bring the accounts.
    read_patiently(context.nodes, partial(_try_plan, context))


def _renew(context: Context) -> None:
    renewal = _renewal(context)
    renewal.run(read_patiently(context.nodes, lambda _: read_site(context.site, context.nodes, context.operator)))
    context.notes += renewal.notes


def _each(step: Callable[[Context, str], object]) -> Performer:
    return lambda context, addresses: [step(context, each) for each in addresses]


def _once(step: Callable[[Context], None]) -> Performer:
    return lambda context, _: step(context)


PERFORM: Final[Mapping[Action, Performer]] = {
    Action.JOIN: _each(machines.join),
    Action.PROMOTE: _each(machines.promote),
    Action.DEMOTE: _each(machines.demote),
    Action.RETIRE_NODE: _each(machines.retire_node),
    Action.OWN_LOGIN: _each(machines.give_login),
    Action.DROP_USER: _each(machines.drop_relay_user),
    Action.SEED: _seed,
    Action.RELAY_ACCOUNT: _each(replication.create_relay_account),
    Action.SNAPSHOT_ACCOUNT: _each(replication.create_snapshot_account),
    Action.PULL: _once(replication.pull),
    Action.AWAIT_PULL: _once(replication.await_pull),
    Action.ACKNOWLEDGE: _once(replication.acknowledge),
    Action.MOVE: replication.move_replicas,
    Action.SEMI_SYNC: _once(replication.switch_semi_sync_on),
    Action.GUARD_ACCOUNT: _each(replication.create_guard_account),
    Action.ARM: _once(replication.arm),
    Action.AWAIT_CANDIDATES: _once(machines.await_candidates),
    Action.RETIRE_SERVER: _each(machines.retire),
    Action.SPREAD: _once(lambda context: context.wait(partial(machines.spread, context), PULL_SECONDS_MAX)),
    Action.RENEW: _once(_renew),
}


def await_goal(context: Context) -> tuple[bool, str]:
    """Wait for the step. Return whether it is ready or needs the operator, and the line that says so."""
    nodes_up = len(context.site.nodes) - len(context.state.cluster.faults)
    if context.goal is CheckedFeature.FAILOVER:
        context.wait(partial(_why_not_guarded, context))
        try:
            context.wait(lambda: _why_guards_lack(context, nodes_up), OTHER_GUARDS_SECONDS_MAX)
        except SetupError as error:
            context.notes.append(str(error))
    context.wait(partial(_why_not_ready, context), PULL_SECONDS_MAX, pause=2.0)
    status = context.nodes.api.get_binlog_syncer_status()
    if context.goal is CheckedFeature.RELAY:
        return True, f"Relay: ready, pulling from {status['current_addr']}"
    if context.goal is CheckedFeature.SEMI_SYNC:
        return True, f"Semi-sync: ready, commits at {status['current_addr']} are safe"
    if writable := [e for e in status["problems"] if e["code"] == ProblemCode.INSTANCE_STARTS_WRITABLE]:
        context.notes += [each["action"] for each in writable]
        servers = ", ".join(each["subject"] for each in writable)
        return False, f"Automatic failover: armed, but {servers} would restart writable until the my.cnf has read_only"
    candidate = status["failover"] and status["failover"]["candidate"]
    return True, f"Automatic failover: ready{f', to {candidate}' if candidate else ''}"


def _why_not_guarded(context: Context) -> str | None:
    failover = context.nodes.api.get_binlog_syncer_status()["failover"]
    if not failover or not failover["guards"]:
        return "no guard runs; `journalctl -u kingbus-guard` on a node's machine says why"
    if failover["candidate"]:
        return None
    if (obstacle := read_obstacle(failover)) and (hint := _PAUSE_HINTS.get(obstacle.kind)):
        raise SetupError(f"all is set up, but automatic failover is not ready yet: {failover['obstacle']}", hint=hint)
    return f"a guard would not fail over: {failover['obstacle']}"


def _why_guards_lack(context: Context, expected: int) -> str | None:
    failover = context.nodes.api.get_binlog_syncer_status()["failover"]
    count = len(failover["guards"]) if failover else 0
    return None if count >= expected else f"only {count} of {expected} nodes have a guard"


def _why_not_ready(context: Context) -> str | None:
    """Ask the rules of `doctor`, which judge a step whether or not it is in use."""
    found = assess_channel_readiness(context.nodes, "", context.operator, compares_candidates=False)
    verdict = next(each for each in found.feature_verdicts if each.feature is context.goal)
    if not verdict.is_ready:
        blocks = [
            f"{server.address}: {each.text}"
            for server in found.servers
            for each in select_blocking_requirements(server.unmet_requirements)
            if each.feature is not CheckedFeature.UNDO
        ]
        return f"the step {context.goal} is not ready: {'; '.join([verdict.detail, *blocks])}"
    if context.goal is CheckedFeature.FAILOVER:
        return _why_not_guarded(context)
    is_safe = context.nodes.api.get_binlog_syncer_status()["commits_are_safe"]
    return None if is_safe or context.goal is CheckedFeature.RELAY else "commits are not safe"
