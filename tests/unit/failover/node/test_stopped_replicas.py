"""An error is reported soon, and a stop by hand only after hours."""

from dataclasses import replace

import pytest

from kingbus.failover.node.stopped_replicas import ERROR_SECONDS, STOP_SECONDS, ReplicaSight, StoppedReplicas
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError

RUNNING = ReplicaStatus(address="relay:1", receives="Yes", applies=True)
STOPPED = replace(RUNNING, applies=False)
BROKEN = replace(STOPPED, apply_error=ReplicationThreadError(1396, "failed. Query: 'CREATE USER secret'"))
NO_ROUTE = ReplicationThreadError(2003, "no route")


def judge(stops, now, *links, is_busy=False, was_reported=False):
    sight = ReplicaSight(links=links, dialect=ReplicationSqlDialect.from_version_string("8.4.0"), is_busy=is_busy)
    return stops.judge("db:1", sight, frozenset({"relay:1"}), was_reported=was_reported, now=now)


@pytest.mark.parametrize(
    ("link", "seconds", "words"),
    [
        (BROKEN, ERROR_SECONDS, "its applier has stopped: failed. (error 1396)"),
        (replace(RUNNING, receives="No", receive_error=NO_ROUTE), ERROR_SECONDS, "its receiver has stopped"),
        (STOPPED, STOP_SECONDS, "its applier was stopped"),
        (replace(RUNNING, receives="No"), STOP_SECONDS, "its receiver was stopped"),
    ],
)
def test_a_stop_is_reported_after_its_time_and_at_once_by_a_new_leader(link, seconds, words):
    stops = StoppedReplicas()
    assert judge(stops, 0, link) is None
    assert judge(stops, seconds - 1, link) is None
    assert words in judge(stops, seconds, link).reason
    assert words in judge(StoppedReplicas(), 0, link, was_reported=True).reason
    assert judge(stops, seconds + 1, RUNNING, was_reported=True) is None
    assert judge(stops, seconds + 2, link) is None


@pytest.mark.parametrize(
    ("links", "is_busy"),
    [
        ([replace(RUNNING, delay=86400, seconds_behind=86400)], False),
        ([replace(RUNNING, receives="Connecting", receive_error=NO_ROUTE)], False),
        ([RUNNING, replace(BROKEN, address="elsewhere:1")], False),
        ([ReplicaStatus(name="group_replication_recovery")], False),
        ([STOPPED], True),
    ],
)
def test_ordinary_states_are_never_reported(links, is_busy):
    stops = StoppedReplicas()
    assert [judge(stops, now, *links, is_busy=is_busy) for now in (0, 10 * STOP_SECONDS)] == [None, None]
