"""The cluster key and the values that never print."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.pb import command_pb2
from kingbus.base.security.secrets import (
    ClusterKeyring,
    ClusterKeyWriteError,
    Secret,
    SecretError,
    WrongKeyError,
    read_secret_file,
)
from tests.support.small_disk import FILLER, small_disk


@given(st.text(max_size=200), st.sampled_from(["a", "source-password"]))
def test_encrypted_secret_decrypts_only_with_the_same_key_and_purpose(text: str, purpose: str) -> None:
    """Seal and open are inverse; another key or another purpose is refused."""
    secret = ClusterKeyring.generate_random_key()
    sealed = secret.encrypt_text(text, purpose)

    assert secret.open(sealed, purpose) == text
    with pytest.raises(WrongKeyError):
        secret.open(sealed, purpose + "x")
    with pytest.raises(WrongKeyError):
        ClusterKeyring.generate_random_key().open(sealed, purpose)


def test_tampered_ciphertext_or_nonce_raises_wrong_key_error() -> None:
    """A flipped bit of the ciphertext, or a nonce of the wrong size, is a wrong key error."""
    secret = ClusterKeyring.generate_random_key()
    sealed = secret.encrypt_text("hello", "p")
    for changed in (
        command_pb2.Sealed(
            key_id=sealed.key_id,
            nonce=sealed.nonce,
            ciphertext=bytes([sealed.ciphertext[0] ^ 1]) + sealed.ciphertext[1:],
        ),
        command_pb2.Sealed(key_id=sealed.key_id, nonce=b"", ciphertext=sealed.ciphertext),
    ):
        with pytest.raises(WrongKeyError):
            secret.open(changed, "p")


def test_cluster_key_file_has_mode_0600_and_round_trips(tmp_path: Path) -> None:
    """The key file has mode 0600, holds the key, and a wider mode is refused."""
    path = tmp_path / "cluster.key"
    secret = ClusterKeyring.generate_random_key()
    secret.store(path)

    assert path.stat().st_mode & 0o777 == 0o600
    assert ClusterKeyring.load(path) == secret
    path.chmod(0o640)
    with pytest.raises(SecretError, match="readable by other users"):
        ClusterKeyring.load(path)


@pytest.mark.process
def test_storing_a_cluster_key_on_a_full_disk_fails_and_keeps_the_old_key(tmp_path: Path) -> None:
    """What was kept stays as it is, and one error names file and cause."""
    with small_disk(tmp_path / "disk", megabytes=1) as disk:
        path = disk.path / "cluster.key"
        present = ClusterKeyring.generate_random_key()
        present.store(path)
        disk.fill()
        with pytest.raises(ClusterKeyWriteError, match=r"in .*cluster.key: No space left on device"):
            ClusterKeyring.generate_random_key().store(path)
        assert ClusterKeyring.load(path) == present
        assert {each.name for each in disk.path.iterdir()} == {"cluster.key", FILLER}


@pytest.mark.parametrize("content", [b"", b"zz", b"00" * 31, b"\xff" * 10])
def test_malformed_key_file_error_names_the_file(tmp_path: Path, content: bytes) -> None:
    """Whatever is not a key gives one error that names the file."""
    path = tmp_path / "cluster.key"
    path.write_bytes(content)
    path.chmod(0o600)

    with pytest.raises(SecretError, match=r"cluster\.key"):
        ClusterKeyring.load(path)


def test_key_check_value_verifies_only_with_the_matching_cluster_key() -> None:
    """The announced check verifies with its key and no other, even under a forged id."""
    secret = ClusterKeyring.generate_random_key()
    announced = secret.announce()
    secret.verify(announced)

    other = ClusterKeyring(key_id=secret.key_id, key=ClusterKeyring.generate_random_key().key)
    with pytest.raises(WrongKeyError):
        other.verify(announced)


def test_secrets_are_hidden_in_repr_str_and_format() -> None:
    """Neither the text of a Secret nor the key shows in repr, str or format."""
    secret = Secret("hunter2")
    key = ClusterKeyring.generate_random_key()

    for text in (repr(secret), str(secret), f"{secret}", repr([secret])):
        assert "hunter2" not in text
    assert key.key.hex() not in repr(key)
    assert repr(key.key) not in repr(key)


def test_password_file_reader_returns_only_the_first_line(tmp_path: Path) -> None:
    """The line end is not part of the password; spaces are."""
    path = tmp_path / "password"
    path.write_bytes(b" pass word \r\nsecond")

    assert read_secret_file(path).reveal() == " pass word "
    with pytest.raises(SecretError, match="No such file"):
        read_secret_file(tmp_path / "none")
