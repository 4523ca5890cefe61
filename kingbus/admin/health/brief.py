"""Sums up the relay in a few lines, so that a healthy `kingbus status` fits a terminal. No I/O."""

from collections import Counter
from collections.abc import Iterator

from kingbus.admin.health import status_rows
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.api_types import ArchiveData
from kingbus.base.inputs.units import parse_time
from kingbus.base.texts import format_count_with_noun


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
