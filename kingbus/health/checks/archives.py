"""Findings about the archive, except for write errors, which members raise. Pure."""

from collections.abc import Iterator
from typing import Final

from kingbus.health.checks.finding import Finding, finding
from kingbus.health.checks.warnings import of_members
from kingbus.health.report import Report
from kingbus.health.summary import duration
from kingbus.inputs.units import parse_time
from kingbus.texts import counted

ARCHIVE: Final = "archive"
LATE_SECONDS: Final = 600
"""The open file is archived every 30 s, if the store keeps up."""


def contents(report: Report) -> Iterator[Finding]:
    """Missing and damaged files."""
    archive = report["archive"]
    if archive is None:
        return
    if archive["damaged"]:
        problem = f"archived files are damaged: {', '.join(archive['damaged'])}"
        yield finding("archive-damaged", ARCHIVE, problem)
    if (missing := archive["files_missing"]) and not archive.get("backup_after_gap"):
        files = counted(missing, "file")
        yield finding("archive-gap", ARCHIVE, f"it lacks {files}, and serves nothing before them")


def lateness(report: Report) -> Iterator[Finding]:
    """An archive that does not keep up, unless something else says why. See `report["now"]`."""
    archive = report["archive"]
    if archive is None or not archive["files_behind"] or not archive["recoverable_until"]:
        return
    if report["source"].get("status") != "running":
        return  # then nothing new is archived either
    if any(each["code"] == "archive-behind" for _, each in of_members(report)):
        return
    late = report["now"] - parse_time(archive["recoverable_until"])
    if late > LATE_SECONDS:
        yield finding(
            "archive-behind",
            ARCHIVE,
            f"it ends {duration(late)} ago: so much would be lost with all members",
            cause=f"{archive['files_behind']} closed files wait: the store takes less than the "
            "source writes, or the archive is new",
            action="wait while it catches up; otherwise use a faster store, or compression",
            advice="watch it: `kingbus archive status`. `archive.compression: zstd` sends less",
        )
