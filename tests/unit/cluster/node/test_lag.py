"""A member has caught up only on evidence, and load alone does not take that away."""

import pytest

from kingbus.cluster.node.lag import (
    LAGGING_THRESHOLD_SECONDS,
    LEADER_SILENCE_SECONDS_MAX,
    FollowerLagEstimator,
    MemberLag,
)


def after(*waits: float, is_learner: bool = False) -> tuple[FollowerLagEstimator, float]:
    """The evidence after waiting so long for each commit index, and the time then."""
    evidence, now = FollowerLagEstimator(), 100.0
    for seconds in waits:
        evidence.record_commit_index_reported(now + 1)
        now += 1 + seconds
        evidence.record_commit_index_applied(now, is_learner=is_learner)
    return evidence, now


@pytest.mark.parametrize(
    ("waits", "has_caught_up"),
    [
        ((), False),
        ((0,), True),
        ((58,), False),
        ((58, 3), False),
        ((58, 3, 0.5), True),
        ((0, 3, 4, 3), True),
        ((0, 6), False),
        ((0, 6, 3), False),
    ],
)
def test_lagging_member_must_pass_a_stricter_threshold_to_count_as_caught_up(
    waits: tuple[float, ...], *, has_caught_up: bool
) -> None:
    evidence, now = after(*waits)
    assert evidence.lag(now) == MemberLag(has_caught_up=has_caught_up)


def test_a_learner_with_high_latency_counts_as_caught_up() -> None:
    evidence, now = after(3, is_learner=True)
    assert evidence.lag(now).has_caught_up


def test_a_members_lag_grows_while_its_reply_is_outstanding() -> None:
    evidence, now = after(0)
    evidence.record_commit_index_reported(now)
    assert evidence.lag(now + 2) == MemberLag(seconds=2)
    late = evidence.lag(now + LAGGING_THRESHOLD_SECONDS + 1)
    assert late.is_known_to_be_behind
    assert not late.has_caught_up


def test_member_counts_as_lagging_after_losing_contact_until_it_catches_up_again() -> None:
    evidence, now = after(0)
    now += LEADER_SILENCE_SECONDS_MAX + 1
    assert evidence.lag(now) == MemberLag(has_caught_up=False)
    evidence.record_commit_index_reported(now)
    assert not evidence.lag(now).has_caught_up
