"""Certificates for localhost, for what is encrypted in tests."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


def certificate(directory: Path, passphrase: bytes = b"") -> tuple[Path, Path]:
    """One for localhost: its file and its key's, which may be sealed with a passphrase."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    now = datetime.now(UTC)
    signed = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    certificate_file, key_file = directory / "certificate.pem", directory / "key.pem"
    certificate_file.write_bytes(signed.public_bytes(pem))
    sealed: serialization.KeySerializationEncryption = serialization.NoEncryption()
    if passphrase:
        sealed = serialization.BestAvailableEncryption(passphrase)
    key_file.write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, sealed))
    return certificate_file, key_file


def certificate_of_plain_authority(directory: Path) -> tuple[Path, Path, Path]:
    """An authority without a key usage, as `openssl req -x509` makes it, and its certificate and key for localhost."""
    file, key_file = certificate(directory)
    own, key = x509.load_pem_x509_certificate(file.read_bytes()), ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "company")])

    def sign(path: Path, number: int, subject: x509.Name, public_key: Any, extension: x509.ExtensionType) -> Path:
        signed = x509.CertificateBuilder(
            name, subject, public_key, number, own.not_valid_before_utc, own.not_valid_after_utc
        ).add_extension(extension, critical=False)
        path.write_bytes(signed.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
        return path

    authority = sign(directory / "authority.pem", 1, name, key.public_key(), x509.BasicConstraints(True, None))
    sign(file, 2, own.subject, own.public_key(), x509.SubjectAlternativeName([x509.DNSName("localhost")]))
    return authority, file, key_file
