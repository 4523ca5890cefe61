"""Where the image's health check looks for the node, and what it takes for healthy."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.cli.health_probe import find_metrics_address, why_unhealthy

DEFAULT = Address(host="127.0.0.1", port=2728)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("metrics-addr: 0.0.0.0:9100", "127.0.0.1:9100"),
        ("metrics-addr: ':9100'", "127.0.0.1:9100"),
        ("metrics-addr: '[::]:9100'", "[::1]:9100"),
        ("metrics-addr: 10.0.0.1:9100  # for Prometheus", "10.0.0.1:9100"),
        ("metrics-addr: node1", "node1:2728"),
        ("metrics-addr:", str(DEFAULT)),
        ("name: node1", str(DEFAULT)),
        ("name: [", str(DEFAULT)),
        ("", str(DEFAULT)),
    ],
)
def test_probe_asks_at_the_configured_address(tmp_path: Path, text: str, expected: str) -> None:
    file = tmp_path / "kingbus.yaml"
    assert find_metrics_address(file, DEFAULT) == DEFAULT
    file.write_text(text)
    assert str(find_metrics_address(file, DEFAULT)) == expected


def test_a_reply_other_than_200_is_unhealthy() -> None:
    """A server without handlers answers 501."""
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        answering = threading.Thread(target=server.handle_request)
        answering.start()
        assert "status 501" in why_unhealthy(Address(host="127.0.0.1", port=server.server_port))
        answering.join()
