"""Every store does what an archive needs of it: whole objects, never replaced, gone on with."""

import errno
import os
import re
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.store import Store
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.archive.stores.s3 import S3Store
from kingbus.base.security.secrets import Secret
from tests.support import emulators
from tests.support.proxy import Proxy
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

PART = 8 << 20
SERVED = [pytest.param(name, marks=pytest.mark.process) for name in ("s3", *emulators.BY_NAME)]
PAGE = 1000
"""How many objects a page of a listing has, at most."""
NEXT_PAGE = re.compile(rb'<NextContinuationToken>[^<]|<NextMarker>[^<]|"nextPageToken": ?"[^"]')


def s3_store(
    server: S3Server, *, secret: str = SECRET_KEY, bucket: str = BUCKET, prefix: str = "cluster/one", endpoint: str = ""
) -> S3Store:
    return S3Store(
        bucket=bucket,
        prefix=prefix,
        endpoint=endpoint or server.endpoint,
        region="us-east-1",
        access_key=Secret(ACCESS_KEY),
        secret_key=Secret(secret),
    )


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3-server")) as running:
        yield running


@dataclass(frozen=True, slots=True)
class Served:
    """A server behind a proxy, and how to open a new store at a prefix in it."""

    name: str
    link: Proxy
    open_store: Callable[[str], Store]


def serve_s3(directory: Path, link: Proxy, stack: ExitStack) -> Callable[[str], Store]:
    running = stack.enter_context(S3Server(directory))
    link.aim("127.0.0.1", urlsplit(running.endpoint).port)
    return lambda prefix: s3_store(running, prefix=prefix, endpoint=f"http://{link.host}:{link.port}")


@pytest.fixture(scope="module", params=["directory", *SERVED])
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served | None]:
    if request.param == "directory":
        yield None
        return
    directory = tmp_path_factory.mktemp(request.param)
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        link = stack.enter_context(Proxy("127.0.0.1", 0))
        if request.param == "s3":
            yield Served("s3", link, serve_s3(directory, link, stack))
            return
        emulator = stack.enter_context(emulators.BY_NAME[request.param](directory, link))
        for name, value in emulator.environment.items():
            patch.setenv(name, value)
        yield Served(request.param, link, emulator.open_store)


@pytest.fixture
def store_of(served: Served | None, tmp_path: Path) -> Callable[[str], Store]:
    """Opens the test's archive as a node of that name does when it starts."""
    if served is None:
        return lambda node: DirectoryStore(tmp_path, owner=node)
    prefix = uuid.uuid4().hex
    return lambda _node: served.open_store(prefix)


@pytest.fixture
def store(store_of: Callable[[str], Store]) -> Store:
    return store_of("n1")


def upload_whole(store: Store, key: str, parts: list[bytes]) -> None:
    upload = store.start_upload(key)
    for part in parts:
        upload.put(part)
    upload.finish()


def upload_with_retry(store: Store, key: str, parts: list[bytes]) -> None:
    """A store may refuse to go on with other data than it has, but then the next try works."""
    try:
        upload_whole(store, key, parts)
    except ArchiveStorageError:
        upload_whole(store, key, parts)


def has_exactly(store: Store, key: str, parts: list[bytes]) -> bool:
    """A function, so that pytest does not compare megabytes to explain a failure."""
    whole = b"".join(parts)
    return store.get(key, 0, len(whole) + 1) == whole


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


def test_interrupted_multipart_upload_is_resumed(store: Store, served: Served | None) -> None:
    """Parts that are there are not sent again, except to Google's store, where an abandoned upload cannot be found."""
    sends_again = served is not None and served.name == "gcs"
    first = store.start_upload("files/large")
    assert first.put(b"a" * PART)
    assert first.put(b"b" * PART)
    second = store.start_upload("files/large")
    assert second.put(b"a" * PART) is sends_again
    assert second.put(b"b" * PART) is sends_again
    assert second.put(b"end")
    second.finish()
    assert store.get("files/large", PART - 1, PART + 5) == b"a" + b"b" * PART + b"end"
    assert store.names("files/") == ["files/large"]


def test_cleanup_removes_only_old_incomplete_uploads(store: Store, served: Served | None) -> None:
    """If it is old enough; what is complete stays. Azure and Google drop such uploads by themselves."""
    removable = 0 if served is not None and served.name in emulators.BY_NAME else 1
    store.start_upload("files/large").put(b"a" * PART)
    store.put("files/one", b"one")
    assert store.abort_stale_uploads("files/", 60) == 0
    assert store.abort_stale_uploads("files/", -60) == removable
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


def test_ranges_of_a_large_object_are_exact_also_at_its_end(store: Store) -> None:
    """Within a part, across parts, up to the end, and beyond it."""
    whole = os.urandom(PART + 1000)
    upload_whole(store, "files/large", [whole[:PART], whole[PART:]])
    end = len(whole)
    for start, size in (
        (0, 1),
        (7, 300),
        (PART - 1, 2),
        (PART, 1000),
        (end - 1, 1),
        (end - 1, 9),
        (end, 9),
        (end + 5, 9),
    ):
        assert store.get("files/large", start, size) == whole[start : start + size], (start, size)
    assert has_exactly(store, "files/large", [whole])


def test_second_writer_of_a_small_object_gets_a_conflict(store_of: Callable[[str], Store]) -> None:
    """Although it saw that the key was free, and also with the same data."""
    one, other = store_of("n1"), store_of("n2")
    assert other.size("catalogue/1.json") is None
    one.put("catalogue/1.json", b"first")
    for data in (b"second", b"first"):
        with pytest.raises(ArchiveObjectConflictError, match=r"catalogue/1\.json"):
            other.put("catalogue/1.json", data)
    assert other.get("catalogue/1.json", 0, 100) == b"first"


@pytest.mark.parametrize("finishers", [("n1", "n2"), ("n2", "n1")], ids="-".join)
def test_interleaved_uploads_of_different_data_to_one_key_never_mix(
    store_of: Callable[[str], Store], finishers: tuple[str, str]
) -> None:
    """A deposed leader may go on for a moment. Either writer may fail, but only one may succeed."""
    data = {"n1": [b"a" * PART, b"b" * PART, b"one"], "n2": [b"c" * PART, b"d" * PART, b"two"]}
    stores = {node: store_of(node) for node in data}
    uploads = {}
    for number in range(3):
        for node, parts in data.items():
            if not number:
                uploads[node] = stores[node].start_upload("files/large")
            try:
                if node in uploads:
                    uploads[node].put(parts[number])
            except ArchiveStorageError:
                del uploads[node]
    winners = []
    for node in filter(uploads.__contains__, finishers):
        with suppress(ArchiveStorageError, ArchiveObjectConflictError):
            uploads[node].finish()
            winners.append(node)
    if not winners:
        assert stores["n1"].size("files/large") is None
        winners.append(finishers[0])
        upload_with_retry(stores[winners[0]], "files/large", data[winners[0]])
    (winner,) = winners
    (loser,) = data.keys() - winners
    with pytest.raises(ArchiveObjectConflictError, match="files/large"):
        upload_with_retry(stores[loser], "files/large", data[loser])
    assert has_exactly(stores[loser], "files/large", data[winner])


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["restarted", "next-leader"])
def test_upload_of_a_killed_node_is_invisible_and_leaves_nothing_in_the_next_one(
    store_of: Callable[[str], Store], node: str
) -> None:
    """The next upload has other data, as under encryption, and fewer parts."""
    killed = store_of("n1").start_upload("files/large")
    for letter in (b"a", b"b", b"c"):
        killed.put(letter * PART)
    store = store_of(node)
    assert store.size("files/large") is None
    assert store.names("files/") == []
    parts = [b"a" * PART, b"end"]
    upload_with_retry(store, "files/large", parts)
    assert has_exactly(store, "files/large", parts)
    assert store.names("files/") == ["files/large"]


def test_listing_of_several_pages_has_every_key_once_and_in_order(store: Store, served: Served | None) -> None:
    """Also from a key on, and without the neighbours of the prefix. A directory has no pages, so it gets few keys."""
    keys = [f"open/{number:04}" for number in range(PAGE + 10 if served else 10)]
    with ThreadPoolExecutor(8) as pool:
        # rclone goes on from a key in the order of writing, so the keys that listings start from keep their places.
        for group in (["files/one", "opened/one", *keys[:2]], keys[2:3], keys[3:-2], keys[-2:-1], keys[-1:]):
            list(pool.map(lambda key: store.put(key, b"x"), group))
    for first, after in ((0, ""), (3, keys[2])):
        replies = bytearray()
        if served:
            served.link.capture = replies
        assert store.names("open/", after) == keys[first:]
        if served:
            served.link.capture = None
            assert NEXT_PAGE.search(replies), "the server sent a single page"
    assert store.names("open/", keys[-2]) == keys[-1:]
    assert store.names("open/", keys[-1]) == []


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
        with pytest.raises(ArchiveStorageError, match="is empty, although the archive has been written"):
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
