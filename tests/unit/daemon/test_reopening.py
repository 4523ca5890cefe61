"""When a member stops reopening its node for copies."""

from kingbus.daemon.reopening import COPIES_MAX, FAILURES_MAX, CopyCount


def test_trim_before_each_log_copy_does_not_exhaust_the_copy_attempts_early() -> None:
    count = CopyCount()
    for _ in range(COPIES_MAX):
        assert not count.is_exhausted
        count.note_trimmed()
        assert not count.is_exhausted
        count.note_installed()
    assert count.is_exhausted


def test_log_trim_does_not_use_up_the_last_copy_attempt() -> None:
    count = CopyCount(installed=COPIES_MAX - 1, failures=FAILURES_MAX - 1)
    count.note_trimmed()
    assert not count.is_exhausted


def test_repeated_log_trims_without_a_copy_exhaust_the_attempts() -> None:
    count = CopyCount()
    for _ in range(1 + FAILURES_MAX):
        assert not count.is_exhausted
        count.note_trimmed()
    assert count.is_exhausted


def test_repeated_failed_copy_installations_exhaust_the_attempts() -> None:
    count = CopyCount()
    for _ in range(FAILURES_MAX):
        assert not count.is_exhausted
        count.note_failed()
    assert count.is_exhausted
