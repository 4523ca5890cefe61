"""An account's REQUIRE clause: the TLS conditions that a login must fulfil, as in MySQL."""

import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from kingbus.base.pb.command_pb2 import TlsRequirement

_SHORT_ATTRIBUTE_NAMES: Final = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "givenName": "GN",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "street",
    "surname": "SN",
    "userId": "UID",
}
"""Maps the long names of X.509 attributes to OpenSSL's short names, such as `CN`, where they differ."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionTlsProperties:
    """The TLS properties of a connection, and the client's certificate if one was verified.

    `name` is the certificate's common name, and is empty if there are several. `certificate_serial_number` is the
    certificate's serial number. Times are in seconds since 1970.
    """

    tls_version: str = ""
    cipher: str = ""
    subject: str = ""
    issuer: str = ""
    name: str = ""
    certificate_serial_number: int = 0
    certificate_valid_from: int = 0
    valid_until: int = 0
    has_verified_certificate: bool = False

    def __str__(self) -> str:
        """Describe the connection's TLS version, cipher and client certificate for a log line, in the SUBJECT and
        ISSUER syntax of MySQL's REQUIRE clause.
        """
        if not self.tls_version:
            return "no TLS"
        shown = f"a certificate with SUBJECT {quote_sql_string(self.subject)} ISSUER {quote_sql_string(self.issuer)}"
        return f"{self.tls_version}, {self.cipher}, {shown if self.has_verified_certificate else 'no certificate'}"


NO_TLS_CONNECTION: Final = ConnectionTlsProperties()
"""The properties of a connection without TLS."""


def secured(protocol: str, cipher: str, certificate: Mapping[str, Any] | None) -> ConnectionTlsProperties:
    """Collect the TLS properties of a connection.

    `certificate` is the result of `SSLSocket.getpeercert`, which is empty if no certificate was verified.
    """
    if not certificate:
        return ConnectionTlsProperties(tls_version=protocol, cipher=cipher)
    subject = certificate["subject"]
    names = [text for part in subject for attribute, text in part if attribute == "commonName"]
    return ConnectionTlsProperties(
        tls_version=protocol,
        cipher=cipher,
        subject=format_x509_name(subject),
        issuer=format_x509_name(certificate["issuer"]),
        name=names[0] if len(names) == 1 else "",
        certificate_serial_number=int(certificate["serialNumber"], 16),
        certificate_valid_from=ssl.cert_time_to_seconds(certificate["notBefore"]),
        valid_until=ssl.cert_time_to_seconds(certificate["notAfter"]),
        has_verified_certificate=True,
    )


def format_x509_name(name: Iterable[Iterable[tuple[str, str]]]) -> str:
    """Format an X.509 name as MySQL with OpenSSL 3 compares it: /C=SE/O=Example/CN=client."""
    return "".join(
        "/"
        + "+".join(
            f"{_SHORT_ATTRIBUTE_NAMES.get(kind, kind)}={_escape_x509_attribute_value(value)}" for kind, value in part
        )
        for part in name
    )


def _escape_x509_attribute_value(value: str) -> str:
    # Escape `/` and `+`, which separate the attributes of an X.509 name, so that a crafted value cannot pose as two
    # attributes.
    value = value.replace("/", "\\/").replace("+", "\\+")
    return "".join(chr(byte) if 0x20 <= byte <= 0x7E else f"\\x{byte:02X}" for byte in value.encode())


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountTlsRequirement:
    """An account's REQUIRE clause.

    `kind` is the `ssl_type` of `mysql.user`: ANY for REQUIRE SSL, X509 for REQUIRE X509, and SPECIFIED if a subject,
    issuer or cipher is required.
    """

    kind: str = ""
    subject: str = ""
    issuer: str = ""
    cipher: str = ""

    @classmethod
    def stored(cls, record: TlsRequirement) -> AccountTlsRequirement:
        """Build an account's TLS requirement (its REQUIRE clause) from the protobuf message that is stored in the Raft
        log.
        """
        return cls(kind=record.kind, subject=record.subject, issuer=record.issuer, cipher=record.cipher)

    @property
    def needs_client_certificate(self) -> bool:
        """Whether the account's REQUIRE clause demands a client certificate. As in MySQL, REQUIRE CIPHER alone demands
        a certificate too.
        """
        return self.kind in {"X509", "SPECIFIED"}

    def is_met_by_connection(self, by: ConnectionTlsProperties) -> bool:
        """Return whether the TLS properties of the connection `by` satisfy this account's REQUIRE clause."""
        match self.kind:
            case "":
                return True
            case "ANY":
                return bool(by.tls_version)
            case "X509":
                return by.has_verified_certificate
            case "SPECIFIED":
                return by.has_verified_certificate and (
                    self.subject in {"", by.subject}
                    and self.issuer in {"", by.issuer}
                    and self.cipher in {"", by.cipher}
                )
            # Refuse the login if the account has an unknown kind of TLS requirement, which a newer kingbus version may
            # have stored.
            case _:
                return False

    def __str__(self) -> str:
        """Return the text after REQUIRE in SHOW CREATE USER."""
        if self.kind != "SPECIFIED":
            return {"": "NONE", "ANY": "SSL"}.get(self.kind, self.kind)
        said = {"SUBJECT": self.subject, "ISSUER": self.issuer, "CIPHER": self.cipher}
        return " ".join(f"{word} {quote_sql_string(text)}" for word, text in said.items() if text)


def quote_sql_string(text: str) -> str:
    """Quote `text` as an SQL string literal."""
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


REQUIRE_NONE: Final = AccountTlsRequirement()
"""The requirement of an account with REQUIRE NONE."""
