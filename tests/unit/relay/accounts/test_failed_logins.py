"""How guessing passwords is slowed down."""

import pytest

from kingbus.mysql.servers.attachment import NET_TIMEOUT_SECONDS
from kingbus.relay.accounts.users import (
    FAILED_LOGIN_HOSTS_MAX,
    LOGIN_FAILURES_BEFORE_DELAY,
    REFUSED_LOGIN_CACHE_SECONDS,
    FailedLoginThrottle,
)


@pytest.mark.parametrize(
    ("guesser", "same", "other"),
    [("10.0.0.1", "10.0.0.1", "10.0.0.2"), ("2001:db8::1", "2001:db8::ffff:2", "2001:db8:0:1::1")],
)
def test_failed_login_delay_applies_only_to_the_offending_client_address(guesser: str, same: str, other: str) -> None:
    """An IPv6 client can take another address for each guess."""
    logins = FailedLoginThrottle()
    assert [logins.record_failure_get_delay(guesser) for _ in range(LOGIN_FAILURES_BEFORE_DELAY)] == [
        0.0
    ] * LOGIN_FAILURES_BEFORE_DELAY
    assert logins.record_failure_get_delay(same) > 0
    assert logins.record_failure_get_delay(other) == 0
    assert logins.record_success_get_delay(same) > 0
    assert logins.record_success_get_delay(same) == 0


def test_replica_outwaits_the_delay_however_often_it_was_refused() -> None:
    """After a restore from the archive, replicas are refused until they get new users."""
    logins = FailedLoginThrottle()
    for _ in range(100):
        logins.record_failure_get_delay("10.0.0.1")
    assert 0 < logins.login_delay_seconds("10.0.0.1") <= NET_TIMEOUT_SECONDS - 1


def test_failed_login_is_a_retry_only_if_host_user_and_client_process_match() -> None:
    logins = FailedLoginThrottle()
    logins.remember_refused_process("10.0.0.1", "dba", "pt-heartbeat 7", now=0)
    assert logins.repeats_refused_login("10.0.0.1", "dba", "pt-heartbeat 7", now=1)
    assert not logins.repeats_refused_login("10.0.0.2", "dba", "pt-heartbeat 7", now=1)
    assert not logins.repeats_refused_login("10.0.0.1", "ana", "pt-heartbeat 7", now=1)
    assert not logins.repeats_refused_login("10.0.0.1", "dba", "pt-heartbeat 8", now=1)
    assert not logins.repeats_refused_login("10.0.0.1", "dba", "pt-heartbeat 7", now=REFUSED_LOGIN_CACHE_SECONDS)


def test_failed_login_cache_evicts_its_oldest_entry_when_full() -> None:
    logins = FailedLoginThrottle()
    for pid in range(FAILED_LOGIN_HOSTS_MAX + 1):
        logins.remember_refused_process("10.0.0.1", "dba", f"pt-heartbeat {pid}", now=0)
    assert not logins.repeats_refused_login("10.0.0.1", "dba", "pt-heartbeat 0", now=0)
    assert logins.repeats_refused_login("10.0.0.1", "dba", "pt-heartbeat 1", now=0)
