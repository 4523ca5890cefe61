"""Checks whether a source's semi-sync settings guarantee that every commit reported to a client is stored in the relay.
This module does no I/O.

The guarantee holds only while the source waits for the relay's acknowledgement, and no other replica's acknowledgement
can replace it. The variables that show this need no privilege.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.problems import Problem, ProblemCode
from kingbus.mysql.servers.dialect import ReplicationSqlDialect

SEMI_SYNC_VARIABLE_PREFIX: Final = "rpl_semi_sync_"
TIMEOUT_MILLISECONDS_MAX: Final = 0xFFFF_FFFF
"""The longest semi-sync timeout that MySQL accepts, which is 49 days."""
SAFE_TIMEOUT_SECONDS_MIN: Final = 86400.0
"""The shortest semi-sync timeout that counts as safe.

If a hung source resumes after a failover, its commits must keep waiting until an operator notices. After a timeout it
would report commits as successful that no other server has.
"""
DEFAULT_TRACE_LEVEL: Final = "32"
TRACE_LEVEL_OPERATOR_DISABLED_BIT: Final = 2
"""An unused bit in the semi-sync `trace_level` variable. On MySQL 5.7, kingbus sets it to tell the guard that an
operator has switched semi-sync off on purpose.
"""
ENABLE_SEMI_SYNC_COMMAND: Final = "kingbus source semi-sync on --as USER"
ENABLE_RELAY_ACKS_COMMAND: Final = "kingbus source set --semi-sync"
CONNECT_DIRECTLY_ADVICE: Final = (
    "give the relay the source's own address: `kingbus source stop`, "
    "`kingbus source set --addr HOST:PORT`, `kingbus source start`"
)
BEFORE_MOVING_REPLICA_ADVICE: Final = (
    f"Run `{ENABLE_RELAY_ACKS_COMMAND}` before you move the source's last semi-sync replica under the relay, or "
    "commits stall until the timeout and then go on unprotected"
)
LOSSLESS_SEMI_SYNC_SETTINGS: Final = {
    "wait_point": "AFTER_SYNC",
    "timeout": str(TIMEOUT_MILLISECONDS_MAX),
    "wait_no_replica": "ON",
}
"""The semi-sync settings with which the source never confirms a commit without an acknowledgement.
`kingbus source semi-sync on` applies them.
"""

_VARIABLE_SUFFIXES_BY_SETTING: Final = {
    "enabled": ("enabled",),
    "timeout": ("timeout",),
    "wait_point": ("wait_point",),
    "wait_for_replica_count": ("wait_for_replica_count", "wait_for_slave_count"),
    "wait_no_replica": ("wait_no_replica", "wait_no_slave"),
}
"""Maps each semi-sync setting to the suffixes of its variable name, first in MySQL's current terms (`replica`) and then
in the old terms (`slave`).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SemiSyncState:
    """The settings and the status of semi-sync on a source."""

    word: str
    """`source` or `master`, whichever word the server uses in the names of its semi-sync variables."""
    settings: Mapping[str, str]
    """The values of the source's semi-sync variables, by short name such as `enabled`, `timeout` or `wait_point`."""
    is_waiting: bool = True
    """Whether the source currently waits for semi-sync acknowledgements. It is false after a semi-sync timeout, until a
    replica has caught up.
    """
    clients: int = 0
    """The number of attached semi-sync replicas."""
    waiting: int = 0
    """The number of commits that are currently waiting for a semi-sync acknowledgement from a replica."""
    acknowledged: int = 0
    """The number of commits that the source completed with a semi-sync acknowledgement (the status variable
    `..._yes_tx`).
    """
    unacknowledged: int = 0
    """The number of commits that the source completed without a semi-sync acknowledgement (the status variable
    `..._no_tx`), since its start or FLUSH STATUS.
    """
    waited_microseconds: int = field(default=0, compare=False)
    """The total time for which completed commits have waited (`..._tx_wait_time`)."""

    @property
    def is_enabled(self) -> bool:
        return self.settings.get("enabled") == "ON"

    @property
    def makes_commits_wait_for_ack(self) -> bool:
        """Whether semi-sync is in effect, so that a new commit blocks until a replica acknowledges it or the semi-sync
        timeout expires.
        """
        waits_alone = self.settings.get("wait_no_replica") != "OFF"
        return self.is_enabled and self.is_waiting and (waits_alone or self.clients >= self.required_ack_count)

    @property
    def lacks_semi_sync_replicas(self) -> bool:
        """Whether commits block because fewer semi-sync replicas are connected than the source needs acknowledgements
        from.
        """
        return self.makes_commits_wait_for_ack and self.clients < self.required_ack_count

    @property
    def required_ack_count(self) -> int:
        """How many replicas must acknowledge a transaction before the source completes its commit."""
        return _parse_int_or_zero(self.settings.get("wait_for_replica_count", "")) or 1

    @property
    def timeout_seconds(self) -> float:
        """The semi-sync timeout in seconds, after which the source stops waiting for an acknowledgement; 0
        if unknown.
        """
        return _parse_int_or_zero(self.settings.get("timeout", "")) / 1000

    def variable_name_for(self, setting: str) -> str:
        """Return this server's full variable name for a semi-sync setting, such as `rpl_semi_sync_source_timeout` for
        `timeout`.
        """
        names = _VARIABLE_SUFFIXES_BY_SETTING[setting]
        return f"{SEMI_SYNC_VARIABLE_PREFIX}{self.word}_{names[0 if self.word == 'source' else -1]}"

    def build_set_ack_count_statement(self, count: int) -> str:
        """Build the SET statement that makes each commit wait for semi-sync acknowledgements from `count` replicas."""
        return _build_set_statement(self, "wait_for_replica_count", str(count))

    @property
    def trace_level_variable_name(self) -> str:
        """The name of the semi-sync `trace_level` variable, which kingbus uses as a flag stored on the server.

        kingbus saves the variable's default value with SET PERSIST to remember that my.cnf enables semi-sync, because
        MySQL stops showing a setting's origin once the setting is changed at runtime.
        """
        return f"{SEMI_SYNC_VARIABLE_PREFIX}{self.word}_trace_level"

    @property
    def install_plugin_statement(self) -> str:
        """The INSTALL PLUGIN statement for the source-side semi-sync plugin, with the plugin name that this server
        version uses.
        """
        return f"INSTALL PLUGIN {SEMI_SYNC_VARIABLE_PREFIX}{self.word} SONAME 'semisync_{self.word}.so'"


def build_uninstalled_semi_sync_state(dialect: ReplicationSqlDialect) -> SemiSyncState:
    """Return an empty `SemiSyncState` with the variable and plugin names (`source` or `master`) that this server
    version uses, for a server on which the plugin is not installed yet.
    """
    return SemiSyncState(word="source" if dialect.uses_source_replica_terminology else "master", settings={})


def parse_semi_sync_state(variables: Mapping[str, str], status: Mapping[str, str]) -> SemiSyncState | None:
    """Build a `SemiSyncState` from the results of SHOW VARIABLES and SHOW STATUS, keyed by lower-case name. Return None
    if the semi-sync plugin is not installed.
    """
    for word in ("source", "master"):
        prefix = f"{SEMI_SYNC_VARIABLE_PREFIX}{word}_"
        if f"{prefix}enabled" in variables:
            return SemiSyncState(
                word=word,
                settings={
                    setting: variables[prefix + name]
                    for setting, names in _VARIABLE_SUFFIXES_BY_SETTING.items()
                    for name in names
                    if prefix + name in variables
                },
                is_waiting=status.get(f"{prefix}status") != "OFF",
                clients=_parse_int_or_zero(status.get(f"{prefix}clients", "")),
                waiting=_parse_int_or_zero(status.get(f"{prefix}wait_sessions", "")),
                acknowledged=_parse_int_or_zero(status.get(f"{prefix}yes_tx", "")),
                unacknowledged=_parse_int_or_zero(status.get(f"{prefix}no_tx", "")),
                waited_microseconds=_parse_int_or_zero(status.get(f"{prefix}tx_wait_time", "")),
            )
    return None


def find_unacknowledged_commits_problem(
    address: str, semi_sync: SemiSyncState | None, *, others: int
) -> Problem | None:
    """Return a problem if the source may currently complete commits that the relay has not acknowledged, for example
    because semi-sync is off. Otherwise return None.

    `others` is the number of the source's semi-sync replicas besides the relay.
    """

    def problem(code: str, text: str, advice: str = "", action: str = "") -> Problem:
        return Problem(
            code=code,
            subject=address,
            text=f"confirmed commits are not safe: {text}",
            cause=text,
            action=action,
            advice=advice,
        )

    if semi_sync is None:
        return problem(ProblemCode.SEMI_SYNC_OFF, "the source has no semi-sync plugin", action=ENABLE_SEMI_SYNC_COMMAND)
    if not semi_sync.is_enabled:
        text = "semi-sync is off at the source: it was switched off, or a restart lost the setting"
        return problem(ProblemCode.SEMI_SYNC_OFF, text, action=ENABLE_SEMI_SYNC_COMMAND)
    if not semi_sync.is_waiting:
        return problem(
            ProblemCode.SEMI_SYNC_TIMED_OUT,
            "the source has fallen back to asynchronous replication after a semi-sync timeout, "
            "until the relay has caught up",
            f"to keep semi-sync from timing out again, run: `{ENABLE_SEMI_SYNC_COMMAND}`",
        )
    if others >= semi_sync.required_ack_count:
        more = ""
        if "wait_for_replica_count" in semi_sync.settings:
            statement = semi_sync.build_set_ack_count_statement(others + 1)
            more = f". Or let commits wait for all of them, at the source: `{statement}`"
        word = "replica" if semi_sync.word == "source" else "slave"
        thread = f"{word.upper()} IO_THREAD"
        statements = (
            f"SET {_choose_persist_or_global_scope(semi_sync)} {SEMI_SYNC_VARIABLE_PREFIX}{word}_enabled = OFF; STOP "
            f"{thread}; START {thread}"
        )
        return problem(
            ProblemCode.SEMI_SYNC_SHARED,
            f"the source needs {semi_sync.required_ack_count} semi-sync acknowledgement(s), and gets them from "
            f"{others} other replica(s) without the relay",
            f"on these replicas: `{statements}`{_config_file_advice(semi_sync)}{more}",
            f"on the source's other replicas: {statements}",
        )
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class UnsafeSemiSyncSetting:
    """A semi-sync setting, such as a short timeout, with which a later failure could lose committed transactions, with
    its effect and its safe value.
    """

    setting: str
    display_value: str
    effect_description: str
    safe_value: str
    """The value to which the semi-sync variable should be set so that no commits can be lost."""


def iter_unsafe_semi_sync_settings(semi_sync: SemiSyncState, *, is_in_group: bool) -> Iterator[UnsafeSemiSyncSetting]:
    """Yield each semi-sync setting (wait point, timeout, wait_no_replica) whose value could lose committed transactions
    if the source fails.
    """
    settings = semi_sync.settings
    if (point := settings.get("wait_point", "AFTER_SYNC")) != "AFTER_SYNC":
        yield UnsafeSemiSyncSetting(
            setting="wait_point",
            display_value=point,
            effect_description="clients can see transactions that are lost if the source dies before sending them to "
            "the relay",
            safe_value="AFTER_SYNC",
        )
    if "timeout" in settings and semi_sync.timeout_seconds < SAFE_TIMEOUT_SECONDS_MIN:
        seconds = f"{semi_sync.timeout_seconds:g} s"
        yield UnsafeSemiSyncSetting(
            setting="timeout",
            display_value=f"timeout {seconds}",
            effect_description=f"after {seconds} the source confirms commits without the relay's "
            "acknowledgement, even if it resumes after another server has replaced it",
            safe_value=str(TIMEOUT_MILLISECONDS_MAX),
        )
    # Accept `wait_no_replica=OFF` in a replication group, because its secondaries would stop applying transactions if
    # they waited for a semi-sync replica.
    if settings.get("wait_no_replica") == "OFF" and not is_in_group:
        yield UnsafeSemiSyncSetting(
            setting="wait_no_replica",
            display_value="only with a replica",
            effect_description="while the relay is not connected, the source confirms commits without waiting for an "
            "acknowledgement",
            safe_value="ON",
        )


def would_block_commits_for_seconds(settings: Mapping[str, str], seconds: float) -> bool:
    """Return whether a source with these semi-sync settings would block commits for at least `seconds` if no semi-sync
    replica, not even the relay, were connected.
    """
    semi_sync = SemiSyncState(word="", settings=settings)
    return semi_sync.lacks_semi_sync_replicas and semi_sync.timeout_seconds >= seconds


def find_unsafe_settings_problem(address: str, semi_sync: SemiSyncState | None, *, is_in_group: bool) -> Problem | None:
    """Return one problem that lists the source's semi-sync settings which could lose committed transactions, with the
    command that corrects them. Return None if there are none.
    """
    if semi_sync is None or not semi_sync.is_enabled:
        return None
    found = list(iter_unsafe_semi_sync_settings(semi_sync, is_in_group=is_in_group))
    if not found:
        return None
    effects = "; ".join(f"{each.effect_description} ({semi_sync.variable_name_for(each.setting)})" for each in found)
    return Problem(
        code=ProblemCode.SEMI_SYNC_WEAK,
        subject=address,
        text=f"the source's semi-sync settings can lose commits: {effects}",
        action=ENABLE_SEMI_SYNC_COMMAND,
    )


def _build_set_statement(semi_sync: SemiSyncState, setting: str, value: str) -> str:
    return f"SET {_choose_persist_or_global_scope(semi_sync)} {semi_sync.variable_name_for(setting)} = {value}"


def _choose_persist_or_global_scope(semi_sync: SemiSyncState) -> str:
    return "PERSIST" if semi_sync.word == "source" else "GLOBAL"


def _config_file_advice(semi_sync: SemiSyncState) -> str:
    return "" if semi_sync.word == "source" else ", and make the same change in the server's configuration file"


def _parse_int_or_zero(text: str) -> int:
    return int(text) if text.isdecimal() else 0
