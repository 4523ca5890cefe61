"""What `status`, `doctor` and the page say of each fault that the manual lists."""

import copy
import time
from pathlib import Path

import pytest
import yaml

from kingbus.admin.status import cluster_status
from kingbus.base.problems import DISK_RESERVE_FULL_TEXT
from kingbus.cli.main import run_cli_command
from tests.support.browser import opened_page
from tests.support.faults import rows
from tests.support.health.reports import (
    DENIED,
    Captured,
    Facts,
    Fault,
    archive,
    away,
    dead,
    refused,
    replica,
    source,
    warns,
)
from tests.support.shown_page import teller
from tests.support.waiting import wait_for

ROOT = Path(__file__).resolve().parents[4]
ALERTS = yaml.safe_load((ROOT / "conf/alerts.yaml").read_text())


def together(*faults: Fault) -> Fault:
    def fault(facts: Facts) -> None:
        for each in faults:
            each(facts)

    return fault


def none_attached(facts: Facts) -> None:
    facts["cluster_status"]["replicas"] = []


def late_archive(facts: Facts) -> None:
    """By two hours from now: a test may run long after it was collected."""
    archive(files_behind=3, recoverable_until=cluster_status.schema.time_text(time.time() - 7200))(facts)


REFUSED = "10.0.0.9:3306: Connection refused"
FULL = source(status="error", error=DISK_RESERVE_FULL_TEXT)
NO_ROOM = warns("the disk is full: it has no room for another segment")
USED_UP = warns("reserve-data-size is used up: the receiver is paused")
AHEAD = warns("its clock is 90 s ahead of that of the node asked", "n2")

FAULTS: dict[str, Fault] = {
    "one member is dead": dead("n3", of=3),
    "two members are dead": dead("n2", "n3", of=3),
    "the source is down": source(status="connecting", error=REFUSED),
    "the source's password has changed": source(status="error", error=DENIED, error_code="source-password"),
    "a replica is stopped": together(away(None), none_attached),
    "a replica receives slowly": replica(host="db4", lag_bytes=1, lag_seconds=600.0),
    "a replica is cut off soon": away(2400.0),
    "a replica is cut off": refused("purged"),
    "a replica is refused": refused("ahead"),
    "the reserve is full": together(FULL, USED_UP),
    "the disk is full": together(FULL, NO_ROOM),
    "a clock is wrong": AHEAD,
    "a certificate expires": warns("certificate (admin): admin.pem expires 2027-01-01"),
    "the archive cannot be written": warns("the archive is not written: no such bucket"),
    "the archive is slow": late_archive,
}


def test_every_fault_that_doctor_detects_is_documented() -> None:
    assert rows().keys() == FAULTS.keys()


@pytest.mark.parametrize("name", FAULTS)
def test_status_and_doctor_report_each_fault(
    healthy: Facts, name: str, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    """As the manual shows it, and nothing of it without the fault."""
    in_status, _, in_doctor, *alert = rows()[name]
    told = []
    for fault in (lambda _: None, FAULTS[name]):
        facts = copy.deepcopy(healthy)
        fault(facts)
        for command in ("status", "doctor"):
            module = "doctor.command" if command == "doctor" else command
            monkeypatch.setattr(f"kingbus.cli.{module}.fetch_cluster_health_report", lambda *_, facts=facts: facts)
            run_cli_command([command])
            told.append(" ".join(capsys.readouterr().out.split()))
    before_status, before_doctor, after_status, after_doctor = told
    assert in_status in after_status
    assert in_doctor in after_doctor
    assert in_doctor not in before_doctor
    assert in_status not in before_status
    rules = [rule["alert"] for group in ALERTS["groups"] for rule in group["rules"]]
    assert [each for each in alert if each and each not in rules] == []


# The page ----------------------------------------------------------------------------------------


@pytest.mark.process
def test_the_status_page_shows_each_fault_only_while_it_is_present(healthy: Facts, tmp_path: Path) -> None:
    """In a real browser, and nothing of it without the fault."""
    with teller() as server, opened_page(tmp_path / "profile") as page:
        server.tell(healthy)
        page.open(server.url)
        page.see("OK 3 of 3 members up", "attached\tall")
        before = page.text()
        for name, fault in FAULTS.items():
            in_page = rows()[name][1]
            assert in_page not in before
            facts = copy.deepcopy(healthy)
            fault(facts)
            server.tell(facts)
            page.see(in_page)
            server.tell(healthy)
            wait_for(lambda words=in_page: words not in page.text(), what="the fault to go")
