"""When a member stops reopening its node for copies."""

from kingbus.daemon.reopening import COPY_FAILURES_MAX, INSTALLED_COPIES_MAX, PeerCopyAttempts


def test_truncating_the_log_before_each_copy_does_not_reduce_the_copy_retry_limit() -> None:
    count = PeerCopyAttempts()
    for _ in range(INSTALLED_COPIES_MAX):
        assert not count.is_exhausted
        count.count_log_trim()
        assert not count.is_exhausted
        count.count_installed_copy()
    assert count.is_exhausted


def test_truncating_the_log_does_not_use_up_the_last_copy_attempt() -> None:
    count = PeerCopyAttempts(
        installed_count=INSTALLED_COPIES_MAX - 1, failure_count=COPY_FAILURES_MAX - 1
    )
    count.count_log_trim()
    assert not count.is_exhausted


def test_repeated_log_truncation_without_a_copy_exhausts_the_retry_limit() -> None:
    count = PeerCopyAttempts()
    for _ in range(1 + COPY_FAILURES_MAX):
        assert not count.is_exhausted
        count.count_log_trim()
    assert count.is_exhausted


def test_repeated_failures_to_install_a_log_copy_reach_the_retry_limit() -> None:
    count = PeerCopyAttempts()
    for _ in range(COPY_FAILURES_MAX):
        assert not count.is_exhausted
        count.count_failed_install()
    assert count.is_exhausted
