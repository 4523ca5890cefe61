"""Reports of clusters with and without faults, as `kingbus doctor` collects them."""

import copy
from collections.abc import Callable
from typing import Any

import pytest

from kingbus.admin.common.views import describe_problems
from kingbus.admin.status import cluster_status
from kingbus.admin.status.models import MeasuresData
from kingbus.base.pb.command_pb2 import ServerConfig, SourceConfig
from kingbus.base.problems import Problem, ProblemCode
from kingbus.cli.status import fetch_cluster_health_report
from kingbus.relay.state.old_records import derive_journal_warning_code
from tests.support.admin.fakes import FakeArchive, FakeReceiverStatus, Pair
from tests.support.admin.running_api import RunningApi
from tests.support.health.replicas import attached

Captured = pytest.CaptureFixture[str]
Facts = dict[str, Any]
Fault = Callable[[Facts], None]
GB = 10**9
NOW = 1_800_000_000.0
HEALTHY = MeasuresData(
    open_files=100,
    open_files_max=16384,
    write_seconds=0.005,
    reserve_bytes=20 * GB,
    held_bytes=5 * GB,
    free_bytes=50 * GB,
    reserve_seconds=7 * 86400,
    replicas_for_seconds=86400,
    applied_until=cluster_status.schema.time_text(NOW),
)


def pulling(pair: Pair, **told: Any) -> None:
    """From a source, with this status of the receiver."""
    config = SourceConfig(addresses=["10.0.0.9:3306"], user="relay", started=True)
    pair.shared.state.source_config = config
    pair.n1.receiver.now = FakeReceiverStatus(**({"status": "running"} | told))


@pytest.fixture(scope="module")
def healthy() -> Facts:
    """A `healthy_report` for all tests of a file."""
    return healthy_report()


def healthy_report() -> Facts:
    """What a cluster tells that has everything and no trouble."""
    with RunningApi() as api:
        pair = api.pair
        pulling(pair)
        pair.measures = {"n1": HEALTHY, "n2": HEALTHY}
        pair.n1.listener.attached = [attached("a")]
        for member in (pair.n1, pair.n2):
            member.channel.archive = FakeArchive(until=NOW)
            listener = ServerConfig(started=True, address="10.0.0.1:3390")
            pair.shared.state.servers[member.node.id] = listener
        report = fetch_cluster_health_report(api.url, None)
    for members in (report["cluster"], report["cluster_status"]["members"]):
        members.append(copy.deepcopy(members[1]) | {"name": "n3"})
    return report


def put(of: Facts, **values: Any) -> None:
    """Only what is told can be changed."""
    assert of.keys() >= values.keys()
    of.update(values)


def source(**told: Any) -> Fault:
    return lambda facts: put(facts["source"], **told)


def member(name: str, **told: Any) -> Fault:
    def fault(facts: Facts) -> None:
        (found,) = (each for each in facts["cluster_status"]["members"] if each["name"] == name)
        put(found, **told)

    return fault


def warns(text: str, name: str = "n1") -> Fault:
    """Let a member raise a problem, with the code that a journal's line with this text has."""
    raised = Problem(code=ProblemCode(derive_journal_warning_code(name, text)), text=text)
    return member(name, warnings=[text], problems=[each.model_dump() for each in describe_problems([raised], name)])


def archive(**told: Any) -> Fault:
    return lambda facts: put(facts["archive"], **told)


def replica(**told: Any) -> Fault:
    return lambda facts: put(facts["cluster_status"]["replicas"][0], **told)


def away(seconds: float | None, *, is_cut_off: bool = False, archived: bool = False) -> Fault:
    def fault(facts: Facts) -> None:
        gone = {
            "uuid": "b",
            "host": "db7",
            "channel": "",
            "last_seen": "2026-12-23T08:02:11Z",
            "is_cut_off": is_cut_off,
            "bytes_until_cut_off": 0,
            "seconds_until_cut_off": seconds,
        }
        facts["cluster_status"]["away"] = [gone]
        put(facts["archive"], serving=archived)

    return fault


def refused(reason: str) -> Fault:
    def fault(facts: Facts) -> None:
        away(0.0, is_cut_off=reason == "purged", archived=True)(facts)
        facts["cluster_status"]["away"][0]["refusal"] = reason

    return fault


def dead(*names: str, of: int) -> Fault:
    """Of so many voters."""

    def fault(facts: Facts) -> None:
        for number in range(4, of + 1):
            facts["cluster"].append(facts["cluster"][1] | {"name": f"n{number}"})
            others = facts["cluster_status"]["members"]
            others.append(others[1] | {"name": f"n{number}"})
        for each in (*facts["cluster"], *facts["cluster_status"]["members"]):
            if each["name"] in names:
                put(each, isUp=False)

    return fault


DENIED = "10.0.0.9:3306: Access denied for user 'relay'@'10.0.0.1' (error 1045)"
