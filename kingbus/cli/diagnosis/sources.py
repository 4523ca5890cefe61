"""Findings about the sources: whether they deliver transactions, and how late. Pure."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from kingbus.admin.urgent import LAG_SECONDS, duration
from kingbus.cli.diagnosis.finding import BROKEN, WARNING, Facts, Finding
from kingbus.cli.diagnosis.warnings import NO_ROOM, SYNCHRONIZE
from kingbus.cli.glance import members_warnings, sources_of
from kingbus.source.faults import CLOCK_SECONDS_MAX, NO_GROUP_MEMBER, RESERVE_FULL, SEMI_SYNC
from kingbus.texts import for_channel
from kingbus.units import parse_time

PURGE_SECONDS: Final = 86400
"""An operator needs time to react, also on a Sunday."""
KEEP_SECONDS: Final = 30 * 86400
"""MySQL's default."""


class _Refusal(NamedTuple):
    """The meaning of a receiver's error."""

    pattern: str
    code: str
    problem: str
    action: str


_REFUSALS: Final = (
    _Refusal(
        r"lacks the privilege REPLICATION SLAVE",
        "source-privilege",
        "its user may not replicate",
        "`GRANT REPLICATION SLAVE` at the source, then `kingbus source start`",
    ),
    _Refusal(
        r"\(error 1045\)",
        "source-password",
        "it refuses user or password",
        "`kingbus source password --password-file FILE`, with the user's password at the source",
    ),
    _Refusal(
        r"has purged transactions",
        "source-purged",
        "it no longer has the transactions that the relay needs next",
        "`kingbus source failover --to HOST:PORT`, with a server that still has it. If none "
        "has, `kingbus source accept-gap SET` continues without it, and replicas that lack "
        "it have to be rebuilt",
    ),
)
_ANY: Final = _Refusal(
    "",
    "source-error",
    "it delivers nothing",
    "once the cause is fixed: `kingbus source start`, which retries immediately",
)
_UNREACHABLE: Final = _Refusal(
    "",
    "source-unreachable",
    "it cannot be reached",
    "start it, or pull from another server: `kingbus source candidates` compares them, and "
    "`kingbus source failover --to HOST:PORT` changes to one",
)
_SEVERITIES: Final = {"warning": WARNING, "degraded": BROKEN, "down": BROKEN}


def servers(facts: Facts) -> Iterator[Finding]:
    """What the leader has found at the sources, the candidates and the former sources."""
    for channel, source in sources_of(facts).items():
        for each in source.get("problems") or ():
            is_source = each["subject"] == source.get("current_addr")
            of_channel = f" of channel {channel}" if channel else ""
            yield Finding(
                severity=WARNING
                if each["code"].startswith(SEMI_SYNC)
                else _SEVERITIES[each["severity"]],
                code=each["code"],
                subject=f"{'source' if is_source else 'server'} {each['subject']}{of_channel}",
                problem=each["text"],
                action=each["action"],
            )


def pulling(facts: Facts) -> Iterator[Finding]:
    """Sources that deliver nothing."""
    warnings = members_warnings(facts)
    for channel, source in sources_of(facts).items():
        status, error = source["status"], source.get("error") or ""
        if error == RESERVE_FULL and any(re.search(NO_ROOM, each) for each in warnings):
            continue  # another finding has the cause
        if status == "stopped" and not error:
            yield Finding(
                severity=WARNING,
                code="source-stopped",
                subject=_name(source, channel),
                problem="nothing is pulled from it",
                cause="the receiver was stopped, or never started",
                action=for_channel("`kingbus source start`", channel),
            )
        elif status != "running":
            known = next((each for each in _REFUSALS if re.search(each.pattern, error)), None)
            found = known or (_UNREACHABLE if status == "connecting" else _ANY)
            if source.get("code") not in {None, "refused"} and (hint := source.get("hint")):
                # The decision's own ways on have the sets and addresses.
                found, error = found._replace(action=hint), error.removesuffix(f" ({hint})")
            yield Finding(
                severity=BROKEN if error else WARNING,
                code=found.code,
                subject=_name(source, channel),
                problem=found.problem,
                cause=error or "the receiver is connecting",
                action=for_channel(found.action, channel),
            )


def following(facts: Facts) -> Iterator[Finding]:
    """Sources that deliver late, or less than configured."""
    for channel, source in sources_of(facts).items():
        if source["status"] != "running":
            continue
        name, behind = _name(source, channel), source.get("seconds_behind_source") or 0
        if NO_GROUP_MEMBER in (source.get("error") or ""):
            yield Finding(
                severity=WARNING,
                code="source-role",
                subject=name,
                problem=f"it is not a {source['follows']} of its replication group",
                cause=source["error"],
                action="let the relay reach that member. If it lacks transactions, look there at "
                "what its applier waits for: `SHOW PROCESSLIST`; with semi-sync it needs "
                "rpl_semi_sync_source_wait_no_replica=OFF",
            )
        elif source.get("error"):
            yield Finding(
                severity=WARNING,
                code="source-setting",
                subject=name,
                problem="one of its settings keeps transactions from the relay",
                cause=source["error"],
                action=for_channel(
                    "at the source: `log_replica_updates = ON` in its configuration file (before "
                    "8.0.26 and on MariaDB: log_slave_updates), then restart it. Or pull from the "
                    "server that it replicates from: `kingbus source failover --to HOST:PORT`",
                    channel,
                ),
            )
        if behind > LAG_SECONDS:
            yield Finding(
                severity=WARNING,
                code="source-lag",
                subject=name,
                problem=f"the relay is {duration(behind)} behind it",
                cause="the relay is catching up after a pause, or the network or a member's disk "
                "is slower than the source",
                action="watch BEHIND: `kingbus status --watch`",
            )
        is_told = any(each["code"].startswith(SEMI_SYNC) for each in source.get("problems") or ())
        if source.get("semi_sync") and not source.get("semi_sync_active") and not is_told:
            yield Finding(
                severity=WARNING,
                code="semi-sync-off",
                subject=name,
                problem="it commits without waiting for the relay, though semi-sync is configured",
                cause="semi-sync is not installed there, or off, as after a restart that forgot "
                "the setting",
                action="at the source: `INSTALL PLUGIN rpl_semi_sync_source SONAME "
                "'semisync_source.so'` if it lacks that, and `SET PERSIST "
                "rpl_semi_sync_source_enabled = ON` (before 8.0.26 and on MariaDB: `SET GLOBAL "
                "rpl_semi_sync_master_enabled = ON`, and the same in its configuration file)",
            )


def keeping(facts: Facts) -> Iterator[Finding]:
    """Sources that will soon purge what the relay lacks. `facts["now"]` is the time."""
    for channel, source in sources_of(facts).items():
        keeps, received = source.get("source_keeps_seconds"), source.get("last_received")
        if source["status"] == "running":
            lacks: float = source.get("seconds_behind_source") or 0
        else:
            lacks = facts["now"] - parse_time(received) if received else 0
        if keeps is None or lacks <= LAG_SECONDS:
            continue
        left = keeps - lacks
        if left < min(PURGE_SECONDS, keeps / 2):
            when = f"in {duration(left)}" if left > 0 else "now"
            kept = (
                f"closed binlog files for {duration(keeps)}" if keeps else "no closed binlog files"
            )
            yield Finding(
                severity=WARNING,
                code="source-purges",
                subject=_name(source, channel),
                problem=f"{when} it may purge transactions that the relay has not received",
                cause=f"it keeps {kept}, but the relay's newest event is {duration(lacks)} old",
                action="until the relay has caught up, at the source: `SET GLOBAL "
                f"binlog_expire_logs_seconds = {KEEP_SECONDS}` (before 8.0: expire_logs_days; on "
                "Azure: in its server parameters; on RDS and Aurora: `CALL "
                "mysql.rds_set_configuration('binlog retention hours', 168)`)",
            )


def clocks(facts: Facts) -> Iterator[Finding]:
    """Sources whose clock differs from the leader's."""
    for channel, source in sources_of(facts).items():
        ahead = source.get("clock_difference_seconds") or 0
        if abs(ahead) >= CLOCK_SECONDS_MAX:
            yield Finding(
                severity=WARNING,
                code="clock-differs",
                subject=_name(source, channel),
                problem=f"its clock is {abs(ahead)} s {'ahead of' if ahead > 0 else 'behind'} that "
                "of the leader",
                cause="one of the clocks is wrong, or was when the receiver connected",
                action=SYNCHRONIZE,
            )


def _name(source: Facts, channel: str) -> str:
    address = source.get("current_addr") or source["mysql_addr"]
    return f"source {address}" + (f" of channel {channel}" if channel else "")
