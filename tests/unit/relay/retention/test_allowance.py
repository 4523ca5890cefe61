"""When replicas may hold the relay back again."""

import pytest

from kingbus.relay.retention.backpressure import ReplicaAllowance
from kingbus.relay.retention.readers import SourcePace


@pytest.mark.parametrize(
    ("spent", "lags", "is_any_behind", "seconds"),
    [
        pytest.param(20, [0], False, 10, id="all have caught up"),
        pytest.param(20, [0, None], False, 10, id="a channel is stopped"),
        pytest.param(20, [0], True, 300, id="a replica is behind"),
        pytest.param(30, [0], False, 300, id="used up"),
        pytest.param(20, [0, 60], False, None, id="the relay is behind"),
        pytest.param(20, [None], False, None, id="the lag is unknown"),
    ],
)
def test_allowance_is_renewed_only_after_the_relay_has_caught_up(spent, lags, is_any_behind, seconds):
    allowance = ReplicaAllowance(spent)
    paces = {number: SourcePace(lag_seconds=lag) for number, lag in enumerate(lags)}

    def is_renewed(now):
        allowance.record(paces, now, awaited=(), is_any_behind=is_any_behind)
        return not allowance.spent

    assert next(filter(is_renewed, range(1000)), None) == seconds


def test_slowest_replica_leaves_some_time_for_the_others():
    allowance = ReplicaAllowance()
    for now in range(31):
        awaited = {"connector" if now <= 25 else "standby"}
        allowance.record({0: SourcePace(paused_seconds=now)}, now, awaited=awaited, is_any_behind=True)
        assert (allowance.is_left_for("connector"), allowance.is_left_for("standby")) == (now < 25, now < 30)


def test_wait_costs_nothing_while_the_source_sends_nothing():
    allowance = ReplicaAllowance()
    for now in range(100):
        allowance.record({0: SourcePace(lag_seconds=0)}, now, awaited={"a"}, is_any_behind=True)
    assert not allowance.spent
