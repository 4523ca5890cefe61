"""The status and the page of a relay whose source has thousands of GTID sources."""

import copy
import json
import time
from uuid import UUID

import pytest

from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.verdict import derive_cluster_verdict
from kingbus.admin.http.page.live import build_status_page_data
from kingbus.admin.status.examiner import HealthCheckResult
from kingbus.cli.status import _print_status_report
from tests.support.health.reports import Facts, archive, source

MANY = ",".join(f"{UUID(int=each)}:1-100000" for each in range(1, 3001))
HINT = f"accept that they are lost: `kingbus source accept-gap {MANY}`"


def test_the_status_stays_short_and_says_where_the_sets_are(healthy: Facts, capsys: pytest.CaptureFixture[str]) -> None:
    report = copy.deepcopy(healthy)
    archive(recoverable_gtid_set=MANY)(report)
    source(executed_gtid_set=MANY, purged_gtid_set=MANY)(report)
    _print_status_report(report, [], verbose=True)
    printed = capsys.readouterr().out
    assert len(printed) < 8000
    assert "--json has all of it" in printed


def test_only_the_advice_has_the_command_with_a_long_gap(healthy: Facts, capsys: pytest.CaptureFixture[str]) -> None:
    report, now = copy.deepcopy(healthy), time.time()
    error = f"the source has purged transactions that the relay lacks: {MANY} ({HINT})"
    report["source"] |= {"status": "error", "code": "purged", "error": error, "hint": HINT}
    findings = find_problems(report, now)
    _print_status_report(report, findings, verbose=True)
    assert len(capsys.readouterr().out) < 8000

    verdict = derive_cluster_verdict(report["cluster"], findings)
    page = build_status_page_data(HealthCheckResult(report=report, findings=findings, verdict=verdict), now)
    assert [page[key][0].pop("advice") for key in ("problems", "shown_problems")] == [HINT, HINT]
    assert len(json.dumps(page)) < 20_000
