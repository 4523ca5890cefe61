"""Health checks for the binlog archive (the copy of the binlog files in a bucket or directory): missing files, damaged
files and upload lag. This module does no I/O.

Upload errors are not checked here, because each cluster member reports its own.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.checks.warnings import list_self_reported_problems
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.subjects import ARCHIVE_SUBJECT
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.inputs.units import parse_time
from kingbus.base.problems import Effect, ProblemCode
from kingbus.base.texts import format_count_with_noun

ARCHIVE_LAG_WARNING_SECONDS: Final = 600
"""`kingbus status` warns if the binlog archive is more than this many seconds behind. Normally even the source's
current binlog file is uploaded every 30 s.
"""


def check_archive_contents(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding if the binlog archive has damaged files, or lacks files that no later backup makes
    unnecessary.
    """
    archive = report["archive"]
    if archive is None:
        return
    if archive["damaged"]:
        problem = f"archived files are damaged: {', '.join(archive['damaged'])}"
        yield build_finding(ProblemCode.ARCHIVE_DAMAGED, ARCHIVE_SUBJECT, problem)
    if (missing := archive["files_missing"]) and not archive.get("backup_after_gap"):
        files = format_count_with_noun(missing, "file")
        yield build_finding(
            ProblemCode.ARCHIVE_GAP,
            ARCHIVE_SUBJECT,
            f"the binlog archive lacks {files}, and serves nothing before that gap",
        )


def find_archive_lag_problems(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report a binlog archive whose newest data is older than `ARCHIVE_LAG_WARNING_SECONDS`, unless a stopped receiver
    or a reported upload error already explains the delay.
    """
    archive = report["archive"]
    if archive is None or not archive["files_behind"] or not archive["recoverable_until"]:
        return
    if report["source"].get("status") != "running":
        # Do not report the binlog archive as lagging while kingbus is not replicating from the source, because there
        # are no new events to upload.
        return
    if any(each["code"] == ProblemCode.ARCHIVE_BEHIND for _, each in list_self_reported_problems(report)):
        return
    late = report["now"] - parse_time(archive["recoverable_until"])
    if late > ARCHIVE_LAG_WARNING_SECONDS:
        found = build_finding(
            ProblemCode.ARCHIVE_BEHIND,
            ARCHIVE_SUBJECT,
            f"the binlog archive ends {format_duration_rounded_down(late)} ago: later data would "
            "be lost if all members failed",
            cause=f"the archive is {format_count_with_noun(archive['files_behind'], 'closed binlog file')} behind: its "
            "storage is slower than the source writes, or the archive is new",
            action="wait while the archive catches up; otherwise use faster storage for it, or compression",
            advice="watch it: `kingbus archive status`. `archive.compression: zstd` sends less",
        )
        yield replace(found, effect=Effect.WAITS)
