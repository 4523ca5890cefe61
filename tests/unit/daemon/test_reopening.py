"""When a member stops reopening its node for copies."""

from kingbus.daemon.reopening import COPIES_MAX, FAILURES_MAX, CopyCount


def test_a_join_that_trims_before_each_copy_ends_with_an_installed_copy() -> None:
    count = CopyCount()
    for _ in range(COPIES_MAX):
        assert not count.is_exhausted
        count.note_trimmed()
        assert not count.is_exhausted
        count.note_installed()
    assert count.is_exhausted


def test_a_trim_does_not_use_up_the_last_attempt() -> None:
    count = CopyCount(installed=COPIES_MAX - 1, failures=FAILURES_MAX - 1)
    count.note_trimmed()
    assert not count.is_exhausted


def test_trims_that_never_lead_to_a_copy_are_limited() -> None:
    count = CopyCount()
    for _ in range(1 + FAILURES_MAX):
        assert not count.is_exhausted
        count.note_trimmed()
    assert count.is_exhausted


def test_refused_installations_are_limited() -> None:
    count = CopyCount()
    for _ in range(FAILURES_MAX):
        assert not count.is_exhausted
        count.note_failed()
    assert count.is_exhausted
