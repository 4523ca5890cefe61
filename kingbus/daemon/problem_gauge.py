"""Runs the cluster's health checks when Prometheus scrapes the node, and exports the results as the metrics
`kingbus_problem` and `kingbus_site_answer`.
"""

import time
from collections import Counter
from typing import Final

import trio

from kingbus.admin.status.examiner import ClusterHealthChecker
from kingbus.base import metrics
from kingbus.base.problems import PROBLEM_KINDS_BY_CODE, ProblemCode
from kingbus.failover.node.site_gauge import export_status_summary_metrics

SCRAPE_WAIT_SECONDS_MAX: Final = 0.25
"""How long a Prometheus scrape waits for a new health check of the cluster before it uses the previous result."""
HEALTH_RESULT_STALE_SECONDS: Final = 10.0
"""If a health check of the cluster takes longer than this, the metrics report a failed request instead of presenting
the previous result as current.
"""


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
            counts = Counter({(code, kind.severity): 0 for code, kind in PROBLEM_KINDS_BY_CODE.items() if kind.alert})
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
