"""What the source suffers while the receiver is away, and whether it could return. Pure."""

from collections.abc import Mapping
from typing import Final

from kingbus.api_types import SyncerStatusData
from kingbus.health.summary import duration
from kingbus.problems import LOGIN_REFUSALS
from kingbus.texts import shell_word

COMMITS_WAIT: Final = "commits at the source wait for the relay"
LONG_WAIT_SECONDS: Final = 60
"""After a shorter timeout the source goes on before anybody reads the status."""


def switch_off(address: str) -> str:
    """The command that frees a source. With the address it works while all nodes are down."""
    return f"kingbus source semi-sync off {shell_word(address)} --as USER"


def release(address: str) -> str:
    """Advise the command that lets the source commit without the relay."""
    return f"To commit without the relay meanwhile: `{switch_off(address)}`"


def waiting_commits(source: SyncerStatusData) -> str:
    """Say that commits wait while nothing is pulled, by the last known settings; "" if not."""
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


def holds_commits(source: SyncerStatusData) -> bool:
    """Whether commits are known to wait for long while nothing is pulled."""
    settings: Mapping[str, str] = source.get("source_semi_sync") or {}
    timeout = settings.get("timeout", "")
    is_long = timeout.isdecimal() and int(timeout) >= LONG_WAIT_SECONDS * 1000
    return is_long and bool(waiting_commits(source))


def refused_login(source: SyncerStatusData) -> tuple[str, str] | None:
    """Why a receiver that is pulling could not connect again, and what to do about it."""
    for problem in source.get("problems") or ():
        if problem["code"] in LOGIN_REFUSALS:
            return problem["text"], problem["action"]
    return None
