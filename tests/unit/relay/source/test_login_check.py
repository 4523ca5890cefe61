"""A refused login is tried again only as often as it cannot lock the account."""

import pytest

from kingbus.mysql.servers.errors import SourceLoginError, SourcePrivilegeError, SourceRefusedError
from kingbus.relay.source.monitor.address import WRONG_PASSWORD_BACKOFF_SECONDS, LoginRetryState


@pytest.mark.parametrize(
    ("error", "code", "pause"),
    [
        (SourceLoginError("denied"), "source-password", WRONG_PASSWORD_BACKOFF_SECONDS[0]),
        (SourcePrivilegeError("revoked"), "source-privilege", 60),
        (SourceRefusedError("locked"), "source-error", 60),
    ],
)
def test_login_refusal_is_reported_until_a_login_succeeds(error: SourceRefusedError, code: str, pause: float) -> None:
    check = LoginRetryState(retry_pause_seconds=60, next_privilege_check_time=0)
    check.record_refused_login(error, 0)
    assert check.next_retry_time == 60
    check.record_refused_login(error, 60)
    assert check.next_retry_time == 60 + pause
    problem = check.build_refused_login_problem("db:3306")
    assert problem is not None
    assert problem.code == code

    check.record_successful_login(check.next_retry_time, with_privilege=True)
    assert check.build_refused_login_problem("db:3306") is None
    assert check.next_privilege_check_time > check.next_retry_time


def test_retry_interval_grows_after_each_wrong_password() -> None:
    check = LoginRetryState(retry_pause_seconds=60, next_privilege_check_time=0)
    pauses = []
    for _ in range(5):
        check.record_refused_login(SourceLoginError("denied"), 0)
        pauses.append(check.next_retry_time)
    assert pauses == [60, 3600, 6 * 3600, 86400, 86400]

    check.record_successful_login(0, with_privilege=False)
    check.record_refused_login(SourceLoginError("denied"), 0)
    assert check.next_retry_time == 60
