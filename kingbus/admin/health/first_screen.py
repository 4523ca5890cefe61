"""Formats the first screen of `kingbus status`: the overall verdict, the problems, and a summary of each channel's
database servers. A healthy relay is summed up in a few lines, so that its status fits a terminal. This module does no
I/O.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from kingbus.admin.health import status_rows
from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.health.next_step import Plan
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.site import PRIMARY_ROLE_LABEL, SEVERITIES, ChannelServersSummary, worst_severity
from kingbus.admin.health.status_rows import is_failover_blocked, receiver_status_by_channel
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.admin.health.verdict import OK, ClusterHealthVerdict
from kingbus.base.api_types import ArchiveData
from kingbus.base.inputs.units import parse_time
from kingbus.base.texts import format_count_with_noun

ASSUMED_TERMINAL_WIDTH: Final = 100
PROBLEM_LIST_TERMINAL_ROWS_MAX: Final = 12
"""The most terminal rows that the list of problems may take at the top of `kingbus status`. The other half of a 24-row
screen is left for the summary of the database servers.
"""
MORE_PROBLEMS_HEADING: Final = "MORE PROBLEMS"
REMEDY_INDENT: Final = "  "

_INSTANCE_COLUMNS: Final = {
    "address": "ADDRESS",
    "channel": "CHANNEL",
    "role": "ROLE",
    "state": "STATE",
    "lag": "LAG",
    "priority": "PRIORITY",
    "fitness": "FITNESS",
    "verified": "VERIFIED",
}


def split_problems_for_screen(
    verdict: ClusterHealthVerdict, plan: Plan, sites: Sequence[ChannelServersSummary]
) -> tuple[list[Finding], list[Finding]]:
    """Split the problems of `kingbus status` into those printed at the top and those printed further down.

    A long list would otherwise push the summary of the database servers off the first screen. The problem with the next
    step is always at the top.
    """
    merged = list(plan.problems)
    rows_max = PROBLEM_LIST_TERMINAL_ROWS_MAX - _count_terminal_rows(plan.cautions)
    if not sites or _count_terminal_rows(format_verdict_and_problems(verdict, merged, 0)) <= rows_max:
        return merged, []
    count = 1
    while _count_terminal_rows(format_verdict_and_problems(verdict, merged[: count + 1], 1)) <= rows_max:
        count += 1
    return merged[:count], merged[count:]


def _count_terminal_rows(lines: Sequence[str]) -> int:
    """Return how many terminal rows `lines` occupy when long lines wrap at `ASSUMED_TERMINAL_WIDTH`."""
    return sum(1 + (len(line) - 1) // ASSUMED_TERMINAL_WIDTH for line in lines)


def format_verdict_and_problems(
    verdict: ClusterHealthVerdict,
    findings: Sequence[Finding],
    left_out: int,
    *,
    is_site: bool = True,
    cautions: Sequence[str] = (),
) -> list[str]:
    """Return the top lines of `kingbus status`: the overall status, the problems, and the number of further problems
    (`left_out`) that are listed below.

    Warnings leave the overall status at OK, which monitoring relies on. With `is_site`, the first line also counts the
    warnings, so that readers do not take OK to mean that all database servers are fine.
    """
    headline = str(verdict)
    if is_site and findings and verdict.status == OK:
        headline += f". But note {format_count_with_noun(len(findings) + left_out, 'warning')}:"
    lines = list(format_problems_with_remedies(findings))
    lines[2:2] = [f"{REMEDY_INDENT}{each}" for each in cautions]
    if findings and findings[0].text in verdict.reason:
        del lines[0]
    if left_out:
        lines.append(f"! {left_out} more below, under {MORE_PROBLEMS_HEADING}")
    return [headline, *lines]


def format_problems_with_remedies(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the description of each problem, and its remedy unless that is held back."""
    for each in findings:
        yield f"! {each.text}"
        if each.action:
            yield f"{REMEDY_INDENT}to do: {each.action}"


def sort_channels_worst_first(sites: Sequence[ChannelServersSummary]) -> list[ChannelServersSummary]:
    """Sort the per-channel summaries of `kingbus status` with the most severe problem first, so that an unhealthy
    replication channel is visible without scrolling.
    """

    def worst_severity_rank(site: ChannelServersSummary) -> int:
        parts = (site["primary"], site["commits"], site["successor"], site["guards"])
        severities = [each["severity"] for each in parts]
        severities += [row["severity"] for row in site["instances"]]
        return SEVERITIES.index(worst_severity(severities))

    return sorted(sites, key=worst_severity_rank, reverse=True)


def format_channel_summary(
    report: ClusterHealthReport, site: ChannelServersSummary, above: Sequence[Finding]
) -> list[str]:
    """Return the summary lines of `kingbus status` for one channel, labelled Primary, Commits, Automatic failover and
    Guards.

    `above` lists the problems that are already printed higher up, whose explanations are not repeated.
    """
    channel = f" of channel {site['channel']}" if site["channel"] else ""
    answers = {
        f"Primary{channel}": site["primary"]["text"],
        "Commits": site["commits"]["text"],
        f"Automatic failover{channel}": _describe_automatic_failover(report, site, above),
        "Guards": site["guards"]["text"],
    }
    if site["recent_failover"]:
        answers["Last promotion"] = site["recent_failover"]
    width = max(map(len, answers))
    return [f"{label:>{width}}: {text}" for label, text in answers.items()]


def _describe_automatic_failover(
    report: ClusterHealthReport, site: ChannelServersSummary, above: Sequence[Finding]
) -> str:
    """Return the text of the "Automatic failover" line in `kingbus status`. If a problem in `above` already explains
    why a failover would not work, the reason is replaced by "see above".
    """
    failover = receiver_status_by_channel(report)[site["channel"]].get("failover")
    primaries = {
        Subject(SubjectKind.SOURCE, row["address"], site["channel"])
        for row in site["instances"]
        if row["role"] == PRIMARY_ROLE_LABEL
    }
    is_explained = any(each.kind.concerns_guards and each.subject in primaries for each in above)
    if is_explained and failover and is_failover_blocked(failover) and RaftQuorumStatus(report["cluster"]).has_leader:
        return "would not work: see above"
    return site["successor"]["text"]


def database_server_table_columns(sites: Sequence[ChannelServersSummary]) -> dict[str, str]:
    """Return the column headings, by row key, for the table of database servers in `kingbus status`. The CHANNEL column
    is included only if a replication channel other than the unnamed default is shown.
    """
    is_named = any(site["channel"] for site in sites)
    return {key: name for key, name in _INSTANCE_COLUMNS.items() if is_named or key != "channel"}


def database_server_table_rows(sites: Sequence[ChannelServersSummary], now: float) -> list[dict[str, Any]]:
    """Return the database servers of all channels as the rows of one table for `kingbus status`."""
    return [
        {
            **row,
            "channel": site["channel"],
            "lag": format_duration_rounded_down(row["lag"]),
            "verified": _format_time_ago(row["verified_at"], now),
        }
        for site in sites
        for row in site["instances"]
    ]


def _format_time_ago(time: str | None, now: float) -> str:
    return f"{format_duration_rounded_down(max(now - parse_time(time), 0))} ago" if time else "never"


def format_unfit_server_reasons(sites: Sequence[ChannelServersSummary], findings: Sequence[Finding]) -> Iterator[str]:
    """Yield, for `kingbus status`, the reason why each database server marked `unfit` cannot be promoted to source.
    Servers that are down, or that already have a listed problem, are skipped.
    """
    subjects = {each.subject for each in findings}
    for site in sites:
        for row in site["instances"]:
            address, reason = row["address"], row["reason"]
            is_explained = Subject(SubjectKind.SERVER, address, site["channel"]) in subjects
            if row["fitness"] == "unfit" and not (is_explained or row["state"] in {"down", "lost"}):
                yield reason if address in reason else f"{address}: {reason}"


def summarize_relay(report: ClusterHealthReport, now: float) -> list[str]:
    """Return a line each for the members, every source and log, the replicas and the archive."""
    fields = [
        ("Members", _describe_members(report)),
        *_describe_sources(report),
        *_describe_logs(report, now),
        ("Replicas", _describe_replicas(report)),
    ]
    if report["archive"] is not None:
        fields.append(("Archive", _describe_archive(report["archive"])))
    width = max(len(label) for label, _ in fields)
    return [f"{label:>{width}}: {text}" for label, text in fields]


def _describe_members(report: ClusterHealthReport) -> str:
    names = []
    for row in status_rows.build_member_table_rows(report):
        notes = [each for each in (row["role"], row["state"]) if each not in {"voter", "up"}]
        names.append(row["name"] + (f" ({', '.join(notes)})" if notes else ""))
    return ", ".join(names)


def _describe_sources(report: ClusterHealthReport) -> Iterator[tuple[str, str]]:
    rows = status_rows.build_source_table_rows(report)
    if not rows:
        yield "Source", report["source"]["error"] or "none: kingbus source set"
    for row in rows:
        behind = row["behind"] and f"{row['behind']} behind"
        words = row["address"], row["status"], behind, f"semi-sync {row['semi_sync']}"
        yield _label("Source", row["channel"]), ", ".join(filter(None, words))


def _describe_logs(report: ClusterHealthReport, now: float) -> Iterator[tuple[str, str]]:
    for channel in report["channels"]:
        if since := channel.get("first_time"):
            age = format_duration_rounded_down(max(now - parse_time(since), 0))
            less = "" if channel.get("first_is_complete") else "less than "
            yield _label("Log", channel["name"]), f"reaches back {less}{age}"


def _describe_replicas(report: ClusterHealthReport) -> str:
    states = Counter(row["state"] for row in status_rows.build_replica_table_rows(report))
    return ", ".join(f"{count} {state}" for state, count in states.items()) or "none"


def _describe_archive(archive: ArchiveData) -> str:
    if status_rows.are_archive_counts_unknown(archive["files"], archive.get("unreadable")):
        return "not read, so its files are unknown"
    words = [format_count_with_noun(archive["files"], "file")]
    if waiting := archive["files_behind"]:
        words.append(f"{waiting} waiting")
    if missing := archive.get("files_missing"):
        words.append(f"{missing} missing")
    if until := archive.get("recoverable_until"):
        words.append(f"recoverable until {until}")
    return ", ".join(words)


def _label(noun: str, channel: str) -> str:
    return f"{noun} of channel {channel}" if channel else noun
