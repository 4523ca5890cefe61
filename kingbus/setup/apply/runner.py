"""Makes a checked plan, and performs its steps.

No progress is stored. After each step the site works, and the next plan leaves that step out.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.readiness.candidate_settings import Disputed, list_candidate_warnings
from kingbus.setup.apply import backlog, machines, replication, snapshot_account
from kingbus.setup.apply.context import PULL_SECONDS_MAX, Context
from kingbus.setup.apply.plan import Plan, Trial, make_plan
from kingbus.setup.apply.rehearsal import Rehearsal
from kingbus.setup.apply.relay_plan import make_relay_plan
from kingbus.setup.folder.changes import Changes
from kingbus.setup.folder.folder import Folder
from kingbus.setup.renewal.relay_only import RelayOnlyRenewal
from kingbus.setup.renewal.runner import Renewal
from kingbus.setup.running import checks, revision
from kingbus.setup.running.nodes import changing_nothing, read_patiently
from kingbus.setup.running.state import read_cluster, read_site
from kingbus.setup.running.steps import Action, Step
from kingbus.setup.update.runner import settle

Performer = Callable[[Context, Sequence[str]], object]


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
        rehearsal = Rehearsal(context.nodes, context.operator, state, found)
        rehearsal.check_moves(context.report)
        rehearsal.try_logins(found.trials[Trial.AT_ONCE])
    machines.check(context)
    if not cluster.source:
        context.plan = replace(context.plan, start=backlog.plan_start(context))
    return context.plan


def _warn_of_candidates(context: Context) -> list[str]:
    found, user = context.plan, context.site.relay.name
    filled = found.candidates.difference(found.addresses(Action.SEED))
    disputed = Disputed.fetch(context.nodes)
    return list_candidate_warnings(context.operator, found.primary, filled, relay_user=user, disputed=disputed)


def _record(context: Context, *, is_applied: bool) -> list[str]:
    """Record the folder's revision, from which on other copies are outdated."""
    if context.site.revision:
        revision.record(context.nodes, context.site, is_applied=is_applied)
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
    Action.DROP_USER: _each(machines.drop_user),
    Action.SEED: _seed,
    Action.RELAY_ACCOUNT: _each(replication.create_relay_account),
    Action.SNAPSHOT_ACCOUNT: _each(snapshot_account.create),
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
