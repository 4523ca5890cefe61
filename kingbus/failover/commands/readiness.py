"""Implements `kingbus doctor --as USER`, which logs in to the database servers and reports whether their settings and
grants allow relaying, semi-sync, automatic failover and undo.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cli.common.any_member import LazyClusterConnection
from kingbus.cli.common.output import print_prose
from kingbus.failover.readiness.runner import (
    ChannelReadiness,
    ServerReadiness,
    assess_channel_readiness,
    readiness_of_uncheckable_channel,
    report_whether_server_crashed,
)
from kingbus.failover.readiness.shortfalls import CheckedFeature, UnmetRequirement
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.instances import ROLE_SOURCE

_READINESS_STEP_TITLES: Final = {
    CheckedFeature.RELAY: "1. a relay",
    CheckedFeature.SEMI_SYNC: "2. semi-sync",
    CheckedFeature.FAILOVER: "3. automatic failover",
    CheckedFeature.UNDO: "undo",
}


@dataclass(slots=True)
class ReadinessExamination:
    """The `ServerExamination` of `kingbus doctor --as`."""

    admin: str
    token_file: Path | None
    account: OperatorAccount
    sites: list[ChannelReadiness] = field(default_factory=list)

    def report_crashes(self, report: ClusterHealthReport) -> bool:
        """Log in to each database server that has restarted since it was last checked, and report to the cluster
        whether the server crashed. Return whether there was any such server.

        If so, the caller must fetch `report` again, because the old report would still advise running
        `kingbus doctor --as`.
        """
        restarted = [
            (channel, row["address"])
            for channel, source in receiver_status_by_channel(report).items()
            for row in source.get("instances") or ()
            if row.get("is_unexamined")
        ]
        with ExitStack() as stack:
            member = LazyClusterConnection(stack, self.admin, self.token_file)
            for channel, address in restarted:
                report_whether_server_crashed(member, channel, self.account, address)
        return bool(restarted)

    def assess(self, report: ClusterHealthReport | None, *, outage: str) -> None:
        """Check whether each replication channel's database servers are configured for relaying, semi-sync, automatic
        failover and `kingbus recover undo`. `report` is the cluster's health report, or None if the kingbus node did
        not answer.
        """
        if report is None:
            why = "the node does not answer, so the database servers to check are unknown"
            self.sites.append(readiness_of_uncheckable_channel("", why))
            return
        with ExitStack() as stack:
            member = LazyClusterConnection(stack, self.admin, self.token_file)
            for name in [each["name"] for each in report["channels"] if each["source"]] or [""]:
                try:
                    self.sites.append(assess_channel_readiness(member, name, self.account, outage=outage))
                except AdminApiError as error:
                    why = f"the servers could not be listed: {error}"
                    self.sites.append(readiness_of_uncheckable_channel(name, why, error.hint))

    @property
    def has_blocking_problems(self) -> bool:
        return any(site.has_blocking_problems for site in self.sites)

    @property
    def has_advice(self) -> bool:
        return any(server.unmet_requirements for site in self.sites for server in site.servers)

    def as_json(self) -> dict[str, object]:
        return {"readiness": [readiness_as_json(site) for site in self.sites]}

    def show(self) -> None:
        for site in self.sites:
            print_prose("")
            show_readiness(site)


def readiness_as_json(site: ChannelReadiness) -> dict[str, Any]:
    def listed(shortfalls: Sequence[UnmetRequirement]) -> list[dict[str, Any]]:
        return [
            {
                "step": each.feature.value,
                "is_advice": each.is_only_recommendation,
                "problem": each.text,
                "action": add_channel_option_to_commands(each.action, site.channel) or None,
            }
            for each in shortfalls
        ]

    return {
        "channel": site.channel,
        "steps": [
            {
                "step": each.feature.value,
                "ready": each.is_ready,
                "available": each.is_available,
                "detail": add_channel_option_to_commands(each.detail, site.channel),
            }
            for each in site.feature_verdicts
        ],
        "shortfalls": listed(site.unmet_requirements),
        "servers": [
            {
                "address": each.address,
                "role": each.role,
                "version": each.version or None,
                "shortfalls": listed(each.unmet_requirements),
                "my_cnf": list(each.suggested_fixes.my_cnf),
                "statements": list(each.suggested_fixes.statements),
                "restart_for": list(each.suggested_fixes.options_needing_restart),
                "notes": list(each.start_notes),
                "on_command_line": list(each.suggested_fixes.options_on_command_line),
            }
            for each in site.servers
        ],
    }


def show_readiness(site: ChannelReadiness) -> None:
    print_prose(*(add_channel_option_to_commands(line, site.channel) for line in _format_readiness_lines(site)))


def _format_readiness_lines(site: ChannelReadiness) -> Iterator[str]:
    yield f"READINESS of channel {site.channel}" if site.channel else "READINESS"
    width = max(map(len, _READINESS_STEP_TITLES.values()))
    for each in site.feature_verdicts:
        word = "ready" if each.is_ready else "NOT READY" if each.is_available else "not available"
        yield f"{_READINESS_STEP_TITLES[each.feature]:<{width}}  {word}{each.detail and ': '}{each.detail}"
    if actionable := [each for each in site.unmet_requirements if each.action]:
        yield from ("", "the relay", *_format_unmet_requirements(actionable))
    for server in site.servers:
        yield from ("", *_format_server_readiness(server))


def _format_server_readiness(server: ServerReadiness) -> Iterator[str]:
    role = "candidate" if server.is_failover_candidate else server.role
    title = f"{server.address} ({', '.join(filter(None, (role, server.version)))})"
    yield title if server.unmet_requirements else f"{title} lacks nothing"
    yield from _format_unmet_requirements(server.unmet_requirements)
    yield from (f"  note: {each}" for each in server.start_notes)
    remedies = server.suggested_fixes
    if remedies.statements:
        yield "  Run on this server as an administrator, in one session:"
        yield from (f"    {statement};" for statement in remedies.statements)
    if remedies.my_cnf:
        yield "  Make sure that its my.cnf has these lines, in place of any that set the same options:"
        yield from (f"    {line}" for line in ("[mysqld]", *remedies.my_cnf))
    if remedies.options_on_command_line:
        names = ", ".join(remedies.options_on_command_line)
        yield f"  Remove these options from the server's command line, which overrides my.cnf: {names}"
    if remedies.options_needing_restart:
        yield f"  Then restart the server, to apply {', '.join(remedies.options_needing_restart)}."
        if server.role == ROLE_SOURCE:
            yield "  If a guard runs, suspend automatic failover before the restart: kingbus source maintenance on"
            yield (
                "  End that pause once the server is back, or a source that starts read-only stays "
                "read-only: kingbus source maintenance off"
            )


def _format_unmet_requirements(shortfalls: Sequence[UnmetRequirement]) -> Iterator[str]:
    for each in sorted(
        shortfalls, key=lambda each: (each.is_only_recommendation, list(CheckedFeature).index(each.feature))
    ):
        yield f"  {'advice for' if each.is_only_recommendation else 'BLOCKS'} {each.feature}: {each.text}"
        if each.action:
            yield f"    to do: {each.action}"
