"""The page's own files with data that a test chooses, and the data of clusters of any size."""

import json
import math
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from kingbus import __version__
from kingbus.admin.api.schema import time_text
from kingbus.admin.channels.models import InstanceData
from kingbus.admin.common.audit import AuditData
from kingbus.admin.common.operation import NonJsonReply
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.verdict import derive_cluster_verdict
from kingbus.admin.http.page import events, live, routes
from kingbus.admin.journal.reader import JournalData
from kingbus.admin.status.examiner import HealthCheckResult
from kingbus.admin.status.history import HISTORY_SAMPLES_MAX, SAMPLE_INTERVAL_SECONDS, ThroughputAndLagSample
from kingbus.cli.features import registered
from tests.support.admin.fakes import audit_words
from tests.support.health.reports import Facts

registered()  # the features add their problems

DAY = 86400
NO_PAST: Facts = {
    "lately": [],
    "failover_steps": [],
    "history": {"step_seconds": SAMPLE_INTERVAL_SECONDS, "samples": [ThroughputAndLagSample()] * HISTORY_SAMPLES_MAX},
    "logs": {},
    "archived": None,
}


class _Answers(BaseHTTPRequestHandler):
    server: Teller

    def do_GET(self) -> None:
        if self.path == "/live":
            self._begin("text/event-stream")
            with suppress(ConnectionError):
                for data in self.server.news():
                    self.wfile.write(data + b"\n\n")
        elif file := self.server.files.get(self.path):
            self._begin(file.media_type)
            self.wfile.write(file.content)
        else:
            self.send_error(404)

    def _begin(self, media_type: str) -> None:
        self.send_response(200)
        for name, value in {**routes.PAGE_SECURITY_HEADERS, "content-type": media_type}.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Nothing."""


class Teller(ThreadingHTTPServer):
    """Takes the place of a node."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Answers)
        html = Path(routes.__file__).with_name("index.html").read_bytes()
        self.files = routes.load_static_files() | {"/": NonJsonReply(content=html, media_type="text/html")}
        self.url = f"http://127.0.0.1:{self.server_port}"
        self._told = b""
        self._changed = threading.Condition()

    def tell(self, facts: Facts, past: Facts = NO_PAST) -> None:
        """Open pages now show this report of `kingbus status`."""
        now = time.time()
        findings = find_problems(facts, now)
        verdict = derive_cluster_verdict(facts["cluster"], findings)
        shown = live.build_status_page_data(HealthCheckResult(report=facts, findings=findings, verdict=verdict), now)
        viewer = {"version": __version__, "viewer": {"node": "n1", "role": "operate"}}
        with self._changed:
            self._told = json.dumps(shown | past | viewer).encode()
            self._changed.notify_all()

    def news(self) -> Iterator[bytes]:
        """The events of one stream."""
        sent = b""
        while True:
            with self._changed:
                is_new = self._changed.wait_for(lambda last=sent: self._told is not last, live.PAGE_REFRESH_SECONDS)
                sent = self._told
            yield b"data: " + sent if is_new else b": asking"


@contextmanager
def teller() -> Iterator[Teller]:
    with Teller() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def estate(healthy: Facts, replicas: int) -> Facts:
    """A healthy cluster like this one, but with three members and so many replicas."""
    status, now = healthy["cluster_status"], time.time()
    members = [
        {"Id": str(number), "name": f"n{number}", "adminURLs": [f"https://10.0.0.{number}:9595"]}
        for number in (1, 2, 3)
    ]
    reports = [
        status["members"][0] | each | {"listener": f"10.0.0.{each['Id']}:3390", "role": "voter"} for each in members
    ]
    reports[1]["role"] = "leader"
    attached = [
        status["replicas"][0]
        | {
            "host": f"db{number:02}.example.net",
            "uuid": str(uuid.uuid5(uuid.NAMESPACE_OID, str(number))),
            "server_id": 100 + number,
            "node": f"n{number % 3 + 1}",
            "tls": "TLSv1.3",
            "seconds_until_cut_off": 6.5 * DAY,
        }
        for number in range(1, replicas + 1)
    ]
    source = {"source_version": "8.4.3", "seconds_behind_source": 0}
    return healthy | {
        "node": healthy["node"] | {"name": "n1"},
        "cluster": [healthy["cluster"][0] | each | {"isLeader": each["name"] == "n2"} for each in members],
        "cluster_status": status | {"members": reports, "replicas": attached, "away": []},
        "source": healthy["source"] | source | {"semi_sync": True, "semi_sync_active": True},
        "archive": healthy["archive"] | {"recoverable_until": time_text(now - 12)},
    }


def guarded(facts: Facts, instances: int) -> None:
    """Record the source and the first replicas as so many instances, with a running guard."""
    source = facts["source"]
    servers = [(source["mysql_addr"], "source", str(uuid.uuid4()))] + [
        (f"{each['host']}:3306", "replica", each["uuid"])
        for each in facts["cluster_status"]["replicas"][: instances - 1]
    ]
    rows = [
        InstanceData(
            address=address,
            identity=identity,
            role=role,
            may_promote=True,
            tls={},
            started=0,
            is_wiped=False,
            held="",
            awaits_rejoin=False,
            lost_at=0,
            lacks="",
            version="8.4.3",
            promotable=role == "replica",
            verdict="ready" if role == "replica" else "source",
            seconds_behind=0,
        ).model_dump()
        for address, role, identity in servers
    ]
    candidate = rows[1]["address"] if instances > 1 else None
    obstacle = "" if candidate else "no replica is recorded"
    guards = {"is_guarded": True, "guards": ["ops1/4711"]}
    source.update(
        instances=rows, commits_are_safe=True, failover=guards | {"candidate": candidate, "obstacle": obstacle}
    )


def dies(facts: Facts, at: int) -> str:
    """Let the instance at this index refuse connections, and return its address."""
    row = facts["source"]["instances"][at]
    reason = f"{row['address']}: Connection refused"
    row.update(verdict="unreachable", promotable=False, version=None, reason=reason)
    attached = [each["uuid"] for each in facts["cluster_status"]["replicas"]]
    if row["identity"] in attached:
        leaves(facts, attached.index(row["identity"]))
    return str(row["address"])


def becomes_suspect(facts: Facts, at: int) -> str:
    """Mark the instance at this index as suspect, and return its address."""
    row, reason = facts["source"]["instances"][at], "its table shop.orders differs"
    row.update(verdict="unfit", promotable=False, suspect=reason, lacks=reason, reason=reason)
    return str(row["address"])


def lags(facts: Facts, at: int, seconds: float) -> str:
    """Let the replica at this index lag; returns its name."""
    replica = facts["cluster_status"]["replicas"][at]
    replica.update(lag_seconds=seconds, lag_bytes=int(seconds * 2.1e6))
    return str(replica["host"])


def leaves(facts: Facts, at: int) -> None:
    """The replica at this index has been away for some minutes."""
    replica = facts["cluster_status"]["replicas"].pop(at)
    kept = ("uuid", "host", "channel", "bytes_until_cut_off", "seconds_until_cut_off")
    gone = {"last_seen": time_text(time.time() - 420), "is_cut_off": False, "refusal": None}
    facts["cluster_status"]["away"].append({key: replica[key] for key in kept} | gone)


def busy_past(replica_lag: float = 0.0) -> Facts:
    """Events and ten minutes of traffic, in which the slowest replica reached this lag."""
    now = time.time()

    def sample(step: int) -> ThroughputAndLagSample:
        batch = math.exp(-(((step - 62) / 7) ** 2))
        rate = 2.1e6 + 2e5 * math.sin(step / 5) + 1.5e5 * math.sin(step * step) + 4e6 * batch
        return ThroughputAndLagSample(
            rate, round(2.4 * batch), replica_lag * max(0, step - 55) / (HISTORY_SAMPLES_MAX - 56)
        )

    def change(ago: int, who: str, action: str, **body: str) -> AuditData:
        return AuditData(
            time=time_text(now - ago) or "",
            who=who,
            address="10.0.4.7",
            node="n1",
            action=action,
            body=body,
            done=True,
            refusal="",
        )

    def event(ago: int, kind: str, text: str) -> JournalData:
        at = time_text(now - ago) or ""
        return JournalData(id=ago, time=at, kind=kind, subject="", state="", text=text)

    audit = [
        change(5400, "ana", "POST /leader/transfer", name="n2"),
        change(1900, "ana", "PUT /binlog/syncer/password"),
        change(950, "cron", "POST /backups", name="nightly"),
    ]
    journal = [
        event(5399, "leader", "n2 leads in term 7"),
        event(5398, "source", "pulling from 10.0.0.9:3306"),
        event(1300, "purge", "binlog files before binlog.000412 were purged"),
    ]
    return {
        "lately": events.merge_recent_events(audit, journal, audit_words()),
        "failover_steps": [],
        "history": {"step_seconds": SAMPLE_INTERVAL_SECONDS, "samples": list(map(sample, range(HISTORY_SAMPLES_MAX)))},
        "logs": {"": {"oldest": "binlog.000412", "since": now - 6.6 * DAY, "files": 118}},
        "archived": {"oldest": "binlog.000001", "since": now - 30.2 * DAY, "files": 528},
    }
