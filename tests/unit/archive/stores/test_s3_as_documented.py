"""What Amazon's store does and others do not, before a real server: nothing of it is an error."""

from collections.abc import Iterator

import pytest

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.stores import s3
from kingbus.archive.stores.s3 import S3Store
from kingbus.base.security.secrets import Secret
from tests.support.s3_proxy import CONFLICT, DENIED, Asked, Refusal, S3Proxy
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

PART = 5 << 20

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3-server")) as running:
        yield running


@pytest.fixture
def proxy(server: S3Server) -> Iterator[S3Proxy]:
    with S3Proxy(server) as running:
        yield running


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> str:
    return str(request.node.name).replace("[", "-").replace("]", "")


def store_at(proxy: S3Proxy, prefix: str) -> S3Store:
    return S3Store(
        bucket=BUCKET,
        prefix=prefix,
        endpoint=proxy.endpoint,
        region="us-east-1",
        access_key=Secret(ACCESS_KEY),
        secret_key=Secret(SECRET_KEY),
    )


def send(store: S3Store, key: str, *parts: bytes) -> list[bool]:
    """Upload an object; which of its parts were sent."""
    upload = store.start_upload(key)
    sent = [upload.put(part) for part in parts]
    upload.finish()
    return sent


def completes(asked: Asked) -> bool:
    return asked.method == "POST" and "uploadId" in asked.query


def test_uploads_work_in_a_bucket_with_object_lock(proxy: S3Proxy, prefix: str) -> None:
    """It refuses objects and parts without a checksum."""
    proxy.object_lock = True
    store = store_at(proxy, prefix)
    store.put("catalogue/1.json", b"one")
    assert send(store, "files/large", b"a" * PART, b"end") == [True, True]
    assert store.get("files/large", PART - 1, 10) == b"aend"


def test_uploads_resume_when_etags_are_not_checksums(proxy: S3Proxy, prefix: str) -> None:
    """With SSE-KMS: the same process knows what it sent; another one sends it again, and a store that does not take a
    part twice makes it begin again.
    """
    proxy.kms = True
    store = store_at(proxy, prefix)
    store.start_upload("files/large").put(b"a" * PART)
    assert send(store, "files/large", b"a" * PART, b"end") == [False, True]
    assert store.get("files/large", PART - 1, 10) == b"aend"

    store.start_upload("files/other").put(b"a" * PART)
    later = store_at(proxy, prefix)
    assert send(later, "files/other", b"a" * PART, b"end") == [True, True]
    assert later.get("files/other", PART - 1, 10) == b"aend"


def test_uploads_work_without_permission_to_list_multipart_uploads(
    proxy: S3Proxy, prefix: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """It is told once. The process that was interrupted goes on all the same."""
    proxy.refusals.append(lambda asked: DENIED if "uploads" in asked.query and asked.method == "GET" else None)
    store = store_at(proxy, prefix)
    store.start_upload("files/large").put(b"a" * PART)
    assert send(store, "files/large", b"a" * PART, b"end") == [False, True]
    assert send(store, "files/other", b"b") == [True]
    assert store.abort_stale_uploads("files/", 0) == 0


def test_s3_403_on_head_falls_back_to_listing_to_detect_a_missing_object(proxy: S3Proxy, prefix: str) -> None:
    """Without s3:ListBucket for it a missing object is forbidden; the list tells them apart."""
    proxy.refusals.append(lambda asked: DENIED if asked.method == "HEAD" else None)
    store = store_at(proxy, prefix)
    assert store.size("files/one") is None
    store.put("files/one", b"one")
    with pytest.raises(ArchiveStorageError, match="403"):
        store.size("files/one")


def test_interrupted_s3_download_is_resumed(proxy: S3Proxy, prefix: str) -> None:
    """From where it ended, a few times; then it is an error of the store."""
    content = bytes(range(256)) * 1000
    store = store_at(proxy, prefix)
    store.put("files/one", content)
    proxy.cuts += [1000, 50_000]
    assert store.get("files/one", 10, 200_000) == content[10:200_010]
    asked = [each.headers["range"] for each in proxy.asked if "range" in each.headers]
    assert asked == ["bytes=10-200009", "bytes=1010-200009", "bytes=51010-200009"]
    proxy.cuts += [0] * s3.READ_ATTEMPTS_MAX
    with pytest.raises(ArchiveStorageError, match="files/one"):
        store.get("files/one", 0, 100)
    assert store.get("files/one", 0, 100) == content[:100]


def test_stalled_s3_download_is_resumed(proxy: S3Proxy, prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The connection stays open, and nothing more comes."""
    monkeypatch.setattr(s3, "READ_SECONDS_MAX", 0.2)
    store = store_at(proxy, prefix)
    store.put("files/one", b"0123456789")
    proxy.stall_seconds = 1.0
    proxy.cuts.append(4)
    assert store.get("files/one", 0, 10) == b"0123456789"


def test_a_409_response_restarts_the_upload(proxy: S3Proxy, prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """409 is no statement about the object: a small one is sent again, a large one begins again."""
    monkeypatch.setattr(s3, "PUT_PAUSE_SECONDS", 0)
    store = store_at(proxy, prefix)
    proxy.refuse_once(CONFLICT, lambda asked: asked.method == "PUT")
    store.put("catalogue/1.json", b"one")
    assert store.get("catalogue/1.json", 0, 10) == b"one"

    proxy.refuse_once(CONFLICT, completes)
    with pytest.raises(ArchiveStorageError, match="restarting the upload") as caught:
        send(store, "files/large", b"a" * PART, b"end")
    assert not isinstance(caught.value, ArchiveObjectConflictError)
    assert send(store, "files/large", b"a" * PART, b"end") == [True, True]


def test_a_412_response_is_a_conflict_and_aborts_the_upload(proxy: S3Proxy, prefix: str) -> None:
    """412, although it was not there a moment ago. Nothing is left of the upload."""
    store = store_at(proxy, prefix)
    exists = Refusal(status=412, code="PreconditionFailed")
    proxy.refuse_once(exists, lambda asked: asked.method == "PUT")
    with pytest.raises(ArchiveObjectConflictError, match=r"catalogue/1\.json"):
        store.put("catalogue/1.json", b"one")
    proxy.refuse_once(exists, completes)
    with pytest.raises(ArchiveObjectConflictError, match="files/large"):
        send(store, "files/large", b"a")
    assert proxy.asked[-1].method == "DELETE"


def test_an_upload_aborted_by_a_lifecycle_rule_is_restarted(proxy: S3Proxy, prefix: str) -> None:
    """By a lifecycle rule, while the store was away: the next attempt begins again."""
    store = store_at(proxy, prefix)
    upload = store.start_upload("files/large")
    upload.put(b"a" * PART)
    assert store_at(proxy, prefix).abort_stale_uploads("files/", -60) == 1
    with pytest.raises(ArchiveStorageError, match="restarting the upload"):
        upload.put(b"end")
    assert send(store, "files/large", b"a" * PART, b"end") == [True, True]


def test_cleanup_aborts_only_old_multipart_uploads(proxy: S3Proxy, prefix: str) -> None:
    """And only those in the folder that was named."""
    store = store_at(proxy, prefix)
    store.start_upload("files/large").put(b"a" * PART)
    store.start_upload("other/large").put(b"a" * PART)
    assert store.abort_stale_uploads("files/", 3600) == 0
    assert store.abort_stale_uploads("files/", -60) == 1
    assert store.abort_stale_uploads("files/", -60) == 0
    assert store.abort_stale_uploads("other/", -60) == 1


def test_range_read_of_an_empty_s3_object_returns_no_bytes_despite_http_416(proxy: S3Proxy, prefix: str) -> None:
    """Amazon answers every range of it with 416."""
    store = store_at(proxy, prefix)
    store.put("catalogue/1.json", b"")
    proxy.refuse_once(Refusal(status=416, code="InvalidRange"), lambda asked: "range" in asked.headers)
    assert store.get("catalogue/1.json", 0, 100) == b""
    store.put("catalogue/2.json", b"two")
    assert store.get("catalogue/2.json", 3, 100) == b""


def test_an_object_can_be_deleted_twice_and_written_again(proxy: S3Proxy, prefix: str) -> None:
    """Deleting it twice is no error; it may be written again."""
    store = store_at(proxy, prefix)
    store.put("files/one", b"one")
    store.delete("files/one")
    store.delete("files/one")
    assert store.size("files/one") is None
    store.put("files/one", b"two")
    assert store.get("files/one", 0, 10) == b"two"
