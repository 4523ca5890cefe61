"""For `kingbus doctor`, finds the problems that are visible in the relay's own status, and describes whether semi-sync
and automatic failover are in use. Leaves out what a provider's managed server cannot offer. This module does no I/O.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final

from kingbus.admin.health.report import read_obstacle_kind
from kingbus.base.api_types import SyncerStatusData
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import quote_shell_word, remove_backticks
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.failover.readiness.shortfalls import CheckedFeature, UnmetRequirement
from kingbus.failover.shared.rights import may_set_variables
from kingbus.failover.shared.setup_site import RELAY_USER
from kingbus.mysql.servers.privileges import MANAGED_SERVER_PRIVILEGES_ADVICE
from kingbus.mysql.servers.reserved_connection import may_use_reserved_connection
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind

_SEMI_SYNC_PROBLEM_CODE_PREFIXES: Final = ("semi-sync-", ProblemCode.COMMITS_WAIT, ProblemCode.LOCKOUT_RISK)
"""The prefixes of the problem codes in the relay's status that concern semi-sync with the source."""

_WITHHELD_DETAIL: Final = "the source is a managed server, whose provider withholds the privileges"


def list_unmet_relay_requirements(
    status: SyncerStatusData, *, has_candidates: bool, is_by_position: bool
) -> Iterator[UnmetRequirement]:
    """Yield the problems that `kingbus doctor` can see in the relay's status without logging in to a database server,
    such as stopped replication from the source or no replica to fail over to.
    """
    if status["status"] != "running":
        text = f"the receiver is {status['status']}"
        yield UnmetRequirement(feature=CheckedFeature.RELAY, text=text, action="kingbus source status")
    for problem in status["problems"]:
        if problem["code"].startswith(_SEMI_SYNC_PROBLEM_CODE_PREFIXES):
            action = problem.get("step") or remove_backticks(problem["action"])
            yield UnmetRequirement(feature=CheckedFeature.SEMI_SYNC, text=problem["text"], action=action)
    if is_by_position:
        for step in (CheckedFeature.FAILOVER, CheckedFeature.UNDO):
            yield UnmetRequirement(
                feature=step,
                text="the relay pulls without GTIDs, by binlog file and position",
                action=SWITCH_GTIDS_ON_HINT,
            )
    elif not status.get("keeps_instances"):
        yield UnmetRequirement(
            feature=CheckedFeature.FAILOVER,
            text="the relay has not pulled from a source yet",
            action="kingbus source status",
        )
    elif not has_candidates:
        yield UnmetRequirement(
            feature=CheckedFeature.FAILOVER,
            text="no replica is recorded as a candidate for promotion",
            action="kingbus instance add HOST:PORT --as USER",
        )
    failover = status.get("failover")
    if failover and failover["is_guarded"] and not failover["candidate"]:
        text = f"a guard would not fail over now: {remove_backticks(failover['obstacle'])}"
        if read_obstacle_kind(status) is FailoverObstacleKind.GUARDS_UNKNOWN:
            text = f"it is not known whether a guard would fail over now: {failover['obstacle']}"
        yield UnmetRequirement(feature=CheckedFeature.FAILOVER, text=text)


def describe_feature_usage(status: SyncerStatusData, user: str) -> dict[CheckedFeature, str]:
    """Return a line of `kingbus doctor` output for each of relaying, semi-sync and failover. The line says that the
    feature is in use, or gives the command that enables it.
    """
    login, failover = f"--as {quote_shell_word(user)}", status.get("failover")
    found = {
        CheckedFeature.RELAY: f"it pulls from {status['current_addr']}",
        CheckedFeature.SEMI_SYNC: f"it is off; to switch it on: kingbus source semi-sync on {login}",
        CheckedFeature.FAILOVER: f"no guard runs; once semi-sync is on: kingbus source guard {login}",
    }
    if status["semi_sync"]:
        is_safe = status.get("commits_are_safe")
        found[CheckedFeature.SEMI_SYNC] = "it is on" + (", and commits are safe" if is_safe else "")
        found[CheckedFeature.FAILOVER] = f"no guard runs; to start one: kingbus source guard {login}"
    if failover and failover["candidate"]:
        found[CheckedFeature.FAILOVER] = f"a guard would promote {failover['candidate']}"
    elif failover and failover["guards"]:
        found[CheckedFeature.FAILOVER] = "a guard runs, but would not fail over now"
    elif failover and failover.get("guards_unknown"):
        found[CheckedFeature.FAILOVER] = "it is not known yet whether a guard runs"
    return found


def is_run_by_provider(found: ServerInspection, *, is_managed_source: bool = False) -> bool:
    """Tell whether a server is managed, and the login may not change its variables. Then it has no my.cnf either."""
    return (found.is_managed or is_managed_source) and not may_set_variables(found.server_state)


def find_unavailable_features(
    source: ServerInspection, status: SyncerStatusData, *, is_by_position: bool
) -> dict[CheckedFeature, str]:
    """Return the features that the source's provider rules out, each with the reason. One in use is still judged."""
    failover = status.get("failover")
    if may_set_variables(source.server_state) or status["semi_sync"] or (failover and failover["is_guarded"]):
        return {}
    if not (source.is_managed or _has_logged_account(source, status)):
        return {}
    detail = _WITHHELD_DETAIL if source.is_managed else "the site is only a relay, and this login lacks the privileges"
    found = dict.fromkeys((CheckedFeature.SEMI_SYNC, CheckedFeature.FAILOVER), detail)
    if is_by_position:
        found[CheckedFeature.UNDO] = "the relay pulls from this server without GTIDs"
    return found


def _has_logged_account(source: ServerInspection, status: SyncerStatusData) -> bool:
    """Recognize a relay-only site's account by its lack of the reserved connection. A provider may show no sign."""
    grants, dialect = source.relay_account_grants, source.server_state.dialect
    is_set_up = status.get("mysql_user") == RELAY_USER and bool(grants)
    return is_set_up and not any(may_use_reserved_connection(each, dialect=dialect) for each in grants)


def omit_unavailable(
    shortfalls: Iterable[UnmetRequirement], unavailable: Collection[CheckedFeature]
) -> list[UnmetRequirement]:
    return [each for each in shortfalls if each.feature not in unavailable]


def omit_forbidden_fixes(shortfalls: Iterable[UnmetRequirement]) -> Iterator[UnmetRequirement]:
    """Replace the fixes that need my.cnf or an unlogged statement, for a server that its provider runs."""
    for each in shortfalls:
        action = each.action
        if each.missing_privileges or each.sql_statements:
            action = MANAGED_SERVER_PRIVILEGES_ADVICE
        elif each.my_cnf_options:
            options = ", ".join(f"{name} = {value}" for name, value in each.my_cnf_options.items())
            action = f"set {options} in the provider's parameters"
        yield replace(each, action=action, my_cnf_options={}, missing_privileges=(), sql_statements=())
