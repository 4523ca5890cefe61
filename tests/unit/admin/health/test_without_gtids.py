"""Advice fits a source without GTIDs, and a source that its provider may have retired."""

import copy
import re
import time

import pytest

from kingbus.admin.health.checks.examination import find_problems
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.failover.node.readiness import combine_reports
from kingbus.mysql.protocol.providers import identify_provider
from kingbus.relay.source.monitor.monitor import build_demotion_problem
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.state.failover_obstacles import NO_GTIDS_OBSTACLE
from tests.support.health.reports import Facts
from tests.support.health.sites import DB1, DOWN, instance, problem

NEEDS_GTIDS = re.compile(r"--as USER|source candidates|accept-gap SET|instance seed|gtid_executed")
AWAY = {
    "uuid": "u",
    "host": "r1",
    "channel": "",
    "last_seen": "2027-01-15T09:00:00Z",
    "is_cut_off": True,
    "seconds_until_cut_off": None,
}


def advice_of(report: Facts) -> str:
    return " ".join(f"{each.action} {each.advice}" for each in find_problems(report, time.time()))


@pytest.mark.parametrize(
    ("source", "away"),
    [
        (DOWN, []),
        (DOWN | {"instances": [instance(2)]}, []),
        ({"status": "error", "error": "it has purged them", "error_code": "source-purged"}, []),
        ({"problems": [problem("incident", DB1)]}, []),
        *(({}, [AWAY | {"refusal": refusal}]) for refusal in (None, "purged", "ahead")),
    ],
)
def test_advice_names_no_command_that_needs_gtids(healthy: Facts, source: Facts, away: list[Facts]) -> None:
    healthy = copy.deepcopy(healthy) | {"archive": None}
    healthy["source"] |= source
    healthy["cluster_status"]["away"] = away
    assert NEEDS_GTIDS.search(advice_of(healthy))
    healthy["source"]["by_position"] = True
    assert advice_of(healthy)
    assert not NEEDS_GTIDS.search(advice_of(healthy))


@pytest.mark.parametrize(
    ("sign", "is_opened"),
    [
        ({}, True),
        ({"address": "shop.c1.eu-west-1.rds.amazonaws.com:3306"}, False),
        ({"version": "8.0.37-google"}, False),
        ({"file_name": "mysql-bin-changelog.000007"}, False),
    ],
)
def test_read_only_source_of_a_provider_is_not_made_writable(sign: dict[str, str], is_opened: bool) -> None:
    is_managed = bool(identify_provider(**{"address": DB1, "version": "8.4.6", "file_name": "binlog.000007"} | sign))
    found = build_demotion_problem(SourceChoice(address=DB1), 0, may_be_retired=is_managed)
    assert ("read_only = OFF" in found.action) == is_opened


def test_no_guard_is_offered_without_gtids() -> None:
    _, obstacle = combine_reports(DB1, [], SourceContact(is_pulling=True), obstacle=NO_GTIDS_OBSTACLE)
    assert obstacle is not None
    assert SWITCH_GTIDS_ON_HINT in obstacle.text
    assert "source guard" not in obstacle.text


@pytest.mark.parametrize("by_position", [False, True])
def test_a_stopped_relay_without_gtids_does_not_promise_that_it_can_start(healthy: Facts, by_position: bool) -> None:
    healthy = copy.deepcopy(healthy)
    healthy["source"] |= {"status": "stopped", "by_position": by_position}
    (found,) = (each for each in find_problems(healthy, time.time()) if each.code == "source-stopped")
    assert "kingbus source start" in found.action
    assert ("it may refuse" in found.action) == by_position
