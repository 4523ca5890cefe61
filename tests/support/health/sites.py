"""Builds the health reports of a guarded site."""

import copy
import time
from typing import Any

from kingbus.admin.api import schema
from kingbus.admin.channels.models import InstanceData
from kingbus.admin.health.checks.examination import find_problems
from kingbus.cli.status import _print_status_report
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, PAUSE_OBSTACLE, describe_obstacle
from tests.support.health.reports import Captured, Facts

DB1, DB2, DB3 = "db1:3306", "db2:3306", "db3:3306"
LONG_WAIT = {"enabled": "ON", "timeout": "86400000"}
UNTIL = "2027-01-15T09:00:00Z"
DOWN = {"status": "connecting", "error": "Connection refused", "last_binlog_file": "mysql-bin.000001"}


def instance(number: int, **told: Any) -> Facts:
    """Return the leader's row of a replica that is ready."""
    row = InstanceData(
        address=f"db{number}:3306",
        identity=f"uuid-{number}",
        role="replica",
        may_promote=True,
        tls={},
        started=0,
        is_wiped=False,
        held="",
        awaits_rejoin=False,
        lost_at=0,
        lacks="",
        verdict="ready",
        version="8.4.6",
        seconds_behind=0,
    )
    return row.model_dump() | told


def failover(**told: Any) -> Facts:
    return {"is_guarded": True, "guards": ["g1"], "candidate": DB2, "obstacle": ""} | told


def problem(code: str, subject: str, text: str = "it is wrong") -> Facts:
    return {"code": code, "severity": "warning", "subject": subject, "text": text, "action": ""}


def promotion(*, age: float, **told: Any) -> Facts:
    when = schema.time_text(time.time() - age)
    record = {"state": "done", "replaces": DB3, "candidate": DB1, "by_guard": True, "time": when}
    return record | told


def guarded(healthy: Facts, count: int = 3, **told: Any) -> Facts:
    """Return the report of a healthy, guarded site, with `told` changed in its source."""
    report = copy.deepcopy(healthy)
    report["archive"] = None
    report["source"] |= {
        "mysql_addr": DB1,
        "current_addr": DB1,
        "semi_sync": True,
        "semi_sync_active": True,
        "commits_are_safe": True,
        "source_semi_sync": LONG_WAIT,
        "instances": [instance(1, role="source", verdict="source"), *map(instance, range(2, count + 1))],
        "failover": failover(),
        "problems": [],
    } | told
    return report


def shown(report: Any, capsys: Captured) -> str:
    _print_status_report(report, find_problems(report, time.time()), verbose=False)
    return capsys.readouterr().out


def advising(code: str, subject: str, step: str, **told: object) -> Facts:
    return problem(code, subject, code) | {"step": step, "action": step} | told


def paused(*problems: Facts, **told: object) -> Facts:
    pause = {"maintenance_until": UNTIL, "maintenance_by": "ann"} | told
    return {
        "failover": failover(candidate=None, **describe_obstacle(PAUSE_OBSTACLE), **pause),
        "problems": [*problems, advising("failover-unready", DB1, END_MAINTENANCE_COMMAND, effect="changes-role")],
    }
