"""Why a guard promotes one candidate and none of the others."""

from dataclasses import replace

import pytest

from kingbus.failover.guard.reasons import explain_candidate_choice
from kingbus.failover.node.models import ExplainChoice
from kingbus.relay.source.choice.ranking import PromotionAssessment

BEST = PromotionAssessment(verdict="ready", address="a:1", version="8.0.40")
OTHER = replace(BEST, address="b:1")


@pytest.mark.parametrize(
    ("other", "reason"),
    [
        (OTHER, "it is as fit as a:1 for promotion, but comes later in the list of candidates"),
        (replace(OTHER, priority=10), "its priority is 10, below the 50 of a:1"),
        (replace(OTHER, verdict="behind", seconds_behind=40, priority=90), "it lags by 40 s"),
        (replace(OTHER, differences=("time_zone", "accounts")), "it differs from the source in time_zone, accounts"),
        (replace(OTHER, version="8.4.3"), "its version 8.4.3 is newer than 8.0.40 at a:1"),
        (replace(OTHER, verdict="unfit", reason="b:1 is suspect: x"), "it is suspect: x"),
        (
            replace(OTHER, verdict="unreachable", reason="b:1: refused"),
            "it cannot be asked for its replication state: refused",
        ),
    ],
)
def test_failover_explanation_names_the_criterion_that_ranked_a_candidate_lower(
    other: PromotionAssessment, reason: str
) -> None:
    chosen, passed_over = explain_candidate_choice("a:1", [BEST, other], {})
    rank = "the best of 2 fit candidates" if other.is_promotable else "the only fit candidate"
    assert chosen == f"a:1 is chosen as {rank}: it has caught up, and its priority is 50"
    assert passed_over == f"b:1 is not chosen: {reason}"


def test_failover_explanation_gives_the_guards_reason_for_excluding_a_better_candidate() -> None:
    chosen, passed_over = explain_candidate_choice("b:1", [BEST, OTHER], {"a:1": "it has just failed"})
    assert chosen.startswith("b:1 is chosen as the only fit candidate")
    assert passed_over == "a:1 is not chosen: it has just failed"


def test_failover_explanation_refers_to_the_guards_output_if_no_reason_is_known() -> None:
    assert explain_candidate_choice("b:1", [BEST, OTHER], {}) == [
        "b:1 is chosen for reasons that only the guard's output shows",
        "a:1 is not chosen: it is fit too, and has caught up",
    ]


def test_candidate_choice_reasons_for_63_servers_fit_the_request_size_limit() -> None:
    unfit = [PromotionAssessment(verdict="unfit", address=f"h{at}:1", reason="x" * 9000) for at in range(62)]
    reasons = explain_candidate_choice("a:1", [*unfit, BEST], {})
    assert reasons[-1].startswith("further servers that were not chosen either, and ranked last (46): h16:1, h17:1")
    ExplainChoice(candidate="a:1", replaces="s:1", reasons=reasons)
