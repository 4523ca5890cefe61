"""Which certificates of clients are revoked."""

import pytest

from kingbus.base.security.requirement import NO_TLS_CONNECTION, ConnectionTlsProperties
from kingbus.base.security.revocations import REVOCATION_CLOCK_SKEW_SECONDS, RevokedClientCertificates

NOW = 1_800_000_000
REVOKED = RevokedClientCertificates(times={"app": NOW})


def shown(issued: int, name: str = "app", issuer: str = "/CN=kingbus cluster CA 12ab") -> ConnectionTlsProperties:
    """A certificate is valid from a day before it was issued."""
    return ConnectionTlsProperties(
        name=name, issuer=issuer, certificate_valid_from=issued - 86400, has_verified_certificate=True
    )


@pytest.mark.parametrize(
    ("client", "is_revoked"),
    [
        (shown(NOW - 10), True),
        (shown(NOW + REVOCATION_CLOCK_SKEW_SECONDS), True),
        (shown(REVOKED.earliest_valid_issue_time("app")), False),
        (shown(NOW - 10, name="other"), False),
        (shown(NOW - 10, issuer="/CN=our own CA"), False),
        (NO_TLS_CONNECTION, False),
    ],
)
def test_revoking_a_name_invalidates_only_certificates_issued_before_the_revocation(
    client: ConnectionTlsProperties, is_revoked: bool
) -> None:
    """Also by a leader whose clock was ahead, and none that is issued later."""
    assert REVOKED.is_certificate_revoked(client) == is_revoked
