"""The problems of the binlog archive (the copy of the binlog files in a bucket or directory), and its health checks:
missing files, damaged files and upload lag. This module does no I/O.

Upload errors are not checked here, because each cluster member reports its own.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus.admin.health.checks.examination import add_checks
from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.checks.warnings import convert_self_reported_problems, list_self_reported_problems
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.subjects import ARCHIVE_SUBJECT
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.inputs.units import parse_time
from kingbus.base.problems import (
    CodeWithRow,
    Effect,
    ProblemCode,
    ProblemKind,
    PrometheusAlertRule,
    add_problems,
)
from kingbus.base.texts import format_count_with_noun

ARCHIVE_LAG_WARNING_SECONDS: Final = 600
"""`kingbus status` warns if the binlog archive is more than this many seconds behind. Normally even the source's
current binlog file is uploaded every 30 s.
"""
_ARCHIVE_ENCRYPTION_ALERT: Final = PrometheusAlertRule("KingbusArchiveEncryption", "5m")
_ARCHIVE_INCOMPLETE_ALERT: Final = PrometheusAlertRule("KingbusArchiveIncomplete", "5m")


class ArchiveProblem(CodeWithRow):
    """The problems that only this feature names."""

    # The formatter would put each row into a second pair of brackets.
    # fmt: off
    ARCHIVE_CLEAR = "archive-clear", ProblemKind(
        "warning", _ARCHIVE_ENCRYPTION_ALERT,
        "the members' logs are encrypted but the binlog archive is not",
        "set archive.encrypt.key-file on every member, and restart one at a time",
        "make one key with `openssl rand -hex 32`, and keep a copy outside the cluster. Put it in a file with mode "
        "0600, set archive.encrypt.key-file on every member, and restart one at a time",
        "whoever can read the archive can read every row",
        restarts_member=True,
    )
    ARCHIVE_KEY = "archive-key", ProblemKind(
        "warning", _ARCHIVE_ENCRYPTION_ALERT,
        "a member lacks one of the archive's encryption keys, so it cannot use the files encrypted with that key",
        "copy the file in archive.encrypt.key-file from a member that has the key",
        "copy the file in archive.encrypt.key-file from a member that has the key: it is read within a minute. If the "
        "setting is missing, add it and restart the member",
        "while this member is the leader, it archives nothing, and stops pulling once the reserve is full",
    )
    ARCHIVE_GAP = "archive-gap", ProblemKind(
        "warning", _ARCHIVE_INCOMPLETE_ALERT,
        "binlog files are missing in the archive, and no registered backup is newer than that gap",
        "make a new backup, and register it with kingbus backup note",
        "make a new backup, as older ones cannot be brought past the gap, and register it: `kingbus backup note "
        "after-gap --backup FILE`. This warning also ends once the files before the gap are deleted (archive.keep)",
        cause="the missing binlog files were purged before they were archived, and cannot be fetched from the source",
    )
    ARCHIVE_NOT_SHARED = "archive-not-shared", ProblemKind(
        "warning", _ARCHIVE_INCOMPLETE_ALERT,
        "the members do not see one archive: another member's has binlog data that this member's lacks",
        "mount one shared directory at archive.to on every machine, after copying each machine's own files into it",
        "on each machine that lacks the shared directory, one at a time: stop the node, copy everything in archive.to "
        "into the shared directory without replacing a file, mount that at archive.to, and start the node. The leader "
        "then archives again what is missing and still in the log",
        "a mount is missing, or archive.to names different places. Each leader writes to its own, so none is whole",
        restarts_member=True,
    )
    ARCHIVE_LOST = "archive-lost", ProblemKind(
        "warning", _ARCHIVE_INCOMPLETE_ALERT,
        "the archive has lost binlog files that kingbus did not delete, or does not hand out its old files",
        "put the lost files back, or make a new backup and register it with kingbus backup note",
        "check the archive's mount, and remove any rule or job that deletes its files: archive.keep does that safely. "
        "Put the lost files back, with their catalogue entries. Otherwise make a new backup, and register it: "
        "`kingbus backup note after-loss --backup FILE`. Without GTIDs none can be registered: delete the catalogue "
        "entries up to the last lost file, and this warning ends two days after the loss",
        "a lifecycle rule, a deletion by hand, or a missing mount",
    )
    BACKUP_INCOMPLETE = "backup-incomplete", ProblemKind(
        "warning", _ARCHIVE_INCOMPLETE_ALERT,
        "a noted backup cannot be rolled forward with the binlog files in the log and the archive",
        "put the missing files back into the archive, or make sure of a newer backup and forget this one",
        cause="the archive has lost files or has a gap, or the backup is older than the archive or the change to GTIDs",
    )
    ARCHIVE_OVER_LIMIT = "archive-over-limit", ProblemKind(
        "warning", PrometheusAlertRule("KingbusArchiveOverLimit", "1h"),
        "the binlog archive stays over archive.keep or archive.keep-size, since its old files are needed and cannot be "
        "deleted",
        "remove whatever still needs the oldest archived files, as the problem describes, or raise the limit",
        cause="the relay's log, a registered backup, a point-in-time recovery or a reader still needs the oldest "
        "archived files",
    )
    ARCHIVE_DAMAGED = "archive-damaged", ProblemKind(
        "degraded", _ARCHIVE_INCOMPLETE_ALERT,
        "an entry of the archive is unreadable, or `archive verify` has found a damaged file",
        "move the named objects out of the archive, and a minute later run kingbus archive verify",
        "move the named objects out of the archive: files that the log still has are archived again within a minute. "
        "After that: `kingbus archive verify`",
        "the archive's storage returned different data than was written",
        breaks_functionality=True,
    )
    # fmt: on


def check_archive_contents(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding if the binlog archive has damaged files, or lacks files that no later backup makes
    unnecessary.
    """
    archive = report["archive"]
    if archive is None:
        return
    if archive["damaged"]:
        problem = f"archived files are damaged: {', '.join(archive['damaged'])}"
        yield build_finding(ArchiveProblem.ARCHIVE_DAMAGED, ARCHIVE_SUBJECT, problem)
    if (missing := archive["files_missing"]) and not archive.get("backup_after_gap"):
        files = format_count_with_noun(missing, "file")
        yield build_finding(
            ArchiveProblem.ARCHIVE_GAP,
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


add_problems(ArchiveProblem)
add_checks(check_archive_contents, find_archive_lag_problems, after=convert_self_reported_problems)
