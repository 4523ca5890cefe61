"""Decides whether a warning that the health checks no longer find has ended. No I/O.

A warning also vanishes when nobody can see its subject: a new leader has not polled the servers yet, a guard is gone,
or the source is down. Such a warning stays open in the journal.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.health.report import ClusterHealthReport, read_obstacle_kind
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.journal.change_detector import OBSOLETE, OVER, JournalObservation
from kingbus.base.api_types import ClusterStatusData, SyncerStatusData
from kingbus.base.problems import ProblemCode, get_problem_kind
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind
from kingbus.relay.state.old_records import does_journal_text_name

SETTLE_SECONDS: Final = 20.0
"""How long a leader must have watched before it would have found a lasting problem again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """What the leader sees in one health check."""

    report: ClusterHealthReport
    findings: Sequence[Finding]
    is_settled: bool
    """Whether this node has led for `SETTLE_SECONDS`."""
    steady: Collection[str]
    """The channels on which it has pulled for that long without a break."""
    away: Collection[str] = ()
    """The names of the replicas that are not connected."""

    def known_findings(self) -> list[Finding]:
        """Return the findings without those that only say that no guard was heard yet."""
        unheard = {
            channel
            for channel, source in receiver_status_by_channel(self.report).items()
            if read_obstacle_kind(source) is FailoverObstacleKind.GUARDS_UNKNOWN
        }
        return [e for e in self.findings if e.code != ProblemCode.FAILOVER_UNREADY or e.subject.channel not in unheard]

    def judge(self, warning: JournalObservation) -> str:
        """Return OVER, OBSOLETE, or "" if it is not known whether the vanished warning holds."""
        status = self.report["cluster_status"]
        if status is None or any(each.code == ProblemCode.REQUEST_FAILED for each in self.findings):
            return ""
        kind, address, channel = Subject.from_journal(warning.subject)
        if not address or kind not in {SubjectKind.SOURCE, SubjectKind.SERVER}:
            return OVER if self.is_settled and self._is_seen(warning, kind, status) else ""
        if channel and channel not in self.report["named_sources"]:
            return OBSOLETE
        source = receiver_status_by_channel(self.report).get(channel)
        if source is None or any(
            (each["code"], each["subject"]) == (warning.code, address) for each in source.get("problems", ())
        ):
            return ""
        is_steady = channel in self.steady and source["status"] == "running"
        if address == (source.get("current_addr") or source["mysql_addr"]):
            return _judge_source(warning.code, source, is_steady=is_steady)
        if kind is SubjectKind.SOURCE:
            return OBSOLETE
        return _judge_server(warning.code, address, source, is_steady=is_steady)

    def _is_seen(self, warning: JournalObservation, kind: SubjectKind, status: ClusterStatusData) -> bool:
        """Tell whether the check covered the member, replica, archive or cluster in question."""
        members = status["members"]
        silent = {each["name"] for each in members if each["problem"] or not each["isUp"]}
        if warning.code in {ProblemCode.TAKEOVER_UNREADY, ProblemCode.QUERIES_REFUSED} and not self.steady:
            return False
        if any(each["name"] == warning.subject for each in members):
            return warning.subject not in silent
        if kind is SubjectKind.ARCHIVE:
            return self.report["archive"] is not None
        if kind in {SubjectKind.REPLICA, SubjectKind.REPLICAS}:
            is_away = any(_is_about_replica(warning, name) for name in self.away)
            return not is_away and not any(each["problem"] and each["isUp"] for each in members)
        return not silent


def _is_about_replica(warning: JournalObservation, name: str) -> bool:
    if (subject := Subject.from_journal(warning.subject)).kind is SubjectKind.REPLICA:
        return name == subject.full_name
    return name in warning.replicas if warning.replicas else does_journal_text_name(warning.text, name)


def _judge_source(code: str, source: SyncerStatusData, *, is_steady: bool) -> str:
    is_safe = bool(source.get("commits_are_safe"))
    if get_problem_kind(code).concerns_guards:
        readiness = source.get("failover")
        if readiness and not readiness["is_guarded"]:
            return OBSOLETE
        is_well = bool(readiness and readiness["candidate"])
    elif code.startswith("semi-sync-"):
        if is_steady and not source["semi_sync"]:
            return OBSOLETE
        is_well = is_safe
    elif code == ProblemCode.CLOCK_DIFFERS:
        is_well = source.get("clock_difference_seconds") is not None
    else:
        is_well = is_steady or get_problem_kind(code).is_stored
    return OVER if is_well else ""


def _judge_server(code: str, address: str, source: SyncerStatusData, *, is_steady: bool) -> str:
    row = next((each for each in source.get("instances", ()) if each["address"] == address), None)
    if row is None:
        return OBSOLETE if is_steady else ""
    answers = bool(row.get("version")) and row.get("verdict") != "unreachable"
    kind = get_problem_kind(code)
    if kind.ends_once == "promotable":
        if not row["may_promote"] and is_steady:
            return OBSOLETE
        is_well = bool(row.get("promotable"))
    elif kind.ends_once == "answering":
        is_well = answers
    else:
        is_well = (answers and is_steady) or kind.is_stored
    return OVER if is_well else ""
