"""Finds the unmet requirements that show in the relay's own status, and says which features are in
use. This module does no I/O.
"""

from collections.abc import Iterator
from typing import Final

from kingbus.api_types import SyncerStatusData
from kingbus.problems import LOCKOUT_RISK_CODE
from kingbus.procedures.readiness.shortfalls import Shortfall, Step
from kingbus.texts import quote_shell_word, without_backticks

_SEMI_SYNC_CODES: Final = ("semi-sync-", "commits-wait", LOCKOUT_RISK_CODE)
"""The prefixes of the problem codes in the relay's status that concern semi-sync with the
source.
"""


def list_unmet_relay_requirements(
    status: SyncerStatusData, *, has_candidates: bool, is_by_position: bool
) -> Iterator[Shortfall]:
    """Yield the unmet requirements that can be seen in the relay's status, without logging in at
    any server.
    """
    if status["status"] != "running":
        text = f"the receiver is {status['status']}"
        yield Shortfall(step=Step.RELAY, text=text, action="kingbus source status")
    for problem in status.get("problems", ()):
        if problem["code"].startswith(_SEMI_SYNC_CODES):
            action = problem.get("step") or without_backticks(problem["action"])
            yield Shortfall(step=Step.SEMI_SYNC, text=problem["text"], action=action)
    if is_by_position:
        for step in (Step.FAILOVER, Step.UNDO):
            yield Shortfall(
                step=step, text="the relay pulls without GTIDs, by binlog file and position"
            )
    elif not status.get("keeps_instances"):
        yield Shortfall(
            step=Step.FAILOVER,
            text="the relay has not pulled from a source yet, or a member runs too old a "
            "version of kingbus",
            action="kingbus cluster upgrade-check",
        )
    elif not has_candidates:
        yield Shortfall(
            step=Step.FAILOVER,
            text="no replica is recorded as a candidate for promotion",
            action="kingbus instance add HOST:PORT --as USER",
        )
    failover = status.get("failover")
    if failover and failover["is_guarded"] and not failover["candidate"]:
        text = f"a guard would not fail over now: {without_backticks(failover['obstacle'])}"
        yield Shortfall(step=Step.FAILOVER, text=text)


def describe_feature_usage(status: SyncerStatusData, user: str) -> dict[Step, str]:
    """Return a line for each feature (relaying, semi-sync, failover) that says whether it is in
    use, or which command begins using it.
    """
    login, failover = f"--as {quote_shell_word(user)}", status.get("failover")
    found = {
        Step.RELAY: f"it pulls from {status['current_addr']}",
        Step.SEMI_SYNC: f"it is off; to switch it on: kingbus source semi-sync on {login}",
        Step.FAILOVER: f"no guard runs; once semi-sync is on: kingbus source guard {login}",
    }
    if status["semi_sync"]:
        is_safe = status.get("commits_are_safe")
        found[Step.SEMI_SYNC] = "it is on" + (", and commits are safe" if is_safe else "")
        found[Step.FAILOVER] = f"no guard runs; to start one: kingbus source guard {login}"
    if failover and failover["candidate"]:
        found[Step.FAILOVER] = f"a guard would promote {failover['candidate']}"
    return found
