"""What the source suffers while the receiver is away, and whether it could return. Pure."""

from collections.abc import Mapping
from typing import Final

from kingbus.api_types import SyncerStatusData
from kingbus.health.summary import duration
from kingbus.mysql.versions import version_of
from kingbus.problems import LOGIN_REFUSALS

COMMITS_WAIT: Final = "commits at the source wait for the relay"
_NEW_NAMES: Final = (8, 0, 26)
_ONLY_NEW_NAMES: Final = (9,)


def waiting_commits(source: SyncerStatusData) -> str:
    """That commits wait while nothing is pulled, by the last known settings; "" if they do not."""
    if not source.get("semi_sync"):
        return ""
    settings: Mapping[str, str] = source.get("source_semi_sync") or {}
    if not settings:
        return f"{COMMITS_WAIT} until its timeout, if semi-sync is on there"
    if settings.get("enabled") != "ON" or settings.get("wait_no_replica") == "OFF":
        return ""
    timeout = settings.get("timeout", "")
    is_shown = timeout.isdecimal() and int(timeout) >= 1000
    length = f" of {duration(int(timeout) / 1000)}" if is_shown else ""
    return f"{COMMITS_WAIT} until its semi-sync timeout{length}"


def release(source: SyncerStatusData) -> str:
    """How to let waiting commits go on without the relay."""
    version = version_of(source.get("source_version") or "")
    is_old = version.is_mariadb_or_before(*_NEW_NAMES)
    statement = f"`SET GLOBAL rpl_semi_sync_{'master' if is_old else 'source'}_enabled = OFF`"
    if not is_old and not version.is_mysql_from(*_ONLY_NEW_NAMES):
        statement += " (with the older plugin: rpl_semi_sync_master_enabled)"
    return f"To commit without the relay meanwhile, at the source: {statement}"


def refused_login(source: SyncerStatusData) -> tuple[str, str] | None:
    """Why a receiver that is pulling could not connect again, and what to do about it."""
    for problem in source.get("problems") or ():
        if problem["code"] in LOGIN_REFUSALS:
            return problem["text"], problem["action"]
    return None
