"""Loads the keys that decrypt a node's Raft log on disk.

The keys are derived from the cluster's shared secret, which comes from the configuration or a key file given to a
command, and otherwise from the data directory. A missing key is no error here; `RaftLogStore.open` reports it if a
segment needs the key.
"""

from pathlib import Path

from kingbus.base.security.secrets import ClusterKeyring, SecretError
from kingbus.cluster.storage.at_rest import LogEncryptionKey, LogEncryptionKeyring
from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE


def derive_log_encryption_keys(data_dir: Path, configured: ClusterKeyring | None) -> LogEncryptionKeyring:
    """Derive the keys that encrypt the Raft log from the cluster secret `configured` or, if that is None, from the key
    file in the data directory.

    The result is empty if there is no usable secret. This call blocks.
    """
    try:
        secret = configured or ClusterKeyring.load(data_dir / CLUSTER_KEY_FILE)
    except SecretError:
        return LogEncryptionKeyring()
    return LogEncryptionKeyring(LogEncryptionKey.of(each) for each in (secret, *secret.decrypt_only_keys))


def load_log_keys_from_file(data_dir: Path, key_file: Path | None) -> LogEncryptionKeyring:
    """Derive the keys that encrypt the Raft log from the cluster secret in `key_file` or, if `key_file` is None, from
    the key file in the data directory. Raises SecretError if `key_file` is invalid.
    """
    return derive_log_encryption_keys(data_dir, ClusterKeyring.load(key_file) if key_file is not None else None)
