"""When a copy pays, and who gives it."""

import pytest

from kingbus.daemon.copy.calls import DonorStatus
from kingbus.daemon.copy.recipient import is_file_copy_cheaper_than_replay, rank_donors


@pytest.mark.parametrize(
    ("first", "theirs", "own", "expected"),
    [
        pytest.param(1, 99, 0, False, id="a young log"),
        pytest.param(1, 100, 0, True, id="an old log"),
        pytest.param(9950, 10_000, 0, False, id="nearly all is purged"),
        pytest.param(1, 10_000, 9800, False, id="the index costs more than the rest"),
        pytest.param(1, 10_000, 9000, True, id="away for long"),
    ],
)
def test_member_copies_the_log_from_a_peer_only_if_it_is_far_enough_behind(
    first: int, theirs: int, own: int, expected: bool
) -> None:
    assert (
        is_file_copy_cheaper_than_replay(DonorStatus(first=first, applied=theirs), applied=own, entries_min=100)
        == expected
    )


def test_donor_choice_prefers_up_to_date_followers_over_the_leader() -> None:
    peers = {
        1: DonorStatus(applied=1000, leads=True),
        2: DonorStatus(applied=500),
        3: DonorStatus(applied=1000, refusal="its files are damaged"),
        4: DonorStatus(applied=1000, recipients=1),
        5: DonorStatus(applied=990),
    }
    round_trips = dict.fromkeys(peers, 0.001)
    assert rank_donors(peers, round_trips, entries_min=100) == [5, 4, 1, 2]


def test_donor_choice_prefers_the_nearest_eligible_member_even_if_it_is_the_leader() -> None:
    peers = {
        1: DonorStatus(applied=1000),
        2: DonorStatus(applied=1000, leads=True, recipients=1),
        3: DonorStatus(applied=1000),
        4: DonorStatus(applied=500),
        5: DonorStatus(applied=1000, refusal="its files are damaged"),
    }
    round_trips = {1: 0.16, 2: 0.001, 3: 0.08, 4: 0.001, 5: 0.001}
    assert rank_donors(peers, round_trips, entries_min=100) == [2, 3, 1, 4]


@pytest.mark.parametrize("to_leader", [0.001, 0.029, 0.149, 0.16])
def test_log_copy_prefers_a_slightly_more_distant_follower_to_the_leader(to_leader: float) -> None:
    peers = {1: DonorStatus(applied=1000, leads=True), 2: DonorStatus(applied=1000)}
    assert rank_donors(peers, {1: to_leader, 2: to_leader + 0.01}, entries_min=100) == [2, 1]
