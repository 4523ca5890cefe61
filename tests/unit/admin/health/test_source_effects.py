"""Whether the source's commits wait while nothing is pulled."""

import pytest

from kingbus.admin.health.checks.sources import _build_not_replicating_finding
from kingbus.admin.health.source_effects import describe_waiting_commits
from kingbus.relay.state.failover_obstacles import PAUSE_OBSTACLE, describe_obstacle

ON = {"enabled": "ON", "timeout": "10000", "wait_no_replica": "ON"}


@pytest.mark.parametrize(
    ("is_configured", "settings", "end"),
    [
        (True, ON, "timeout of 10 s"),
        (True, None, "if semi-sync is on there"),
        (True, ON | {"enabled": "OFF"}, ""),
        (True, ON | {"wait_no_replica": "OFF"}, ""),
        (False, ON, ""),
    ],
)
def test_blocked_commits_warning_uses_the_sources_last_known_semi_sync_settings(
    is_configured: bool, settings: dict[str, str] | None, end: str
) -> None:
    told = describe_waiting_commits({"semi_sync": is_configured, "source_semi_sync": settings})
    assert told.endswith(end)
    assert bool(told) == bool(end)


def test_no_promotion_is_advised_during_maintenance() -> None:
    down = {"status": "connecting", "error": "refused", "hosting": "own"}
    assert "promote" in _build_not_replicating_finding(down, "source").action
    paused = _build_not_replicating_finding(
        down | {"failover": {"candidate": None, **describe_obstacle(PAUSE_OBSTACLE)}}, "source"
    )
    assert paused.action.startswith("start the source again")
    assert "promote" not in paused.advice
