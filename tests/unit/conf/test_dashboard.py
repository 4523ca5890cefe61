"""The dashboard, and that it and the alert rules name only metrics that a node exports."""

import json
import re
import subprocess
from itertools import combinations
from pathlib import Path

import pytest
import yaml

from kingbus.base import metrics
from kingbus.daemon.gauges import STATUS_SUMMARY_TOPICS
from tests.support import installations

CONF = Path(__file__).resolve().parents[3] / "conf"
DASHBOARD = json.loads((CONF / "dashboard.json").read_text())
PANELS = DASHBOARD["panels"]


def expressions() -> list[str]:
    return [target["expr"] for panel in PANELS for target in panel["targets"]]


def test_every_metric_used_by_the_dashboard_exists() -> None:
    """The parts of a histogram have names of their own."""
    exported = {
        line.split()[2] for line in metrics.render_prometheus_text().decode().splitlines() if line.startswith("# TYPE")
    }
    rules = yaml.safe_load((CONF / "alerts.yaml").read_text())["groups"][0]["rules"]
    named = {
        re.sub("_bucket$", "", name)
        for text in [*expressions(), *(rule["expr"] for rule in rules)]
        for name in re.findall(r"\b(?:kingbus|process)_\w+", text)
    }
    assert len(named) >= 30
    assert named - exported == set()


@pytest.mark.process
def test_every_metric_name_follows_the_prometheus_naming_rules() -> None:
    """Its linter knows the conventions: units, suffixes, and a text for each."""
    command = [installations.prometheus("promtool"), "check", "metrics"]
    checked = subprocess.run(command, input=metrics.render_prometheus_text(), capture_output=True, check=False)
    assert (checked.returncode, checked.stderr) == (0, b"")


@pytest.mark.process
def test_every_panel_query_is_valid_promql(tmp_path: Path) -> None:
    """Each expression, as a rule, once Grafana has put in its variables."""
    rules = [
        {"record": f"panel_{number}", "expr": text.replace("$__rate_interval", "1m")}
        for number, text in enumerate(expressions())
    ]
    file = tmp_path / "panels.json"
    file.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    command = [installations.prometheus("promtool"), "check", "rules", str(file)]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_dashboard_panels_do_not_overlap() -> None:
    """And all of them follow the choice of cluster and data source."""
    places = [panel["gridPos"] for panel in PANELS]
    for one, other in combinations(places, 2):
        beside = one["x"] + one["w"] <= other["x"] or other["x"] + other["w"] <= one["x"]
        below = one["y"] + one["h"] <= other["y"] or other["y"] + other["h"] <= one["y"]
        assert beside or below, (one, other)
    assert len({panel["id"] for panel in PANELS}) == len(PANELS)
    names = {f"${{{each['name']}}}" for each in DASHBOARD["templating"]["list"]}
    assert {panel["datasource"]["uid"] for panel in PANELS} <= names
    assert all('job="$job"' in text for text in expressions())


FIRST_ROW = [panel for panel in PANELS if panel["gridPos"]["y"] == 0]


def exported_by(
    node: str,
    answers: dict[tuple[str, str], int | str],
    *,
    term: int = 2,
    leads: bool = False,
    has_leader: bool = True,
    job: str = "$job",
) -> list[dict[str, str]]:
    """Return a node's series for promtool. `answers` has the values by channel and text."""
    own = f'job="{job}",instance="{node}"'
    series: dict[str, int | str] = {
        f"kingbus_raft_term{{{own}}}": term,
        f"kingbus_raft_is_leader{{{own}}}": int(leads),
        f"kingbus_raft_has_leader{{{own}}}": int(has_leader),
    }
    for question in STATUS_SUMMARY_TOPICS:
        for (channel, text), value in answers.items():
            labels = f'question="{question}",answer="{text} {question}"'
            labels += f',channel="{channel}"' if channel else ""
            series[f"kingbus_site_answer{{{own},{labels}}}"] = value
    return [{"series": name, "values": str(values)} for name, values in series.items()]


OLD: dict[tuple[str, str], int | str] = {("", "old"): 0}
NEW: dict[tuple[str, str], int | str] = {("", "new"): 1}
SITUATIONS = {
    "several channels": (
        exported_by("n1", {("", "a:1"): 0, ("eu", "b:1"): 3, ("us", "relay"): -1}, leads=True),
        {"a:1": 0, "eu: b:1": 3, "us: relay": -1},
    ),
    "a follower is behind": (
        exported_by("n1", OLD) + exported_by("n2", NEW, leads=True) + exported_by("n3", OLD),
        {"new": 1},
    ),
    "a deposed leader does not know yet": (
        exported_by("n1", OLD, leads=True) + exported_by("n2", NEW, term=3),
        {"new": 1},
    ),
    "the leader is of a release without the metric": (
        exported_by("n1", {}, leads=True) + exported_by("n2", NEW) + exported_by("n3", NEW),
        {"new": 1},
    ),
    "after a failover": (exported_by("n1", {("", "old"): "0 stale", ("", "new"): "_ 1"}, leads=True), {"new": 1}),
    "another cluster": (exported_by("n1", NEW) + exported_by("n9", OLD, term=9, leads=True, job="other"), {"new": 1}),
    "no leader": (exported_by("n1", OLD, has_leader=False), {}),
    "no node": ([], {}),
}
"""What the nodes export, and the lines that each panel shows; without lines it says unknown."""


@pytest.mark.process
def test_dashboard_top_row_shows_the_current_status_of_each_channel(tmp_path: Path) -> None:
    tests = []
    for name, (series, lines) in SITUATIONS.items():
        checks = []
        for question, panel in zip(STATUS_SUMMARY_TOPICS, FIRST_ROW, strict=True):
            shown = {f"{text} {question}": value for text, value in lines.items()}
            samples = [
                {"labels": f'{{text="{text}"}}', "value": value} for text, value in (shown or {"unknown": -1}).items()
            ]
            expression = panel["targets"][0]["expr"]
            checks.append({"expr": expression, "eval_time": "1m", "exp_samples": samples})
        tests.append({"name": name, "interval": "1m", "input_series": series, "promql_expr_test": checks})
    file = tmp_path / "first-row.json"
    file.write_text(json.dumps({"tests": tests}))
    command = [installations.prometheus("promtool"), "test", "rules", str(file)]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_first_dashboard_row_is_green_for_ok_and_grey_for_unknown() -> None:
    """Grafana takes the first step's colour for values below the second step, and for no data."""
    for panel in FIRST_ROW:
        steps = panel["fieldConfig"]["defaults"]["thresholds"]["steps"]
        colors = {step["value"]: step["color"] for step in steps}
        assert colors == {None: "#6e6e6e", 0: "green", 1: "yellow", 2: "orange", 3: "red"}


def test_panels_that_show_names_use_instant_queries() -> None:
    """A query over the dashboard's time range would also show former primaries and leaders."""
    for panel in PANELS:
        if "name" in panel.get("options", {}).get("textMode", ""):
            assert all(target["instant"] and not target["range"] for target in panel["targets"])
