"""Compresses and encrypts (seals) an entry's data for this node's disk, and decodes it again.

This module defines the local form and manages its keys. It must not depend on files, the order of segments, or what the
data means. The form only concerns this disk: peers and readers get the data itself, whose CRC32 remains the checksum of
the entry. A record in another form has flags in its header. What is stored then, and covered by the header's checksum,
is

    length  u32  of the data
    nonce   12   if it is sealed
    crc     u32  CRC32 of the data; sealed with it
    the data, or one zstd frame with it
    tag     16   if it is sealed

Compression comes first, because sealed data does not shrink. Sealing is AES-GCM as in NIST SP 800-38D. The key is
derived from the cluster's key for this purpose alone, so it opens no password. Each segment has a key derived from that
one and its random id (HKDF). Each record has a random nonce of 96 bits: one key seals a few million records, among
which two nonces are equal with a probability below 2^-40. Term, index, type, form and length of the entry are
associated data, so a record that was moved elsewhere does not open.

The summaries of Raft log entries that are stored in RocksDB are encrypted too, because these summaries reveal content
of an encrypted log, such as table names. A stored summary begins with the 8-byte id of the cluster key. A 12-byte
nonce, the ciphertext and the AES-GCM tag follow. If the id is all zeros, the plain data follows instead.
"""

import os
import struct
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from threading import Lock
from typing import Final, Self

import zstandard
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kingbus.base import zstd
from kingbus.base.crc import crc32
from kingbus.base.security.secrets import CLUSTER_KEY_BYTES, NONCE_BYTES, ClusterKeyring
from kingbus.cluster.storage.errors import MissingEncryptionKeyError

RECORD_FLAG_COMPRESSED: Final = 1
RECORD_FLAG_ENCRYPTED: Final = 2
SUPPORTED_ENCODING_FLAGS_MASK: Final = RECORD_FLAG_COMPRESSED | RECORD_FLAG_ENCRYPTED
"""The bit mask of all flags, in the header of a Raft log record on disk, that this version understands: compressed and
encrypted.
"""

COMPRESSED_ENTRY_BYTES_MIN: Final = 512
"""Raft log entries below this size are not compressed. They hold single small transactions, for which zstd saves only a
few dozen bytes.
"""
COMPRESSION_SAVING_DIVISOR: Final = 16
"""Raft log data is stored compressed only if that saves at least 1/16 of its size. A smaller saving is not worth the
cost of decompressing on every read.
"""
CACHED_CIPHERS_MAX: Final = 64
"""Each Raft log segment file is encrypted with its own derived key, and at most this many of the AES ciphers are
cached. The limit is above the number of segments that readers use at one time.
"""

ENCODING_OVERHEAD_BYTES_MAX: Final = 36
"""The maximum number of bytes by which a Raft log entry grows on disk when it is compressed or encrypted: the original
length, the CRC32, and AES-GCM's nonce and tag.
"""

_LENGTH_STRUCT = struct.Struct("<I")
_CRC_STRUCT = struct.Struct("<I")
LENGTH_PREFIX_BYTES: Final = _LENGTH_STRUCT.size
_AES_GCM_TAG_BYTES = 16
_AEAD_ASSOCIATED_DATA_STRUCT = struct.Struct("<BBIQQ")
_KEY_DERIVATION_INFO = b"kingbus log at rest"

BytesLike = bytes | bytearray | memoryview

_UNENCRYPTED_KEY_ID: Final = bytes(8)
_SUMMARY_KEY_DERIVATION_SALT: Final = b"notes"
"""The HKDF salt for the key that encrypts the summaries of Raft log entries stored in RocksDB. Log segment files use
their random ids as salt, so the summaries get a key of their own.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEncryptionKey:
    """The key that encrypts the Raft log on disk. It is derived from the cluster's shared secret, which `key_id`
    identifies.
    """

    key_id: str
    key: bytes = field(repr=False)

    @classmethod
    def of(cls, secret: ClusterKeyring) -> Self:
        """Derive the key that encrypts the Raft log on disk from the cluster's shared secret.

        Every node derives the same key from the same secret, and the secret cannot be computed from the key.
        """
        return cls(key_id=secret.key_id, key=_derive_key(secret.key, b""))


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEncodingSettings:
    """Says whether new Raft log entries are compressed and encrypted on disk; by default they are neither.

    `level` is the zstd level, or 0 for no compression. Entries are encrypted if `key` is set.
    """

    level: int = 0
    key: LogEncryptionKey | None = None

    @property
    def compresses_or_encrypts(self) -> bool:
        """Whether new Raft log entries are compressed or encrypted before they are written to disk."""
        return bool(self.level) or self.key is not None

    @property
    def key_id(self) -> str:
        """The id of the key that encrypts new Raft log entries, or "" if encryption is off."""
        return self.key.key_id if self.key is not None else ""


PLAIN_LOG_ENCODING: Final = LogEncodingSettings()
"""The default storage settings, with which Raft log entries are written to disk neither compressed nor encrypted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEncodingStatus:
    """The Raft log's compression and encryption settings, with statistics since the process started.

    `data_bytes` is the size of the written entries before compression and encryption, `stored_bytes` their size
    afterwards, and `seconds` the CPU time spent; all three are 0 if both features are off. `transformed_segments`
    counts the segment files that may contain compressed or encrypted entries, and `sealed_segments` the files that may
    contain encrypted entries.
    """

    level: int
    key_id: str
    data_bytes: int = 0
    stored_bytes: int = 0
    seconds: float = 0.0
    segments: int = 0
    transformed_segments: int = 0
    sealed_segments: int = 0


class LogEncryptionKeyring:
    """Holds the keys that encrypt the Raft log on disk, by key id, and caches the AES cipher derived for each segment
    file. This class is thread-safe.
    """

    def __init__(self, keys: Iterable[LogEncryptionKey] = ()) -> None:
        self._keys = {key.key_id: key for key in keys}
        self._lock = Lock()
        self._ciphers: OrderedDict[tuple[str, bytes], AESGCM] = OrderedDict()

    def __iter__(self) -> Iterator[LogEncryptionKey]:
        return iter(self._keys.values())

    def __contains__(self, key_id: object) -> bool:
        return key_id in self._keys

    def select_keys(self, key_ids: Iterable[str]) -> LogEncryptionKeyring:
        """Return a keyring with only the keys in `key_ids`, skipping unknown ids."""
        return LogEncryptionKeyring(self._keys[key_id] for key_id in set(key_ids) if key_id in self._keys)

    def require_key(self, key_id: str, what: object) -> None:
        """Raise MissingEncryptionKeyError if the key `key_id` is unknown. `what` names the encrypted file or data."""
        if key_id in self._keys:
            return
        held = ", ".join(sorted(self._keys)) or "none"
        raise MissingEncryptionKeyError(
            f"{what} is sealed with cluster key {key_id} and cannot be decrypted; this node's keys are: {held}"
        )

    def get_segment_cipher(self, key_id: str, segment_id: bytes) -> AESGCM:
        """Return the AES-GCM cipher for the Raft log segment file `segment_id`, whose key is derived from the key
        `key_id`. Raises KeyError if that key is unknown.
        """
        name = (key_id, segment_id)
        with self._lock:
            cipher = self._ciphers.get(name)
            if cipher is not None:
                self._ciphers.move_to_end(name)
                return cipher
        cipher = AESGCM(_derive_key(self._keys[key_id].key, segment_id))
        with self._lock:
            self._ciphers[name] = cipher
            if len(self._ciphers) > CACHED_CIPHERS_MAX:
                self._ciphers.popitem(last=False)
        return cipher


def _derive_key(key: bytes, salt: bytes) -> bytes:
    return HKDF(algorithm=SHA256(), length=CLUSTER_KEY_BYTES, salt=salt, info=_KEY_DERIVATION_INFO).derive(key)


def _build_aead_associated_data(flags: int, length: int, *, index: int, term: int, entry_type: int) -> bytes:
    return _AEAD_ASSOCIATED_DATA_STRUCT.pack(flags, entry_type, length, index, term)


@dataclass(frozen=True, slots=True)
class CompressedEntryData:
    """A Raft log entry's data after compression and before encryption. `EntryEncoder.finish` then encrypts the data if
    `flags` asks for that.

    `length` and `crc` describe the original data. `body` is the original data or its zstd frame.
    """

    flags: int
    length: int
    crc: int
    body: BytesLike

    @property
    def size(self) -> int:
        """The number of bytes that this Raft log entry's data will take on disk, including the length, the checksum and
        any encryption overhead.
        """
        size = LENGTH_PREFIX_BYTES + _CRC_STRUCT.size + len(self.body)
        return size + NONCE_BYTES + _AES_GCM_TAG_BYTES if self.flags & RECORD_FLAG_ENCRYPTED else size


class EntryEncoder:
    """Compresses and encrypts Raft log entries before they are written to disk. Only one thread may use an encoder at a
    time.

    Call `pack` to compress, and then `finish` to encrypt. The steps are separate because the compressed size decides
    which segment file takes the entry, and each file has its own key. `random` returns the given number of
    unpredictable bytes.
    """

    def __init__(
        self, at_rest: LogEncodingSettings, keys: LogEncryptionKeyring, random: Callable[[int], bytes]
    ) -> None:
        self._level = at_rest.level
        self._key_id = at_rest.key_id
        self._keys = keys
        self._random = random
        self.data_bytes = 0
        self.stored_bytes = 0
        self.seconds = 0.0

    def pack(self, data: BytesLike, checksum: int | None) -> CompressedEntryData | None:
        """Compress a Raft log entry's data if that saves enough space, and set the flags that say whether the entry is
        stored compressed or encrypted.

        Returns None if the data is to be stored unchanged. `checksum` is the data's CRC32, if known.
        """
        began = time.thread_time()
        length = len(data)
        body, flags = data, 0
        if self._level and length >= COMPRESSED_ENTRY_BYTES_MIN:
            frame = zstd.compress_to_zstd_frame(data, self._level)
            if len(frame) <= length - length // COMPRESSION_SAVING_DIVISOR:
                body, flags = frame, RECORD_FLAG_COMPRESSED
        if self._key_id:
            flags |= RECORD_FLAG_ENCRYPTED
        self.data_bytes += length
        packed = None
        if flags:
            packed = CompressedEntryData(flags, length, crc32(data) if checksum is None else checksum, body)
        self.stored_bytes += packed.size if packed is not None else length
        self.seconds += time.thread_time() - began
        return packed

    def finish(
        self, packed: CompressedEntryData, segment_id: bytes, *, index: int, term: int, entry_type: int
    ) -> tuple[bytes, int]:
        """Build the bytes that are stored on disk for a Raft log entry that `pack` has prepared, encrypting them if
        encryption is on. Returns the bytes and their CRC32.
        """
        began = time.thread_time()
        flags, length = packed.flags, packed.length
        head = _LENGTH_STRUCT.pack(length)
        rest = b"".join((_CRC_STRUCT.pack(packed.crc), packed.body))
        if flags & RECORD_FLAG_ENCRYPTED:
            nonce = self._random(NONCE_BYTES)
            bound = _build_aead_associated_data(flags, length, index=index, term=term, entry_type=entry_type)
            rest = self._keys.get_segment_cipher(self._key_id, segment_id).encrypt(nonce, rest, bound)
            head += nonce
        stored = head + rest
        checksum = crc32(stored)
        self.seconds += time.thread_time() - began
        return stored, checksum


def read_original_length(stored: BytesLike) -> int:
    """Return the size that a Raft log entry's data had before compression and encryption, which is stored at the start
    of the encoded data. Raises ValueError if `stored` is too short to contain the size.
    """
    if len(stored) < LENGTH_PREFIX_BYTES:
        raise ValueError("the stored entry is too short to contain its length field")
    return int(_LENGTH_STRUCT.unpack_from(stored)[0])


def decode_record_body(
    stored: BytesLike, flags: int, cipher: AESGCM | None, *, index: int, term: int, entry_type: int
) -> tuple[bytes, int]:
    """Decrypt, decompress and verify a Raft log entry as stored on disk, and return the entry's original data and its
    CRC32.

    `cipher` is the segment file's cipher, which is required if `flags` has RECORD_FLAG_ENCRYPTED. Raises ValueError if
    the stored bytes are damaged.
    """
    length = read_original_length(stored)
    if flags & ~SUPPORTED_ENCODING_FLAGS_MASK:
        raise ValueError(
            f"the entry's compression or encryption flags ({flags:#x}) are unknown to this kingbus version"
        )
    rest = memoryview(stored)[LENGTH_PREFIX_BYTES:]
    if flags & RECORD_FLAG_ENCRYPTED:
        assert cipher is not None, "sealed"
        bound = _build_aead_associated_data(flags, length, index=index, term=term, entry_type=entry_type)
        try:
            rest = memoryview(cipher.decrypt(rest[:NONCE_BYTES], rest[NONCE_BYTES:], bound))
        except InvalidTag, ValueError:
            raise ValueError("the encrypted entry was modified or moved, so it cannot be decrypted") from None
    if len(rest) < _CRC_STRUCT.size:
        raise ValueError("the stored entry is too short to contain its checksum")
    crc, body = int(_CRC_STRUCT.unpack_from(rest)[0]), rest[_CRC_STRUCT.size :]
    data = decompress_zstd_frame(body, length) if flags & RECORD_FLAG_COMPRESSED else bytes(body)
    if len(data) != length or crc32(data) != crc:
        raise ValueError("the entry's length or checksum is wrong after decryption and decompression")
    return data, crc


def decompress_zstd_frame(frame: memoryview, length: int) -> bytes:
    """Decompress a zstd frame that must contain exactly `length` bytes, or raise ValueError.

    The frame's declared size is checked first, so that a damaged frame cannot cause a huge allocation.
    """
    try:
        if zstandard.frame_content_size(frame) != length:
            raise ValueError("the zstd-compressed data declares another length than recorded for it in the Raft log")
        return zstd.decompress(frame)
    except zstandard.ZstdError as error:
        raise ValueError(f"the zstd-compressed data in the Raft log cannot be decompressed: {error}") from None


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
