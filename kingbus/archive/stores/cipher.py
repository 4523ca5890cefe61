"""Defines the format of an encrypted object: a header, followed by blocks that can each be decrypted alone. Does no
I/O.

AES-SIV (RFC 5297) needs no nonce, and always gives the same bytes for the same object. Uploads rely on that, because a
new leader reuses the parts that the former leader uploaded. See docs/reference/archive-format.md.
"""

import hmac
from typing import Final, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kingbus.archive.errors import DamagedObjectError
from kingbus.base.crc import crc32
from kingbus.base.security.secrets import ClusterKeyring

ENCRYPTED_OBJECT_MAGIC: Final = b"\x89KBARC1\n"
ENCRYPTION_HEADER_BYTES: Final = 36
PLAINTEXT_BLOCK_BYTES: Final = 64 << 10
"""Archive objects are encrypted in blocks of this many plaintext bytes. An object's last block is always shorter, and
may be empty.
"""
_ENCRYPTED_BLOCK_OVERHEAD_BYTES: Final = 17
"""The extra bytes in each encrypted block: the 16-byte AES-SIV authentication tag, and one byte that says whether this
is the last block.
"""
ENCRYPTED_BLOCK_BYTES: Final = PLAINTEXT_BLOCK_BYTES + _ENCRYPTED_BLOCK_OVERHEAD_BYTES
_HEADER_KEY_ID_SLICE: Final = slice(8, 16)
_HEADER_CRC_OFFSET: Final = 32


def is_encrypted(start: bytes) -> bool:
    """Return whether an object with these first bytes is encrypted, even if its magic number is damaged."""
    return start.startswith(ENCRYPTED_OBJECT_MAGIC) or _has_valid_header_crc(
        ENCRYPTED_OBJECT_MAGIC + start[len(ENCRYPTED_OBJECT_MAGIC) : ENCRYPTION_HEADER_BYTES]
    )


def read_encryption_key_id(start: bytes, name: str) -> str:
    """Return the id of the encryption key from an object's header.

    Raises DamagedObjectError if the header's checksum is wrong, so that damage is not mistaken for an unknown key.
    """
    if not _has_valid_header_crc(start):
        raise DamagedObjectError(f"{name}: the encryption header of this archive object is damaged (wrong checksum)")
    return start[_HEADER_KEY_ID_SLICE].hex()


def plaintext_size(stored: int) -> int:
    """Return the plaintext size of an encrypted object that occupies `stored` bytes."""
    blocks, rest = divmod(max(0, stored - ENCRYPTION_HEADER_BYTES), ENCRYPTED_BLOCK_BYTES)
    return blocks * PLAINTEXT_BLOCK_BYTES + max(0, rest - _ENCRYPTED_BLOCK_OVERHEAD_BYTES)


def _has_valid_header_crc(start: bytes) -> bool:
    return start[_HEADER_CRC_OFFSET:ENCRYPTION_HEADER_BYTES] == crc32(start[:_HEADER_CRC_OFFSET]).to_bytes(4)


def _derive_key(key: ClusterKeyring, purpose: bytes, size: int) -> bytes:
    return HKDF(SHA256(), size, salt=None, info=b"kingbus archive " + purpose).derive(key.key)


class ObjectCipher:
    """Encrypts and decrypts the blocks of one archive object with AES-SIV. Each block is bound to the object's name,
    header and block number, so blocks cannot be swapped.
    """

    def __init__(self, key: ClusterKeyring, name: str, header: bytes) -> None:
        self.header = header
        self._name = name
        self._siv = AESSIV(_derive_key(key, b"blocks " + header, 64))

    @classmethod
    def for_new_object(cls, key: ClusterKeyring, name: str, start: bytes) -> Self:
        """Create the cipher and header for a new archive object. `start` must contain at least the first block's
        plaintext, from which the object's id is derived.
        """
        named = name.encode() + b"\0" + start[:PLAINTEXT_BLOCK_BYTES]
        object_id = hmac.digest(_derive_key(key, b"object id", 32), named, "sha256")[:16]
        fields = ENCRYPTED_OBJECT_MAGIC + bytes.fromhex(key.key_id) + object_id
        return cls(key, name, fields + crc32(fields).to_bytes(4))

    def encrypt_block(self, number: int, content: bytes) -> bytes:
        """Encrypt one block. A block shorter than `PLAINTEXT_BLOCK_BYTES` is marked as the object's last."""
        is_last = len(content) < PLAINTEXT_BLOCK_BYTES
        return self._siv.encrypt(bytes([is_last]) + content, self._associated_data(number))

    def decrypt_blocks(self, numbers: range, stored: bytes) -> bytes:
        """Decrypt the blocks with these numbers, stopping after the object's last block. Raises DamagedObjectError."""
        found, left = [], memoryview(stored)
        for number in numbers:
            block, left = left[:ENCRYPTED_BLOCK_BYTES], left[ENCRYPTED_BLOCK_BYTES:]
            if len(block) < _ENCRYPTED_BLOCK_OVERHEAD_BYTES:
                raise DamagedObjectError(f"{self._name} is cut off before block {number}")
            try:
                opened = self._siv.decrypt(block, self._associated_data(number))
            except InvalidTag:
                raise DamagedObjectError(
                    f"{self._name}: block {number} is not what was archived (the encrypted block failed authentication)"
                ) from None
            found.append(memoryview(opened)[1:])
            if opened[0]:
                break
        return b"".join(found)

    def _associated_data(self, number: int) -> list[bytes]:
        return [self._name.encode(), number.to_bytes(8)]


class ObjectEncryptor:
    """Encrypts one object incrementally. The plaintext may be passed in parts of any size."""

    def __init__(self, key: ClusterKeyring, name: str) -> None:
        self._key = key
        self._name = name
        self._cipher: ObjectCipher | None = None
        self._number = 0
        self._rest = b""

    def encrypt_next_part(self, content: bytes, *, is_end: bool = False) -> bytes:
        """Add plaintext, and return the encrypted bytes of all blocks that are now complete."""
        content, stored = self._rest + content, []
        end = (len(content) // PLAINTEXT_BLOCK_BYTES + is_end) * PLAINTEXT_BLOCK_BYTES
        for at in range(0, end, PLAINTEXT_BLOCK_BYTES):
            if self._cipher is None:
                self._cipher = ObjectCipher.for_new_object(self._key, self._name, content)
                stored.append(self._cipher.header)
            stored.append(self._cipher.encrypt_block(self._number, content[at : at + PLAINTEXT_BLOCK_BYTES]))
            self._number += 1
        self._rest = content[end:]
        return b"".join(stored)
