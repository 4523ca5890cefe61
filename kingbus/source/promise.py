"""The promise of semi-sync: a commit that returned to its client is in the relay. Pure.

It holds only while the source waits for the relay's acknowledgement, and for no other that would do
instead. Any user may see the variables and status values that show this.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.source.faults import Problem

SEMI_SYNC_PREFIX: Final = "rpl_semi_sync_"
TIMEOUT_MILLISECONDS_MAX: Final = 0xFFFF_FFFF
"""MySQL's limit, 49 days."""

_SETTINGS: Final = {
    "enabled": ("enabled",),
    "timeout": ("timeout",),
    "wait_point": ("wait_point",),
    "wait_for_replica_count": ("wait_for_replica_count", "wait_for_slave_count"),
    "wait_no_replica": ("wait_no_replica", "wait_no_slave"),
}
"""The ends of the variables' names, in new and in old words."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SemiSync:
    """Semi-sync at a source."""

    word: str
    """`source` or `master`, as in the names of its variables."""
    settings: Mapping[str, str]
    """By the keys of `_SETTINGS`, as far as the server has them."""
    is_waiting: bool = True
    """False once a wait has timed out, until a replica has caught up."""
    clients: int = 0
    """Attached replicas that acknowledge."""

    @property
    def is_enabled(self) -> bool:
        return self.settings.get("enabled") == "ON"

    @property
    def needed(self) -> int:
        """How many acknowledgements a commit waits for."""
        return _number(self.settings.get("wait_for_replica_count", "")) or 1

    @property
    def timeout_seconds(self) -> float:
        """How long a commit waits; 0 if unknown."""
        return _number(self.settings.get("timeout", "")) / 1000

    def variable(self, setting: str) -> str:
        """The name of a setting at this server."""
        names = _SETTINGS[setting]
        return f"{SEMI_SYNC_PREFIX}{self.word}_{names[0 if self.word == 'source' else -1]}"


def semi_sync_of(variables: Mapping[str, str], status: Mapping[str, str]) -> SemiSync | None:
    """From a server's variables and status values, with names in lower case; None without it."""
    for word in ("source", "master"):
        prefix = f"{SEMI_SYNC_PREFIX}{word}_"
        if f"{prefix}enabled" in variables:
            return SemiSync(
                word=word,
                settings={
                    setting: variables[prefix + name]
                    for setting, names in _SETTINGS.items()
                    for name in names
                    if prefix + name in variables
                },
                is_waiting=status.get(f"{prefix}status") != "OFF",
                clients=_number(status.get(f"{prefix}clients", "")),
            )
    return None


def breach(address: str, semi_sync: SemiSync | None, *, others: int) -> Problem | None:
    """Why a commit that the source confirms now may be missing in the relay; None if it is safe.

    `others` is the number of its semi-sync replicas besides the relay.
    """

    def problem(code: str, text: str, action: str) -> Problem:
        text = f"confirmed commits are not safe: {text}"
        return Problem(code=code, severity="degraded", subject=address, text=text, action=action)

    if semi_sync is None:
        return problem(
            "semi-sync-off",
            "the source has no semi-sync plugin",
            "at the source: `INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'` and "
            "`SET PERSIST rpl_semi_sync_source_enabled = ON` (before 8.0.26 with master in place "
            "of source, and SET GLOBAL)",
        )
    if not semi_sync.is_enabled:
        return problem(
            "semi-sync-off",
            "semi-sync is off at the source, as after a restart that forgot the setting",
            f"at the source: `{_set(semi_sync, 'enabled', 'ON')}`{_kept(semi_sync)}",
        )
    if not semi_sync.is_waiting:
        return problem(
            "semi-sync-timed-out",
            "the source has fallen back to asynchronous replication, until the relay has caught up",
            f"so that it does not happen again, at the source: `{longest_timeout(semi_sync)}`",
        )
    if others >= semi_sync.needed:
        more = ""
        if "wait_for_replica_count" in semi_sync.settings:
            statement = _set(semi_sync, "wait_for_replica_count", str(others + 1))
            more = f". Or let commits wait for all of them, at the source: `{statement}`"
        word = "replica" if semi_sync.word == "source" else "slave"
        return problem(
            "semi-sync-shared",
            f"the source needs {semi_sync.needed} acknowledgement(s), and gets them from "
            f"{others} other replica(s) without the relay",
            f"at these replicas: `SET GLOBAL {SEMI_SYNC_PREFIX}{word}_enabled = OFF`, `STOP "
            f"{word.upper()} IO_THREAD` and `START {word.upper()} IO_THREAD`{more}",
        )
    return None


def longest_timeout(semi_sync: SemiSync) -> str:
    """The statement after which commits wait for the relay as long as possible."""
    return _set(semi_sync, "timeout", str(TIMEOUT_MILLISECONDS_MAX))


def _set(semi_sync: SemiSync, setting: str, value: str) -> str:
    scope = "PERSIST" if semi_sync.word == "source" else "GLOBAL"
    return f"SET {scope} {semi_sync.variable(setting)} = {value}"


def _kept(semi_sync: SemiSync) -> str:
    return "" if semi_sync.word == "source" else ", and the same in its configuration file"


def _number(text: str) -> int:
    return int(text) if text.isdecimal() else 0
