"""The answers of Azure that Azurite never gives, from a local server that plays them back."""

import hashlib
import json
import logging
import os
import ssl
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.stores.azure import AzureStore
from tests.support.certificates import certificate, certificate_of_plain_authority

SIGNATURE = b64encode(b"the signature, which is a secret").decode().rstrip("=")
SAS = f"sp=rwdl&se=2099-01-01&sv=2024-11-04&sr=c&sig={SIGNATURE}%3D"

Answer = tuple[int, dict[str, str], bytes]
HANG_UP: Answer = (0, {}, b"")
SILENCE: Answer = (1, {}, b"")


@dataclass
class Playback:
    """Gives its answers in turn, and repeats the last one."""

    url: str = ""
    answers: list[Answer] = field(default_factory=list)
    requests: list[tuple[str, Any]] = field(default_factory=list)

    def store(self, ca: Path | None = None) -> AzureStore:
        return AzureStore(bucket="binlogs", prefix="p", endpoint=f"{self.url}/acme", ca=ca)


@contextmanager
def playing(tls: tuple[Path, Path] | None = None) -> Iterator[Playback]:
    playback, is_over = Playback(), threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def answer(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            playback.requests.append((self.path, self.headers))
            answer = playback.answers.pop(0) if len(playback.answers) > 1 else playback.answers[0]
            if answer is SILENCE:
                is_over.wait()
            elif answer is not HANG_UP:
                status, headers, body = answer
                self.send_response(status)
                for name, value in {"Content-Length": str(len(body)), **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(b"" if self.command == "HEAD" else body)

        do_GET = do_POST = do_HEAD = do_PUT = do_DELETE = answer  # noqa: N815 - the base class's names

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*tls)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        playback.url = ("https://localhost" if tls else "http://127.0.0.1") + f":{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield playback
        finally:
            is_over.set()
            server.shutdown()


@pytest.fixture
def azure(monkeypatch: pytest.MonkeyPatch) -> Iterator[Playback]:
    for name in [each for each in os.environ if each.startswith(("AZURE_", "IDENTITY_", "MSI_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AZURE_STORAGE_SAS_TOKEN", SAS)
    monkeypatch.setattr("kingbus.archive.stores.azure.RETRY_PAUSE_SECONDS", 0)
    with playing() as playback:
        yield playback


def refusal(status: int, code: str) -> Answer:
    body = f"<Error><Code>{code}</Code><Message>Refused: {SIGNATURE}</Message></Error>"
    return status, {"x-ms-error-code": code, "Content-Type": "application/xml", "Retry-After": "3600"}, body.encode()


def md5(data: bytes) -> str:
    return b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()


def content(data: bytes) -> Answer:
    return 206, {"Content-Range": "bytes 0-2/3", "Content-Length": "3", "Content-MD5": md5(b"abc")}, data


def page(blobs: dict[str, str], marker: str = "") -> Answer:
    rows = "".join(
        f"<Blob><Name>p/{name}</Name><Properties><BlobType>BlockBlob</BlobType></Properties>"
        f"<Metadata>{metadata}</Metadata></Blob>"
        for name, metadata in blobs.items()
    )
    body = (
        f'<EnumerationResults ContainerName="binlogs"><Prefix>p/d/</Prefix><Blobs>{rows}</Blobs>'
        f"<NextMarker>{marker}</NextMarker></EnumerationResults>"
    )
    return 200, {"Content-Type": "application/xml"}, body.encode()


@pytest.mark.parametrize(
    ("answer", "cause", "attempts"),
    [
        (refusal(503, "ServerBusy"), "the account is throttled", 2),
        (refusal(429, "TooManyRequests"), "the account is throttled", 1),
        (refusal(500, "OperationTimedOut"), "500 OperationTimedOut", 2),
        (refusal(409, "BlobImmutableDueToPolicy"), "retention policy", 1),
        (refusal(409, "BlobImmutableDueToLegalHold"), "legal hold", 1),
        (refusal(403, "AuthenticationFailed"), "the login was refused", 1),
        ((404, {"Content-Type": "text/html"}, b"<p>a proxy's page"), "404", 1),
        ((307, {"Location": "/elsewhere"}, b""), "307", 1),
        (HANG_UP, "the connection failed or was closed", 2),
    ],
)
def test_a_failure_is_named_without_the_signature(
    azure: Playback, caplog: pytest.LogCaptureFixture, answer: Answer, cause: str, attempts: int
) -> None:
    caplog.set_level(logging.DEBUG)
    azure.answers = [answer]
    with pytest.raises(ArchiveStorageError, match=f"DELETE azure://binlogs/p/key: .*{cause}") as failure:
        azure.store().delete("key")
    assert len(azure.requests) == attempts
    assert SIGNATURE in azure.requests[-1][0]
    assert (failure.value.__context__, failure.value.__cause__) == (None, None)
    assert SIGNATURE not in failure.value.explain() + caplog.text


def test_a_silent_store_is_asked_twice(azure: Playback, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kingbus.archive.stores.azure.READ_SECONDS_MAX", 0.5)
    azure.answers = [SILENCE]
    with pytest.raises(ArchiveStorageError, match="no answer in time"):
        azure.store().get("key", 0, 3)
    assert len(azure.requests) == 2


@pytest.mark.parametrize("damaged", [b"ab", b"abX"])
def test_a_cut_or_damaged_download_is_tried_twice(azure: Playback, damaged: bytes) -> None:
    azure.answers = [content(damaged), content(b"abc"), content(damaged)]
    assert azure.store().get("key", 0, 3) == b"abc"
    with pytest.raises(ArchiveStorageError):
        azure.store().get("key", 0, 3)
    assert len(azure.requests) == 4


def test_a_write_whose_answer_was_lost_is_a_conflict(azure: Playback) -> None:
    azure.answers = [HANG_UP, refusal(409, "BlobAlreadyExists")]
    with pytest.raises(ArchiveObjectConflictError):
        azure.store().put("key", b"abc")
    assert [(each["If-None-Match"], each["Content-MD5"]) for _, each in azure.requests] == [("*", md5(b"abc"))] * 2


def test_discarded_blocks_are_a_conflict_only_if_the_blob_exists(azure: Playback) -> None:
    missing, discarded = refusal(404, "BlobNotFound"), refusal(400, "InvalidBlockList")
    azure.answers = [missing, (201, {}, b""), discarded, missing, discarded, (200, {}, b"abc")]
    upload = azure.store().start_upload("key")
    upload.put(b"abc")
    assert azure.requests[-1][1]["Content-MD5"] == md5(b"abc")
    with pytest.raises(ArchiveStorageError, match="the next attempt sends them again"):
        upload.finish()
    with pytest.raises(ArchiveObjectConflictError):
        upload.finish()


def test_a_listing_skips_directories_and_goes_on_after_an_empty_page(azure: Playback) -> None:
    first = {"d/1-a": "", "d/2": "<hdi_isfolder>true</hdi_isfolder>", "d/2/x": ""}
    azure.answers = [page(first, "second"), page({}, "third"), page({"d/2-b": ""})]
    assert azure.store().names("d/", after="d/1-a") == ["d/2-b", "d/2/x"]
    queries = [parse_qs(urlsplit(path).query) for path, _ in azure.requests]
    assert [each.get("marker") for each in queries] == [None, ["second"], ["third"]]
    assert all(each["prefix"] == ["p/d/"] and each["include"] == ["metadata"] for each in queries)
    assert queries[0]["startFrom"] == ["p/d/1"]


@pytest.mark.parametrize("body", [b"<html><body>Log in first</body></html>", b"Log in first", b""])
def test_a_page_that_is_no_listing_is_not_an_empty_archive(azure: Playback, body: bytes) -> None:
    azure.answers = [(200, {"Content-Type": "text/html"}, body)]
    with pytest.raises(ArchiveStorageError):
        azure.store().names("")


def test_a_managed_identity_logs_in_to_a_store_with_a_private_authority(
    azure: Playback, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # These variables make the SDK ask the local server for its token, and no metadata address.
    monkeypatch.setenv("IDENTITY_ENDPOINT", f"{azure.url}/token")
    monkeypatch.setenv("IDENTITY_HEADER", "header")
    monkeypatch.delenv("AZURE_STORAGE_SAS_TOKEN")
    token = json.dumps({"access_token": "token", "expires_on": "4000000000", "token_type": "Bearer"}).encode()
    json_type = {"Content-Type": "application/json"}
    azure.answers = [(429, {"Retry-After": "3600", **json_type}, b"{}"), (200, json_type, token)]
    authority, own, key = certificate_of_plain_authority(tmp_path)
    with playing((own, key)) as secure:
        secure.answers = [(200, {}, b"abc"), refusal(403, "AuthorizationPermissionMismatch")]
        with pytest.raises(ArchiveStorageError, match="identity got no token"):
            secure.store(ca=authority).size("key")
        # The first store fails at once, without asking, for as long as Retry-After says.
        store = secure.store(ca=authority)
        assert store.size("key") == 3
        assert secure.requests[0][1]["Authorization"] == "Bearer token"
        with pytest.raises(ArchiveStorageError, match="lacks a role") as failure:
            store.delete("key")
        assert "Storage Blob Data Contributor" in failure.value.hint
        assert len(azure.requests) == 2
        with pytest.raises(ArchiveStorageError, match="certificate is not valid"):
            secure.store().size("key")


def test_a_workload_identity_exchanges_its_token_file(
    azure: Playback, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, key = certificate(tmp_path)
    (tmp_path / "token").write_text("the pod's token")
    with playing((authority, key)) as secure:
        monkeypatch.delenv("AZURE_STORAGE_SAS_TOKEN")
        monkeypatch.setenv("AZURE_AUTHORITY_HOST", secure.url)
        monkeypatch.setenv("AZURE_FEDERATED_TOKEN_FILE", str(tmp_path / "token"))
        monkeypatch.setenv("AZURE_CLIENT_ID", "client")
        monkeypatch.setenv("AZURE_TENANT_ID", "tenant")
        monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(authority))
        token = json.dumps({"access_token": "token", "expires_in": 3600, "token_type": "Bearer"}).encode()
        json_type = {"Content-Type": "application/json"}
        throttled = (429, {"Retry-After": "3600", **json_type}, b'{"error": "throttled"}')
        secure.answers = [throttled, (200, json_type, token), (200, {}, b"abc")]
        store = secure.store()
        with pytest.raises(ArchiveStorageError, match=r"identity got no token.*throttled"):
            store.size("key")
        assert store.size("key") == 3
        assert secure.requests[0][0] == "/tenant/oauth2/v2.0/token"
        assert secure.requests[-1][1]["Authorization"] == "Bearer token"
