"""Wraps the archive's storage, to encrypt objects on writing and decrypt them on reading. Sizes and offsets refer to
the plaintext, and every call blocks.

For each encryption key ever used, the archive holds a small marker object named after the key's id. Only a node with
the newest key may write, so no node adds plaintext or objects that the others cannot read.

An encrypted object is a header, followed by blocks that can each be decrypted alone. AES-SIV (RFC 5297) needs no nonce,
and always gives the same bytes for the same object. Uploads rely on that, because a new leader reuses the parts that
the former leader uploaded. See docs/reference/archive-format.md.
"""

import hmac
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Final, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kingbus.archive.errors import (
    ArchiveEncryptionKeyError,
    ArchiveObjectConflictError,
    ArchiveStorageError,
    DamagedObjectError,
    MissingFormerKeyError,
)
from kingbus.archive.files.archived_file import BINLOG_FILES_OBJECT_KEY_PREFIX, CATALOGUE_OBJECT_KEY_PREFIX
from kingbus.archive.files.backup_lists import BACKUPS_KEY_PREFIX
from kingbus.archive.files.chunks import read_with_retry_on_damage
from kingbus.archive.files.file_upload import PART_BYTES
from kingbus.archive.files.pieces import PARTIAL_UPLOADS_KEY_PREFIX
from kingbus.archive.store import Store, Upload
from kingbus.base.crc import crc32
from kingbus.base.security.secrets import ClusterKeyring

ENCRYPTION_KEY_MARKERS_PREFIX: Final = "keys/"
KEY_FILE_SETTING_NAME: Final = "archive.encrypt.key-file"
_KEY_MARKER_PATTERN: Final = re.compile(rf"{ENCRYPTION_KEY_MARKERS_PREFIX}(\d{{10}})-([0-9a-f]{{16}})")
_KEY_MARKER_OBJECT_TEXT: Final = b"This archive is encrypted. The name of this object has the id of a key.\n"
_CONTENT_KEY_PREFIXES: Final = (
    CATALOGUE_OBJECT_KEY_PREFIX,
    BINLOG_FILES_OBJECT_KEY_PREFIX,
    PARTIAL_UPLOADS_KEY_PREFIX,
    BACKUPS_KEY_PREFIX,
)
_ALWAYS_ENCRYPTED_MARKER: Final = f"{ENCRYPTION_KEY_MARKERS_PREFIX}never-clear"
_ALWAYS_ENCRYPTED_TEXT: Final = b"This archive was empty when it got its first key.\n"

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


@dataclass(eq=False, repr=False)
class EncryptingStore:
    """An archive store that encrypts and decrypts the objects of another store. `get` raises DamagedObjectError if
    decryption fails.

    Without `keys` it writes plaintext, or refuses to write if the archive is already encrypted. `origin` names the
    setting that supplies the keys, for error messages. `reads_clear` allows or forbids reading unencrypted objects; by
    default they are read only if the archive began unencrypted.
    """

    store: Store
    keys: ClusterKeyring | None = None
    _: KW_ONLY
    reads_clear: bool | None = None
    origin: str = KEY_FILE_SETTING_NAME
    _was_never_clear: bool = field(default=False, init=False)

    @property
    def unencrypted(self) -> Store:
        """The store below, for an object that is no part of the archive."""
        return self.store

    def _list_key_markers(self) -> list[tuple[int, str]]:
        found = map(_KEY_MARKER_PATTERN.fullmatch, self.store.names(ENCRYPTION_KEY_MARKERS_PREFIX))
        return [(int(each[1]), each[2]) for each in found if each is not None]

    def used_key_ids(self) -> list[str]:
        """Return the ids of all keys that the archive was ever written with."""
        return [key_id for _, key_id in self._list_key_markers()]

    def current_key_id(self) -> str:
        """Return the id of the key that writers must use; empty for an unencrypted archive."""
        return max(self._list_key_markers(), default=(0, ""))[1]

    def read_object_encryption_key_id(self, key: str) -> str | None:
        """Return the id of an object's encryption key: empty if the object is unencrypted, None if it does not exist.
        Raises DamagedObjectError.
        """
        header = self._read_object_header(key)
        if header is None:
            return None
        return read_encryption_key_id(header, key) if is_encrypted(header) else ""

    def is_not_under_current_key(self, key: str) -> bool:
        """Return whether the archive object `key` needs re-encrypting, because it is unencrypted or uses an older
        encryption key. Always false if this node has no encryption keys.
        """
        return self.keys is not None and self.read_object_encryption_key_id(key) != self.current_key_id()

    def require_needed_encryption_keys(self) -> None:
        """Raise ArchiveEncryptionKeyError if the archive needs a key that this node lacks. The check writes nothing."""
        if not (current := self.current_key_id()):
            return
        # Cache whether the archive was encrypted from its start, in case the marker object that says so is removed
        # later.
        self._was_always_encrypted()
        held, names = (self._require_encryption_key(current).key_ids, self.store.names(CATALOGUE_OBJECT_KEY_PREFIX))
        if set(self.used_key_ids()).issubset(held):
            # This node has every encryption key, so only unencrypted objects can be a problem. Encryption is never
            # switched off again, so it is enough to check the metadata object of the oldest archived file.
            del names[1:]
        else:
            names += self.store.names(PARTIAL_UPLOADS_KEY_PREFIX)
        for name in names:
            # Skip an object whose encryption header is damaged. That is not a key problem, and it is reported when the
            # archive's index is loaded.
            with suppress(DamagedObjectError):
                if key_id := self.read_object_encryption_key_id(name):
                    self._require_encryption_key(key_id)
                elif key_id is not None:
                    self._require_plaintext_allowed(name)

    def encryption_key_for_new_objects(self) -> ClusterKeyring | None:
        """Return the encryption key for new archive objects, or None for an unencrypted archive.

        If the first configured key is new to the archive, record its id there, which makes it the current key for all
        nodes.
        """
        keys, markers = self.keys, self._list_key_markers()
        number, newest = max(markers, default=(0, ""))
        current = self._require_encryption_key(newest) if newest else None
        if keys is None or any(key_id == keys.key_id for _, key_id in markers):
            return current
        # Ignore a conflict, which only means that another node has already recorded the new encryption key in the
        # archive.
        with suppress(ArchiveObjectConflictError):
            self.store.put(f"{ENCRYPTION_KEY_MARKERS_PREFIX}{number + 1:010}-{keys.key_id}", _KEY_MARKER_OBJECT_TEXT)
            # Record that the archive was empty when encryption began, so that it never held plaintext. Check that only
            # after writing the key's marker object, because the marker stops members without the key from writing
            # plaintext.
            if current is None and not any(map(self.store.names, _CONTENT_KEY_PREFIXES)):
                self.store.put(_ALWAYS_ENCRYPTED_MARKER, _ALWAYS_ENCRYPTED_TEXT)
        # If two members start at once with different keys, only the member whose key became current may continue.
        return self._require_encryption_key(self.current_key_id() or keys.key_id)

    def _require_encryption_key(self, key_id: str) -> ClusterKeyring:
        keys = self.keys
        if keys is not None and (found := keys.with_current_key(key_id)) is not None:
            return found
        if keys is not None and self.current_key_id() in keys.key_ids:
            raise MissingFormerKeyError(str(self.missing_key_error(key_id)), key_id)
        raise self.missing_key_error(key_id)

    def missing_key_error(self, key_id: str) -> ArchiveEncryptionKeyError:
        """Build the error for an encryption key that is not among `keys`."""
        keys = self.keys
        has = "is not set" if keys is None else f"has only {', '.join(keys.key_ids)}"
        return ArchiveEncryptionKeyError(
            f"the archive {self.display_location} is encrypted with key {key_id}, but {self.origin} {has}"
        )

    def _was_always_encrypted(self) -> bool:
        self._was_never_clear = self._was_never_clear or self.store.size(_ALWAYS_ENCRYPTED_MARKER) is not None
        return self._was_never_clear

    def _require_plaintext_allowed(self, key: str) -> None:
        if self.reads_clear is None and self._was_always_encrypted():
            raise ArchiveEncryptionKeyError(
                f"{key} in {self.display_location} is not encrypted, although the archive was from its start",
                hint="find out who wrote it; if you trust it, set archive.encrypt.read-clear: true",
            )
        if self.reads_clear is False:
            raise ArchiveEncryptionKeyError(
                f"{key} in {self.display_location} is not encrypted, and archive.encrypt.read-clear is false"
            )

    def _read_object_header(self, key: str) -> bytes | None:
        try:
            return self.store.get(key, 0, ENCRYPTION_HEADER_BYTES)
        except ArchiveStorageError:
            if self.store.size(key) is None:
                return None
            raise

    def size(self, key: str) -> int | None:
        stored = self.store.size(key)
        if not stored or self.keys is None:
            return stored
        header = self._read_object_header(key)
        if header is None:
            return None
        return plaintext_size(stored) if is_encrypted(header) else stored

    def get(self, key: str, start: int, size_max: int) -> bytes:
        if self.keys is None:
            # Without encryption keys, save the extra request for the object's encryption header. A caller that reads
            # from the middle of a binlog file has already read the file's metadata object, which would have failed in
            # an encrypted archive.
            found = self.store.get(key, start, size_max)
            if start or not is_encrypted(found):
                return found
        # Read the object's encryption header every time instead of caching it, because the object may have been deleted
        # and uploaded again.
        read = partial(self._read_header_and_encrypted_blocks, key, start, size_max)
        return read_with_retry_on_damage(read, partial(self._decrypt_range, key, start, size_max))

    def _read_header_and_encrypted_blocks(self, key: str, start: int, size_max: int) -> bytes:
        """Read an archive object's encryption header, followed by the encrypted blocks that hold `size_max` plaintext
        bytes from offset `start`.
        """
        blocks = _blocks_covering_range(start, size_max)
        size = len(blocks) * ENCRYPTED_BLOCK_BYTES
        if not blocks.start:
            return self.store.get(key, 0, ENCRYPTION_HEADER_BYTES + size)
        header = self.store.get(key, 0, ENCRYPTION_HEADER_BYTES)
        if not is_encrypted(header):
            return header + self.store.get(key, start, size_max)
        return header + self.store.get(key, ENCRYPTION_HEADER_BYTES + blocks.start * ENCRYPTED_BLOCK_BYTES, size)

    def _decrypt_range(self, key: str, start: int, size_max: int, stored: bytes) -> bytes:
        header, blocks = stored[:ENCRYPTION_HEADER_BYTES], _blocks_covering_range(start, size_max)
        if not is_encrypted(header):
            self._require_plaintext_allowed(key)
            at = ENCRYPTION_HEADER_BYTES if blocks.start else start
            return stored[at : at + size_max]
        cipher = ObjectCipher(self._require_encryption_key(read_encryption_key_id(header, key)), key, header)
        if blocks.start and len(stored) == ENCRYPTION_HEADER_BYTES:
            # The range lies beyond the stored bytes. Decrypt the last block to verify that the object is not truncated.
            last = (self.size(key) or 0) // PLAINTEXT_BLOCK_BYTES
            at = ENCRYPTION_HEADER_BYTES + last * ENCRYPTED_BLOCK_BYTES
            cipher.decrypt_blocks(range(last, last + 1), self.store.get(key, at, ENCRYPTED_BLOCK_BYTES))
            return b""
        at = start % PLAINTEXT_BLOCK_BYTES
        return cipher.decrypt_blocks(blocks, stored[ENCRYPTION_HEADER_BYTES:])[at : at + size_max]

    def put(self, key: str, data: bytes) -> None:
        secret = self.encryption_key_for_new_objects()
        if secret is not None:
            data = ObjectEncryptor(secret, key).encrypt_next_part(data, is_end=True)
        self.store.put(key, data)

    def start_upload(self, key: str) -> Upload:
        secret = self.encryption_key_for_new_objects()
        upload = self.store.start_upload(key)

        def check_key() -> None:
            # Restart the upload if the archive's encryption key has changed meanwhile. Otherwise a slow upload could
            # add plaintext, or an object under a key already reported as unused.
            if self.encryption_key_for_new_objects() != secret:
                raise ArchiveStorageError(f"{key}: the archive's key has changed; restarting the upload")

        checked = _UploadWithFinalCheck(upload, check_key)
        return checked if secret is None else _EncryptingUpload(checked, ObjectEncryptor(secret, key))

    # The remaining methods pass calls on to the wrapped store unchanged.

    @property
    def display_location(self) -> str:
        return self.store.display_location

    def names(self, prefix: str, after: str = "") -> list[str]:
        return self.store.names(prefix, after)

    def delete(self, key: str) -> None:
        self.store.delete(key)

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:
        return self.store.abort_stale_uploads(prefix, older_than_seconds)


def _blocks_covering_range(start: int, size: int) -> range:
    """Return the numbers of the encrypted blocks that hold `size` plaintext bytes from `start`, plus one more byte.
    With that byte, a read up to the end includes the final block, which proves that the object is not truncated.
    """
    return range(start // PLAINTEXT_BLOCK_BYTES, (start + size) // PLAINTEXT_BLOCK_BYTES + 1)


class _UploadWithFinalCheck:
    """Wraps an upload to the archive, and calls `check` just before completing it. `check` raises an error if the
    object must not be created, for example because the encryption key has changed.
    """

    def __init__(self, upload: Upload, check: Callable[[], None]) -> None:
        self._upload = upload
        self._check = check

    def put(self, data: bytes) -> bool:
        return self._upload.put(data)

    def finish(self) -> None:
        self._check()
        self._upload.finish()


class _EncryptingUpload:
    """Wraps an upload to the archive, and encrypts its data. The ciphertext is regrouped into parts of `PART_BYTES`,
    because all parts but the last must have the same size.
    """

    def __init__(self, upload: Upload, encryption: ObjectEncryptor) -> None:
        self._upload = upload
        self._encryption = encryption
        self._unsent = b""

    def put(self, data: bytes) -> bool:
        sent = self._upload_full_parts(self._encryption.encrypt_next_part(data))
        return any(sent) or not sent

    def finish(self) -> None:
        self._upload_full_parts(self._encryption.encrypt_next_part(b"", is_end=True))
        if self._unsent:
            self._upload.put(self._unsent)
        self._upload.finish()

    def _upload_full_parts(self, stored: bytes) -> list[bool]:
        self._unsent += stored
        sent = []
        while len(self._unsent) >= PART_BYTES:
            sent.append(self._upload.put(self._unsent[:PART_BYTES]))
            self._unsent = self._unsent[PART_BYTES:]
        return sent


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
