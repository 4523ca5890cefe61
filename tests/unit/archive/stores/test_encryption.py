"""An encrypted store returns what was written or an error, and never writes clear text."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from pydantic import ValidationError

from kingbus.archive.commands.encryption import count_objects_per_encryption_key
from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.file_upload import PART_BYTES
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.archive.stores.encrypting_store import (
    ENCRYPTED_BLOCK_BYTES,
    ENCRYPTION_HEADER_BYTES,
    PLAINTEXT_BLOCK_BYTES,
    EncryptingStore,
)
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.config import ArchiveSection

OLD, NEW = ClusterKeyring.from_key_bytes(b"o" * 32), ClusterKeyring.from_key_bytes(b"n" * 32)
NAME = "files/binlog.000001"
CONTENT = random.Random(1).randbytes(3 * PLAINTEXT_BLOCK_BYTES)
SECOND, THIRD, LAST = (ENCRYPTION_HEADER_BYTES + number * ENCRYPTED_BLOCK_BYTES for number in (1, 2, 3))


def opened(place: Path, keys: ClusterKeyring | None = OLD, **options: bool) -> EncryptingStore:
    return EncryptingStore(DirectoryStore(place, owner="n1"), keys, origin="the file", **options)


@pytest.mark.parametrize("keys", [OLD, None])
@pytest.mark.parametrize(
    "size", [0, 1, PLAINTEXT_BLOCK_BYTES - 1, PLAINTEXT_BLOCK_BYTES, 2 * PLAINTEXT_BLOCK_BYTES + 1]
)
def test_every_byte_range_of_an_encrypted_object_can_be_read(
    tmp_path: Path, size: int, keys: ClusterKeyring | None
) -> None:
    opened(tmp_path, keys).put(NAME, content := CONTENT[:size])
    store = opened(tmp_path)
    assert store.size(NAME) == size
    edges = (
        1,
        40,
        PLAINTEXT_BLOCK_BYTES - 1,
        PLAINTEXT_BLOCK_BYTES,
        PLAINTEXT_BLOCK_BYTES + 1,
        size,
        9 * PLAINTEXT_BLOCK_BYTES,
    )
    for start in (0, *edges):
        for count in edges:
            assert store.get(NAME, start, count) == content[start : start + count]


def test_encrypted_object_format_matches_the_documentation(tmp_path: Path) -> None:
    opened(tmp_path).put(NAME, CONTENT[:70_000])
    stored = (tmp_path / NAME).read_bytes()
    assert stored[:16].hex() == "894b42415243310a" + OLD.key_id
    key = HKDF(SHA256(), 64, None, b"kingbus archive blocks " + stored[:36]).derive(OLD.key)
    last = AESSIV(key).decrypt(stored[36 + 65553 :], [NAME.encode(), (1).to_bytes(8)])
    assert last == b"\1" + CONTENT[65536:70_000]


def test_modified_ciphertext_is_reported_as_corruption_and_not_as_a_wrong_key(tmp_path: Path) -> None:
    (store := opened(tmp_path)).put(NAME, b"rows")
    stored = (tmp_path / NAME).read_bytes()
    for at, byte in enumerate(stored):
        (tmp_path / NAME).write_bytes(stored[:at] + bytes([byte ^ 1]) + stored[at + 1 :])
        with pytest.raises(DamagedObjectError, match=NAME):
            store.get(NAME, 0, 4)


@pytest.mark.parametrize(
    "change",
    [
        lambda own, _: own[:LAST],
        lambda own, _: own[:SECOND],
        lambda own, _: own[:20],
        lambda own, _: own + b"\0",
        lambda own, _: own[:SECOND] + own[THIRD:LAST] + own[SECOND:THIRD] + own[LAST:],
        lambda own, other: own[:THIRD] + other[THIRD:],
        lambda _, other: other,
    ],
)
def test_truncated_reordered_or_swapped_blocks_are_detected_as_damage(
    tmp_path: Path, change: Callable[[bytes, bytes], bytes]
) -> None:
    store, own, other = opened(tmp_path), tmp_path / NAME, tmp_path / "files/other"
    store.put(NAME, CONTENT)
    store.put("files/other", CONTENT)
    own.write_bytes(change(own.read_bytes(), other.read_bytes()))
    with pytest.raises(DamagedObjectError):
        store.get(NAME, 2 * PLAINTEXT_BLOCK_BYTES, PLAINTEXT_BLOCK_BYTES)


def test_interrupted_encrypted_upload_resumes_without_resending_parts(tmp_path: Path) -> None:
    assert opened(tmp_path).start_upload(NAME).put(bytes(PART_BYTES))
    upload = opened(tmp_path).start_upload(NAME)
    assert [upload.put(bytes(PART_BYTES)), upload.put(b"end")] == [False, True]
    upload.finish()
    assert opened(tmp_path).get(NAME, PART_BYTES - 1, 9) == b"\0end"


@pytest.mark.parametrize("keys", [NEW, None])
def test_an_encrypted_archive_cannot_be_read_or_written_without_its_key(
    tmp_path: Path, keys: ClusterKeyring | None
) -> None:
    opened(tmp_path).put("catalogue/0000000001-binlog.000001.json", b"{}")
    store, before = opened(tmp_path, keys), set(tmp_path.rglob("*"))
    calls: list[Callable[[], object]] = [store.require_needed_encryption_keys, ArchivedFileCatalogue(store).load]
    for call in (*calls, lambda: store.put(NAME, b"rows"), lambda: store.start_upload(NAME)):
        with pytest.raises(ArchiveEncryptionKeyError, match=f"is encrypted with key {OLD.key_id}, but"):
            call()
    assert set(tmp_path.rglob("*")) == before


def test_key_rotation_tracks_which_archive_keys_are_still_needed(tmp_path: Path) -> None:
    late, rotated = (opened(tmp_path, OLD.with_decrypt_only_key(NEW)), opened(tmp_path, NEW.with_decrypt_only_key(OLD)))
    late.put(NAME, b"old")
    unfinished = late.start_upload("files/unfinished")
    assert [each["state"] for each in count_objects_per_encryption_key(late)] == ["current", "not used yet"]
    rotated.put("files/second", b"new")
    late.put("files/third", b"new")
    assert [each["state"] for each in count_objects_per_encryption_key(rotated)] == ["current", "needed"]
    assert [each["state"] for each in count_objects_per_encryption_key(opened(tmp_path, NEW))] == ["current", "missing"]
    late.delete(NAME)
    with pytest.raises(ArchiveStorageError, match="key has changed"):
        unfinished.finish()
    assert [each["state"] for each in count_objects_per_encryption_key(rotated)] == ["current", "not needed"]


def test_removing_a_key_that_objects_still_need_is_an_error(tmp_path: Path) -> None:
    for number, keys in enumerate((None, OLD, NEW.with_decrypt_only_key(OLD))):
        opened(tmp_path, keys).put(f"catalogue/{number}", b"{}")
    with pytest.raises(ArchiveEncryptionKeyError, match=OLD.key_id):
        opened(tmp_path, NEW).require_needed_encryption_keys()
    (tmp_path / "catalogue/1").unlink()
    opened(tmp_path, NEW).require_needed_encryption_keys()


def test_plaintext_upload_cannot_finish_once_the_archive_is_encrypted(tmp_path: Path) -> None:
    (upload := opened(tmp_path, None).start_upload(NAME)).put(b"rows")
    opened(tmp_path).encryption_key_for_new_objects()
    with pytest.raises(ArchiveEncryptionKeyError):
        upload.finish()


def test_reading_a_plaintext_object_fails_when_plaintext_reads_are_disabled(tmp_path: Path) -> None:
    opened(tmp_path, None).put(NAME, b"rows")
    with pytest.raises(ArchiveEncryptionKeyError, match="is not encrypted"):
        opened(tmp_path, reads_clear=False).get(NAME, 0, 4)


def test_archive_encrypted_from_the_start_rejects_plaintext_objects(tmp_path: Path) -> None:
    (store := opened(tmp_path)).put(NAME, b"rows")
    store.require_needed_encryption_keys()
    (tmp_path / NAME).write_bytes(b"fake")
    with pytest.raises(ArchiveEncryptionKeyError, match="from its start"):
        opened(tmp_path).get(NAME, 0, 4)
    assert opened(tmp_path, reads_clear=True).get(NAME, 0, 4) == b"fake"
    (tmp_path / "keys/never-clear").unlink()
    with pytest.raises(ArchiveEncryptionKeyError, match="from its start"):
        store.get(NAME, 0, 4)


def test_objects_archived_before_encryption_was_enabled_stay_readable(tmp_path: Path) -> None:
    opened(tmp_path, None).put(NAME, b"rows")
    opened(tmp_path).put("files/second", b"more")
    assert opened(tmp_path).get(NAME, 0, 4) == b"rows"


def test_empty_encrypt_config_section_is_a_validation_error() -> None:
    with pytest.raises(ValidationError, match="key-file"):
        ArchiveSection.model_validate({"to": "/archive", "encrypt": None})
