"""Waits for the evidence that a site has reached the chosen step."""

from functools import partial
from typing import Final

from kingbus.base.problems import ProblemCode
from kingbus.failover.readiness.runner import assess_channel_readiness
from kingbus.failover.readiness.shortfalls import CheckedFeature, select_blocking_requirements
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind, read_obstacle
from kingbus.setup.apply.context import PULL_SECONDS_MAX, Context
from kingbus.setup.folder.site import SetupError

OTHER_GUARDS_SECONDS_MAX: Final = 10.0
_PAUSE_HINTS: Final = {
    FailoverObstacleKind.COOL_DOWN: "there is nothing to do; `kingbus status` says when the pause ends",
    FailoverObstacleKind.PAUSED: "after your maintenance: kingbus source maintenance off",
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
