"""The four answers and the table of instances, in the terminal and in `--json`."""

import json
import re
import time
from typing import Any

import pytest

from kingbus.admin.api import schema
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.site import ChannelServersSummary, summarize_channels
from kingbus.cli.main import run_cli_command
from kingbus.cli.status import _print_status_report
from tests.support.admin.running_api import RunningApi
from tests.support.first_screen_terminal import answers_in, first_screen, instances_in
from tests.support.health.reports import Captured, Facts, dead, healthy
from tests.support.health.sites import DB1, DB2, DB3, failover, guarded, instance, problem, promotion, shown

__all__ = ["healthy"]

QUESTIONS = ("primary", "commits", "successor", "guards")


def site_of(report: Any) -> ChannelServersSummary:
    (site,) = summarize_channels(report, find_problems(report, time.time()), time.time())
    return site


def test_healthy_status_shows_primary_commit_safety_failover_readiness_and_guards(
    healthy: Facts, capsys: Captured
) -> None:
    """The successor is the guard's choice, even if the rows suggest another."""
    report = guarded(healthy, failover=failover(candidate=DB3))
    report["source"]["instances"][1] |= {"priority": 90, "verified_at": schema.time_text(time.time() - 3.5 * 3600)}
    text = shown(report, capsys)
    assert text.startswith("OK ")
    assert answers_in(first_screen(text)) == {
        "Primary": DB1,
        "Commits": "safe: every confirmed commit is in the relay",
        "Automatic failover": f"ready, to {DB3}",
        "Guards": "1 running: g1",
    }
    assert [list(row.values()) for row in instances_in(first_screen(text)).values()] == [
        [DB1, "primary", "up", "-", "50", "-", "never"],
        [DB3, "replica", "replicating", "0 s", "50", "successor", "never"],
        [DB2, "replica", "replicating", "0 s", "90", "ready", "3 h ago"],
    ]
    assert text.count("Automatic failover") == 1
    assert re.findall("^[A-Z]+$", text, re.MULTILINE) == ["INSTANCES", "MEMBERS", "SOURCE", "REPLICAS"]
    assert json.loads(json.dumps(site_of(report))) == site_of(report)


def test_status_omits_the_primary_section_when_no_mysql_servers_are_managed(healthy: Facts, capsys: Captured) -> None:
    """With semi-sync it keeps the line about a failover below its source."""
    off = failover(is_guarded=False, guards=[], candidate=None, obstacle="no guard runs")
    report = guarded(healthy, 2, failover=off)
    report["source"]["instances"][1] |= {"identity": "", "may_promote": False}
    before, _, after = shown(report, capsys).partition("\nMEMBERS\n")
    assert "Primary" not in before
    assert "\nAutomatic failover: off: no guard runs\n" in after


def test_a_healthy_status_fits_a_terminal(healthy: Facts, capsys: Captured) -> None:
    guards = failover(guards=[f"guard-{each}.example.com:123456" for each in "abc"])
    report: Any = guarded(healthy, failover=guards, promotion=promotion(age=60))
    report["archive"] = healthy["archive"]
    _print_status_report(report, [], verbose=False, brief=True)
    text = capsys.readouterr().out
    assert text.startswith("OK ") and "Archive: " in text and "n1 (leader), n2, n3" in text
    assert sum(1 + max(len(line) - 1, 0) // 80 for line in text.splitlines()) < 24
    assert "\nARCHIVE\n" in shown(report, capsys)


def test_an_archive_that_was_never_read_is_not_called_empty(healthy: Facts, capsys: Captured) -> None:
    report: Any = guarded(healthy)
    report["archive"] = healthy["archive"] | {"files": 0, "files_behind": 9, "unreadable": "no answer"}
    _print_status_report(report, [], verbose=False, brief=True)
    assert "not read, so its files are unknown\n" in capsys.readouterr().out


def test_guards_that_a_new_leader_has_not_heard_are_not_missing(healthy: Facts) -> None:
    found = failover(
        guards=[], candidate=None, obstacle="too early", obstacle_kind="guards-unknown", guards_unknown="too early"
    )
    site = site_of(guarded(healthy, failover=found))
    assert site["guards"]["text"] == site["successor"]["text"] == "not known: too early"
    assert not site["guard_rows"]


def test_status_json_lists_the_mysql_topologies(api: RunningApi, capsys: Captured) -> None:
    assert run_cli_command(["status", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["sites"] == []


LOST = {"status": "connecting", "error": "refused", "error_code": "source-unreachable"}


@pytest.mark.parametrize(
    ("told", "question", "words"),
    [
        (LOST, "primary", "cannot reach it"),
        (LOST, "commits", "cannot write at the primary, even if it is up"),
        ({"status": "stopped"}, "primary", "as far as is known"),
        ({"status": "stopped"}, "commits", "WAITING"),
        ({"status": "stopped", "source_semi_sync": {"enabled": "OFF"}}, "commits", "NOT safe"),
        ({"status": "stopped", "source_semi_sync": None}, "commits", "NOT safe"),
        ({"problems": [problem("commits-wait", DB1)]}, "commits", "WAITING"),
        ({"problems": [problem("commits-wait", DB1)], "semi_sync": False}, "commits", "WAITING"),
        ({"problems": [problem("demoted", DB1)]}, "primary", "read-only"),
        ({"problems": [problem("source-suspect", DB1)]}, "primary", "suspect"),
        ({"problems": [problem("second-writer", DB2)]}, "primary", "another server"),
        ({"problems": [problem("second-writer", DB2)]}, "commits", "NOT safe"),
        ({"problems": [problem("semi-sync-weak", DB1)]}, "commits", "safe now, but"),
        ({"known_loss": "it timed out"}, "commits", "may lack earlier ones among the confirmed commits: it timed out"),
        ({"semi_sync": False}, "commits", "NOT protected"),
        ({"commits_are_safe": False}, "commits", "NOT safe"),
        ({"commits_are_safe": None}, "commits", "unknown"),
        ({"promotion": promotion(age=1, state="begun")}, "primary", "undecided"),
        ({"failover": failover(candidate=None, obstacle="why")}, "successor", "not work: why"),
        ({"failover": failover(candidate=None, guards=[])}, "guards", "NONE running"),
        ({"instances": [instance(2, suspect="it crashed")]}, "successor", "unknown"),
    ],
)
def test_topology_status_is_not_ok_when_the_data_needed_to_judge_it_is_missing(
    healthy: Facts, told: Facts, question: str, words: str
) -> None:
    site: Any = site_of(guarded(healthy, **told))
    assert words in site[question]["text"]
    assert site[question]["severity"] != "ok"


def test_topology_status_is_unknown_without_a_raft_leader(healthy: Facts) -> None:
    """The leader may have answered just before it was lost, or not at all."""
    report: Any = guarded(healthy)
    dead("n2", "n3", of=3)(report)
    site: Any = site_of(report)
    assert all(site[question]["text"].startswith("unknown") for question in QUESTIONS)
    assert {row["state"] for row in site["instances"]} == {"unknown"}
    assert {row["fitness"] for row in site["instances"]} == {None, "unchecked"}
    report["source"] = {"status": None, "error": "no leader"}
    assert summarize_channels(report, [], time.time()) == []


@pytest.mark.parametrize(
    ("told", "state", "fitness"),
    [
        ({"verdict": "unreachable", "version": None}, "down", "unfit"),
        ({"verdict": "unfit", "awaits_rejoin": True, "version": None}, "lost", "unfit"),
        ({"verdict": "unfit", "awaits_rejoin": True}, "not rejoined", "unfit"),
        ({"verdict": "unfit", "suspect": "it crashed"}, "suspect", "unfit"),
        ({"verdict": "unfit", "code": "stopped"}, "not replicating", "unfit"),
        ({"verdict": "unfit", "is_replicating": False}, "not replicating", "unfit"),
        ({"verdict": "unchecked", "version": None}, "unknown", "unchecked"),
    ],
)
def test_unhealthy_instance_row_shows_its_state_with_warning_severity(
    healthy: Facts, told: Facts, state: str, fitness: str
) -> None:
    report = guarded(healthy)
    report["source"]["instances"][2] |= told
    row = site_of(report)["instances"][2]
    assert (row["state"], row["fitness"], row["severity"]) == (state, fitness, "warning")


@pytest.mark.parametrize("identity", ["uuid-2", "mariadb-server-7"])
def test_instance_row_names_the_relay_member_it_replicates_from(healthy: Facts, identity: str) -> None:
    report = guarded(healthy)
    report["source"]["instances"][1]["identity"] = identity
    report["cluster_status"]["replicas"][0] |= {"uuid": "UUID-2", "server_id": 7}
    assert [row["member"] for row in site_of(report)["instances"]] == [None, "n1", None]


def test_status_shows_why_a_replica_is_ineligible_for_failover(healthy: Facts, capsys: Captured) -> None:
    report, reason = guarded(healthy), f"{DB3} applies with a delay of 3600 s"
    report["source"]["instances"][2] |= {"verdict": "unfit", "code": "delayed", "reason": reason}
    assert reason in first_screen(shown(report, capsys))


def test_status_mentions_a_failover_for_one_hour_afterwards(healthy: Facts) -> None:
    def told(**record: Any) -> str | None:
        return site_of(guarded(healthy, promotion=promotion(**record)))["recent_failover"]

    assert told(age=1810) == f"A guard promoted {DB1} in place of {DB3} 30 min ago."
    assert told(age=4000) is None
    assert told(age=10, state="called-off") is None


def test_first_status_line_includes_the_number_of_warnings(healthy: Facts, capsys: Captured) -> None:
    assert "But note" not in shown(guarded(healthy), capsys)
    down = problem("instance-down", "db2:3306")
    first = shown(guarded(healthy, problems=[down]), capsys).splitlines()[0]
    assert first.startswith("OK 3 of 3 members up") and first.endswith("But note 1 warning:")


def test_status_prints_the_failover_blocker_once_when_there_is_one_replica(healthy: Facts, capsys: Captured) -> None:
    obstacle = "the only candidate is the source"
    report = guarded(
        healthy,
        1,
        failover=failover(candidate=None, obstacle=obstacle),
        problems=[problem("failover-unready", DB1, obstacle)],
    )
    text = shown(report, capsys)
    assert text.count(obstacle) == 1
    assert answers_in(text)["Automatic failover"] == "would not work: see above"
    assert list(instances_in(text)) == [DB1]


def test_the_summary_stays_on_the_first_screen_even_with_many_problems(healthy: Facts, capsys: Captured) -> None:
    """Of 64 instances the troubled ones come first, and no problem is dropped."""
    report = guarded(healthy, 64)
    for row in report["source"]["instances"][44:]:
        row |= {"verdict": "unfit", "suspect": "it crashed"}
        text = f"{row['address']} is suspect"
        report["source"]["problems"].append(problem("instance-suspect", row["address"], text))
    text = shown(report, capsys)
    screen = first_screen(text)
    assert len(answers_in(screen)) == 4
    assert list(instances_in(screen))[:3] == [DB1, DB2, "db45:3306"]
    assert "more below, under MORE PROBLEMS" in screen
    assert len(instances_in(text)) == 64
    assert all(text.count(f"! db{number}:3306 is suspect\n") == 1 for number in range(45, 65))


def test_status_lists_unhealthy_channels_first(healthy: Facts, capsys: Captured) -> None:
    """Its labels and its commands name the channel."""
    report = guarded(healthy)
    obstacle = "no guard runs (`kingbus source guard --as USER`)"
    off = failover(is_guarded=False, guards=[], candidate=None, obstacle=obstacle)
    report["named_sources"]["east"] = guarded(healthy, failover=off)["source"]
    text = shown(report, capsys)
    assert text.index("Primary of channel east: ") < text.index("Primary: ")
    assert re.search("^Automatic failover of channel east: off: .* --channel east", text, re.MULTILINE)
    assert re.search(f"^{DB1} +east +primary", text, re.MULTILINE)
