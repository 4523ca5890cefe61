"""Encrypts the summaries of Raft log entries that are stored in RocksDB, because these summaries reveal content of an
encrypted log, such as table names.

A stored summary begins with the 8-byte id of the cluster key. A 12-byte nonce, the ciphertext and the AES-GCM tag
follow. If the id is all zeros, the plain data follows instead.
"""

import os
from typing import Final

from cryptography.exceptions import InvalidTag

from kingbus.base.security.secrets import NONCE_BYTES
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring

_UNENCRYPTED_KEY_ID: Final = bytes(8)
_SUMMARY_KEY_DERIVATION_SALT: Final = b"notes"
"""The HKDF salt for the key that encrypts the summaries of Raft log entries stored in RocksDB. Log segment files use
their random ids as salt, so the summaries get a key of their own.
"""


def encrypt_span_summary(data: bytes, keys: LogEncryptionKeyring, key_id: str) -> bytes:
    """Encrypt a summary of Raft log entries (such as their table names) with the key `key_id`, for storage in RocksDB.
    If `key_id` is empty, the summary is only prefixed with a marker for "not encrypted".
    """
    if not key_id:
        return _UNENCRYPTED_KEY_ID + data
    nonce = os.urandom(NONCE_BYTES)
    return (
        bytes.fromhex(key_id)
        + nonce
        + keys.get_segment_cipher(key_id, _SUMMARY_KEY_DERIVATION_SALT).encrypt(nonce, data, None)
    )


def decrypt_span_summary(stored: bytes, keys: LogEncryptionKeyring) -> bytes | None:
    """Decrypt a summary of Raft log entries that `encrypt_span_summary` prepared for storage in RocksDB. Returns None
    if the encryption key is unknown or the data was modified.
    """
    key, rest = stored[: len(_UNENCRYPTED_KEY_ID)], stored[len(_UNENCRYPTED_KEY_ID) :]
    if key == _UNENCRYPTED_KEY_ID:
        return rest
    if key.hex() not in keys:
        return None
    try:
        return keys.get_segment_cipher(key.hex(), _SUMMARY_KEY_DERIVATION_SALT).decrypt(
            rest[:NONCE_BYTES], rest[NONCE_BYTES:], None
        )
    except InvalidTag, ValueError:
        return None
