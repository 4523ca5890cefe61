"""How a candidate's differences from the source are reported, and how they rank it."""

from dataclasses import replace

import pytest

from kingbus.failover.likeness import CandidateComparison
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover

DIFFERS = PromotionAssessment(verdict="ready", address="a:1", version="8.0.40", differences=("time_zone", "sql_mode"))
ALIKE = replace(DIFFERS, address="b:1", differences=())


@pytest.mark.parametrize(
    ("other", "best"),
    [
        (ALIKE, "b:1"),
        (replace(ALIKE, differences=("time_zone",)), "b:1"),
        (replace(ALIKE, verdict="behind", seconds_behind=10), "b:1"),
        (replace(ALIKE, verdict="behind", seconds_behind=40), "a:1"),
        (replace(ALIKE, verdict="behind"), "a:1"),
        (replace(ALIKE, priority=40), "a:1"),
        (replace(ALIKE, version="8.4.3"), "a:1"),
        (replace(ALIKE, verdict="unfit"), "a:1"),
    ],
)
def test_a_candidate_that_differs_less_wins_only_among_equals_with_a_short_lag(
    other: PromotionAssessment, best: str
) -> None:
    assert rank_for_failover([DIFFERS, other])[0].address == best


def test_a_report_without_a_readable_comparison_says_nothing() -> None:
    sent = CandidateComparison(source="a:1", settings=("time_zone",), account_gaps="'shop'@'%' is missing")
    assert CandidateComparison.find_in(sent.add_to({"uuid": "x"})) == sent
    assert [CandidateComparison.find_in(each) for each in (None, {"uuid": "x"}, {"likeness": 1}, {"likeness": {}})] == [
        None
    ] * 4
