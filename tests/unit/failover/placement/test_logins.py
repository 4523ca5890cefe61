"""Which of the relay's users go with a server, and which a copy has borrowed."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.failover.shared.relay_users import Holder, find_generated_users, is_borrowed, judge_departure

USERS = {"replica_2": 2, "replica_3": 3}


def holder(number: int, *users: str) -> Holder:
    return Holder(address=f"db{number}", identity=f"uuid{number}", server_id=number, users=frozenset(users))


PRIMARY, REPLICA = holder(1), holder(2, "replica_2")
LOST = replace(holder(3), users=None)
UNNUMBERED = replace(LOST, server_id=0)


def test_only_plain_users_with_an_exact_name_count_as_generated() -> None:
    names = ("replica_3", "replica_3_temp", "replica_3_e3b0c442", "promotion_3")
    users: Any = [
        {"name": name, "channel": "", "role": "replication"} | more
        for name, more in (
            *((name, {}) for name in (*names, "replica_3_backup", "replica_03", "cdc")),
            ("replica_4", {"tables": ["shop.*"]}),
            ("replica_5", {"host": "10.%"}),
            ("replica_6", {"role": "admin"}),
            ("replica_7", {"channel": "orders"}),
        )
    ]
    assert find_generated_users(users, "") == dict.fromkeys(names, 3)


def test_a_known_server_takes_only_its_own_users() -> None:
    users = USERS | {"promotion_3": 3, "replica_9": 9}
    found = judge_departure([LOST], [PRIMARY, REPLICA], users, {"uuid3", "connector"})
    assert (found.dropped, found.notes) == (["replica_3", "promotion_3"], [])


@pytest.mark.parametrize(
    ("users", "readers", "dropped", "named"),
    [
        (USERS, {"uuid2", "uuid3"}, ["replica_3"], []),
        (USERS, {"uuid2"}, [], ["replica_3"]),
        (USERS, {"uuid3", "connector"}, [], ["replica_3"]),
        (USERS | {"replica_9": 9}, {"uuid3"}, [], ["replica_3", "replica_9"]),
    ],
)
def test_without_its_number_a_user_goes_only_if_nobody_else_can_own_it(
    users: dict[str, int], readers: set[str], dropped: list[str], named: list[str]
) -> None:
    found = judge_departure([UNNUMBERED], [PRIMARY, REPLICA], users, readers)
    assert (found.dropped, [each.split()[-1] for each in found.notes]) == (dropped, named)


def test_a_successor_of_the_same_number_inherits_no_user() -> None:
    found = judge_departure([UNNUMBERED], [PRIMARY, REPLICA], USERS, {"connector"}, new_ids=[3])
    assert (found.dropped, found.notes) == (["replica_3"], [])


@pytest.mark.parametrize("copy", [holder(4, "replica_3"), replace(holder(4), users=None)])
def test_a_user_that_a_copy_may_share_stays_and_is_named(copy: Holder) -> None:
    found = judge_departure([LOST], [PRIMARY, REPLICA, copy], USERS, ())
    assert (found.dropped, ["replica_3 stays" in each for each in found.notes]) == ([], [True])


def test_a_replica_that_is_away_keeps_its_user_and_saves_no_other() -> None:
    assert judge_departure([LOST], [PRIMARY, replace(REPLICA, users=None)], USERS, ()).dropped == ["replica_3"]


@pytest.mark.parametrize(
    ("user", "others", "expected"),
    [
        ("replica_2", [REPLICA], True),
        ("replica_2", [replace(REPLICA, users=None)], True),
        ("replica_2", [replace(holder(2), is_promoted=True)], True),
        ("replica_2", [holder(2)], False),
        ("replica_2", [holder(2, "replica_1")], False),
        ("replica_3", [REPLICA], False),
        ("cdc", [holder(2, "cdc")], False),
    ],
)
def test_a_login_is_borrowed_only_from_a_server_that_has_it(user: str, others: list[Holder], expected: bool) -> None:
    assert is_borrowed(user, 4, others, USERS) == expected


def test_a_copy_takes_over_no_user_that_another_server_logs_in_with() -> None:
    assert not is_borrowed("replica_2", 3, [REPLICA, holder(4, "replica_3")], USERS)
