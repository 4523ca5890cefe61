"""Keeps secrets out of printed output, and encrypts the passwords that are stored in the Raft log.

`Secret` is a string whose repr hides its value. `ClusterKeyring` is the encryption key that all nodes share. It uses
AES-GCM (NIST SP 800-38D) with a 256-bit key and a new random 96-bit nonce for each text. A text's purpose is part of
the associated data, so an encrypted password cannot be reused for another purpose.

The key is never in the Raft log in plain form. A `ClusterKey` log entry holds the key's id and a known text encrypted
with the key, so that a node with a wrong key finds out at startup and not at a failover. When the key is replaced, that
entry may hold the new key, encrypted with the old key.

A file with a key or with stored logins must have permissions that are strict enough. Normally only the owner
may have access. Containers need two exceptions for the file's group, and there is no exception for all other users:

* A file of root may be readable by its group, because that is how a secret is handed to a process
  that does not run as root.
* Kubernetes gives every file of a volume to the pod's `fsGroup`, and lets that group read and
  write. It may do so at every start of the pod, so `chmod` does not help for long. It also gives
  the directories to that group and sets their setgid bit, by which such a volume is recognized.
"""

import hashlib
import os
import secrets as random_source
import stat
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Self

from kingbus.base.errors import KingbusError
from kingbus.base.files import replace_file_atomically
from kingbus.base.inputs.logins import PASSWORD_TOO_LONG_MESSAGE, is_password_too_long
from kingbus.base.inputs.text_files import TextFileError, read_normalized_text_file
from kingbus.base.texts import quote_shell_word

# Import protobuf and cryptography only when needed, because they load slowly and `Secret` needs neither.
if TYPE_CHECKING:
    from kingbus.base.pb import command_pb2


CLUSTER_KEY_BYTES = 32
KEYS_PER_FILE_MAX = 50
"""The maximum number of encryption keys in the cluster key file: the current key, and other keys that are kept for
decryption.
"""
NONCE_BYTES = 12
SECRET_FILE_BYTES_MAX = 4096
"""The size limit for a file with keys or with an access token."""
PASSWORD_FILE_BYTES_MAX = 512 << 10
"""Leaves room for the longest password, and for the former ones on further lines."""

SOURCE_PASSWORD_CIPHER_CONTEXT = "source-password"
FORWARDING_PASSWORD_CIPHER_CONTEXT = "queries-password"
_KEY_CHECK_CIPHER_CONTEXT = "cluster-key-check"
_NEXT_KEY_CIPHER_CONTEXT = "cluster-key"
_KEY_CHECK_PLAINTEXT = "kingbus cluster key"

_ROOT = 0


class SecretError(KingbusError):
    """A password, token or key cannot be read from its file, encrypted or decrypted."""


class WrongKeyError(SecretError):
    """An encrypted text cannot be decrypted: it was encrypted with another key or for another purpose, or it was
    changed.
    """

    hint = "every member must have the cluster's key: the same cluster-key-file, or none at all"


class KeyFormatError(SecretError):
    """An encryption key file does not consist of lines of 64 hexadecimal digits."""


class ClusterKeyWriteError(KingbusError):
    """The cluster key cannot be written, e.g. to a full disk. Nothing was changed."""


class Secret:
    """A string, such as a password, that is shown as `***` by `repr`, `str` and log output.
    `reveal` returns the real value.
    """

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        """Return the secret text, for the code that has to send it."""
        return self._text

    def choose_for(self, _place: str, /) -> Secret:
        """Return the secret to try first at a server. Only a `FileSecret` has more than one."""
        return self

    def list_alternatives(self, _refused: Secret, /) -> list[Secret]:
        """List what else to try after a refusal."""
        return []

    def note_accepted(self, _place: str, _accepted: Secret, /) -> None:
        """Remember an alternative that has worked."""

    def __repr__(self) -> str:
        return "Secret('***')"

    __str__ = __repr__

    def __bool__(self) -> bool:
        return bool(self._text)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Secret):
            return NotImplemented
        return random_source.compare_digest(self._text.encode(), other._text.encode())

    def __hash__(self) -> int:
        return hash((Secret, self._text))

    def __reduce__(self) -> str:
        raise TypeError("a secret cannot be pickled, because that would expose its value")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterKeyring:
    """The AES key that all nodes of a cluster share for encrypting stored passwords. `key_id` identifies the key
    without revealing it.

    During and after a key rotation, `decrypt_only_keys` holds former keys and perhaps the next key.
    """

    key_id: str
    key: bytes = field(repr=False)
    decrypt_only_keys: tuple[ClusterKeyring, ...] = field(default=(), repr=False, compare=False)

    @classmethod
    def from_key_bytes(cls, key: bytes) -> Self:
        """Create a cluster encryption key from exactly 32 raw bytes, and derive its id. Raises SecretError for another
        length.
        """
        if len(key) != CLUSTER_KEY_BYTES:
            raise SecretError(f"a key has {CLUSTER_KEY_BYTES} bytes, this one has {len(key)}")
        return cls(key_id=hashlib.sha256(b"kingbus key id" + key).hexdigest()[:16], key=key)

    @classmethod
    def from_peer_reply(cls, keys: bytes) -> ClusterKeyring:
        """Parse the cluster keys that another node has sent: the current 32-byte key, followed by the keys that are
        kept only for decryption. Raises SecretError if a key has the wrong length.
        """
        first, *others = [keys[at : at + CLUSTER_KEY_BYTES] for at in range(0, len(keys), CLUSTER_KEY_BYTES)] or [b""]
        return replace(cls.from_key_bytes(first), decrypt_only_keys=tuple(map(cls.from_key_bytes, others)))

    @classmethod
    def generate_random_key(cls) -> Self:
        """Generate a new random key."""
        return cls.from_key_bytes(random_source.token_bytes(CLUSTER_KEY_BYTES))

    @classmethod
    def load(cls, path: Path, what: str = "cluster key") -> Self:
        """Read an encryption key from a file whose first line has 64 hexadecimal digits, as `openssl rand -hex 32`
        prints them. Further lines are keys that are used only for decryption.

        Raises SecretError, naming the file, if the file is missing, malformed or readable by other users.
        """
        try:
            text = read_normalized_text_file(path, SECRET_FILE_BYTES_MAX)
            is_private = is_private_file(path)
        except (TextFileError, OSError) as error:
            raise SecretError(f"{what} file {_unreadable_file_message(path, error)}") from None
        if not is_private:
            raise SecretError(f"{what} file {path} is readable by other users", hint=make_private_hint(path))
        try:
            first, *others = [bytes.fromhex(line) for line in text.split("\n") if line.strip()]
        except ValueError:
            raise KeyFormatError(
                f"{what} file {path} is not a line of {2 * CLUSTER_KEY_BYTES} hexadecimal digits",
                hint="make one with: openssl rand -hex 32",
            ) from None
        try:
            return replace(cls.from_key_bytes(first), decrypt_only_keys=tuple(map(cls.from_key_bytes, others)))
        except SecretError as error:
            raise KeyFormatError(f"{what} file {path}: {error}") from None

    @property
    def key_ids(self) -> list[str]:
        """The ids of the current cluster key, and of the other keys that are kept for decryption."""
        return [each.key_id for each in (self, *self.decrypt_only_keys)]

    def with_current_key(self, key_id: str) -> ClusterKeyring | None:
        """Return a copy of this set of cluster keys in which the key with id `key_id` is used for encryption, or None
        if the set has no such key.
        """
        if key_id == self.key_id:
            return self
        found = next((each for each in self.decrypt_only_keys if each.key_id == key_id), None)
        return self.with_new_encryption_key(found) if found is not None else None

    def with_decrypt_only_key(self, key: ClusterKeyring) -> ClusterKeyring:
        """Return a copy of this set of cluster keys with `key` added for decryption only. The key used for encryption
        stays the same.
        """
        return replace(
            self,
            decrypt_only_keys=(replace(key, decrypt_only_keys=()), *self.decrypt_only_keys)[: KEYS_PER_FILE_MAX - 1],
        )

    def with_new_encryption_key(self, key: ClusterKeyring) -> ClusterKeyring:
        """Return a set of cluster keys that encrypts with the new `key`, and keeps the existing keys only for
        decrypting older data.
        """
        known = (replace(self, decrypt_only_keys=()), *self.decrypt_only_keys)
        others = tuple(each for each in known if each.key_id != key.key_id)
        return replace(key, decrypt_only_keys=others[: KEYS_PER_FILE_MAX - 1])

    def store(self, path: Path) -> None:
        """Write the current cluster key and the decrypt-only keys to `path`, one per line in hexadecimal. The file is
        replaced atomically, synced, and has mode 0600. Raises ClusterKeyWriteError.
        """
        text = "".join(f"{each.key.hex()}\n" for each in (self, *self.decrypt_only_keys))
        try:
            replace_file_atomically(path, text.encode("ascii"), mode=0o600)
        except OSError as error:
            raise ClusterKeyWriteError(f"the cluster key cannot be kept in {path}: {error.strerror}") from error

    def encrypt_text(self, text: str, purpose: str) -> command_pb2.Sealed:
        """Encrypt `text` with the cluster key (AES-GCM). `purpose`, such as `source-password`, is authenticated too, so
        decryption succeeds only with the same purpose.
        """
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        from kingbus.base.pb import command_pb2

        if is_password_too_long(text):
            raise SecretError(f"the secret {PASSWORD_TOO_LONG_MESSAGE}")
        nonce = random_source.token_bytes(NONCE_BYTES)
        ciphertext = AESGCM(self.key).encrypt(nonce, text.encode(), purpose.encode())
        return command_pb2.Sealed(key_id=self.key_id, nonce=nonce, ciphertext=ciphertext)

    def open(self, sealed: command_pb2.Sealed, purpose: str) -> str:
        """Decrypt the encrypted text `sealed` with whichever known cluster key encrypted it. Raises WrongKeyError if
        that key is unknown, `purpose` does not match, or the text was altered.
        """
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        other = next((each for each in self.decrypt_only_keys if each.key_id == sealed.key_id), None)
        if other is not None:
            return other.open(sealed, purpose)
        if sealed.key_id != self.key_id:
            raise WrongKeyError(
                f"cannot decrypt a secret sealed with cluster key {sealed.key_id or '(none)'}, "
                f"this node has {self.key_id}"
            )
        try:
            plain = AESGCM(self.key).decrypt(sealed.nonce, sealed.ciphertext, purpose.encode())
        except InvalidTag, ValueError:
            raise WrongKeyError(f"the encrypted {purpose} cannot be decrypted with cluster key {self.key_id}") from None
        return plain.decode()

    def announce(self) -> command_pb2.ClusterKey:
        """Build the Raft log record that declares this key to be the cluster key. The record holds the key's id and a
        known text encrypted with the key, so that each node can check that it has the same key.
        """
        from kingbus.base.pb import command_pb2

        return command_pb2.ClusterKey(
            key_id=self.key_id, check=self.encrypt_text(_KEY_CHECK_PLAINTEXT, _KEY_CHECK_CIPHER_CONTEXT)
        )

    def build_key_rotation_record(self, former: ClusterKeyring, *, handed: bool) -> command_pb2.ClusterKey:
        """Build the Raft log record that declares that this key replaces the cluster key `former`.

        If `handed` is true, the record also contains the new key, encrypted with the former key, so that the other
        nodes need not be given the key by hand.
        """
        announced = self.announce()
        announced.former_id = former.key_id
        if handed:
            announced.handed.CopyFrom(former.encrypt_text(self.key.hex(), _NEXT_KEY_CIPHER_CONTEXT))
        return announced

    def taken(self, announced: command_pb2.ClusterKey) -> ClusterKeyring:
        """Return a copy whose current key is the cluster key that the Raft log record `announced` names.

        This node must have that key already, or the record must contain it, encrypted with a known key. Otherwise
        raises WrongKeyError.
        """
        found = self.with_current_key(announced.key_id)
        if found is None and announced.HasField("handed"):
            key = bytes.fromhex(self.open(announced.handed, _NEXT_KEY_CIPHER_CONTEXT))
            found = self.with_new_encryption_key(self.from_key_bytes(key))
        if found is None:
            raise WrongKeyError(f"the cluster has key {announced.key_id}, this node has {', '.join(self.key_ids)}")
        found.verify(announced)
        return found

    def verify(self, announced: command_pb2.ClusterKey) -> None:
        """Raise WrongKeyError unless this is the cluster's key. The check decrypts a known test text from `announced`,
        the Raft log's record of the cluster key.
        """
        if self.open(announced.check, _KEY_CHECK_CIPHER_CONTEXT) != _KEY_CHECK_PLAINTEXT:
            raise WrongKeyError(
                f"cluster key {self.key_id} is wrong: it does not decrypt the announcement in the "
                "Raft log to the expected text"
            )


def read_secret_file(path: Path, file_bytes_max: int = PASSWORD_FILE_BYTES_MAX) -> Secret:
    """Read the first line of a password file, keeping its spaces. Raises SecretError."""
    try:
        first, _, rest = read_normalized_text_file(path, file_bytes_max).partition("\n")
    except TextFileError as error:
        raise SecretError(_unreadable_file_message(path, error)) from None
    if not first.strip() and rest.strip():
        raise SecretError(f"{path} begins with an empty line, and only the first line is read")
    if is_password_too_long(first):
        raise SecretError(f"the first line of {path} {PASSWORD_TOO_LONG_MESSAGE}")
    return Secret(first)


def read_token_file(path: Path) -> Secret:
    """Read an access token from the first line of a file. Raises SecretError if the token is empty or has unprintable
    characters, which cannot be sent in an HTTP header.
    """
    token = read_secret_file(path, SECRET_FILE_BYTES_MAX).reveal().strip()
    if not token:
        raise SecretError(f"{path} is empty")
    if not token.isprintable():
        raise SecretError(f"{path} has unprintable characters")
    return Secret(token)


def _unreadable_file_message(path: Path, error: Exception) -> str:
    """Return the error message for a password or key file that cannot be read.

    If `path` does not look like a real path, it is left out, because the user may have passed the secret itself instead
    of a file name.
    """
    reason = error.strerror if isinstance(error, OSError) else str(error)
    if os.path.lexists(Path(*path.parts[: 2 if path.is_absolute() else 1])):
        return f"{path}: {reason}"
    return f"{reason}: give the name of a file (the value is not shown, as it may be the secret)"


def is_private_file(path: Path) -> bool:
    """Return whether a file is private enough for this process to use it. Raises OSError."""
    file = path.stat()
    return has_private_permissions(
        mode=file.st_mode,
        owner=file.st_uid,
        reader=os.geteuid(),
        is_in_pod_volume=is_in_pod_volume(
            group=file.st_gid,
            directory=path.resolve().parent.stat(),
            reader=os.geteuid(),
            reader_groups={os.getegid(), *os.getgroups()},
        ),
    )


def has_private_permissions(*, mode: int, owner: int, reader: int, is_in_pod_volume: bool = False) -> bool:
    """Return whether a file with this mode and owner is private enough for the user `reader`."""
    allowed = 0
    if is_in_pod_volume:
        allowed = stat.S_IRGRP | stat.S_IWGRP
    elif owner == _ROOT and reader != _ROOT:
        allowed = stat.S_IRGRP
    return not mode & (stat.S_IRWXG | stat.S_IRWXO) & ~allowed


def is_in_pod_volume(*, group: int, directory: os.stat_result, reader: int, reader_groups: Collection[int]) -> bool:
    """Return whether a file of `group` in `directory` looks as Kubernetes' `fsGroup` leaves it.

    Every process of the pod is a member of that group. Root need not be one, so that an administrator can examine the
    volume from elsewhere.
    """
    is_group_directory = bool(directory.st_mode & stat.S_ISGID) and directory.st_gid == group
    return is_group_directory and (reader == _ROOT or group in reader_groups)


def make_private_hint(path: Path) -> str:
    """Return the advice on how to make a file private."""
    # Kubernetes mounts a Secret read-only, as links into a directory whose name begins with "..".
    if path.resolve().parent.name.startswith(".."):
        return "set `defaultMode: 0440` for the Secret's volume, and `fsGroup` for the pod"
    return f"chmod 600 {quote_shell_word(path)}"
