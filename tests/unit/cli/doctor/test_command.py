"""`kingbus doctor`: what it says of each fault, and that `kingbus status` agrees."""

import copy
import json
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from kingbus.admin.health.checks.appliers import check_replica_appliers, select_channels_from_relay
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.checks.finding import EXIT_CODE_BY_LEVEL, worst_finding_level
from kingbus.admin.health.member_warnings import DISK_STALL_WARNING_SECONDS, warn_if_disk_stalls
from kingbus.admin.health.verdict import derive_cluster_verdict
from kingbus.admin.status import cluster_status
from kingbus.base.pb.command_pb2 import ServerConfig
from kingbus.base.problems import DISK_RESERVE_FULL_TEXT
from kingbus.cli.main import run_cli_command
from kingbus.daemon.measures import WRITES_FOR_LATENCY_QUANTILE_MIN, compute_p99_write_seconds
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.relay.state.retention import describe_too_small_disk_budget
from tests.support.admin.running_api import RunningApi
from tests.support.health.replicas import attached, seen
from tests.support.health.reports import (
    DENIED,
    GB,
    HEALTHY,
    NOW,
    Captured,
    Facts,
    Fault,
    archive,
    away,
    dead,
    member,
    pulling,
    put,
    refused,
    replica,
    source,
    warns,
)


def measures(**told: Any) -> Fault:
    return member("n1", measures=HEALTHY.model_dump() | told)


def leaderless(facts: Facts) -> None:
    put(facts["cluster"][0], isLeader=False)


def electing(facts: Facts) -> None:
    """The leader has just died, and the two that are left elect another one."""
    dead("n3", of=3)(facts)
    leaderless(facts)


def mixed(facts: Facts) -> None:
    put(facts["cluster"][0], version="0.2.0")
    put(facts["cluster"][1], version="0.1.0")


def reserve_full(facts: Facts) -> None:
    """As a node says it: at the receiver and among the warnings."""
    source(status="error", error=DISK_RESERVE_FULL_TEXT, error_code="reserve-full")(facts)
    warns("reserve-data-size is used up: the receiver is paused")(facts)


def behind(hours: float, state: str = "running", *, keeps_hours: int = 48) -> Fault:
    seconds = int(hours * 3600)
    return source(
        status=state,
        seconds_behind_source=seconds if state == "running" else None,
        last_received=cluster_status.schema.time_text(NOW - seconds),
        source_keeps_seconds=keeps_hours * 3600,
    )


NO_LOGIN = "replicas cannot log in"
NO_REDUNDANCY = "the cluster has had no redundancy since its recovery"
NO_PRIMARY = "no primary of the replication group can be pulled from: db2:3306: refused"
GONE = "the source has purged transactions that the relay lacks: x:1-5 (Pull from a source …)"
REPLICA_EXPIRES = "replica db4 logged in with a certificate that expires 2027-01-01"
EXPIRED = "certificate (admin): a.pem expired 2026-01-01"


@pytest.mark.parametrize(
    ("fault", "code", "about", "found"),
    [
        (lambda _: None, 0, "", []),
        (dead("n3", of=3), 1, "n3", ["member-down"]),
        (dead("n2", "n3", of=3), 2, "cluster", ["no-majority", "member-down", "member-down"]),
        (leaderless, 2, "cluster", ["no-leader"]),
        (electing, 2, "cluster", ["no-leader", "member-down"]),
        (member("n2", problem="timeout"), 1, "n2", ["member-silent"]),
        (member("n2", listener=None), 1, "n2", ["listener-stopped"]),
        (mixed, 1, "cluster", ["versions-differ"]),
        (source(status="connecting", error="refused"), 2, "", ["source-unreachable"]),
        (source(status="connecting"), 1, "", ["source-unreachable"]),
        (source(status="stopped"), 1, "source 10.0.0.9:3306", ["source-stopped"]),
        (source(status="error", error=DENIED, error_code="source-password"), 2, "", ["source-password"]),
        (source(status="error", error=GONE, error_code="source-purged"), 2, "", ["source-purged"]),
        (source(status="error", error="gtid_mode=OFF"), 2, "", ["source-error"]),
        (source(error="log_replica_updates=OFF"), 1, "", ["source-setting"]),
        (source(error=NO_PRIMARY, error_code="source-role", follows="primary"), 1, "", ["source-role"]),
        (source(semi_sync=True), 1, "", ["semi-sync-off"]),
        (source(clock_difference_seconds=-90), 1, "", ["clock-differs"]),
        (source(clock_difference_seconds=1), 0, "", []),
        (behind(1), 1, "", ["source-lag"]),
        (behind(40), 1, "", ["source-purges", "source-lag"]),
        (behind(0, keeps_hours=0), 0, "", []),
        (behind(1, keeps_hours=0), 1, "", ["source-purges", "source-lag"]),
        (behind(1, "stopped"), 1, "", ["source-stopped"]),
        (behind(50, "stopped"), 1, "", ["source-stopped", "source-purges"]),
        (away(None), 1, "replica db7", ["replica-away"]),
        (away(600.0), 1, "replica db7", ["replica-cut-off-soon"]),
        (away(0.0, is_cut_off=True), 2, "replica db7", ["replica-cut-off"]),
        (away(0.0, is_cut_off=True, archived=True), 1, "replica db7", ["replica-away"]),
        (refused("purged"), 2, "replica db7", ["replica-cut-off"]),
        (refused("ahead"), 2, "replica db7", ["replica-does-not-fit"]),
        (refused("other"), 2, "replica db7", ["replica-does-not-fit"]),
        (replica(lag_seconds=90.0), 1, "replica host-of-a", ["replica-slow"]),
        (replica(lag_seconds=90.0, seconds_until_cut_off=600.0), 1, "replica host-of-a", ["replica-cut-off-soon"]),
        (reserve_full, 2, "n1", ["reserve-full"]),
        (warns("the disk is full: it has no room for another segment"), 2, "n1", ["disk-full"]),
        (warns(describe_too_small_disk_budget({"n1": 100}, 100)), 1, "n1", ["reserve-small"]),
        (warns("its clock is 90 s ahead of that of the node asked"), 1, "n1", ["clock-differs"]),
        (warns("certificate (admin): a.pem expires 2027-01-01"), 1, "", ["certificate-expires"]),
        (warns(REPLICA_EXPIRES), 1, "n1", ["certificate-expires"]),
        (warns(EXPIRED), 2, "n1", ["certificate-expired"]),
        (warns(f"{EXPIRED}; … is still used"), 1, "n1", ["certificate-unusable"]),
        (warns("the archive is not written: no such bucket"), 1, "n1", ["archive-behind"]),
        (warns("replicas were refused: 9 connections are open"), 2, "n1", ["replicas-refused"]),
        (warns(f"{NO_LOGIN} from 10.0.0.4"), 1, "n1", ["replicas-login"]),
        (warns(f"{NO_REDUNDANCY}: it has only one voter"), 1, "n1", ["no-redundancy"]),
        (warns("auth.insecure: anybody …"), 1, "n1", ["member-warns"]),
        (warns("something that only a later version knows"), 1, "n1", ["member-warns"]),
        (archive(recoverable_until="2026-12-23T08:02:11Z"), 1, "archive", ["archive-behind"]),
        (archive(files_missing=2), 1, "archive", ["archive-gap"]),
        (archive(damaged=["binlog.000001"]), 2, "archive", ["archive-damaged"]),
        (member("n1", behind_bytes=299 << 20, behind_seconds=2), 1, "n1", ["member-behind"]),
        (member("n1", behind_bytes=200, behind_seconds=40), 1, "n1", ["member-behind"]),
        (measures(write_seconds=1.0), 1, "n1", ["disk-slow"]),
        (measures(open_files=13000), 1, "n1", ["open-files"]),
        (measures(free_bytes=GB), 1, "n1", ["disk-small"]),
    ],
)
def test_doctor_gives_the_expected_findings_and_exit_code_for_each_fault(
    healthy: Facts, fault: Fault, code: int, about: str, found: list[str]
) -> None:
    """Each is named once, with what it is about; never taken lighter than by `status --check`."""
    facts = copy.deepcopy(healthy)
    fault(facts)
    findings = find_problems(facts, NOW)
    assert [each.code for each in findings] == found
    assert EXIT_CODE_BY_LEVEL[worst_finding_level(findings)] == code
    assert not about or str(findings[0].subject) == about
    assert all(each.action and "`" not in each.action for each in findings)
    verdict = derive_cluster_verdict(facts["cluster"], findings)
    assert verdict.exit_code or not any(each.breaks_functionality for each in findings)
    assert verdict.exit_code <= code


@pytest.mark.parametrize(
    ("serving", "lag", "found"), [(False, 0, ["reserve-short"]), (False, 600, []), (False, None, []), (True, 0, [])]
)
def test_doctor_warns_about_short_binlog_retention_unless_an_archive_is_available(
    healthy: Facts, serving: bool, lag: int | None, found: list[str]
) -> None:
    """It matters unless the archive has what is older, or the relay does not follow the source."""
    facts = copy.deepcopy(healthy)
    measures(reserve_seconds=7200)(facts)
    archive(serving=serving)(facts)
    source(seconds_behind_source=lag, status="stopped" if lag is None else "running")(facts)
    codes = [each.code for each in find_problems(facts, NOW)]
    assert [code for code in codes if not code.startswith("source-")] == found


def test_removing_a_dead_member_is_advised_only_while_a_majority_is_up(healthy: Facts) -> None:
    """It can only be started: nobody is removed without a majority."""
    for names, can_be_removed in ((["n3"], True), (["n2", "n3"], False)):
        facts = copy.deepcopy(healthy)
        dead(*names, of=3)(facts)
        found = find_problems(facts, NOW)[-1]
        assert found.code == "member-down"
        assert ("member remove" in found.advice) is can_be_removed


def test_suggested_commands_for_a_named_channel_include_the_channel_option(healthy: Facts) -> None:
    """They name it, or they would change another source."""
    facts = copy.deepcopy(healthy)
    facts["named_sources"]["two"] = facts["source"] | {
        "status": "error",
        "error": DENIED,
        "error_code": "source-password",
    }
    (found,) = find_problems(facts, NOW)
    assert str(found.subject) == "source 10.0.0.9:3306 of channel two"
    assert found.action == "kingbus source password --channel two --password-file FILE"


def test_doctor_prints_findings_as_text_and_as_json(api: RunningApi, capsys: Captured) -> None:
    """The worst first, each with its cause and the command that mends it."""
    api.pair.n1.purger.lost = api.pair.n2.purger.lost = [seen("a", 600.0)]
    for each in (api.pair.n1, api.pair.n2):
        api.pair.shared.state.servers[each.node.id] = ServerConfig(started=True, address="h:3390")
    two_voters = "WARNING cluster: it has only two voters"
    pulling(api.pair, status="error", error=DENIED, error_code="source-password")
    assert run_cli_command(["doctor"]) == 2
    lines = capsys.readouterr().out.splitlines()
    assert lines[:2] == ["DEGRADED source 10.0.0.9:3306: it refuses user or password", f"  cause: {DENIED}"]
    assert lines[2].startswith("  to do: `kingbus source password --password-file FILE`")
    assert lines[3].startswith("WARNING replica host-of-a: it is away")

    assert run_cli_command(["doctor", "--json"]) == 2
    told = json.loads(capsys.readouterr().out)
    assert (told["status"], told["not_asked"]) == ("BROKEN", [])
    assert [each["severity"] for each in told["findings"]] == ["BROKEN", "WARNING", "WARNING"]
    assert run_cli_command(["status", "--json"]) == 0
    in_status = json.loads(capsys.readouterr().out)
    assert (told["verdict"], told["problems"]) == (in_status["verdict"], in_status["problems"])

    api.pair.n1.purger.lost = api.pair.n2.purger.lost = []
    pulling(api.pair)
    assert run_cli_command(["doctor"]) == 1
    said = capsys.readouterr()
    assert (said.out.splitlines()[::3], said.err) == ([two_voters], "")

    api.pair.n1.listener.attached = [attached("a")]
    assert run_cli_command(["doctor"]) == 1
    said = capsys.readouterr()
    assert said.out.splitlines()[::3] == [two_voters]
    assert "with --replica-user NAME, doctor also checks what they have applied" in said.err


def test_an_unreachable_node_is_reported_as_down(capsys: Captured) -> None:
    """That is a finding; a wrong use is none."""
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # and never listens
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert run_cli_command(["doctor", "--admin", url]) == 2
    assert capsys.readouterr().out.startswith(f"DOWN node {url}: it does not answer")
    for wrong in (["--replica-user", "u"], ["--password-file", "/etc/hostname"]):
        assert run_cli_command(["doctor", *wrong]) == 2
        assert capsys.readouterr().out == ""


# What replicas say themselves --------------------------------------------------------------------


def row(**told: Any) -> ReplicaStatus:
    return ReplicaStatus.from_status_row({"Slave_SQL_Running": "Yes", "Seconds_Behind_Master": 0} | told)


@pytest.mark.parametrize(
    ("told", "found"),
    [
        ({}, []),
        ({"Seconds_Behind_Source": None}, []),
        ({"Seconds_Behind_Source": 90}, ["replica-applies-late"]),
        ({"Seconds_Behind_Source": 3640, "SQL_Delay": 3600}, []),
        ({"Replica_SQL_Running": "No"}, ["replica-not-applying"]),
    ],
)
def test_applier_problems_of_a_replica_are_reported_but_an_intended_delay_is_not(told: Facts, found: list[str]) -> None:
    """A delay that somebody wanted is none."""
    assert [each.code for each in check_replica_appliers("db4", [row(**told)])] == found


def test_doctor_ignores_replication_channels_that_do_not_use_the_relay(healthy: Facts) -> None:
    """Only the row whose source is the relay; all, if it cannot be told."""
    rows = [row(Source_UUID="other"), row(Source_UUID=healthy["source"]["syncer_uuid"].upper())]
    assert select_channels_from_relay(rows, healthy) == rows[1:]
    assert select_channels_from_relay(rows[:1], healthy) == rows[:1]


# What members measure ----------------------------------------------------------------------------


def looks(*counts: tuple[int, int, int]) -> Iterator[dict[float, int]]:
    """Writes so far within 10 ms, within a second, and all."""
    for fast, slow, total in counts:
        yield {0.01: fast, 1.0: slow, float("inf"): total}


@pytest.mark.parametrize(
    ("counts", "seconds"),
    [
        ([], None),
        ([(0, 0, 0), (WRITES_FOR_LATENCY_QUANTILE_MIN - 1,) * 3], None),
        ([(0, 0, 0), (100, 100, 100)], 0.01),
        ([(0, 0, 0), (98, 100, 100)], 1.0),
        ([(0, 100, 100), (100, 200, 200)], 0.01),
        ([(0, 0, 0), (0, 0, 100)], 1.0),
    ],
)
def test_disk_write_latency_is_the_99th_percentile_since_the_first_sample(
    counts: list[tuple[int, int, int]], seconds: float | None
) -> None:
    """Of 99 in a hundred, since the first look; the largest bound known if they took longer."""
    assert compute_p99_write_seconds(list(looks(*counts))) == seconds


def test_doctor_names_the_member_with_the_smallest_disk_quota(healthy: Facts) -> None:
    """The others never hold more than that, so their disks need not fit their own."""
    facts = copy.deepcopy(healthy)
    archive(serving=False)(facts)
    measures(free_bytes=2 * GB, reserve_seconds=7200)(facts)
    member("n2", measures=HEALTHY.model_dump() | {"reserve_bytes": 6 << 30})(facts)
    (found,) = find_problems(facts, NOW)
    assert found.cause.startswith("the smallest reserve-data-size is 6GB (on n2), and the source")
    warning = describe_too_small_disk_budget({"n1": 9 << 30, "n2": 2 << 30, "n3": 0}, 1 << 30)
    assert warning.startswith("the smallest reserve-data-size (2GB, on n2) is less")


def test_replicas_on_the_same_host_are_distinguished_by_uuid(healthy: Facts) -> None:
    facts = copy.deepcopy(healthy)
    away(None)(facts)
    replica(host="db7", uuid="a", lag_seconds=600.0)(facts)
    assert [str(each.subject) for each in find_problems(facts, NOW)] == ["replica db7 (b)", "replica db7 (a)"]


@pytest.mark.parametrize(
    ("warning", "is_away", "said"),
    [
        (f"{NO_LOGIN} from 10.0.0.4", True, "DEGRADED replicas cannot log in to n1"),
        (f"{NO_LOGIN} from 10.0.0.4", False, "OK "),
        ("the disk is full: it has no room", False, "DEGRADED the disk is full on n1"),
        (warn_if_disk_stalls(DISK_STALL_WARNING_SECONDS), False, "DEGRADED the disk stalls on n1"),
        (NO_REDUNDANCY, False, f"DEGRADED n1: {NO_REDUNDANCY}"),
        (EXPIRED, False, f"DEGRADED n1: {EXPIRED}"),
    ],
)
def test_member_warnings_appear_in_the_verdict(healthy: Facts, warning: str, is_away: bool, said: str) -> None:
    facts = copy.deepcopy(healthy)
    warns(warning)(facts)
    if is_away:
        away(None)(facts)
    verdict = derive_cluster_verdict(facts["cluster"], find_problems(facts, NOW))
    assert str(verdict).startswith(said)


@pytest.mark.parametrize(
    ("hosts", "listeners", "address"),
    [
        ("a b c", "a:3390 b:3390", "c:3390"),
        ("a b c", "0.0.0.0:3390 0.0.0.0:3390", "0.0.0.0:3390"),
        ("a b c", "a:3390 b:3391", "HOST:PORT"),
        ("a b c", "x:3390 y:3390", "HOST:PORT"),
        ("a b b", "a:3390 b:3390", "HOST:PORT"),
    ],
)
def test_the_suggested_listener_address_is_derived_from_the_other_members(
    healthy: Facts, hosts: str, listeners: str, address: str
) -> None:
    facts = copy.deepcopy(healthy)
    for each, host, own in zip(facts["cluster"], hosts.split(), [*listeners.split(), None], strict=True):
        each["peerURLs"] = [f"http://{host}:9696"]
        member(each["name"], listener=own)(facts)
    (found,) = find_problems(facts, NOW)
    assert found.action.endswith(f" --addr {address}")


def test_doctor_reports_a_missing_listener_only_if_replicas_are_disconnected(healthy: Facts) -> None:
    facts = copy.deepcopy(healthy)
    facts["cluster_status"]["replicas"] = []
    for name in ("n1", "n2", "n3"):
        member(name, listener=None)(facts)
    assert find_problems(facts, NOW) == []  # it may be meant for the archive alone
    away(None)(facts)
    broken = [each.code for each in find_problems(facts, NOW) if each.breaks_functionality]
    assert broken == ["listener-stopped"] * 3
    verdict = derive_cluster_verdict(facts["cluster"], find_problems(facts, NOW))
    assert str(verdict) == "DEGRADED no member listens for replicas"
