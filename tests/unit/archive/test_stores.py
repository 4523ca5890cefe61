"""Both stores do what an archive needs of them: whole objects, never replaced, gone on with."""

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kingbus.archive.directory import DirectoryStore
from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.s3 import S3Store
from kingbus.archive.store import Store
from kingbus.security.secrets import Secret
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

PART = 8 << 20


def s3_store(server: S3Server, *, secret: str = SECRET_KEY, bucket: str = BUCKET) -> S3Store:
    return S3Store(
        bucket=bucket,
        prefix="cluster/one",
        endpoint=server.endpoint,
        region="us-east-1",
        access_key=Secret(ACCESS_KEY),
        secret_key=Secret(secret),
    )


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3-server")) as running:
        yield running


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.process)])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Store:
    if request.param == "directory":
        return DirectoryStore(tmp_path, owner="n1")
    running = request.getfixturevalue("server")
    assert isinstance(running, S3Server)
    made = s3_store(running)
    made._prefix = f"{tmp_path.name}/"
    return made


def test_small_objects_can_be_written_listed_and_read_by_range(store: Store) -> None:
    """What was put is there, in any part; what was not is not."""
    assert store.size("catalogue/1.json") is None
    assert store.names("catalogue/") == []
    store.put("catalogue/2.json", b"two")
    store.put("catalogue/1.json", b"first")
    assert store.size("catalogue/1.json") == 5
    assert store.get("catalogue/1.json", 1, 3) == b"irs"
    assert store.get("catalogue/1.json", 3, 100) == b"st"
    assert store.names("catalogue/") == ["catalogue/1.json", "catalogue/2.json"]
    with pytest.raises(ArchiveStorageError, match=r"catalogue/9\.json"):
        store.get("catalogue/9.json", 0, 10)


def test_store_delete_is_idempotent_and_removes_the_object_from_listings(store: Store) -> None:
    """Also one that is gone; names can be listed from one on, whether that exists or not."""
    for number in range(5):
        store.put(f"open/{number}", b"x")
    assert store.names("open/", after="open/2") == ["open/3", "open/4"]
    assert store.names("open/", after="open/2~") == ["open/3", "open/4"]
    store.delete("open/3")
    store.delete("open/3")
    assert store.size("open/3") is None
    assert store.names("open/", after="open/2") == ["open/4"]


def test_store_never_overwrites_an_existing_object(store: Store) -> None:
    """Neither a small one nor a large one."""
    store.put("files/one", b"first")
    with pytest.raises(ArchiveObjectConflictError, match="files/one"):
        store.put("files/one", b"second")
    upload = store.start_upload("files/one")
    upload.put(b"third")
    with pytest.raises(ArchiveObjectConflictError, match="files/one"):
        upload.finish()
    assert store.get("files/one", 0, 100) == b"first"


def test_multipart_upload_becomes_visible_atomically(store: Store) -> None:
    """Not before its end; its parts are in order."""
    parts = [b"a" * PART, b"b" * PART, b"the rest"]
    upload = store.start_upload("files/large")
    for part in parts:
        assert store.size("files/large") is None
        assert store.names("files/") == []
        assert upload.put(part)
    upload.finish()
    whole = b"".join(parts)
    assert store.size("files/large") == len(whole)
    assert store.get("files/large", PART - 2, 4) == b"aabb"
    assert store.get("files/large", len(whole) - 4, 10) == b"rest"


def test_interrupted_multipart_upload_is_resumed(store: Store) -> None:
    """Parts that are there are not sent again."""
    first = store.start_upload("files/large")
    assert first.put(b"a" * PART)
    assert first.put(b"b" * PART)
    second = store.start_upload("files/large")
    assert not second.put(b"a" * PART)
    assert not second.put(b"b" * PART)
    assert second.put(b"end")
    second.finish()
    assert store.get("files/large", PART - 1, PART + 5) == b"a" + b"b" * PART + b"end"
    assert store.names("files/") == ["files/large"]


def test_cleanup_removes_only_old_incomplete_uploads(store: Store) -> None:
    """If it is old enough; what is complete stays."""
    store.start_upload("files/large").put(b"a" * PART)
    store.put("files/one", b"one")
    assert store.abort_stale_uploads("files/", 60) == 0
    assert store.abort_stale_uploads("files/", -60) == 1
    assert store.abort_stale_uploads("files/", -60) == 0
    assert store.names("files/") == ["files/one"]


def test_resumed_upload_does_not_reuse_parts_with_different_content(store: Store) -> None:
    """What is right in the end is what came last, at the latest with the next try."""
    first = store.start_upload("files/large")
    first.put(b"a" * PART)
    first.put(b"b" * PART)
    parts = [b"a" * PART, b"c" * PART, b"end"]

    def send() -> None:
        second = store.start_upload("files/large")
        for part in parts:
            second.put(part)
        second.finish()

    refusal = ""
    try:
        send()
    except ArchiveStorageError as error:  # a store need not take a part twice
        refusal = str(error)
    if refusal:
        assert "begins again" in refusal
        send()
    assert store.get("files/large", 0, 3 * PART) == b"".join(parts)


def test_directory_store_does_not_create_a_missing_root_directory(tmp_path: Path) -> None:
    """It is a mount that is missing."""
    store = DirectoryStore(tmp_path / "archive", owner="n1")
    for call in (
        lambda: store.names("catalogue/"),
        lambda: store.put("files/one", b"x"),
        lambda: store.start_upload("files/one"),
    ):
        with pytest.raises(ArchiveStorageError, match="archive does not exist"):
            call()
    assert not (tmp_path / "archive").exists()


def test_directory_store_raises_store_error_after_its_volume_is_unmounted(tmp_path: Path) -> None:
    """Its mount point is there, and empty: neither is it taken for an archive without files."""
    store = DirectoryStore(tmp_path / "mounted", owner="n1")
    (tmp_path / "mounted").mkdir()
    store.put("catalogue/1.json", b"one")
    assert store.names("catalogue/") == ["catalogue/1.json"]
    (tmp_path / "mounted").rename(tmp_path / "away")
    (tmp_path / "mounted").mkdir()
    for call in (
        lambda: store.names("catalogue/"),
        lambda: store.size("catalogue/1.json"),
        lambda: store.put("files/2", b"two"),
    ):
        with pytest.raises(ArchiveStorageError, match="no longer there"):
            call()
    assert list((tmp_path / "mounted").iterdir()) == []
    (tmp_path / "mounted").rmdir()
    (tmp_path / "away").rename(tmp_path / "mounted")
    store.put("files/2", b"two")
    assert store.names("catalogue/") == ["catalogue/1.json"]


def test_directory_store_rewrites_an_upload_part_after_its_fsync_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It can be read, but may be in memory only; the parts before it were synced."""
    real, synced = os.fsync, []

    def failing(fd: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    def noting(fd: int) -> None:
        real(fd)
        synced.append(os.fstat(fd).st_size)

    store = DirectoryStore(tmp_path, owner="n1")
    store.start_upload("files/one").put(b"first")
    upload = store.start_upload("files/one")
    upload.put(b"first")
    monkeypatch.setattr(os, "fsync", failing)
    with pytest.raises(ArchiveStorageError, match="Input/output error"):
        upload.put(b"other")
    monkeypatch.setattr(os, "fsync", noting)
    upload = store.start_upload("files/one")
    assert not upload.put(b"first")
    assert synced == []
    assert not upload.put(b"other")
    assert synced == [10]


def test_concurrent_uploads_of_one_file_by_two_nodes_do_not_mix_their_data(tmp_path: Path) -> None:
    """A deposed leader may go on for a moment; who is first wins, and nothing is mixed."""
    one = DirectoryStore(tmp_path, owner="n1").start_upload("files/one")
    other = DirectoryStore(tmp_path, owner="n2").start_upload("files/one")
    one.put(b"same")
    other.put(b"same")
    one.finish()
    with pytest.raises(ArchiveObjectConflictError):
        other.finish()
    assert [path.name for path in (tmp_path / "files").iterdir()] == ["one"]


@pytest.mark.process
def test_wrong_store_credentials_are_reported_without_revealing_the_key(server: S3Server) -> None:
    """In the store's own words, with the object; and so is a bucket that is not there."""
    wrong = "wrong-secret-8kJ"
    with pytest.raises(ArchiveStorageError) as caught:
        s3_store(server, secret=wrong).put("files/one", b"x")
    assert "files/one" in str(caught.value)
    assert wrong not in caught.value.explain()
    with pytest.raises(ArchiveStorageError, match="nowhere"):
        s3_store(server, bucket="nowhere").names("catalogue/")


def test_an_unreachable_store_raises_an_error_naming_the_object(tmp_path: Path) -> None:
    """An error that names it, after a few seconds at most."""
    gone = S3Server(tmp_path)
    with pytest.raises(ArchiveStorageError, match=r"s3://binlogs/cluster/one/files/one"):
        s3_store(gone).size("files/one")
