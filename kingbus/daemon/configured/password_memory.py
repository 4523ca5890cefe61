"""Stores a hash of each configured password in the data directory, so that the node can tell whether a password file
has changed since it was last read.

Only a changed file may replace the password in the Raft log, because an operator may have changed the password there in
the meantime. The hashes are salted scrypt digests.
"""

import hashlib
import hmac
import json
import secrets
import threading
from collections.abc import Collection
from typing import Final

from kingbus.base import log
from kingbus.base.security.secrets import Secret
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.layout import PASSWORD_DIGESTS_FILE

_log = log.get_logger("daemon")

_SALT_BYTES: Final = 16
_SCRYPT_PARAMETERS: Final = {"n": 1 << 14, "r": 8, "p": 1, "dklen": 32}
"""The scrypt cost parameters for password digests. One digest takes 16 MiB and about 50 ms, the same as for the
passwords of replicas' accounts.
"""


class PasswordDigestStore:
    """Stores a digest of each configured password, by name, to detect when the password changes.

    All methods block, and may be called in any thread.
    """

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._digests = self._read_digest_file()

    def matches_remembered_password(self, name: str, password: Secret) -> bool | None:
        """Return whether `password` matches the digest saved under `name`, or None if no digest is saved under that
        name.
        """
        known = self._digests.get(name)
        if known is None:
            return None
        salt, digest = known[:_SALT_BYTES], known[_SALT_BYTES:]
        return hmac.compare_digest(_scrypt_digest(password, salt), digest)

    def remember_password(self, name: str, password: Secret) -> None:
        """Save a salted digest of `password` to disk under `name`, replacing any previous digest.
        Raises StorageError.
        """
        salt = secrets.token_bytes(_SALT_BYTES)
        digest = salt + _scrypt_digest(password, salt)
        with self._lock:
            self._digests[name] = digest
            self._write()

    def forget_by_name_prefix(self, beginnings: Collection[str]) -> None:
        """Delete the saved password digests whose names start with any prefix in `beginnings`, such as those of a
        removed channel. Raises StorageError.
        """
        with self._lock:
            gone = [name for name in self._digests if name.startswith(tuple(beginnings))]
            for name in gone:
                del self._digests[name]
            if gone:
                self._write()

    def _write(self) -> None:
        text = json.dumps({name: each.hex() for name, each in self._digests.items()}, indent=2)
        self._directory.write_file(PASSWORD_DIGESTS_FILE, f"{text}\n".encode(), mode=0o600)

    def _read_digest_file(self) -> dict[str, bytes]:
        path = self._directory.path / PASSWORD_DIGESTS_FILE
        try:
            return {name: bytes.fromhex(text) for name, text in json.loads(path.read_bytes()).items()}
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            # Continue without the saved password digests. No password file then counts as changed, so a file that
            # differs from the password in the Raft log only causes a warning.
            _log.warning(
                "the file of password digests cannot be read and will be replaced", file=str(path), reason=str(error)
            )
            return {}


def _scrypt_digest(password: Secret, salt: bytes) -> bytes:
    return hashlib.scrypt(password.reveal().encode(), salt=salt, **_SCRYPT_PARAMETERS)
