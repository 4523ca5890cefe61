"""What a command says when a node answers half, slowly or not at all."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from kingbus.admin.api.client import AdminApiError, AdminClient

HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 40\r\n\r\n"
WHOLE = HEAD.replace(b"40", b"%d")


@contextmanager
def answering(answer: bytes | None) -> Iterator[str]:
    """The URL of somebody who answers once like this, or who never does."""
    end = threading.Event()

    def serve() -> None:
        connected, _ = listener.accept()
        with connected:
            connected.recv(1 << 16)
            if answer is None:
                end.wait()
            else:
                connected.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            end.set()
            thread.join()


def test_an_invalid_host_name_raises_an_admin_api_error() -> None:
    """It is an error of the client like any other."""
    client = AdminClient("http://a..b:9595")
    with client, pytest.raises(AdminApiError, match=r"http://a\.\.b:9595: no host can have"):
        client.ask("GET", "/status")


@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (None, "no reply in time"),
        (b"", "the reply was interrupted"),
        (b"HTTP/1.1 200 OK\r\ncontent-le", "the reply was interrupted"),
        (HEAD + b'{"message": "succ', "the reply was interrupted"),
        (WHOLE % 5 + b'{"mes', "answered with status 200, but not like kingbus"),
        (WHOLE % 3 + b"\xff\xfe{", "answered with status 200, but not like kingbus"),
        (WHOLE % 2 + b"{}", "answered with status 200, but not like kingbus"),
    ],
    ids=["slow", "nothing", "half a head", "half a body", "half JSON", "no text", "something else"],
)
def test_malformed_http_reply_raises_an_admin_api_error(answer: bytes | None, told: str) -> None:
    """One sentence; after a change the operator has to look whether it was done."""
    for method in ("GET", "POST"):
        with answering(answer) as url, AdminClient(url) as api, pytest.raises(AdminApiError) as one:
            api.ask(method, "/users", seconds=0.2 if answer is None else 30)
        assert told in str(one.value)
        is_unknown = method == "POST" and "not like kingbus" not in told
        assert ("the outcome is unknown" in one.value.hint) == is_unknown


@pytest.mark.parametrize("line", [b'{"mess', b"1", b""])
def test_a_truncated_reply_line_raises_an_admin_api_error(line: bytes) -> None:
    """As a proxy may end an answer that its node did not finish."""
    told = r"not like kingbus|did not complete its reply"
    with answering(WHOLE % len(line) + line) as url, AdminClient(url) as api, pytest.raises(AdminApiError, match=told):
        api.ask_lines("/archive/check", print)


@pytest.mark.parametrize(
    ("status", "code", "is_advised"), [(404, "no-such-route", True), (400, "unknown-field", True), (404, "", False)]
)
def test_a_route_or_field_that_a_member_lacks_advises_the_upgrade(status: int, code: str, is_advised: bool) -> None:
    body = json.dumps({"message": "refused", "code": code}).encode()
    answer = (WHOLE % len(body)).replace(b"200 OK", b"%d Refused" % status) + body
    with answering(answer) as url, AdminClient(url) as client, pytest.raises(AdminApiError) as raised:
        client.ask("GET", "/status")
    assert ("upgrade every member" in raised.value.explain()) == is_advised
