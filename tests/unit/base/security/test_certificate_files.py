"""What operators bring as certificates: each mistake is named with its file."""

import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kingbus.base.security.certificate_files import (
    CaCertificateBundle,
    CertificateError,
    read_ca_bundle,
    read_certificate_and_key,
    read_client_ca_bundle_with_crls,
)
from kingbus.base.security.reloaded_files import CertificateFileReloader
from tests.support.certificates import certificate
from tests.support.issued import (
    EXPIRED,
    NOT_YET_VALID,
    OTHER_AUTHORITY,
    authority_file,
    issue,
    only_for_openssl,
    revocation_list,
)


def der(file: Path) -> None:
    found = x509.load_pem_x509_certificate(file.read_bytes())
    file.write_bytes(found.public_bytes(Encoding.DER))


def in_utf_16(file: Path) -> None:
    file.write_text(file.read_text(), encoding="utf-16")


def damage(file: Path) -> None:
    file.write_text(file.read_text().replace("MII", "M!!").replace("MIG", "M!!"))


def cut_off(file: Path) -> None:
    text = file.read_text()
    file.write_text(text[: len(text) // 2])


def test_a_path_with_a_null_byte_is_a_certificate_error() -> None:
    """The log may name one for a source, and then every member looks for it."""
    path = Path("a\0b")
    with pytest.raises(CertificateError, match="invalid character"):
        CertificateFileReloader(
            "tls.source", [path], lambda: read_ca_bundle(path), CaCertificateBundle.validity_problem
        )


def test_a_byte_order_mark_windows_line_ends_and_comments_in_latin_1_change_nothing(tmp_path: Path) -> None:
    cert, key = issue(tmp_path)
    chain = read_certificate_and_key(cert, key).chain
    for file in (cert, key):
        file.write_bytes(b"\xef\xbb\xbf" + file.read_bytes().replace(b"\n", b"\r\n") + b"# K\xf6ln\r\n")
    assert read_certificate_and_key(cert, key).chain == read_ca_bundle(cert).chain == chain


def test_a_certificate_that_only_openssl_can_parse_is_still_used(tmp_path: Path) -> None:
    """It is used, because OpenSSL decides, but nothing is known about it."""
    cert, key = issue(tmp_path)
    cert.write_text(only_for_openssl(cert.read_text()))
    pair = read_certificate_and_key(cert, key)
    assert (pair.chain, pair.expires, pair.validity_problem(datetime.now(UTC))) == ((), None, "")


@pytest.mark.parametrize("part", ["cert", "key"])
@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (Path.unlink, "No such file"),
        (lambda file: file.write_text(""), "is empty"),
        (lambda file: file.write_text("hello"), "holds nothing in PEM form"),
        (lambda file: file.write_bytes(b"a" * (2 << 20)), "is larger than"),
        (in_utf_16, "is not text in UTF-8"),
        (damage, "cannot be used"),
        (cut_off, "is not complete: it ends in the middle of a"),
    ],
)
def test_the_error_for_an_unusable_file_names_the_file_and_the_cause(
    tmp_path: Path, part: str, spoil: Callable[[Path], object], cause: str
) -> None:
    """The message has its name and the cause, the error the part."""
    files = dict(zip(("cert", "key"), issue(tmp_path), strict=True))
    spoil(files[part])
    with pytest.raises(CertificateError, match=cause) as caught:
        read_certificate_and_key(**files)
    assert str(files[part]) in str(caught.value)
    assert caught.value.part in {part, ""}


def test_swapped_mismatched_or_encrypted_certificate_files_get_specific_errors(tmp_path: Path) -> None:
    """Swapped, of two pairs, DER, sealed, in the wrong order."""
    cert, key = issue(tmp_path)
    other_cert, other_key = issue(tmp_path, name="other")
    rsa_like, sealed = certificate(tmp_path, b"hunter2")

    def told(cert: Path, key: Path) -> str:
        with pytest.raises(CertificateError) as caught:
            read_certificate_and_key(cert, key)
        return str(caught.value)

    assert told(key, cert) == f"{key} holds the key and {cert} the certificate: swap them"
    assert told(cert, other_key) == f"{cert} and {other_key} are not a certificate and its key"
    assert told(cert, other_cert) == f"{other_cert} holds a certificate, not a private key"
    assert "has a passphrase" in told(rsa_like, sealed)
    chain = tmp_path / "chain.pem"
    chain.write_text(other_cert.read_text() + cert.read_text())
    assert told(chain, key) == f"{chain}: the certificate of {key} must come first"
    assert (
        read_certificate_and_key(chain, other_key).fingerprint
        == read_certificate_and_key(other_cert, other_key).fingerprint
    )
    der(cert)
    assert "is binary (DER or PKCS #12), not PEM" in told(cert, key)
    with pytest.raises(CertificateError, match="holds a private key, not a certificate"):
        read_ca_bundle(other_key)
    cut_off(other_cert)
    with pytest.raises(CertificateError, match="is not complete: it ends in the middle of a cert"):
        read_ca_bundle(other_cert)


def test_ca_certificates_can_be_read_from_a_pipe() -> None:
    """As with `--ca <(kingbus ca show)`."""
    reading, writing = os.pipe()
    os.write(writing, OTHER_AUTHORITY.certificate().encode())
    os.close(writing)
    try:
        assert read_ca_bundle(Path(f"/dev/fd/{reading}")).chain
    finally:
        os.close(reading)


def test_invalid_dates_and_mismatched_hosts_of_a_certificate_are_reported(tmp_path: Path) -> None:
    """They are told, with the file; an expired authority too."""
    now = datetime.now(UTC)
    old, coming = issue(tmp_path, shift=EXPIRED), issue(tmp_path, shift=NOT_YET_VALID, name="new")
    assert read_certificate_and_key(*old).validity_problem(now).startswith(f"{old[0]} expired on 20")
    assert "is not valid before 20" in read_certificate_and_key(*coming).validity_problem(now)
    assert read_ca_bundle(old[0]).validity_problem(now).startswith(f"{old[0]} expired on 20")

    pair = read_certificate_and_key(*issue(tmp_path, names=["n1.example", "*.kb.example"], name="named"))
    assert pair.validity_problem(now) == ""
    for fits in ("n1.example", "N1.EXAMPLE", "x.kb.example"):
        pair.check_valid_for_host(fits)
    for host in ("n2.example", "kb.example", "a.b.kb.example", "10.0.0.1"):
        with pytest.raises(CertificateError, match=f"is for n1.example, .*, not for {host}"):
            pair.check_valid_for_host(host)


def test_revocation_lists_are_read_and_expired_or_damaged_lists_are_reported(tmp_path: Path) -> None:
    """Read where clients are verified; one that is old or damaged is named. Elsewhere a file may have any, as ever."""
    (cert, _), file = issue(tmp_path), authority_file(tmp_path)
    authority, now = file.read_text(), datetime.now(UTC)
    file.write_text(authority + revocation_list(cert) + revocation_list(cert, days=-1))
    found = read_client_ca_bundle_with_crls(file)
    serial = x509.load_pem_x509_certificate(cert.read_bytes()).serial_number
    assert [each.revoked_serial_numbers for each in found.revocation_lists] == [{serial}, {serial}]
    assert f"{file} has a revocation list that expired on" in found.validity_problem(now)
    file.write_text(authority + revocation_list(cert).replace("CRL-----\n", "CRL-----\nAAAA", 1))
    with pytest.raises(CertificateError, match=f"{file} has a revocation list that is damaged"):
        read_client_ca_bundle_with_crls(file)
    file.write_text(authority + revocation_list(cert, authority=OTHER_AUTHORITY))
    with pytest.raises(CertificateError, match="but not the certificate that signed it"):
        read_client_ca_bundle_with_crls(file)
    assert not read_ca_bundle(file).revocation_lists


def test_replaced_certificate_files_are_reloaded_unless_they_are_broken(tmp_path: Path) -> None:
    """The old certificate stays until there is a whole new pair that is valid."""
    cert, key = issue(tmp_path)
    kept = CertificateFileReloader("tls.server", (cert, key), lambda: read_certificate_and_key(cert, key), _outdated)
    first = kept.value.fingerprint
    assert not kept.refresh()

    issue(tmp_path)
    assert kept.refresh()
    second = kept.value.fingerprint
    assert second != first

    private = key.read_text()
    issue(tmp_path, name="other")
    key.write_text((tmp_path / "other.key").read_text())
    assert not kept.refresh()
    assert kept.problem == "", "the other file may be on its way"
    assert not kept.refresh()
    assert "are not a certificate and its key" in kept.problem
    key.write_text(private)
    assert kept.refresh()
    assert (kept.problem, kept.value.fingerprint) == ("", second)

    issue(tmp_path, shift=EXPIRED)
    assert not (kept.refresh() or kept.refresh())
    assert f"{cert} expired" in kept.problem
    assert kept.value.fingerprint == second
    cert.unlink()
    assert not (kept.refresh() or kept.refresh())
    assert "No such file" in kept.problem


def _outdated(pair, now):
    return pair.validity_problem(now)
