"""Which refused logins of replicas are warned of, and for how long."""

import pytest

from kingbus.admin.status.peer_notes import refused_login_problems
from kingbus.base.problems import Problem
from kingbus.relay.replicas.attempts import REMEMBERED_ADDRESSES_MAX, ReplicaAttachAttempt, ReplicaConnectionAttempts
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

HERE = "10.0.0.4"
WARNED = {"n1": Problem(code="replicas-login", text=f"replicas cannot log in from {HERE}")}


@pytest.mark.parametrize(("address", "ago", "warned"), [(HERE, 5, {}), (HERE, 20, WARNED), ("10.0.0.5", 5, WARNED)])
def test_a_refusal_warning_ends_when_the_replica_connects_to_any_member(
    address: str, ago: float, warned: dict[str, Problem]
) -> None:
    attempts = {
        "n1": [ReplicaAttachAttempt(HERE, 10, is_refused=True)],
        "n2": [ReplicaAttachAttempt(address, ago, is_refused=False)],
    }
    assert refused_login_problems(attempts, [], has_replicas=True) == warned


@pytest.mark.parametrize(
    ("host", "away_for", "has_replicas", "warned"),
    [(HERE, 4000, True, WARNED), ("db4", 4000, False, WARNED), ("db4", 4000, True, {}), (HERE, 60, False, {})],
)
def test_a_refused_replica_that_stopped_retrying_is_reported_while_still_absent(
    host: str, away_for: float, has_replicas: bool, warned: dict[str, Problem]
) -> None:
    away = [OldestBinlogNeededByReplica(replica="a", index=1, seen_seconds_ago=away_for, host=host)]
    attempts = {"n1": [ReplicaAttachAttempt(HERE, 3600, is_refused=True)]}
    assert refused_login_problems(attempts, away, has_replicas=has_replicas) == warned


def test_the_number_of_tracked_refused_addresses_is_limited() -> None:
    attempts = ReplicaConnectionAttempts()
    for number in range(2 * REMEMBERED_ADDRESSES_MAX):
        attempts.record_attempt(f"fd00::{number:x}", is_refused=True, now=0)
    warned = refused_login_problems({"n1": attempts.list_latest_attempts(1)}, [], has_replicas=False)
    assert warned["n1"].text.endswith(f"fd00::404 and {REMEMBERED_ADDRESSES_MAX - 5:,} more")
