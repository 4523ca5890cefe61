"""What is particular to Google Cloud Storage: a stand-in gives its documented replies, and the emulator the rest."""

import gc
import json
import logging
import os
import random
import socket
import ssl
import subprocess
import sys
import threading
import tracemalloc
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import google_crc32c
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.store import SDK_REQUEST_ATTEMPTS
from kingbus.archive.stores.gcs import CHUNK_UNIT_BYTES as UNIT
from kingbus.archive.stores.gcs import GcsStore
from kingbus.archive.stores.gcs_login import Access, choose_access
from tests.support.certificates import certificate_of_plain_authority
from tests.support.emulators import fake_gcs

UPLOAD_ID = "secret-upload-id"
PART = UNIT * 2 + 1000
DATA = random.Random(1).randbytes(PART * 3)
PARTS = [DATA[at : at + PART] for at in range(0, len(DATA), PART)]

Reply = tuple[int, Any, dict[str, str]]


def refusal(status: int, reason: str, message: str) -> Reply:
    return status, {"error": {"code": status, "message": message, "errors": [{"reason": reason}]}}, {}


def metadata(data: bytes) -> dict[str, str]:
    crc = b64encode(google_crc32c.value(data).to_bytes(4, "big")).decode()
    return {"name": "p/key", "size": str(len(data)), "crc32c": crc, "generation": "7"}


BUSY = refusal(503, "backendError", f"Backend Error for {UPLOAD_ID}")
EXISTS = refusal(412, "conditionNotMet", "At least one of the pre-conditions you specified did not hold.")


class StandIn(ThreadingHTTPServer):
    """A token endpoint, and a store with one upload session.

    `script` replaces the store's next replies: None keeps a reply, and status 0 closes the connection instead.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.script: list[Reply | None] = []
        self.token_script: list[Reply] = []
        self.requests: list[tuple[str, str, Any]] = []
        self.logins = 0
        self.kept = b""
        self.kept_per_request = len(DATA)
        self.is_complete = False

    def answer(self, method: str, path: str, headers: Any, body: bytes) -> Reply:
        if path.startswith("/token"):
            self.logins += 1
            token = {"access_token": f"secret{path}-{self.logins}", "expires_in": 3600}
            return self.token_script.pop(0) if self.token_script else (200, token, {})
        self.requests.append((method, path, headers))
        reply: Reply = 200, metadata(b"data"), {}
        if method == "PUT":
            reply = self.take_chunk(headers, body)
        elif "uploadType=resumable" in path:
            assert "ifGenerationMatch=0" in path
            self.kept = b""
            reply = 200, {}, {"Location": f"{self.endpoint}/upload?upload_id={UPLOAD_ID}"}
        return (self.script.pop(0) if self.script else None) or reply

    def take_chunk(self, headers: Any, body: bytes) -> Reply:
        span, total = headers["Content-Range"].removeprefix("bytes ").split("/")
        assert (span, total) != ("*", "*"), "the emulator would complete the object"
        if span != "*":
            start = int(span.split("-")[0])
            assert start <= len(self.kept)
            assert total != "*" or len(body) % UNIT == 0
            self.kept += body[len(self.kept) - start :][: self.kept_per_request]
        if total == str(len(self.kept)):
            assert headers["X-Goog-Hash"] == f"crc32c={metadata(self.kept)['crc32c']}"
            self.is_complete = True
        if self.is_complete:
            return 200, metadata(self.kept), {}
        return 308, b"", {"Range": f"bytes=0-{len(self.kept) - 1}"} if self.kept else {}

    def store(self, **options: Any) -> GcsStore:
        return GcsStore(bucket="binlogs", prefix="p", endpoint=self.endpoint, **options)

    def last_token(self) -> str:
        return str(self.requests[-1][2]["Authorization"])


class Handler(BaseHTTPRequestHandler):
    server: StandIn

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, content, headers = self.server.answer(self.command, self.path, self.headers, body)
        if status:
            data = content if isinstance(content, bytes) else json.dumps(content).encode()
            self.send_response(status)
            for name, value in {"Content-Length": str(len(data)), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(data)

    do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815

    def log_message(self, *_arguments: Any) -> None:
        pass


@contextmanager
def serving(server: StandIn) -> Iterator[StandIn]:
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    with server:
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def server() -> Iterator[StandIn]:
    with serving(StandIn()) as running:
        yield running


@pytest.fixture(scope="module")
def private_key() -> str:
    key = rsa.generate_private_key(65537, 2048)
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return key.private_bytes(*form).decode()


def key_file(directory: Path, private_key: str, token_uri: str) -> Path:
    file = directory / "key.json"
    account = {"type": "service_account", "client_email": "node@example.invalid"}
    file.write_text(json.dumps({**account, "private_key": private_key, "token_uri": token_uri}))
    return file


def upload(store: GcsStore, parts: list[bytes]) -> list[bool]:
    started = store.start_upload("key")
    sent = [started.put(part) for part in parts]
    started.finish()
    return sent


def interrupted(server: StandIn) -> GcsStore:
    """Return a store whose upload has failed at the second part."""
    store = server.store()
    server.script = [None, None, BUSY, BUSY]
    with pytest.raises(ArchiveStorageError, match="throttling"):
        upload(store, PARTS)
    return store


@pytest.mark.parametrize("parts", [PARTS, [DATA[:UNIT]] * 2, [b"ab", b"cd", b"e"], []], ids=len)
def test_parts_of_any_size_become_whole_chunks(server: StandIn, parts: list[bytes]) -> None:
    assert all(upload(server.store(), parts))
    assert (server.is_complete, server.kept) == (True, b"".join(parts))


def test_what_the_store_did_not_keep_is_sent_again(server: StandIn) -> None:
    server.kept_per_request = UNIT
    upload(server.store(), PARTS)
    assert server.kept == DATA


def test_an_abandoned_upload_is_never_completed(server: StandIn) -> None:
    server.store().start_upload("key").put(PARTS[0])
    gc.collect()
    assert not server.is_complete


def test_a_failed_upload_is_resumed(server: StandIn) -> None:
    assert upload(interrupted(server), PARTS) == [False, True, True]
    assert server.kept == DATA


def test_a_failed_upload_starts_again_if_the_first_part_differs(server: StandIn) -> None:
    assert all(upload(interrupted(server), PARTS[::-1]))
    assert server.kept == b"".join(PARTS[::-1])


@pytest.mark.parametrize("parts", [[PARTS[0], PARTS[2]], PARTS[:1]], ids=len)
def test_a_failed_upload_is_not_completed_with_other_data(server: StandIn, parts: list[bytes]) -> None:
    store = interrupted(server)
    with pytest.raises(ArchiveStorageError, match="other data"):
        upload(store, parts)
    assert not server.is_complete
    assert all(upload(store, parts))
    assert server.kept == b"".join(parts)


def test_an_expired_session_is_replaced(server: StandIn) -> None:
    store = interrupted(server)
    server.script = [(410, b"Gone", {})]
    with pytest.raises(ArchiveStorageError, match="410"):
        upload(store, PARTS)
    assert all(upload(store, PARTS))


def test_only_stale_uploads_are_forgotten(server: StandIn) -> None:
    store = interrupted(server)
    assert [store.abort_stale_uploads("", 3600), store.abort_stale_uploads("", -1)] == [0, 1]
    assert all(upload(store, PARTS))


@pytest.mark.parametrize("lost", range(5))
def test_an_upload_survives_any_lost_reply(server: StandIn, lost: int) -> None:
    server.script = [*[None] * lost, (0, b"", {})]
    upload(server.store(), PARTS)
    assert (server.script, server.is_complete, server.kept) == ([], True, DATA)


def test_only_finish_reports_a_conflict(server: StandIn) -> None:
    server.script = [EXISTS]
    started = server.store().start_upload("key")
    started.put(PARTS[0])
    with pytest.raises(ArchiveObjectConflictError):
        started.finish()


def test_a_write_that_a_policy_forbids_is_no_conflict(server: StandIn) -> None:
    forbidden = refusal(412, "orgPolicyConstraintFailed", "Request violates constraint 'restrictNonCmekServices'")
    server.script = [forbidden, refusal(404, "notFound", "No such object: binlogs/p/key")] * 2
    with pytest.raises(ArchiveStorageError, match="violates constraint"):
        server.store().put("key", b"data")
    with pytest.raises(ArchiveStorageError, match="violates constraint"):
        upload(server.store(), PARTS)


def test_an_object_with_a_wrong_checksum_is_removed(server: StandIn) -> None:
    server.script = [None, (200, metadata(b"other"), {})]
    with pytest.raises(ArchiveStorageError, match="wrong checksum"):
        upload(server.store(), [b"data"])
    method, path, _ = server.requests[-1]
    assert method == "DELETE"
    assert "ifGenerationMatch=7" in path


def test_a_repeated_put_recognizes_only_its_own_object(server: StandIn) -> None:
    server.script = [(0, b"", {}), EXISTS]
    server.store().put("key", b"data")
    server.script = [(0, b"", {}), EXISTS]
    with pytest.raises(ArchiveObjectConflictError):
        server.store().put("key", b"else")


def test_a_broken_download_continues_where_it_ended(server: StandIn) -> None:
    server.script = [
        (206, DATA[5:UNIT], {"Content-Range": f"bytes 5-{PART + 4}/{len(DATA)}", "Content-Length": str(PART)}),
        (206, DATA[UNIT : PART + 5], {"Content-Range": f"bytes {UNIT}-{PART + 4}/{len(DATA)}"}),
    ]
    assert server.store().get("key", 5, PART) == DATA[5 : PART + 5]


def test_an_ignored_range_is_an_error(server: StandIn) -> None:
    server.script = [(200, b"whole", {})]
    with pytest.raises(ArchiveStorageError, match="range"):
        server.store().get("key", 2, 2)


def test_a_listing_continues_after_an_empty_page_and_a_failure(server: StandIn) -> None:
    server.script = [
        (200, {"items": [{"name": "p/a"}, {"name": "p/b"}], "nextPageToken": "two"}, {}),
        (200, {"nextPageToken": "three"}, {}),
        BUSY,
        (200, {"items": [{"name": "p/c"}]}, {}),
    ]
    assert server.store().names("", after="a") == ["b", "c"]
    assert "pageToken=three" in server.requests[-1][1]


def test_only_objects_are_asked_for(server: StandIn) -> None:
    store = server.store()
    server.script = [refusal(404, "notFound", "No such object: binlogs/p/key")] * 2
    assert store.size("key") is None
    store.delete("key")
    store.put("key", b"data")
    assert [path.partition("?")[0].partition("/b/binlogs")[2] for _, path, _ in server.requests] == [
        "/o/p%2Fkey",
        "/o/p%2Fkey",
        "/o",
    ]


@pytest.mark.parametrize(
    ("reply", "cause", "hint"),
    [
        (refusal(429, "rateLimitExceeded", "Slow down"), "throttling", "quotas"),
        (refusal(403, "retentionPolicyNotMet", "Not yet"), "retention policy", "retention period"),
        (refusal(403, "forbidden", "Object 'x' is subject to bucket's retention policy"), "protects", "period"),
        (refusal(403, "objectUnderActiveHold", "Held"), "under a hold", "release"),
        (refusal(403, "forbidden", "Object 'x' is under active Temporary hold"), "under a hold", "release"),
        (refusal(400, "required", "Bucket is a requester pays bucket"), "Requester Pays", "QUOTA_PROJECT"),
        (refusal(403, "forbidden", "x does not have storage.objects.delete access"), "permission", "objectUser"),
        (refusal(403, "insufficientPermissions", "Insufficient Permission"), "access scope", "storage-rw"),
        (refusal(401, "required", "Login Required"), "valid login", "archive.credentials-file"),
    ],
)
def test_a_refusal_names_its_cause(server: StandIn, reply: Reply, cause: str, hint: str) -> None:
    server.script = [reply] * 5
    with pytest.raises(ArchiveStorageError, match=f"DELETE gs://binlogs/p/key: .*{cause}") as raised:
        server.store().delete("key")
    assert hint in raised.value.hint
    assert len(server.requests) == (SDK_REQUEST_ATTEMPTS if reply[0] in {401, 429} else 1)


def test_only_the_configured_file_logs_in_to_an_emulator() -> None:
    file, named = Path("key.json"), {"GOOGLE_APPLICATION_CREDENTIALS": "named.json"}
    emulator = {**named, "STORAGE_EMULATOR_HOST": "host:1"}
    assert choose_access("", None, {}) == Access(endpoint="", logs_in=True)
    assert choose_access("", file, named) == Access(endpoint="", logs_in=True, file=file)
    assert choose_access("", None, emulator) == Access(endpoint="http://host:1", logs_in=False)
    assert choose_access("http://a/", None, named) == Access(endpoint="http://a", logs_in=False)
    assert choose_access("http://a", file, {}) == Access(endpoint="http://a", logs_in=True, file=file)
    assert choose_access("https://a", None, emulator) == Access(
        endpoint="https://a", logs_in=True, file=Path("named.json")
    )


def test_a_renewed_file_is_used_once_it_is_whole(server: StandIn, tmp_path: Path, private_key: str) -> None:
    store = server.store(credentials_file=tmp_path / "key.json")
    with pytest.raises(ArchiveStorageError, match="No such file"):
        store.size("key")
    file = key_file(tmp_path, private_key, f"{server.endpoint}/token/old")
    store.size("key")
    file.write_text(file.read_text()[:200])
    store.size("key")
    assert server.last_token() == "Bearer secret/token/old-1"
    key_file(tmp_path, private_key, f"{server.endpoint}/token/new")
    store.size("key")
    assert server.last_token() == "Bearer secret/token/new-2"


@pytest.mark.parametrize("text", ["", "[]", '{"type": "secret"}', '{"type": "service_account"}', "secret"])
def test_an_unusable_file_is_named_but_not_quoted(server: StandIn, tmp_path: Path, text: str) -> None:
    file = tmp_path / "key.json"
    file.write_text(text)
    with pytest.raises(ArchiveStorageError, match=r"key\.json: it holds no valid Google credentials$"):
        server.store(credentials_file=file).size("key")


def test_a_refused_login_or_token_is_replaced(server: StandIn, tmp_path: Path, private_key: str) -> None:
    store = server.store(credentials_file=key_file(tmp_path, private_key, f"{server.endpoint}/token"))
    server.token_script = [(400, {"error": "invalid_grant", "error_description": "Invalid JWT Signature."}, {})]
    with pytest.raises(ArchiveStorageError, match=r"cannot log in: .*invalid_grant"):
        store.size("key")
    server.script = [refusal(401, "authError", "Invalid Credentials")]
    assert store.size("key") == 4
    assert server.last_token() == "Bearer secret/token-3"


def test_threads_share_one_login_and_name_the_paying_project(
    server: StandIn, tmp_path: Path, private_key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GOOGLE_CLOUD_QUOTA_PROJECT", "payer")
    store = server.store(credentials_file=key_file(tmp_path, private_key, f"{server.endpoint}/token"))
    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(store.size, "abcdefgh")) == {4}
    assert (server.logins, server.requests[-1][2]["X-Goog-User-Project"]) == (1, "payer")


def test_a_private_endpoint_logs_in_and_needs_its_authority(
    server: StandIn, tmp_path: Path, private_key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = key_file(tmp_path, private_key, f"{server.endpoint}/token")
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(file))
    authority, own, key = certificate_of_plain_authority(tmp_path)
    context, private = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), StandIn()
    context.load_cert_chain(own, key)
    private.socket = context.wrap_socket(private.socket, server_side=True)
    private.endpoint = f"https://localhost:{private.server_port}"
    with serving(private):
        assert private.store(ca=authority).size("key") == 4
        assert private.last_token() == "Bearer secret/token-1"
        with pytest.raises(ArchiveStorageError, match="certificate is not valid") as raised:
            private.store().size("key")
        assert "archive.ca" in raised.value.hint
        (tmp_path / "other").mkdir()
        with pytest.raises(ArchiveStorageError, match="certificate is not valid"):
            private.store(ca=certificate_of_plain_authority(tmp_path / "other")[0]).size("key")


@pytest.mark.parametrize("failure", [BUSY, (0, b"", {})], ids=["refused", "closed"])
def test_no_secret_is_in_an_error_or_a_log(
    server: StandIn, tmp_path: Path, private_key: str, caplog: pytest.LogCaptureFixture, failure: Reply
) -> None:
    caplog.set_level(logging.DEBUG)
    caplog.set_level(logging.DEBUG, "urllib3")
    store = server.store(credentials_file=key_file(tmp_path, private_key, f"{server.endpoint}/token"))
    server.script = [None, None, failure, failure]
    with pytest.raises(ArchiveStorageError) as raised:
        upload(store, PARTS)
    assert (raised.value.__cause__, raised.value.__context__) == (None, None)
    assert "upload_id=***" in caplog.text
    assert "secret" not in raised.value.explain() + caplog.text


def test_a_silent_store_or_token_endpoint_is_given_up(
    tmp_path: Path, private_key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("gcs", "gcs_login"):
        monkeypatch.setattr(f"kingbus.archive.stores.{module}.READ_SECONDS_MAX", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"http://127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(ArchiveStorageError, match="key: no answer in time"):
            GcsStore(bucket="binlogs", prefix="", endpoint=endpoint).size("key")
        file = key_file(tmp_path, private_key, endpoint)
        with pytest.raises(ArchiveStorageError, match="cannot log in"):
            GcsStore(bucket="binlogs", prefix="", endpoint=endpoint, credentials_file=file).size("key")


SEARCH_TWICE = """
import os
from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.stores.gcs_login import GcsLogin
login = GcsLogin(None)
try:
    login.headers()
except ArchiveStorageError as error:
    print(error)
os.chdir(os.environ["CLOUDSDK_CONFIG"])
os.rename("key.json", "application_default_credentials.json")
print(login.headers()["authorization"])
"""


@pytest.mark.process
def test_a_failed_search_for_credentials_is_repeated(server: StandIn, tmp_path: Path, private_key: str) -> None:
    key_file(tmp_path, private_key, f"{server.endpoint}/token")
    # The SDK reads NO_GCE_CHECK, which keeps it from asking the metadata server, only when it is imported.
    environment = {"PATH": os.environ["PATH"], "NO_GCE_CHECK": "true", "CLOUDSDK_CONFIG": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-c", SEARCH_TWICE], env=environment, capture_output=True, text=True, timeout=120, check=True
    )
    assert (done.stdout, done.stderr) == ("no credentials\nBearer secret/token-1\n", "")


@pytest.fixture
def emulated(tmp_path: Path) -> Iterator[str]:
    with fake_gcs(tmp_path) as emulator:
        yield emulator.endpoint


@pytest.mark.process
def test_the_emulator_serves_ranges_and_refuses_a_second_writer(emulated: str) -> None:
    store = GcsStore(bucket="binlogs", prefix="p", endpoint=emulated)
    second = store.start_upload("key")
    second.put(PARTS[1])
    assert (store.size("key"), store.names("")) == (None, [])
    upload(store, PARTS)
    for write in (second.finish, lambda: store.put("key", b"other")):
        with pytest.raises(ArchiveObjectConflictError):
            write()
    for start in (0, len(DATA) - 1, len(DATA), len(DATA) + 1):
        assert store.get("key", start, len(DATA)) == DATA[start:]
    store.put("nothing", b"")
    assert (store.get("nothing", 0, 9), store.names("", after="key")) == (b"", ["nothing"])


@pytest.mark.process
def test_a_missing_bucket_is_not_a_missing_object(emulated: str) -> None:
    store = GcsStore(bucket="missing", prefix="", endpoint=emulated)
    for call in (store.size, store.delete, store.names, lambda key: store.get(key, 0, 1)):
        with pytest.raises(ArchiveStorageError, match="the bucket does not exist"):
            call("key")


@pytest.mark.process
def test_an_upload_holds_no_more_than_two_parts(emulated: str) -> None:
    store, part = GcsStore(bucket="binlogs", prefix="", endpoint=emulated), bytes((4 << 20) + 16)
    tracemalloc.start()
    try:
        upload(store, [part] * 8)
        assert tracemalloc.get_traced_memory()[1] < 2 * len(part)
    finally:
        tracemalloc.stop()
    assert store.size("key") == 8 * len(part)
