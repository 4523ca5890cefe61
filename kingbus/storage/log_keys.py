"""Finds the keys with which parts of a node's log may be encrypted.

The keys come from the configuration or from the file given to a tool, and otherwise from the data
directory. A missing key is reported where it is needed: by `LogStore.open`, and by
`KeyDistribution` for passwords. This module must not depend on what is encrypted.
"""

from pathlib import Path

from kingbus.security.secrets import ClusterSecret, SecretError
from kingbus.storage.at_rest import Keyring, LogEncryptionKey
from kingbus.storage.layout import KEY_FILE

__all__ = ["load_log_keys_from_file", "log_keys"]


def log_keys(data_dir: Path, configured: ClusterSecret | None) -> Keyring:
    """Derive the log's encryption keys from the configured secret, or else from the data
    directory's.

    The keyring is empty if there is no usable secret. This call blocks.
    """
    try:
        secret = configured or ClusterSecret.load(data_dir / KEY_FILE)
    except SecretError:
        return Keyring()
    return Keyring(LogEncryptionKey.of(each) for each in (secret, *secret.decrypt_only_keys))


def load_log_keys_from_file(data_dir: Path, key_file: Path | None) -> Keyring:
    """Derive the log's encryption keys from `key_file`, or from the data directory if it is None.

    Raises SecretError if `key_file` is invalid.
    """
    return log_keys(data_dir, ClusterSecret.load(key_file) if key_file is not None else None)
