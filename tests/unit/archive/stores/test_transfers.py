"""Answers of a store that are not whole: read again, and never taken for what is stored."""

import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from kingbus.archive.errors import ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.chunks import read_with_retry_on_damage
from kingbus.archive.stores import s3
from kingbus.archive.stores.s3 import S3Store
from kingbus.base.security.secrets import Secret

CONTENT = bytes(range(256)) * 400
PAUSE_SECONDS = 0.4


class Answers(BaseHTTPRequestHandler):
    """Gives the one object, as `how` says; what it was asked is in `asked`."""

    protocol_version = "HTTP/1.1"
    how = ""
    asked = 0

    def do_GET(self) -> None:
        type(self).asked += 1
        if "?uploads" in self.path:
            self.reply(200, b"<ListMultipartUploadsResult/>")
            return
        first, last = (int(each) for each in self.headers["Range"].partition("=")[2].split("-"))
        if self.how in {"503", "429"}:
            self.reply(int(self.how), b"<Error><Code>SlowDown</Code></Error>")
            return
        if self.how == "whole":
            self.reply(200, CONTENT)
            return
        data = CONTENT[first : last + 1]
        size = len(data)
        place = f"bytes {first}-{first + size - 1}/{len(CONTENT)}"
        if self.how:
            data = data[: size // 2]
        self.reply(206, data, size=size, place=place)
        if self.how == "reset":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.close()
        self.close_connection = True

    def do_HEAD(self) -> None:
        self.reply(404, b"")

    def do_POST(self) -> None:
        self.reply(200, b"<Result><UploadId>1</UploadId></Result>")

    def do_PUT(self) -> None:
        """Accept the data after a pause, in which the sender's buffers fill."""
        time.sleep(PAUSE_SECONDS)
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("ETag", "tag")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def reply(self, status: int, data: bytes, *, size: int | None = None, place: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(data) if size is None else size))
        if place:
            self.send_header("Content-Range", place)
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: Any) -> None:
        """Nothing."""


@pytest.fixture
def store() -> Iterator[S3Store]:
    """A client of such a server."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Answers)
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield S3Store(
            bucket="b",
            prefix="",
            endpoint=f"http://127.0.0.1:{server.server_port}",
            region="us-east-1",
            access_key=Secret("access"),
            secret_key=Secret("secret"),
        )
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


@pytest.mark.parametrize("how", ["end", "reset", "503", "429", "whole"])
def test_a_truncated_response_is_a_store_error(store: S3Store, how: str) -> None:
    """With the object's name, so that it is asked again; a whole answer is what was asked for."""
    Answers.how = how
    with pytest.raises(ArchiveStorageError, match="GET s3://b/files/one: "):
        store.get("files/one", 1000, 50_000)
    Answers.how = ""
    assert store.get("files/one", 1000, 50_000) == CONTENT[1000:51_000]
    assert store.get("files/one", len(CONTENT) - 10, 50_000) == CONTENT[-10:]


def test_upload_survives_a_pause_longer_than_the_connect_timeout(
    store: S3Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "CONNECT_SECONDS_MAX", PAUSE_SECONDS / 2)
    more_than_the_buffers = bytes(16 << 20)
    store.put("open/one", more_than_the_buffers)
    assert store.start_upload("files/one").put(more_than_the_buffers)


def readings(*given: bytes) -> Callable[[], bytes]:
    left = list(given)
    return lambda: left.pop(0)


def only_good(data: bytes) -> bytes:
    if data != b"good":
        raise DamagedObjectError("no good")
    return data


def test_archived_object_is_reported_corrupt_only_after_two_identical_bad_downloads() -> None:
    """Else the second counts, or it is the transfer that is to blame."""
    assert read_with_retry_on_damage(readings(b"good"), only_good) == b"good"
    assert read_with_retry_on_damage(readings(b"go", b"good"), only_good) == b"good"
    with pytest.raises(DamagedObjectError):
        read_with_retry_on_damage(readings(b"bad", b"bad"), only_good)
    with pytest.raises(ArchiveStorageError, match="two readings"):
        read_with_retry_on_damage(readings(b"bad", b"worse"), only_good)
