"""When a member stops reopening its node for copies."""

from kingbus.daemon.reopening import COPY_FAILURES_MAX, INSTALLED_COPIES_MAX, CopyCount


def test_trim_before_each_log_copy_does_not_exhaust_the_copy_attempts_early() -> None:
    count = CopyCount()
    for _ in range(INSTALLED_COPIES_MAX):
        assert not count.is_exhausted
        count.count_log_trim()
        assert not count.is_exhausted
        count.count_installed_copy()
    assert count.is_exhausted


def test_log_trim_does_not_use_up_the_last_copy_attempt() -> None:
    count = CopyCount(installed=INSTALLED_COPIES_MAX - 1, failures=COPY_FAILURES_MAX - 1)
    count.count_log_trim()
    assert not count.is_exhausted


def test_repeated_log_trims_without_a_copy_exhaust_the_attempts() -> None:
    count = CopyCount()
    for _ in range(1 + COPY_FAILURES_MAX):
        assert not count.is_exhausted
        count.count_log_trim()
    assert count.is_exhausted


def test_repeated_failed_copy_installations_exhaust_the_attempts() -> None:
    count = CopyCount()
    for _ in range(COPY_FAILURES_MAX):
        assert not count.is_exhausted
        count.count_failed_install()
    assert count.is_exhausted
