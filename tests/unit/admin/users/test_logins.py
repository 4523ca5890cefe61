"""Accounts at the admin API: the same hosts and REQUIRE as at the SQL prompt."""

import pytest

from kingbus.admin.users.logins import AdminApiAccountChecker
from kingbus.base.pb.command_pb2 import TlsRequirement, User
from kingbus.base.security.requirement import ConnectionTlsProperties
from kingbus.relay.accounts.users import build_user_record
from kingbus.relay.state.accounts import get_user_account_key


def account(host: str, right: str, require: str = "") -> User:
    user = build_user_record("ana", "secret", (right,))
    user.host = host
    if require:
        user.require.CopyFrom(TlsRequirement(kind=require))
    return user


@pytest.mark.parametrize(
    ("host", "is_secure", "role"),
    [("10.1.0.7", False, "operate"), ("10.2.0.7", True, "admin"), ("10.2.0.7", False, None), ("10.3.0.7", True, None)],
)
async def test_logins_are_restricted_by_host_and_tls_requirement(host: str, is_secure: bool, role: str | None) -> None:
    """The most specific host decides."""
    users = [account("10.1.%", "operate"), account("10.2.0.0/16", "admin", "ANY")]
    stored = {get_user_account_key(user): user for user in users}
    logins = AdminApiAccountChecker(users=lambda: stored, listener=lambda: None, channels=dict)
    assert logins.has_user_named("ana")
    client = ConnectionTlsProperties(tls_version="TLSv1.3" if is_secure else "")
    found = await logins.authenticate_password("ana", "secret", host=host, client=client)
    assert (None if found is None else str(found.role)) == role


@pytest.mark.parametrize(("require", "is_enough"), [("", True), ("ANY", True), ("X509", False)])
async def test_client_certificate_replaces_the_password_unless_the_account_requires_both(
    require: str, is_enough: bool
) -> None:
    """Unless the account requires a certificate: then it needs both, as in MySQL."""
    user = account("10.1.%", "operate", require)
    logins = AdminApiAccountChecker(
        users=lambda: {get_user_account_key(user): user}, listener=lambda: None, channels=dict
    )
    client = ConnectionTlsProperties(tls_version="TLSv1.3", name="ana", has_verified_certificate=True)
    assert (logins.certified(client, host="10.1.0.7") is not None) == is_enough
    assert logins.certified(client, host="10.2.0.7") is None
    assert await logins.authenticate_password("ana", "secret", host="10.1.0.7", client=client) is not None


@pytest.mark.parametrize(
    ("right", "require", "may_be"),
    [("replication", "", True), ("operate", "X509", True), ("replication", "X509", False)],
)
def test_only_permitted_accounts_can_use_the_api_with_a_certificate(right: str, require: str, may_be: bool) -> None:
    """Replicas do not: nobody is asked for a certificate because of theirs."""
    user = account("10.1.%", right, require)
    logins = AdminApiAccountChecker(
        users=lambda: {get_user_account_key(user): user}, listener=lambda: None, channels=dict
    )
    assert logins.accepts_any_certificate_name(["eve", "ana"]) == may_be
    assert not logins.accepts_any_certificate_name(["eve"])


@pytest.mark.parametrize("native", [True, False])
async def test_login_accepts_both_the_current_and_the_retained_password(native: bool) -> None:
    """As at the SQL prompt after RETAIN CURRENT PASSWORD; `native` has digests for fast logins."""
    user = build_user_record("ana", "new", ("operate",), native=native)
    user.retained.CopyFrom(build_user_record("ana", "old", (), native=native))
    stored = {get_user_account_key(user): user}
    logins = AdminApiAccountChecker(users=lambda: stored, listener=lambda: None, channels=dict)
    for password, is_right in (("new", True), ("old", True), ("older", False), ("old", True)):
        found = await logins.authenticate_password("ana", password, host="10.1.0.7")
        assert (found is not None) == is_right, password
