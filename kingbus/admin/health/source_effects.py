"""Builds the status texts that say whether a semi-sync source's commits are blocked while kingbus is not replicating
from it, and whether the source would refuse a new login. This module does no I/O.
"""

from collections.abc import Mapping
from typing import Final

from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.api_types import SyncerStatusData
from kingbus.base.problems import get_problem_kind
from kingbus.base.texts import quote_shell_word

COMMITS_WAIT_TEXT: Final = "commits at the source wait for the relay"
BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS: Final = 60
"""If the source's semi-sync timeout is at least this long, commits that wait for the relay are reported as an outage.
With a shorter timeout, the source falls back to asynchronous replication before anybody could react.
"""


def semi_sync_off_command(address: str) -> str:
    """Return the kingbus command line that disables semi-sync on the source server at `address`.
    Because the command includes the address, it works even while all kingbus nodes are down.
    """
    return f"kingbus source semi-sync off {quote_shell_word(address)} --as USER"


def advise_semi_sync_off(address: str) -> str:
    """Return a sentence that tells the operator how to unblock commits on the source server at `address`, by turning
    semi-sync off while kingbus cannot acknowledge them.
    """
    return f"To let the source commit without the relay meanwhile: `{semi_sync_off_command(address)}`"


def describe_waiting_commits(source: SyncerStatusData) -> str:
    """Return a sentence saying that the source's commits are blocked by semi-sync while the relay is not receiving.
    Return "" if the source's last known semi-sync settings do not block commits.
    """
    if not source.get("semi_sync"):
        return ""
    settings: Mapping[str, str] = source.get("source_semi_sync") or {}
    if not settings:
        return f"{COMMITS_WAIT_TEXT} until the source's semi-sync timeout, if semi-sync is on there"
    if settings.get("enabled") != "ON" or settings.get("wait_no_replica") == "OFF":
        return ""
    timeout = settings.get("timeout", "")
    is_shown = timeout.isdecimal() and int(timeout) >= 1000
    length = f" of {format_duration_rounded_down(int(timeout) / 1000)}" if is_shown else ""
    return f"{COMMITS_WAIT_TEXT} until its semi-sync timeout{length}"


def blocks_commits_for_long(source: SyncerStatusData) -> bool:
    """Return whether the source's known semi-sync settings block its commits for at least
    `BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS` when the relay stops acknowledging.
    """
    settings: Mapping[str, str] = source.get("source_semi_sync") or {}
    timeout = settings.get("timeout", "")
    is_long = timeout.isdecimal() and int(timeout) >= BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS * 1000
    return is_long and bool(describe_waiting_commits(source))


def has_hung_disk(source: SyncerStatusData) -> bool:
    """Return whether commits hang at the current source's own disk."""
    return bool(source.get("hung_source")) and source.get("hung_source") == source.get("current_addr")


def find_refused_login_problem(source: SyncerStatusData) -> tuple[str, str] | None:
    """Return the description and the remedy if the source refuses new logins of the relay, so that a running
    replication could not reconnect. Otherwise return None.
    """
    for problem in source.get("problems") or ():
        if get_problem_kind(problem["code"]).may_mean_refused_login:
            return problem["text"], problem["action"]
    return None
