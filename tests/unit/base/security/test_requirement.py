"""REQUIRE, and the names of certificates as MySQL compares them."""

from dataclasses import asdict

import pytest

from kingbus.base.pb.command_pb2 import TlsRequirement
from kingbus.base.security.requirement import REQUIRE_NONE, AccountTlsRequirement, ConnectionTlsProperties, secured

PLAIN = ConnectionTlsProperties()
TLS = secured("TLSv1.3", "TLS_AES_256_GCM_SHA384", None)
SUBJECT = ((("countryName", "SE"),), (("organizationName", "Bj\u00f6rk"),), (("commonName", "a"),))
CERTIFICATE = {
    "subject": SUBJECT,
    "issuer": ((("commonName", "ca"),),),
    "serialNumber": "0A1B",
    "notBefore": "Jan  5 09:34:43 2026 GMT",
    "notAfter": "Jan  5 09:34:43 2027 GMT",
}
KNOWN = secured("TLSv1.3", "c", CERTIFICATE)


@pytest.mark.parametrize(
    ("requirement", "met_by"),
    [
        (REQUIRE_NONE, [PLAIN, TLS, KNOWN]),
        (AccountTlsRequirement(kind="ANY"), [TLS, KNOWN]),
        (AccountTlsRequirement(kind="X509"), [KNOWN]),
        (AccountTlsRequirement(kind="SPECIFIED", cipher="c"), [KNOWN]),
        (AccountTlsRequirement(kind="SPECIFIED", cipher="TLS_AES_256_GCM_SHA384"), []),
        (AccountTlsRequirement(kind="SPECIFIED", subject="/C=SE/O=Bj\\xC3\\xB6rk/CN=a"), [KNOWN]),
        (AccountTlsRequirement(kind="SPECIFIED", issuer="/CN=ca", subject="/CN=b"), []),
        (AccountTlsRequirement(kind="of a later version"), []),
    ],
)
def test_each_tls_requirement_admits_only_matching_connections(
    requirement: AccountTlsRequirement, met_by: list[ConnectionTlsProperties]
) -> None:
    assert [each for each in (PLAIN, TLS, KNOWN) if requirement.is_met_by_connection(each)] == met_by
    assert not (requirement.needs_client_certificate and {PLAIN, TLS} & set(met_by))
    assert AccountTlsRequirement.stored(TlsRequirement(**asdict(requirement))) == requirement


def test_connection_tls_properties_print_in_require_clause_syntax() -> None:
    """As it would be written after REQUIRE."""
    assert str(PLAIN) == "no TLS"
    assert str(TLS) == "TLSv1.3, TLS_AES_256_GCM_SHA384, no certificate"
    assert str(KNOWN).endswith(r"SUBJECT '/C=SE/O=Bj\\xC3\\xB6rk/CN=a' ISSUER '/CN=ca'")


def test_a_requirement_prints_as_in_show_create_user() -> None:
    """In the order of SHOW CREATE USER."""
    told = AccountTlsRequirement(kind="SPECIFIED", cipher="c", issuer="/CN=b", subject="/CN=it's")
    assert str(told) == r"SUBJECT '/CN=it\'s' ISSUER '/CN=b' CIPHER 'c'"
    assert [str(AccountTlsRequirement(kind=kind)) for kind in ("", "ANY", "X509")] == ["NONE", "SSL", "X509"]


def test_separators_in_a_certificate_subject_are_escaped_as_openssl_does() -> None:
    """The text is that of `openssl x509 -subject -nameopt compat`, version 3.0."""
    units = (("organizationalUnitName", "a"), ("organizationalUnitName", "b"))
    subject = ((("organizationName", "Foo A/S"),), units, (("commonName", "x+y"),))
    shown = secured("TLSv1.3", "c", CERTIFICATE | {"subject": subject})
    assert shown.subject == r"/O=Foo A\/S/OU=a+OU=b/CN=x\+y"
