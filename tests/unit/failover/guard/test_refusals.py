"""When a guard repeats a refused login."""

from kingbus.failover.guard.watcher import WAITING_ATTEMPTS_MAX, LoginRefusals


def test_missing_account_is_tried_often_but_not_for_ever() -> None:
    refusals = LoginRefusals()
    assert max(refusals.note_refusal(1045) for _ in range(WAITING_ATTEMPTS_MAX)) == 6
    assert refusals.note_refusal(1045) == 60


def test_account_that_is_known_to_exist_is_tried_seldom() -> None:
    worked, locked = LoginRefusals(), LoginRefusals()
    worked.note_login()
    for refusals, code in (worked, 1045), (locked, 3955):
        assert [refusals.note_refusal(code) for _ in range(4)] == [4, 16, 60, 60]
