"""An operator who asks the real code for the next step, and may run its commands at any moment.

Only scenarios with a `choose_step` have this operator. Advice to start a server, a node or a guard is followed by
`faults.repairs`. A seed is not played, but judged wherever the status offers one.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from typing import Any

from kingbus.admin.common.views import describe_problems
from kingbus.admin.health.checks import sources
from kingbus.admin.health.checks.finding import build_finding, sort_by_severity
from kingbus.admin.health.next_step import Plan
from kingbus.admin.health.subjects import CLUSTER_SUBJECT
from kingbus.base.problems import Problem
from kingbus.failover.node.readiness import describe_readiness, list_obstacle_problems
from kingbus.failover.node.suspect_advice import Completeness, possible_row_loss_problem
from kingbus.relay.source.monitor.monitor import build_demotion_problem, name_reopening_obstacle
from kingbus.relay.source.monitor.safety import known_loss
from kingbus.relay.source.status import _iter_raft_recorded_problems
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, FailoverObstacle
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.suspects import ROW_MISMATCH_REASON_PREFIX
from tests.failover_search import faults, mysql, promotions, readiness, relay
from tests.failover_search.world import ADDRESSES, EARLIER_START, OPERATOR, RELAY, SERVERS, Step, World


def steps(world: World) -> Iterator[Step]:
    """Yield the planned work, and each command that the status shows now."""
    if world.restart == "planned" and world.is_pulling:
        yield from faults.operators_read_only(world)
        after = faults.stopped(world, relay.source_of(world))._replace(restart="begun")
        yield Step("the planned work", "the operator shuts the source down", after)
    if world.agents[OPERATOR].run:
        return
    shown = _shown(world)
    if END_MAINTENANCE_COMMAND in shown:
        is_over = world.restart == "begun" and world.is_pulling
        after = faults.with_maintenance(world, 0)._replace(restart="" if is_over else world.restart)
        yield Step("the advice", "as advised, the operator ends the pause", after)
    if "source semi-sync off" in shown:
        yield from faults.emergency_exit(world)
    for address in re.findall(r"--to (db\S+) --as", shown):
        if not world.exit and (done := promotions.start(world, OPERATOR, ADDRESSES.index(address))):
            yield Step("the advice", f"as advised, the operator {done[0]}", done[1])


def planned_restart(world: World) -> Iterator[Step]:
    """Pause the guards for a restart. Only the advice of the status ends this pause."""
    if readiness.is_ready(world) and mysql.is_writable(world.servers[relay.source_of(world)]):
        for step in faults.maintenance(world):
            yield Step("", "a restart is planned", step.world._replace(restart="planned"))


def crash_with_guard(world: World) -> Iterator[Step]:
    for step in faults.guard_death(world):
        after = faults.crashed(step.world, relay.source_of(world))
        yield Step("", f"{step.text}, and the source crashes", after)


def a_planned_restart_causes_no_failover(world: World) -> bool:
    return not (world.restart and get_unfinished_promotion(relay.parsed(world.record)))


def a_server_is_erased_only_while_a_complete_source_lives(world: World) -> bool:
    source = relay.source_of(world)
    is_complete = not (world.only_at(RELAY, source) or relay.entries(world.record)[source].suspect)
    return (world.servers[source].is_up and is_complete) or "instance seed" not in _shown(world)


@lru_cache(maxsize=1)
def _shown(world: World) -> str:
    plan = _plan(world)
    return "\n".join([*(each.action for each in plan.problems), *plan.cautions])


def _plan(world: World) -> Plan:
    assert world.scenario.choose_step is not None
    if not world.is_relay_up:
        report: Any = {"cluster_status": {"awaited_by": {"": relay.parsed(world.record).address}}}
        return world.scenario.choose_step(report, [build_finding("no-majority", CLUSTER_SUBJECT, "")])
    report = {"source": _source_status(world), "named_sources": {}, "cluster_status": {"members": []}}
    found = *sources.check_database_servers(report), *sources.find_sources_not_replicating(report)
    return world.scenario.choose_step(report, sort_by_severity(found))


def _source_status(world: World) -> dict[str, Any]:
    """Build the leader's reply, as `admin.channels.leader_status` does."""
    choice, view = relay.parsed(world.record), relay.view_of(relay.view_key(world))
    entries, source = relay.entries(world.record), relay.source_of(world)
    running = [each for each in world.guards if world.agents[each].is_running]
    facts = relay.facts(world, source)
    candidate, obstacle = readiness.assess(world)
    return {
        "status": "running" if world.is_pulling else "connecting",
        "error": "" if world.relay_reaches(source) else "no answer",
        "mysql_addr": choice.address,
        "hosting": "own",
        "current_addr": choice.address,
        "semi_sync": world.asks_for_semi_sync,
        "known_loss": known_loss(choice, relay.CONFIGS[view["semi_sync"]], unseen_seconds=60),
        "promotion": view["promotion"],
        "problems": [each.model_dump() for each in describe_problems(_problems(world, obstacle))],
        "instances": [_instance(world, each) for each in SERVERS],
        "failover": {
            **dict(describe_readiness(candidate, obstacle, guards=[*map(str, running)], is_guarded=choice.is_guarded)),
            "maintenance_until": view["maintenance_until"],
            "has_source_restarted": entries[source].started == EARLIER_START
            and not facts.guards & facts.set_by_hand
            and any(world.reaches(each, source) for each in running),
        },
    }


def _instance(world: World, server: int) -> dict[str, Any]:
    entry, compared = relay.entries(world.record)[server], relay.comparison(world, server)
    keys = "address", "identity", "role", "may_promote", "suspect", "is_wiped", "held"
    same = {"version": "8.4.6", "lacks": ""}
    return {key: getattr(entry, key) for key in keys} | compared._asdict() | same


def _problems(world: World, obstacle: FailoverObstacle | None) -> Iterator[Problem]:
    choice, entries = relay.parsed(world.record), relay.entries(world.record)
    yield from _iter_raft_recorded_problems(choice)
    if world.is_pulling and not mysql.is_writable(world.servers[relay.source_of(world)]):
        yield name_reopening_obstacle(build_demotion_problem(choice, relay.NOW), obstacle)
    if obstacle and choice.is_guarded:
        yield from list_obstacle_problems(choice.address, obstacle, failed_over_at=0)
    # Assume the worst: the leader's last look found all complete, and `verify` found other rows.
    complete = dict.fromkeys(ADDRESSES, Completeness.COMPLETE)
    for entry in entries:
        proven = replace(entry, suspect=entry.suspect and ROW_MISMATCH_REASON_PREFIX)
        if problem := possible_row_loss_problem(proven, entries, complete):
            yield problem
