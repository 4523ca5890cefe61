"""Links findings that are only consequences of another, such as waiting commits that are caused by a lost leader. This
module does no I/O.

Every problem keeps its own code for scripts, metrics and alerts. People are shown just the cause, followed by its
effects; see `finding.condense_findings_for_display`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace

from kingbus.admin.health.checks.finding import CauseLink, Finding
from kingbus.admin.health.checks.members import describe_wrong_clocks, members_with_another_log
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport, get_receiver_error_code
from kingbus.admin.health.status_rows import (
    build_member_table_rows,
    receiver_status_by_channel,
    source_subject,
)
from kingbus.admin.health.subjects import CLUSTER_SUBJECT, Subject, SubjectKind
from kingbus.base.api_types import SyncerStatusData
from kingbus.base.problems import ProblemCode

CauseAndEffect = tuple[Finding | None, Finding | None, str]
"""A link between two findings, as a tuple of the consequence, its cause, and the text about the consequence that is
shown after the cause.
"""
FEATURE_LINKS: list[
    Callable[[ClusterHealthReport, str, SyncerStatusData, Sequence[Finding]], Iterable[CauseAndEffect]]
] = []
"""The features' functions that find links within one channel."""


def link_problems_to_causes(report: ClusterHealthReport, findings: Sequence[Finding]) -> list[Finding]:
    """Return a copy of `findings`, in which each problem that results from another problem has its `follows` field set
    to that cause.
    """
    links = [*_find_effects_of_different_logs(report, findings), *_find_effects_of_lost_leader(report, findings)]
    for channel, source in receiver_status_by_channel(report).items():
        links += _find_effects_of_source_faults(source, channel, findings)
        links += (link for find in FEATURE_LINKS for link in find(report, channel, source, findings))
    links += _find_effects_of_starvation(findings)
    links += _find_effects_of_wrong_clocks(report, findings)
    follows: dict[Finding, CauseLink] = {}
    for consequence, cause, effect in links:
        if consequence is not None and cause is not None:
            follows.setdefault(consequence, CauseLink(cause.code, cause.subject, effect))
    return [replace(each, follows=follows.get(each)) for each in findings]


def get_finding(findings: Sequence[Finding], subject: Subject, *codes: str) -> Finding | None:
    """Return the finding of the node or server `subject` that has one of `codes`, preferring earlier codes. Return None
    if there is no such problem.
    """
    own = [each for each in findings if each.subject == subject]
    return next((each for code in codes for each in own if each.code == code), None)


def _find_effects_of_different_logs(
    report: ClusterHealthReport, findings: Sequence[Finding]
) -> Iterator[CauseAndEffect]:
    """Yield links from members that do not reach each other to the difference between their logs."""
    cause = get_finding(findings, CLUSTER_SUBJECT, ProblemCode.LOGS_DIFFER)
    for name in (report["node"]["name"], *members_with_another_log(report)) if cause else ():
        member = Subject(SubjectKind.MEMBER, name)
        yield get_finding(findings, member, ProblemCode.NODE_CUT_OFF, ProblemCode.MEMBER_SILENT), cause, ""


def _find_effects_of_wrong_clocks(report: ClusterHealthReport, findings: Sequence[Finding]) -> Iterator[CauseAndEffect]:
    for name in describe_wrong_clocks(report):
        member = Subject(SubjectKind.MEMBER, name)
        cut_off = get_finding(findings, member, ProblemCode.NODE_CUT_OFF, ProblemCode.MEMBER_SILENT)
        yield cut_off, get_finding(findings, member, ProblemCode.CLOCK_DIFFERS), "it is cut off from the other members"


def _find_effects_of_starvation(findings: Sequence[Finding]) -> Iterator[CauseAndEffect]:
    """Yield links to a member's lack of CPU time from the problems whose advice would blame a disk or the network."""
    for starved in (each for each in findings if each.code == ProblemCode.MEMBER_STARVED):
        cause = get_finding(findings, starved.subject, ProblemCode.CPU_LIMITED) or starved
        if cause is not starved:
            yield starved, cause, "it is starved of CPU time"
        for each in findings:
            if each.subject == starved.subject and each.kind.starvation_text:
                yield each, cause, each.kind.starvation_text
            elif each.code == ProblemCode.COMMITS_WAIT and each.is_cause_unknown and starved.severity != "warning":
                yield each, cause, f"commits wait at the {each.subject}"


def _find_effects_of_lost_leader(report: ClusterHealthReport, findings: Sequence[Finding]) -> Iterator[CauseAndEffect]:
    """While the cluster has no leader, yield links from the resulting problems to that cause: commits that wait at the
    source, and down members if the majority is lost.
    """
    if RaftQuorumStatus(report["cluster"]).has_leader:
        return
    cause = next((each for each in findings if each.code in {ProblemCode.NO_MAJORITY, ProblemCode.NO_LEADER}), None)
    # Keep a member that has exited with an error as a separate problem. It reports its own reason, and the general
    # advice to start the member again would not help.
    ended = {row["name"] for row in build_member_table_rows(report) if row.get("has_ended")}
    for each in findings:
        if each.code == ProblemCode.COMMITS_WAIT:
            yield (
                each,
                cause,
                (
                    f"commits at the {each.subject} wait for the relay's semi-sync "
                    "acknowledgement, unless the emergency exit was taken"
                ),
            )
        elif each.code == ProblemCode.MEMBER_DOWN and each.subject.name not in ended:
            yield each, cause if cause and cause.code == ProblemCode.NO_MAJORITY else None, ""


def _find_effects_of_source_faults(
    source: SyncerStatusData, channel: str, findings: Sequence[Finding]
) -> Iterator[CauseAndEffect]:
    """Yield links from commits that wait for semi-sync to the source's fault that causes this."""
    name = source_subject(source, channel)
    stopped = get_finding(findings, name, ProblemCode.SOURCE_STOPPED)
    if source["status"] != "running":
        cause = stopped or get_finding(findings, name, get_receiver_error_code(source), ProblemCode.SOURCE_ERROR)
        for each in findings:
            if (each.code, each.subject) == (ProblemCode.COMMITS_WAIT, name) and not each.is_reported:
                yield each, cause, each.problem
    elif unheard := get_finding(findings, name, ProblemCode.FOUNDER_UNHEARD):
        waiting = get_finding(findings, name, ProblemCode.COMMITS_WAIT)
        if waiting is not None and waiting.action == unheard.action:
            yield waiting, unheard, "commits wait at the source"
