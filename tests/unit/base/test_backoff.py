"""Exponential backoff."""

from kingbus.base.backoff import ExponentialBackoff


def test_backoff_delay_doubles_up_to_the_maximum():
    backoff = ExponentialBackoff(1, 5)
    assert [backoff.next_delay() for _ in range(5)] == [1, 2, 4, 5, 5]


def test_backoff_reset_returns_to_the_initial_delay():
    backoff = ExponentialBackoff(1, 5)
    backoff.next_delay()
    assert backoff.delay == 2
    backoff.reset()
    assert [backoff.next_delay(), backoff.next_delay()] == [1, 2]
