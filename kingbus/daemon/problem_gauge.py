"""Keeps `kingbus_problem` and `kingbus_site_answer` current while they are scraped."""

import time
from collections import Counter
from typing import Final

import trio

from kingbus import metrics
from kingbus.admin.status.examiner import ClusterHealthChecker
from kingbus.daemon.site_gauge import export_answers
from kingbus.health.table import PROBLEM_KINDS_BY_CODE

SCRAPE_WAIT_SECONDS_MAX: Final = 0.25
"""How long a Prometheus scrape waits for a new health check of the cluster before it uses the
previous result.
"""
RESULT_STALE_SECONDS: Final = 10.0
"""If an examination of the cluster takes longer than this, the previous result counts as stale."""
_STALE_PROBLEM_CODE: Final = "request-failed"


class ProblemGauge:
    """Updates the problem metrics. `run` examines the cluster whenever `refresh` requests it."""

    def __init__(self, examiner: ClusterHealthChecker) -> None:
        self._examiner = examiner
        self._wanted = trio.Event()
        self._done = trio.Event()
        self._wanted_at = 0.0

    async def refresh(self) -> None:
        """Request an examination of the cluster, and wait briefly for it to update the metrics."""
        if not self._wanted.is_set():
            self._wanted_at = trio.current_time()
            self._wanted.set()
        elif trio.current_time() - self._wanted_at > RESULT_STALE_SECONDS:
            metrics.PROBLEM.labels(
                _STALE_PROBLEM_CODE, PROBLEM_KINDS_BY_CODE[_STALE_PROBLEM_CODE].severity
            ).set(1)
            metrics.SITE_ANSWER.clear()
        with trio.move_on_after(SCRAPE_WAIT_SECONDS_MAX):
            await self._done.wait()

    async def run(self) -> None:
        """Examine the cluster on each request and update the metrics, until cancelled."""
        while True:
            await self._wanted.wait()
            counts = Counter(
                {
                    (code, kind.severity): 0
                    for code, kind in PROBLEM_KINDS_BY_CODE.items()
                    if kind.alert
                }
            )
            examination = await self._examiner.examine()
            findings = examination.findings
            export_answers(examination.report, findings, time.time())
            subjects = {(each.code, each.severity, each.subject) for each in findings}
            counts.update((code, severity) for code, severity, _ in subjects)
            metrics.PROBLEM.clear()
            for labels, count in counts.items():
                metrics.PROBLEM.labels(*labels).set(count)
            self._done.set()
            self._wanted, self._done = trio.Event(), trio.Event()
