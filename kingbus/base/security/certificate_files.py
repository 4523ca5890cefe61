"""Reads and validates the TLS certificate, key and CA files that operators provide.

Every error message names the file and the cause. This module must not depend on which connection a certificate is used
for.
"""

import ipaddress
import os
import re
import ssl
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final, TypeAlias

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.text_files import TextFileError, decode_text, read_small_file
from kingbus.base.syscalls import create_memory_file

X509NameTuple: TypeAlias = tuple[tuple[tuple[str, str], ...], ...]

PEM_FILE_BYTES_MAX: Final = 1 << 20
"""The size limit for a certificate, key or CA file. The bundle of all public CAs needs about a quarter of
this limit.
"""

_PEM_CRL_PATTERN = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)
_PEM_BEGIN_PATTERN = re.compile(rb"^-----BEGIN ([A-Z0-9 ]+)-----", re.MULTILINE)
_PEM_END_PATTERN = re.compile(rb"^-----END [A-Z0-9 ]+-----", re.MULTILINE)
_PEM_CERTIFICATE_LABELS = frozenset({b"CERTIFICATE", b"X509 CERTIFICATE", b"TRUSTED CERTIFICATE"})
_DER_SEQUENCE_TAG = b"\x30"
_KEY_MISMATCH_REASONS = frozenset({"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"})
"""OpenSSL's reasons for a key that does not belong to the certificate."""
_UNKNOWN_ISSUER_CODES = frozenset({18, 19, 20, 21})
"""The numbers of OpenSSL's `X509_V_ERR_...` errors that mean that the issuer is not trusted."""
X509_PARSE_ERRORS: Final = (ValueError, x509.InvalidVersion)
"""The exceptions that the `cryptography` library raises when it cannot parse a certificate. OpenSSL is less strict, and
may still accept that certificate.
"""


class CertificateError(KingbusError):
    """A TLS certificate, key or CA file cannot be used. `part` says which file: `cert`, `key` or `ca`. It is empty if
    the certificate and key do not match.
    """

    def __init__(self, part: str, message: str) -> None:
        super().__init__(message)
        self.part = part


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateAndKey:
    """A TLS certificate chain and its private key, as read from an operator's PEM files."""

    cert: Path
    chain: tuple[x509.Certificate, ...]
    """The parsed certificate chain, beginning with the leaf certificate. It is empty if the `cryptography` library
    cannot parse the file, although OpenSSL can.
    """
    certificate_chain_pem: bytes = field(repr=False)
    key: bytes = field(repr=False)

    @property
    def expires(self) -> datetime | None:
        """The time at which the certificate expires, or None if the certificate could not be parsed."""
        return self.chain[0].not_valid_after_utc if self.chain else None

    @property
    def fingerprint(self) -> bytes:
        """The SHA-256 digest of the leaf certificate, or empty bytes if the certificate could not be parsed."""
        return self.chain[0].fingerprint(hashes.SHA256()) if self.chain else b""

    def validity_problem(self, now: datetime) -> str:
        """Return why the certificate is not valid at `now`, or an empty string if it is valid."""
        if not self.chain:
            return ""
        begins, expires = self.chain[0].not_valid_before_utc, self.chain[0].not_valid_after_utc
        if now > expires:
            return f"{self.cert} expired on {_format_time(expires)}"
        if now < begins:
            return f"{self.cert} is not valid before {_format_time(begins)}: check the clock of this machine"
        return ""

    def describe_missing_server_auth(self) -> str:
        """Return an error message if the certificate's extendedKeyUsage lacks serverAuth, and otherwise an empty
        string.
        """
        with suppress(IndexError, ValueError, x509.ExtensionNotFound, x509.DuplicateExtension):
            purposes = self.chain[0].extensions.get_extension_for_class(x509.ExtendedKeyUsage)
            if ExtendedKeyUsageOID.SERVER_AUTH not in purposes.value:
                return f"{self.cert} is not for servers: its extendedKeyUsage lacks serverAuth"
        return ""

    def check_valid_for_host(self, host: str) -> None:
        """Raise CertificateError if clients would refuse the certificate for this host."""
        if problem := describe_host_mismatch(self.chain[0] if self.chain else None, host):
            raise CertificateError("cert", f"{self.cert} {problem}")

    def build_server_tls_context(self) -> ssl.SSLContext:
        """Build a server's TLS context with this certificate, for TLS 1.2 or later as in MySQL 8."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        self.load_into_tls_context(context)
        return context

    def load_into_tls_context(self, context: ssl.SSLContext) -> None:
        """Load this certificate chain and its private key into the TLS `context`. Raises OSError."""
        load_pem_into_tls_context(context, self.certificate_chain_pem, self.key)


@dataclass(frozen=True, slots=True, kw_only=True)
class RevocationList:
    """A parsed certificate revocation list (CRL): the revoked serial numbers, and their `issuer` in the format that
    `SSLSocket.getpeercert` returns.
    """

    issuer: X509NameTuple
    revoked_serial_numbers: frozenset[int]
    expires: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class CaCertificateBundle:
    """The CA certificates of a file, with which peers or clients are verified, and their CRLs."""

    path: Path
    chain: tuple[x509.Certificate, ...]
    text: bytes = field(repr=False)
    revocation_lists: tuple[RevocationList, ...] = ()

    @property
    def reencoded_certificates_pem(self) -> str:
        """The CA certificates, encoded again as PEM. Comments from the original file are left out, because they may be
        in any character encoding.
        """
        encoded = (each.public_bytes(serialization.Encoding.PEM) for each in self.chain)
        return b"".join(encoded).decode()

    @property
    def has_ca_or_self_signed_certificate(self) -> bool:
        """Whether at least one certificate in the file is a CA certificate or is self-signed. Also true if the
        certificates could not be parsed.
        """
        return not self.chain or any(map(_is_ca_certificate, self.chain))

    def verification_problem(self, pair: CertificateAndKey) -> str:
        """Return why a TLS client that trusts these CAs would refuse the server certificate `pair`, or "" if it would
        accept it.

        The check performs a real handshake in memory, because a chain can be wrong in many ways. Raises OSError.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        self.load_into_tls_context(context)
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(back, there)
        server = pair.build_server_tls_context().wrap_bio(there, back, server_side=True)
        try:
            for side in (client, server, client):
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLCertVerificationError as error:
            if error.verify_code in _UNKNOWN_ISSUER_CODES:
                return f"{pair.cert} is not signed by an authority in {self.path}"
            return f"{pair.cert} cannot be verified with {self.path}: {error.verify_message}"
        except ssl.SSLError as error:
            return f"{pair.cert} cannot be used: {_format_openssl_error_reason(error)}"
        return ""

    def load_into_tls_context(self, context: ssl.SSLContext) -> None:
        """Load these CA certificates into the TLS `context`, which then verifies its peer's certificate against them.
        Raises OSError.
        """
        with _as_in_memory_files(self.text) as (file,):
            context.load_verify_locations(file)
        if self.has_ca_or_self_signed_certificate:
            set_chain_verification_flags(context)

    def validity_problem(self, now: datetime) -> str:
        """Return a message if all CA certificates or a revocation list have expired, or else ""."""
        for each in self.revocation_lists:
            if each.expires is not None and now > each.expires:
                return f"{self.path} has a revocation list that expired on {_format_time(each.expires)}"
        if not self.chain or any(now <= each.not_valid_after_utc for each in self.chain):
            return ""
        last = max(each.not_valid_after_utc for each in self.chain)
        return f"{self.path} expired on {_format_time(last)}"


def read_certificate_and_key(cert: Path, key: Path) -> CertificateAndKey:
    """Read a certificate and its key. Does not check dates and names. Raises CertificateError."""
    certificates, private = _read_pem_file(cert, "cert"), _read_pem_file(key, "key")
    if not _has_certificate(certificates):
        if _has_private_key(certificates) and _has_certificate(private) and not _has_private_key(private):
            raise CertificateError("", f"{cert} holds the key and {key} the certificate: swap them")
        raise CertificateError("cert", f"{cert} holds {_describe_pem_content(certificates)}, not a certificate")
    if not _has_private_key(private):
        raise CertificateError("key", f"{key} holds {_describe_pem_content(private)}, not a private key")
    if b"BEGIN ENCRYPTED PRIVATE KEY" in private or b"Proc-Type: 4,ENCRYPTED" in private:
        raise CertificateError("key", f"{key}: the key has a passphrase; store it without one, mode 0600")
    pair = CertificateAndKey(
        cert=cert, chain=_parse_certificates(certificates), certificate_chain_pem=certificates, key=private
    )
    try:
        pair.load_into_tls_context(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    except OSError as error:
        _check_pem_complete(cert, certificates, "cert")
        _check_pem_complete(key, private, "key")
        raise _build_key_pair_load_error(pair, key, error) from None
    return pair


def describe_host_mismatch(certificate: x509.Certificate | None, host: str) -> str:
    """Return why clients would refuse a certificate for `host`, or "" if they would accept it."""
    names = _subject_alt_names(certificate) if certificate is not None else []
    if any(_name_matches_host(name, host) for name in names):
        return ""
    shown = ", ".join(map(str, names)) if names else "no host at all (it has no subjectAltName)"
    return f"is for {shown}, not for {host}"


def read_ca_bundle(path: Path) -> CaCertificateBundle:
    """Read the CA certificates from a PEM file, without checking their expiry dates. Raises CertificateError."""
    text = _read_pem_file(path, "ca")
    if not _has_certificate(text):
        raise CertificateError("ca", f"{path} holds {_describe_pem_content(text)}, not a certificate")
    try:
        # Give OpenSSL an in-memory copy of the CA file instead of its path, because the path may be a pipe, which can
        # be read only once.
        with _as_in_memory_files(text) as (file,):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(file)
    except OSError as error:
        _check_pem_complete(path, text, "ca")
        for each in _PEM_CRL_PATTERN.findall(text):
            # OpenSSL rejected the CA file without saying where. Parse each revocation list in the file, so that a
            # damaged list gets a specific error.
            _parse_revocation_list(path, each)
        raise CertificateError("ca", f"{path} cannot be used: {_format_openssl_error_reason(error)}") from None
    return CaCertificateBundle(path=path, chain=_parse_certificates(text), text=text)


def read_client_ca_bundle_with_crls(path: Path) -> CaCertificateBundle:
    """Read the PEM file with the CAs that verify client certificates, including the certificate revocation lists in
    that file. Raises CertificateError.
    """
    found = read_ca_bundle(path)
    lists = [_load_signed_crl(path, each, found.chain) for each in _PEM_CRL_PATTERN.findall(found.text)]
    return replace(found, revocation_lists=tuple(lists))


def set_chain_verification_flags(context: ssl.SSLContext) -> None:
    """Set the certificate verification flags of a TLS context, so that all ports and all Python versions accept the
    same chains.

    An intermediate CA is trusted without its root. VERIFY_X509_STRICT, the default since Python 3.13, is turned off
    because it refuses a CA made by a plain `openssl req -x509`.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT


def load_pem_into_tls_context(context: ssl.SSLContext, certificates: bytes, key: bytes) -> None:
    """Load a PEM certificate chain and private key from bytes into the TLS `context`, without writing them to disk.
    Raises OSError.
    """
    with _as_in_memory_files(certificates, key) as (cert_file, key_file):
        context.load_cert_chain(cert_file, key_file, password=_refuse_passphrase_prompt)


@contextmanager
def _as_in_memory_files(*texts: bytes) -> Iterator[list[str]]:
    """Yield paths of in-memory files with these texts.

    `ssl` reads only files, but a private key that is stored encrypted must not reach a disk.
    """
    with ExitStack() as stack:
        paths = []
        for text in texts:
            descriptor = create_memory_file("kingbus-certificate")
            file = stack.enter_context(os.fdopen(descriptor, "wb"))
            file.write(text)
            file.flush()
            paths.append(f"/proc/self/fd/{descriptor}")
        yield paths


def _refuse_passphrase_prompt() -> str:
    # Fail when a private key needs a passphrase. Otherwise OpenSSL would prompt at the terminal, and a service would
    # hang.
    raise ssl.SSLError("the key has a passphrase")


def _read_pem_file(path: Path, part: str) -> bytes:
    try:
        raw = read_small_file(path, PEM_FILE_BYTES_MAX)
        if raw.startswith(_DER_SEQUENCE_TAG):
            raise CertificateError(
                part, f"{path} is binary (DER or PKCS #12), not PEM; convert it with: openssl x509, pkey or pkcs12"
            )
        text = decode_text(raw, errors="replace")  # Comments may be in any encoding.
    except TextFileError as error:
        raise CertificateError(part, f"{path}: {error}") from None
    if not text.strip():
        raise CertificateError(part, f"{path} is empty")
    return text.encode()


def _has_certificate(text: bytes) -> bool:
    return not _PEM_CERTIFICATE_LABELS.isdisjoint(_PEM_BEGIN_PATTERN.findall(text))


def _has_private_key(text: bytes) -> bool:
    return any(label.endswith(b"PRIVATE KEY") for label in _PEM_BEGIN_PATTERN.findall(text))


def _describe_pem_content(text: bytes) -> str:
    """Describe what a PEM file contains, for an error message."""
    labels = [label.decode().lower() for label in _PEM_BEGIN_PATTERN.findall(text)]
    return f"a {labels[0]}" if labels else "nothing in PEM form (no BEGIN line)"


def _check_pem_complete(path: Path, text: bytes, part: str) -> None:
    """Raise CertificateError for a file that is truncated or still being written."""
    labels = _PEM_BEGIN_PATTERN.findall(text)
    if len(labels) > len(_PEM_END_PATTERN.findall(text)):
        shown = labels[-1].decode().lower()
        raise CertificateError(part, f"{path} is not complete: it ends in the middle of a {shown}")


def _parse_certificates(text: bytes) -> tuple[x509.Certificate, ...]:
    try:
        return tuple(x509.load_pem_x509_certificates(text))
    except X509_PARSE_ERRORS:
        # If the `cryptography` library cannot parse the certificates, return none instead of failing, because the less
        # strict OpenSSL may still accept the file.
        return ()


def _parse_revocation_list(path: Path, text: bytes) -> x509.CertificateRevocationList:
    try:
        return x509.load_pem_x509_crl(text)
    except ValueError:
        raise CertificateError("ca", f"{path} has a revocation list that is damaged") from None


def _load_signed_crl(path: Path, text: bytes, chain: Iterable[x509.Certificate]) -> RevocationList:
    found = _parse_revocation_list(path, text)
    for authority in chain:
        if authority.subject == found.issuer and _is_crl_signed_by(found, authority):
            return RevocationList(
                issuer=_subject_in_getpeercert_format(authority),
                revoked_serial_numbers=frozenset(each.serial_number for each in found),
                expires=found.next_update_utc,
            )
    raise CertificateError(
        "ca", f"{path} has a revocation list of {found.issuer.rfc4514_string()}, but not the certificate that signed it"
    )


def _is_crl_signed_by(found: x509.CertificateRevocationList, by: x509.Certificate) -> bool:
    try:
        return found.is_signature_valid(by.public_key())  # type: ignore[arg-type]  # or TypeError
    except ValueError, TypeError, UnsupportedAlgorithm:
        return False


def _subject_in_getpeercert_format(authority: x509.Certificate) -> X509NameTuple:
    """Return a CA certificate's subject in the form that `getpeercert` uses."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authority.public_bytes(serialization.Encoding.DER))
    found: Any = context.get_ca_certs()
    return found[0]["subject"] if found else ()


def _build_key_pair_load_error(pair: CertificateAndKey, key: Path, error: OSError) -> CertificateError:
    if getattr(error, "reason", "") not in _KEY_MISMATCH_REASONS:
        return CertificateError("", f"{pair.cert} and {key} cannot be used: {_format_openssl_error_reason(error)}")
    if any(_key_matches_certificate(pair.key, each) for each in pair.chain[1:]):
        return CertificateError("cert", f"{pair.cert}: the certificate of {key} must come first")
    return CertificateError("", f"{pair.cert} and {key} are not a certificate and its key")


def _is_ca_certificate(certificate: x509.Certificate) -> bool:
    try:
        found = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension:
        return certificate.issuer == certificate.subject
    return found.value.ca or certificate.issuer == certificate.subject


def _key_matches_certificate(key: bytes, certificate: x509.Certificate) -> bool:
    try:
        return serialization.load_pem_private_key(key, password=None).public_key() == certificate.public_key()
    except ValueError, TypeError:
        return False


def _format_openssl_error_reason(error: Exception) -> str:
    """Return OpenSSL's reason for an error in readable form."""
    reason = getattr(error, "reason", None) or str(error)
    return str(reason).replace("_", " ").lower()


def _subject_alt_names(certificate: x509.Certificate) -> list[object]:
    """Return the host names and IP addresses in a certificate's subjectAltName."""
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension:
        return []
    return [each.value for each in found if isinstance(each, (x509.DNSName, x509.IPAddress))]


def _name_matches_host(name: object, host: str) -> bool:
    try:
        # Compare an IP address only with the certificate's IP entries, as TLS clients do.
        return ipaddress.ip_address(host) == name
    except ValueError:
        pass
    known, host = str(name).lower().rstrip("."), host.lower().rstrip(".")
    # In a wildcard name such as `*.example.com`, the `*` matches exactly one DNS label (RFC 6125).
    return known == host or (known.startswith("*.") and host.partition(".")[2] == known[2:])


def _format_time(when: datetime) -> str:
    return when.strftime("%Y-%m-%d %H:%M UTC")
