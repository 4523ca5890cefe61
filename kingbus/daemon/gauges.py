"""The metrics that are computed when they are scraped.

A scrape also runs the cluster's health checks, whose results are `kingbus_problem` and `kingbus_site_answer`. The
latter has the four summary lines of `kingbus status` (primary, commit safety, failover candidate and guards). Both come
from `admin.health.site`, so a dashboard and `kingbus status` cannot contradict each other.
"""

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, Literal

import trio

from kingbus import __version__
from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.site import SEVERITIES, SUCCESSOR_FITNESS_LABEL, ChannelServersSummary, summarize_channels
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.admin.status.examiner import ClusterHealthChecker
from kingbus.base import metrics
from kingbus.base.problems import ProblemCode, problem_kinds
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.tls.certificates import NodeCertificateManager
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.state.promotion import PROMOTION_DONE, get_last_failover_time

SCRAPE_WAIT_SECONDS_MAX: Final = 0.25
"""How long a Prometheus scrape waits for a new health check of the cluster before it uses the previous result."""
HEALTH_RESULT_STALE_SECONDS: Final = 10.0
"""If a health check of the cluster takes longer than this, the metrics report a failed request instead of presenting
the previous result as current.
"""

StatusSummaryTopic = Literal["primary", "commits", "successor", "guards"]
STATUS_SUMMARY_TOPICS: Final[Sequence[StatusSummaryTopic]] = ("primary", "commits", "successor", "guards")
UNKNOWN_SEVERITY_METRIC_VALUE: Final = -1
"""The value of the metric `kingbus_site_answer` for a status line that is unknown or does not apply. All other values
are indexes into `SEVERITIES`.
"""
UNKNOWN_STATUS_LABEL: Final = "unknown"


def export_status_summary_metrics(report: ClusterHealthReport, findings: Sequence[Finding], now: float) -> None:
    """Export the summary lines of `kingbus status` (primary, commit safety, failover candidate and guards) as the
    Prometheus metric `kingbus_site_answer`.

    All existing series are cleared first, so that no series remains for a former primary or a removed channel.
    """
    answers = compute_status_summary_metrics(report, findings, now)
    metrics.STATUS_SUMMARY_SEVERITY.clear()
    for (channel, question), (text, value) in answers.items():
        metrics.STATUS_SUMMARY_SEVERITY.labels(channel, question, text).set(value)


def compute_status_summary_metrics(
    report: ClusterHealthReport, findings: Sequence[Finding], now: float
) -> Mapping[tuple[str, StatusSummaryTopic], tuple[str, int]]:
    """Return a short label and a severity value for each summary line of `kingbus status`, for export as a metric.

    The keys are (channel name, topic). The topics are "primary" (which server is the source), "commits" (whether
    commits are safe), "successor" (which server would take over) and "guards" (whether automatic failover is running).
    """
    sources = {"": report["source"], **report["named_sources"]}
    answers = {
        (name, each): (UNKNOWN_STATUS_LABEL, UNKNOWN_SEVERITY_METRIC_VALUE)
        for name in sources
        for each in STATUS_SUMMARY_TOPICS
    }
    try:
        if not RaftQuorumStatus(report["cluster"]).has_leader:
            return answers
        sites = {site["channel"]: site for site in summarize_channels(report, findings, now)}
    except LookupError, TypeError, ValueError:
        # The health report contains replies from other members. If a reply is malformed, export "unknown" instead of
        # crashing this node.
        return answers
    configured = receiver_status_by_channel(report)
    for channel, question in answers:
        if site := sites.get(channel):
            value = SEVERITIES.index(site[question]["severity"])
            answers[channel, question] = _summary_line_as_metric_label(site, question), value
        elif sources[channel].get("status") is not None:
            text = "only a relay" if channel in configured else "no source"
            answers[channel, question] = text, UNKNOWN_SEVERITY_METRIC_VALUE
    return answers


def _summary_line_as_metric_label(site: ChannelServersSummary, question: StatusSummaryTopic) -> str:
    """Return one summary line of `kingbus status` as a short metric label, without the explanation that follows the
    colon.

    The explanation may contain times and GTIDs, which would create a new Prometheus series at every scrape.
    """
    text = site[question]["text"].partition(": ")[0]
    if question != "successor" or text == UNKNOWN_STATUS_LABEL:
        return text
    chosen = (row["address"] for row in site["instances"] if row["fitness"] == SUCCESSOR_FITNESS_LABEL)
    return next(chosen, text if site[question]["severity"] == "ok" else "nobody")


class HealthMetricsExporter:
    """Exports the results of the cluster's health checks as Prometheus metrics. Each scrape calls `refresh`, which
    makes the background task `run` perform the checks.
    """

    def __init__(self, examiner: ClusterHealthChecker) -> None:
        self._examiner = examiner
        self._wanted = trio.Event()
        self._done = trio.Event()
        self._wanted_at = 0.0

    async def refresh(self) -> None:
        """Request a health check of the cluster during a Prometheus scrape, and wait briefly for the check to update
        the metrics.
        """
        if not self._wanted.is_set():
            self._wanted_at = trio.current_time()
            self._wanted.set()
        elif trio.current_time() - self._wanted_at > HEALTH_RESULT_STALE_SECONDS:
            metrics.PROBLEM_COUNT.labels(ProblemCode.REQUEST_FAILED, ProblemCode.REQUEST_FAILED.kind.severity).set(1)
            metrics.STATUS_SUMMARY_SEVERITY.clear()
        with trio.move_on_after(SCRAPE_WAIT_SECONDS_MAX):
            await self._done.wait()

    async def run(self) -> None:
        """Run the cluster's health checks whenever a Prometheus scrape requests them, and update the metrics with the
        results. Runs until cancelled.
        """
        while True:
            await self._wanted.wait()
            counts = Counter({(code, kind.severity): 0 for code, kind in problem_kinds().items() if kind.alert})
            examination = await self._examiner.examine()
            findings = examination.findings
            export_status_summary_metrics(examination.report, findings, time.time())
            subjects = {(each.code, each.severity, each.subject) for each in findings}
            counts.update((code, severity) for code, severity, _ in subjects)
            metrics.PROBLEM_COUNT.clear()
            for labels, count in counts.items():
                metrics.PROBLEM_COUNT.labels(*labels).set(count)
            self._done.set()
            self._wanted, self._done = trio.Event(), trio.Event()


def refresh_gauges(
    store: RaftLogStore, operations: AdminOperationRegistry, certificates: NodeCertificateManager, purger: BinlogPurger
) -> None:
    """Update the gauges that are read from the node's objects at each scrape."""
    metrics.RAFT_LOG_SEGMENTS_BYTES.set(store.total_record_bytes)
    metrics.CONFIGURED_RESERVE_DATA_SIZE_BYTES.set(store.reserve_bytes)
    metrics.BUILD_INFO.labels(__version__).set(1)
    metrics.NODE_IS_READY.set(operations.node.is_ready)
    certificates.show()
    purger.show()
    metrics.REPLICA_LAG_SECONDS.clear()
    metrics.SOURCE_LAG_SECONDS.clear()
    metrics.SOURCE_PROMOTION_TIME.clear()
    for name, channel in operations.channels_by_name().items():
        choice = channel.relay.state.choice
        if choice is not None and (failed_over_at := get_last_failover_time(choice)):
            metrics.SOURCE_PROMOTION_TIME.labels(name, "guard").set(failed_over_at)
        if choice is not None and (last := choice.promotion).state == PROMOTION_DONE and not last.by_guard:
            metrics.SOURCE_PROMOTION_TIME.labels(name, "operator").set(last.time)
        if (behind := channel.source.receiver.seconds_behind()) is not None:
            metrics.SOURCE_LAG_SECONDS.labels(name).set(behind)
        for each in channel.server.replicas():
            if each.lag_seconds is not None:
                replica = each.seen_as or each.uuid or f"server id {each.server_id}"
                labels = (name, replica, each.host)
                metrics.REPLICA_LAG_SECONDS.labels(*labels).set(each.lag_seconds)
