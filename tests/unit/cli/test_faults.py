"""What `status`, `doctor` and the page say of each fault that the manual lists."""

import copy
import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml

from kingbus.admin import status
from kingbus.admin.page import live
from kingbus.cli.main import invoke
from kingbus.source.faults import RESERVE_FULL
from tests.support.browser import opened_page
from tests.support.faults import rows
from tests.unit.cli.test_doctor import (
    DENIED,
    Captured,
    Facts,
    Fault,
    archive,
    away,
    dead,
    healthy,
    member,
    refused,
    replica,
    source,
    warns,
)

__all__ = ["healthy"]  # a fixture

ROOT = Path(__file__).resolve().parents[3]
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
    archive(files_behind=3, recoverable_until=status.schema.time_text(time.time() - 7200))(facts)


REFUSED = "10.0.0.9:3306: Connection refused"
FULL = source(status="error", error=RESERVE_FULL)
NO_ROOM = warns("the disk is full: it has no room for another segment")
USED_UP = warns("reserve-data-size is used up: the receiver is paused")
AHEAD = member("n2", warnings=["its clock is 90 s ahead of that of the node asked"])

FAULTS: dict[str, Fault] = {
    "one member is dead": dead("n3", of=3),
    "two members are dead": dead("n2", "n3", of=3),
    "the source is down": source(status="connecting", error=REFUSED),
    "the source's password has changed": source(status="error", error=DENIED),
    "a replica is stopped": together(away(None), none_attached),
    "a replica receives slowly": replica(host="db4", lag_bytes=1, lag_seconds=600.0),
    "a replica is cut off soon": away(2400.0),
    "a replica is refused": refused("purged"),
    "the reserve is full": together(FULL, USED_UP),
    "the disk is full": together(FULL, NO_ROOM),
    "a clock is wrong": AHEAD,
    "a certificate expires": warns("certificate (admin): admin.pem expires 2027-01-01"),
    "the archive cannot be written": warns("the archive is not written: no such bucket"),
    "the archive is slow": late_archive,
}


def test_all_faults_are_in_the_manual() -> None:
    assert rows().keys() == FAULTS.keys()


def test_all_faults_are_also_caused_for_real() -> None:
    """Except one, which would take ten minutes."""
    real = (ROOT / "tests/integration/test_alerting.py").read_text()
    assert [name for name in FAULTS if f'.sees("{name}"' not in real] == ["the archive is slow"]


@pytest.mark.parametrize("name", FAULTS)
def test_what_is_said_of_a_fault(
    healthy: Facts,
    name: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Captured,
) -> None:
    """As the manual shows it, and nothing of it without the fault."""
    in_status, _, in_doctor, *alert = rows()[name]
    told = []
    for fault in (lambda _: None, FAULTS[name]):
        facts = copy.deepcopy(healthy)
        fault(facts)
        for command in ("status", "doctor"):
            monkeypatch.setattr(f"kingbus.cli.{command}.facts_of", lambda *_, facts=facts: facts)
            invoke([command])
            told.append(" ".join(capsys.readouterr().out.split()))
    before_status, before_doctor, after_status, after_doctor = told
    assert in_status in after_status
    assert in_doctor in after_doctor
    assert in_doctor not in before_doctor
    assert in_status not in before_status
    rules = [rule["alert"] for group in ALERTS["groups"] for rule in group["rules"]]
    assert [each for each in alert if each and each not in rules] == []


# The page ----------------------------------------------------------------------------------------

FILES = {"/": "index.html", "/page.css": "page.css", "/page.js": "page.js"}


class Answers(BaseHTTPRequestHandler):
    """The page's own files, and what its server tells it."""

    server: "Teller"

    def do_GET(self) -> None:
        if self.path == "/live":
            self._answer(b"data: %b\n\n" % json.dumps(self.server.told).encode())
        elif self.path in FILES:
            self._answer((ROOT / "kingbus/admin/page" / FILES[self.path]).read_bytes())
        else:
            self.send_error(404)

    def _answer(self, body: bytes) -> None:
        self.send_response(200)
        kind = {".css": "text/css", ".js": "text/javascript"}.get(Path(self.path).suffix)
        self.send_header("Content-Type", kind or "text/html; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Nothing."""


class Teller(ThreadingHTTPServer):
    told: Facts

    def tell(self, healthy: Facts, fault: Fault) -> str:
        """Its URL, where the page now shows this fault."""
        facts = copy.deepcopy(healthy)
        fault(facts)
        sources = {"": facts["source"]}
        told = facts["cluster_status"], facts["cluster"], sources, facts["archive"]
        self.told = live.shown(*told, time.time()) | {"lately": []}
        return f"http://127.0.0.1:{self.server_port}"


@contextmanager
def teller() -> Iterator[Teller]:
    with Teller(("127.0.0.1", 0), Answers) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.slow
def test_what_the_page_shows_of_each_fault(healthy: Facts, tmp_path: Path) -> None:
    """In a real browser, and nothing of it without the fault."""
    with teller() as server, opened_page(tmp_path / "profile") as page:
        page.open(server.tell(healthy, lambda _: None))
        page.see("OK 2 of 2 members up", "up to date")
        before = page.text()
        for name, fault in FAULTS.items():
            in_page = rows()[name][1]
            assert in_page not in before
            page.open(server.tell(healthy, fault))
            page.see(in_page)
