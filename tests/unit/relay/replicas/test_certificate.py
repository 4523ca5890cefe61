"""The certificate that a cluster makes for itself."""

import socket
import ssl
import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from kingbus.base.security.secrets import ClusterKeyring, WrongKeyError
from kingbus.mysql.protocol import auth
from kingbus.relay.replicas.server.certificate import GeneratedCertificate, LoginRsaKey
from tests.support.scrambles import encrypt_password

NOW = datetime(2026, 12, 18, tzinfo=UTC)
SALT = bytes(range(1, 21))


@pytest.fixture(scope="module")
def made() -> GeneratedCertificate:
    return GeneratedCertificate.generate_first(datetime.now(UTC))


def test_the_generated_certificate_has_the_same_properties_as_mysqls() -> None:
    """RSA of 2048 bits, ten years, and a name that is no host's; valid by slow clocks, too."""
    made = GeneratedCertificate.generate_first(NOW)
    key = made.parsed_certificate.public_key()
    assert isinstance(key, rsa.RSAPublicKey)
    assert key.key_size == 2048
    assert made.parsed_certificate.subject == made.parsed_certificate.issuer
    assert made.parsed_certificate.subject.rfc4514_string() == "CN=kingbus_Auto_Generated_Server_Certificate"
    assert made.parsed_certificate.not_valid_before_utc < NOW - timedelta(hours=1)
    assert made.parsed_certificate.not_valid_after_utc - made.parsed_certificate.not_valid_before_utc == timedelta(
        days=3650
    )


def test_the_certificate_is_renewed_before_it_expires(made: GeneratedCertificate) -> None:
    """The next one has another key; the one that clients may have in a file stays."""
    end = made.parsed_certificate.not_valid_after_utc
    assert not made.is_due_for_renewal(end - timedelta(days=31))
    assert made.is_due_for_renewal(end - timedelta(days=29))
    renewed = made.generate_renewed_certificate(end)
    assert (made.number, renewed.number) == (1, 2)
    assert renewed.key != made.key
    assert renewed.login_rsa_key == made.login_rsa_key
    assert not renewed.is_due_for_renewal(end)


def test_the_certificates_keys_are_stored_encrypted_in_the_log(made: GeneratedCertificate) -> None:
    """Whoever has the cluster key reads it back; nobody else, and nothing shows a key."""
    secret = ClusterKeyring.generate_random_key()
    stored = made.to_encrypted_record(secret)
    assert GeneratedCertificate.from_encrypted_record(stored, secret) == made
    assert b"PRIVATE KEY" not in stored.SerializeToString()
    assert "PRIVATE KEY" not in repr(made)
    with pytest.raises(WrongKeyError):
        GeneratedCertificate.from_encrypted_record(stored, ClusterKeyring.generate_random_key())


@pytest.mark.parametrize("old_clients", [True, False])
def test_a_client_can_verify_the_certificate_by_using_it_as_the_ca(
    made: GeneratedCertificate, tmp_path: Path, old_clients: bool
) -> None:
    """It is its own authority; TLS 1.0 is there for old clients only."""
    file = tmp_path / "ca.pem"
    file.write_text(made.certificate_pem)
    context = made.context(old_clients=old_clients)
    assert (context.minimum_version < ssl.TLSVersion.TLSv1_2) == old_clients
    ours, theirs = socket.socketpair()

    def serve() -> None:
        with context.wrap_socket(ours, server_side=True) as secure:
            secure.recv(1)

    with ours, theirs:
        server = threading.Thread(target=serve, daemon=True)
        server.start()
        client = ssl.create_default_context(cafile=str(file))
        client.check_hostname = False
        with client.wrap_socket(theirs) as secure:
            assert secure.version() == "TLSv1.3"
            secure.sendall(b"x")
            server.join(10)


def test_the_previous_rsa_login_key_still_decrypts_passwords(made: GeneratedCertificate) -> None:
    """Who was told the old public key may answer with it."""
    key = LoginRsaKey()
    key.replace(made.login_rsa_key)
    first = key.public_pem
    sent = encrypt_password(b"hunter2", SALT, first)
    assert auth.decrypt_password(sent, SALT, key) == b"hunter2"
    key.replace(GeneratedCertificate.generate_first(NOW).login_rsa_key)
    assert key.public_pem != first
    assert auth.decrypt_password(sent, SALT, key) == b"hunter2"
    assert key.decrypt(b"noise") is None
