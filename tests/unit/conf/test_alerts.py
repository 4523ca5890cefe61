"""The alert rules: each fires at its fault and at no other, with a summary that can be read.

Prometheus' own promtool evaluates them, over what three nodes would export.
"""

import json
import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import yaml

from kingbus.base.problems import problem_kinds
from scripts.reference import alerts as generated
from tests.support import installations

ROOT = Path(__file__).resolve().parents[3]
RULES = ROOT / "conf/alerts.yaml"
ALERTS = {rule["alert"]: rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]}
NODES = ("n1", "n2", "n3")
WATCHED = ('up{job="kingbus"}', 'kingbus_raft_has_leader{job="kingbus"}')
DAY = 24 * 60  # minutes
OWN_FILE = '{use="admin",file="/etc/kingbus/a.pem"}'
REPLICA = '{channel="",replica="c90de050",host="db4"}'
HEALTHY = {
    "up": "1",
    "kingbus_raft_has_leader": "1",
    "kingbus_ready": "1",
    'kingbus_receiver_status{status="error"}': "0",
    'kingbus_receiver_status{status="connecting"}': "0",
    'kingbus_channel_receiver_status{channel="orders",status="error"}': "0",
    f"kingbus_replica_seconds_until_cut_off{REPLICA}": "40000",
    'kingbus_replica_bytes_until_cut_off{replica="c90de050"}': "1000000",
    'kingbus_replica_bytes_until_cut_off{replica="archive"}': "1000000",
    f"kingbus_replica_lag_seconds{REPLICA}": "0",
    "kingbus_binlog_oldest_file_age_seconds": "172800",
    'kingbus_binlog_purges_total{reason="reserve"}': "5",
    "kingbus_storage_disk_full": "0",
    'kingbus_storage_fsync_seconds_bucket{le="0.01"}': "0+100",
    'kingbus_storage_fsync_seconds_bucket{le="1"}': "0+100",
    'kingbus_storage_fsync_seconds_bucket{le="+Inf"}': "0+100",
    "kingbus_raft_applied_index": "0+10",
    "kingbus_raft_committed_index": "0+10",
    "kingbus_archive_recoverable_until_timestamp_seconds": "0+60",
    'kingbus_certificate_expiry_timestamp_seconds{use="peer",file=""}': "864000",
    f"kingbus_certificate_expiry_timestamp_seconds{OWN_FILE}": "2592000",
    f"kingbus_certificate_problem{OWN_FILE}": "0",
    'kingbus_peer_clock_difference_seconds{peer="n9"}': "-0.01",
    "process_open_fds": "200",
    "process_max_fds": "65536",
    'kingbus_build_info{version="0.1.0"}': "1",
}
"""What a node exports each minute, as promtool writes series; n1 leads."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """What some nodes export instead, and the alerts that follow, by name: summary and labels."""

    changes: dict[str, str]
    nodes: tuple[str, ...] = NODES
    alerts: dict[str, tuple[str, dict[str, str]]] = field(default_factory=dict)
    minutes: int = 30


def of_job(summary: str, **labels: str) -> tuple[str, dict[str, str]]:
    return summary, {"job": "kingbus", **labels}


def of_node(node: str, summary: str, **labels: str) -> tuple[str, dict[str, str]]:
    return of_job(summary, instance=f"{node}:2728", **labels)


FAULTS = {
    "none": Fault(changes={}),
    "a node is down": Fault(
        changes=dict.fromkeys(HEALTHY, "_") | {"up": "0"},
        nodes=("n2",),
        alerts={"KingbusNodeDown": of_node("n2", "n2:2728 of kingbus is down")},
    ),
    "a pod is gone": Fault(
        changes={'kingbus_peer_connected{peer="n4"}': "0"},
        alerts={"KingbusNodeDown": of_job("n4 of kingbus is down", peer="n4")},
    ),
    "all pods are gone": Fault(
        changes=dict.fromkeys([*HEALTHY, "kingbus_raft_is_leader"], "_") | {"up": "1 _"},
        alerts={"KingbusClusterGone": of_job("Prometheus finds no node of kingbus")},
    ),
    "a node is down, and the others say so": Fault(
        changes={"up": "0", 'kingbus_problem{code="member-down",severity="degraded"}': "1"},
        nodes=("n2",),
        alerts={"KingbusNodeDown": of_node("n2", "n2:2728 of kingbus is down")},
    ),
    "a node without a leader takes the others for lost": Fault(
        changes={"kingbus_raft_has_leader": "0", 'kingbus_problem{code="no-majority",severity="down"}': "1"},
        nodes=("n2",),
    ),
    "the receiver is stopped": Fault(
        changes={'kingbus_receiver_status{status="stopped"}': "1"},
        alerts={"KingbusReceiverStopped": of_node("n1", "The receiver of kingbus is stopped", status="stopped")},
    ),
    "there has never been a source": Fault(
        changes={'kingbus_receiver_status{status="stopped"}': "1", "kingbus_binlog_files": "0"}
    ),
    "a guard has failed over, and an operator long ago": Fault(
        changes={
            'kingbus_source_promotion_timestamp_seconds{channel="",by="guard"}': "1500",
            'kingbus_source_promotion_timestamp_seconds{channel="a",by="operator"}': "60",
        },
        alerts={"KingbusPromotion": of_job("kingbus has a new source, promoted by the guard", by="guard")},
    ),
    "no leader": Fault(
        changes={"kingbus_raft_has_leader": "0"},
        alerts={"KingbusNoLeader": of_job("kingbus has no leader and stores nothing new")},
    ),
    "not ready": Fault(
        changes={"kingbus_ready": "0"},
        nodes=("n3",),
        alerts={"KingbusNodeNotReady": of_node("n3", "n3:2728 of kingbus is up, but not ready for replicas")},
    ),
    "the source refuses": Fault(
        changes={'kingbus_receiver_status{status="error"}': "1"},
        alerts={"KingbusReceiverFailed": of_node("n1", "kingbus has stopped pulling from its source", status="error")},
    ),
    "the source of a channel refuses": Fault(
        changes={'kingbus_channel_receiver_status{channel="orders",status="error"}': "1"},
        alerts={
            "KingbusReceiverFailed": of_node(
                "n1", "kingbus has stopped pulling from its source of channel orders", status="error", channel="orders"
            )
        },
    ),
    "the source is away": Fault(
        changes={'kingbus_receiver_status{status="connecting"}': "1"},
        alerts={"KingbusSourceUnreachable": of_node("n1", "kingbus cannot reach its source", status="connecting")},
    ),
    "semi-sync ended": Fault(
        changes={"kingbus_receiver_semi_sync_active": "1x15 0", 'kingbus_receiver_status{status="running"}': "1"},
        nodes=("n1",),
        alerts={"KingbusSemiSyncOff": of_job("The source of kingbus no longer uses semi-sync")},
    ),
    "the receiver is stopped, so commits wait and do not go on": Fault(
        changes={
            "kingbus_receiver_semi_sync_active": "1x15 0",
            'kingbus_receiver_status{status="running"}': "1x15 0",
            'kingbus_channel_receiver_status{channel="orders",status="running"}': "1",
        },
        nodes=("n1",),
    ),
    "semi-sync of a channel ended": Fault(
        changes={
            "kingbus_receiver_semi_sync_active": "1",
            'kingbus_channel_receiver_semi_sync_active{channel="orders"}': "1x15 0",
            'kingbus_channel_receiver_status{channel="orders",status="running"}': "1",
        },
        nodes=("n1",),
        alerts={
            "KingbusSemiSyncOff": of_job(
                "The source of channel orders of kingbus no longer uses semi-sync", channel="orders"
            )
        },
    ),
    "a replica lags": Fault(
        changes={f"kingbus_replica_lag_seconds{REPLICA}": "5400"},
        nodes=("n2",),
        alerts={
            "KingbusReplicaLags": of_node(
                "n2", "Replica db4 of kingbus is lagging, 1h 30m 0s behind in receiving", replica="c90de050", host="db4"
            )
        },
    ),
    "a replica is stopped": Fault(
        changes={f"kingbus_replica_lag_seconds{REPLICA}": "_"},
        alerts={"KingbusReplicaAway": of_job("Replica db4 of kingbus is away", replica="c90de050")},
    ),
    "a replica is stopped while nothing is written": Fault(
        changes={
            f"kingbus_replica_lag_seconds{REPLICA}": "0 _",
            f"kingbus_replica_seconds_until_cut_off{REPLICA}": "_",
        },
        alerts={"KingbusReplicaAway": of_job("Replica db4 of kingbus is away", replica="c90de050")},
    ),
    "a replica is away whose host was never scraped": Fault(
        changes={f"kingbus_replica_lag_seconds{REPLICA}": "_", f"kingbus_replica_seconds_until_cut_off{REPLICA}": "_"},
        alerts={"KingbusReplicaAway": of_job("Replica c90de050 of kingbus is away", replica="c90de050")},
    ),
    "a replica keeps up with a reserve for half an hour": Fault(
        changes={f"kingbus_replica_seconds_until_cut_off{REPLICA}": "1800"}
    ),
    "a replica is away and cut off soon": Fault(
        changes={f"kingbus_replica_seconds_until_cut_off{REPLICA}": "1", f"kingbus_replica_lag_seconds{REPLICA}": "_"},
        minutes=5,
        alerts={
            "KingbusReplicaCutOffSoon": of_job(
                "Replica db4 of kingbus will be cut off in 1s", replica="c90de050", host="db4"
            )
        },
    ),
    "a replica lags and is cut off soon": Fault(
        changes={
            f"kingbus_replica_seconds_until_cut_off{REPLICA}": "1800",
            f"kingbus_replica_lag_seconds{REPLICA}": "90",
        },
        alerts={
            "KingbusReplicaCutOffSoon": of_job(
                "Replica db4 of kingbus will be cut off in 30m 0s", replica="c90de050", host="db4"
            )
        },
    ),
    "a replica is cut off": Fault(
        changes={f"kingbus_replica_seconds_until_cut_off{REPLICA}": "0"},
        alerts={"KingbusReplicaCutOff": of_job("Replica db4 of kingbus is cut off", replica="c90de050", host="db4")},
    ),
    "a replica is refused": Fault(
        changes={'kingbus_replica_refused{channel="",replica="7",host="db7",reason="ahead"}': "1"},
        alerts={
            "KingbusReplicaRefused": of_job(
                "Replica db7 of kingbus is refused with error 1236 (ahead)", replica="7", host="db7", reason="ahead"
            )
        },
    ),
    "a refused replica is back": Fault(
        changes={f'kingbus_replica_refused{REPLICA[:-1]},reason="ahead"}}': "1"}, nodes=("n2",)
    ),
    "a small reserve": Fault(
        changes={"kingbus_binlog_oldest_file_age_seconds": "7200"},
        alerts={"KingbusReserveTooSmall": of_job("kingbus keeps binary logs for only 2h 0m 0s")},
    ),
    "a small reserve that is not used up": Fault(
        changes={"kingbus_binlog_oldest_file_age_seconds": "7200", 'kingbus_binlog_purges_total{reason="reserve"}': "0"}
    ),
    "a full disk": Fault(
        changes={"kingbus_storage_disk_full": "1"},
        nodes=("n3",),
        alerts={"KingbusDiskFull": of_node("n3", "The disk of n3:2728 of kingbus is full")},
    ),
    "a slow disk": Fault(
        changes={'kingbus_storage_fsync_seconds_bucket{le="0.01"}': "0"},
        nodes=("n3",),
        alerts={"KingbusDiskSlow": of_node("n3", "The disk of n3:2728 of kingbus takes 990.1ms for a write")},
    ),
    "nothing is applied": Fault(
        changes={"kingbus_raft_applied_index": "17"},
        nodes=("n2",),
        alerts={"KingbusNotApplying": of_node("n2", "n2:2728 of kingbus serves old data")},
    ),
    "the archive is not reached": Fault(
        changes={"kingbus_archive_recoverable_until_timestamp_seconds": "600"},
        alerts={"KingbusArchiveBehind": of_job("The archive of kingbus lacks the last 20m 0s")},
    ),
    "a certificate expires": Fault(
        changes={f"kingbus_certificate_expiry_timestamp_seconds{OWN_FILE}": "865800"},
        nodes=("n1",),
        alerts={
            "KingbusCertificateExpires": of_node(
                "n1", "/etc/kingbus/a.pem on n1:2728 expires in 10d 0h 0m 0s", use="admin", file="/etc/kingbus/a.pem"
            )
        },
    ),
    "a certificate cannot be used": Fault(
        changes={f"kingbus_certificate_problem{OWN_FILE}": "1"},
        nodes=("n1",),
        alerts={
            "KingbusCertificateUnusable": of_node(
                "n1", "A certificate of n1:2728 of kingbus cannot be used", use="admin", file="/etc/kingbus/a.pem"
            )
        },
    ),
    "a clock is wrong": Fault(
        changes={'kingbus_peer_clock_difference_seconds{peer="n9"}': "-90"},
        nodes=("n1",),
        alerts={
            "KingbusClocksDiffer": of_node("n1", "The clock of n9 differs by 1m 30s from that of n1:2728", peer="n9")
        },
    ),
    "files run out": Fault(
        changes={"process_open_fds": "900", "process_max_fds": "1000"},
        nodes=("n1",),
        alerts={"KingbusFilesRunOut": of_node("n1", "n1:2728 of kingbus has 90% of its files open")},
    ),
    "an upgrade that was forgotten": Fault(
        changes={'kingbus_build_info{version="0.1.0"}': "_", 'kingbus_build_info{version="0.2.0"}': "1"},
        nodes=("n1",),
        minutes=DAY + 60,
        alerts={"KingbusVersionsDiffer": of_job("The members of kingbus have run 2 versions for a day")},
    ),
}


def series_of(fault: Fault, job: str) -> list[dict[str, str]]:
    """What promtool is to take for scraped."""
    found = []
    for node in NODES:
        exported = HEALTHY | {"kingbus_raft_is_leader": str(int(node == "n1"))}
        exported |= fault.changes if node in fault.nodes else {}
        for name, values in exported.items():
            metric, _, labels = name.rstrip("}").partition("{")
            labels = ",".join(filter(None, [f'job="{job}",instance="{node}:2728"', labels]))
            first, *then = values.split()
            repeated = " ".join([*([first] if then else []), f"{(then or [first])[0]}x{fault.minutes}"])
            found.append({"series": f"{metric}{{{labels}}}", "values": repeated})
    return found


def expected(name: str, faults: dict[str, Fault]) -> dict[str, object]:
    """What promtool is to find of one alert at the end of these faults, which are given by their jobs."""
    (minutes,) = {fault.minutes for fault in faults.values()}
    rule, alerts = ALERTS[name], []
    for job, fault in faults.items():
        if name in fault.alerts:
            summary, labels = fault.alerts[name]
            summary = re.sub(r"(?<!/)kingbus", job, summary)
            annotations = {"summary": summary, "description": rule["annotations"]["description"]}
            alerts.append({"exp_labels": rule["labels"] | labels | {"job": job}, "exp_annotations": annotations})
    return {"eval_time": f"{minutes}m", "alertname": name, "exp_alerts": alerts}


@pytest.mark.process
def test_each_prometheus_alert_fires_only_for_its_own_fault_scenario(tmp_path: Path) -> None:
    """All alerts are looked at for each fault.

    Each fault is a cluster with a job of its own, so that one evaluation of the rules serves many faults.
    """
    assert {name for fault in FAULTS.values() for name in fault.alerts} == set(generated.WRITTEN)
    files = []
    groups: dict[tuple[int, bool], dict[str, Fault]] = {}
    for what, fault in FAULTS.items():
        # This rule also asks whether Prometheus finds any cluster at all.
        is_alone = "KingbusClusterGone" in fault.alerts
        groups.setdefault((fault.minutes, is_alone), {})[f"kingbus ({what})"] = fault
    for number, ((minutes, _), faults) in enumerate(groups.items()):
        test = {
            "interval": "1m",
            "input_series": [each for job, fault in faults.items() for each in series_of(fault, job)],
            "alert_rule_test": [expected(name, faults) for name in generated.WRITTEN],
        }
        file = tmp_path / f"{number}.json"
        pause = "1m" if minutes < DAY else "30m"
        content = {"rule_files": [str(RULES)], "evaluation_interval": pause, "tests": [test]}
        file.write_text(json.dumps(content))
        files.append(str(file))
    passes(*files)


@pytest.mark.process
def test_problem_reported_by_all_nodes_fires_its_alert_once(tmp_path: Path) -> None:
    """Although all nodes report it. Each code is a cluster of its own here."""
    series, wanted = [], {}
    for code, kind in problem_kinds().items():
        if kind.alert is not None:
            problem = f'job="{code}",code="{code}",severity="{kind.severity}"'
            series += [f'kingbus_problem{{{problem},instance="{node}"}}' for node in NODES]
            wanted[f'{{job="{code}",alertname="{kind.alert.name}"}}'] = 1
    firing = {
        "expr": 'count by (job, alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "25h",
        "exp_samples": [{"labels": labels, "value": count} for labels, count in wanted.items()],
    }
    test = {
        "interval": "5h",
        "input_series": [{"series": each, "values": "1x5"} for each in (*series, *WATCHED)],
        "promql_expr_test": [firing],
    }
    file = tmp_path / "problems.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "5h", "tests": [test]}))
    passes(str(file))


@pytest.mark.process
def test_alert_keeps_firing_while_its_problem_persists(tmp_path: Path) -> None:
    """While the written rule of its alert comes and goes, and with two severities at once."""
    node, problem = 'job="kingbus",instance="n1"', 'code="member-behind"'
    series = {
        f"kingbus_ready{{{node}}}": "0 1 1 0 0 1 0 0 1 0 0",
        f'kingbus_problem{{{node},{problem},severity="degraded"}}': "1x10",
        f'kingbus_problem{{{node},{problem},severity="warning"}}': "1x10",
    }
    firing = [
        {
            "expr": 'count by (code) (ALERTS{alertname="KingbusNodeNotReady",alertstate="firing"})',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f"{{{problem}}}", "value": 1}],
        }
        for minute in range(6, 11)
    ]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": firing,
    }
    file = tmp_path / "persists.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    passes(str(file))


@pytest.mark.process
def test_blocked_commits_raise_a_critical_alert_within_seconds(tmp_path: Path) -> None:
    """Also without a leader. A promotion or a guard's restart has time to end before its alert."""
    names = {
        "commits-wait": "KingbusCommitsWait",
        "incident": "KingbusServersDiverge",
        "promotion-open": "KingbusSourceRole",
        "not-rejoined": "KingbusSourceRole",
        "failover-unready": "KingbusFailoverUnready",
    }
    node = 'job="kingbus",instance="n1"'
    series = {f"kingbus_raft_has_leader{{{node}}}": "0x64", WATCHED[0]: "1x64"}
    for code in names:
        series[f'kingbus_problem{{{node},code="{code}",severity="{problem_kinds()[code].severity}"}}'] = "1x64"
    firing = [
        {
            "expr": 'count by (code, alertname) (ALERTS{alertstate="firing",code!=""})',
            "eval_time": time,
            "exp_samples": [
                {"labels": f'{{code="{code}",alertname="{name}"}}', "value": 1}
                for code, name in list(names.items())[:count]
            ],
        }
        for time, count in (("15s", 1), ("1m", 2), ("3m", 4), ("16m", 5))
    ]
    summary = "kingbus: commits at the source wait, so applications cannot write"
    alert = of_job(summary, code="commits-wait", severity="critical")
    fault = Fault(changes={}, alerts={"KingbusCommitsWait": alert}, minutes=1)
    test = {
        "interval": "15s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": firing,
        "alert_rule_test": [expected("KingbusCommitsWait", {"kingbus": fault})],
    }
    file = tmp_path / "wait.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "15s", "tests": [test]}))
    passes(str(file))


def passes(*files: str) -> None:
    command = [installations.prometheus("promtool"), "test", "rules", *files]
    tested = subprocess.run(command, capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stdout + tested.stderr


def test_each_alert_is_documented() -> None:
    page = (ROOT / "docs/reference/findings.md").read_text()
    assert [name for name in ALERTS if f"| `{name}` |" not in page] == []
