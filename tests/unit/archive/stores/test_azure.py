"""What is particular to the Azure store, against Azurite."""

import gc
import os
import tracemalloc
from base64 import b64encode
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pytest
from azure.storage.blob import ContainerClient, generate_container_sas

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.stores.azure import AzureStore
from tests.support.emulators import ACCOUNT, ACCOUNT_KEY, BUCKET, Emulator, azurite

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def emulator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Emulator]:
    with azurite(tmp_path_factory.mktemp("azurite")) as running:
        yield running


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in [each for each in os.environ if each.startswith("AZURE_")]:
        monkeypatch.delenv(name)
    (tmp_path / "login").write_text(ACCOUNT_KEY)
    return tmp_path / "login"


@pytest.fixture
def prefix() -> str:
    return uuid4().hex


@pytest.fixture
def store(emulator: Emulator, file: Path, prefix: str) -> AzureStore:
    return AzureStore(bucket=BUCKET, prefix=prefix, endpoint=emulator.endpoint, credentials_file=file)


@pytest.fixture
def container(emulator: Emulator) -> Iterator[ContainerClient]:
    login = emulator.environment["AZURE_STORAGE_CONNECTION_STRING"]
    with ContainerClient.from_connection_string(login, BUCKET) as client:
        yield client


def sas(permission: str, hours: int = 1) -> str:
    expiry = datetime.now(UTC) + timedelta(hours=hours)
    return generate_container_sas(ACCOUNT, BUCKET, ACCOUNT_KEY, permission=permission, expiry=expiry)


def test_the_blocks_of_two_writers_never_mix(store: AzureStore) -> None:
    old, new = store.start_upload("file"), store.start_upload("file")
    for number in b"12":
        old.put(b"old%c" % number)
        new.put(b"new%c" % number)
    old.finish()
    with pytest.raises(ArchiveObjectConflictError):
        new.finish()
    assert store.get("file", 0, 100) == b"old1old2"


def test_a_resumed_upload_sends_only_missing_and_changed_blocks(store: AzureStore) -> None:
    first = store.start_upload("file")
    assert [first.put(part) for part in (b"aa", b"aa", b"bb")] == [True, True, True]
    assert (store.size("file"), store.names("")) == (None, [])
    second = store.start_upload("file")
    assert [second.put(part) for part in (b"aa", b"XX", b"bb", b"c")] == [False, True, False, True]
    second.finish()
    assert store.get("file", 0, 100) == b"aaXXbbc"


def test_a_foreign_blob_with_other_block_ids_is_a_conflict_at_the_end(
    store: AzureStore, container: ContainerClient, prefix: str
) -> None:
    blob = container.get_blob_client(f"{prefix}/file")
    blob.upload_blob(b"theirs")
    blob.stage_block("1", b"more")
    upload = store.start_upload("file")
    upload.put(b"ours")
    with pytest.raises(ArchiveObjectConflictError):
        upload.finish()
    assert store.get("file", 0, 100) == b"theirs"


def test_ranges_end_with_the_blob(store: AzureStore) -> None:
    store.put("three", b"abc")
    store.put("empty", b"")
    assert [store.get("three", start, 2) for start in range(5)] == [b"ab", b"bc", b"c", b"", b""]
    assert (store.get("three", 1, 0), store.get("empty", 0, 9), store.size("empty")) == (b"", b"", 0)
    with pytest.raises(ArchiveStorageError, match="the blob does not exist"):
        store.get("missing", 0, 1)


def test_a_missing_container_is_not_a_missing_blob(emulator: Emulator, file: Path) -> None:
    store = AzureStore(bucket="missing", prefix="", endpoint=emulator.endpoint, credentials_file=file)
    for call in (store.size, store.names, store.delete, store.start_upload):
        with pytest.raises(ArchiveStorageError, match="the container does not exist"):
            call("key")


def test_a_blob_is_deleted_with_its_snapshots(store: AzureStore, container: ContainerClient, prefix: str) -> None:
    store.put("key", b"1")
    container.get_blob_client(f"{prefix}/key").create_snapshot()
    assert store.names("") == ["key"]
    store.delete("key")
    store.delete("key")
    assert store.size("key") is None


def test_a_blob_in_the_archive_tier_is_named(store: AzureStore, container: ContainerClient, prefix: str) -> None:
    store.put("key", b"1")
    container.get_blob_client(f"{prefix}/key").set_standard_blob_tier("Archive")
    with pytest.raises(ArchiveStorageError, match=r"archive tier.*BlobArchived"):
        store.get("key", 0, 1)
    with pytest.raises(ArchiveObjectConflictError):
        store.put("key", b"2")
    assert store.size("key") == 1


def test_a_renewed_file_is_used_and_an_unusable_one_is_not(store: AzureStore, file: Path) -> None:
    file.write_text(sas("rwdl", hours=-1))
    with pytest.raises(ArchiveStorageError, match="the SAS expired at"):
        store.size("key")
    file.write_text(sas("rl"))
    with pytest.raises(ArchiveStorageError, match="the SAS does not permit this"):
        store.put("key", b"1")
    file.write_text(sas("rwdl"))
    upload = store.start_upload("key")
    upload.put(b"1")
    file.write_text(ACCOUNT_KEY[:20])
    upload.finish()
    file.unlink()
    assert (store.names(""), store.get("key", 0, 1)) == (["key"], b"1")
    store.delete("key")
    file.write_text(b64encode(b"w" * 64).decode())
    with pytest.raises(ArchiveStorageError, match="403"):
        store.names("")


def test_a_renewed_file_cannot_move_the_archive(emulator: Emulator, file: Path, prefix: str) -> None:
    login = emulator.environment["AZURE_STORAGE_CONNECTION_STRING"]
    file.write_text(login)
    store = AzureStore(bucket=BUCKET, prefix=prefix, endpoint="", credentials_file=file)
    store.put("key", b"1")
    file.write_text(login[:-2])
    assert store.size("key") == 1


def test_memory_stays_at_a_few_parts_without_the_garbage_collector(store: AzureStore) -> None:
    size, count = 4 << 20, 10
    upload = store.start_upload("file")
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(count):
            upload.put(bytes(size))
        upload.finish()
        assert tracemalloc.get_traced_memory()[1] < 3 * size
        for number in range(count):
            store.put(f"piece-{number}", bytes(size))
        assert tracemalloc.get_traced_memory()[1] < 4 * size
        for number in range(count - 1):
            assert store.get("file", number * size, size + 1) == bytes(size + 1)
        # Check what stays. The peak of a download includes a list that the SDK reserves but never fills.
        assert tracemalloc.get_traced_memory()[0] < size
    finally:
        tracemalloc.stop()
        gc.enable()
