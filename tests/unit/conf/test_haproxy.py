"""HAProxy with conf/haproxy.cfg, before nodes whose answers the test chooses."""

import json
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

from tests.support import installations, processes
from tests.support.waiting import wait_for

pytestmark = pytest.mark.process


class Site:
    """Three servers that greet with their address, and three nodes."""

    def __init__(self, stack: ExitStack) -> None:
        self.port = processes.free_port()
        self.states = ["leaderless"] * 3
        self.primary = ""
        self.asked: Counter[int] = Counter()
        site = self

        class Server(StreamRequestHandler):
            def handle(self) -> None:
                with suppress(OSError):
                    self.wfile.write(_address(self.request).encode())
                    while data := self.request.recv(1):
                        self.wfile.write(data)

        class Node(StreamRequestHandler):
            def handle(self) -> None:
                with suppress(OSError):
                    request = self.request.recv(4096).decode()
                    self.wfile.write(site.answer(site.nodes.index(_address(self.request)), request))
                    self.rfile.read()

        self.servers = [_serve(stack, Server) for _ in range(3)]
        self.nodes = [_serve(stack, Node) for _ in range(3)]

    def answer(self, node: int, request: str) -> bytes:
        self.asked[node] += 1
        state, status, header, message = self.states[node], 503, "", "this server is not the source"
        if state == "frozen":
            return b""
        if state == "leaderless":
            message = "no leader"
        elif f"/{self.primary} " in request:
            status, message = (503, "uncertain") if state == "unsure" else (200, "success")
        elif state != "0.3.0" and "none" not in request:
            header, message = "kingbus-code: not-primary\r\n", "any reason"
        body = json.dumps({"message": message})
        head = f"HTTP/1.1 {status} \r\n{header}connection: close\r\ncontent-length: {len(body)}"
        return f"{head}\r\n\r\n{body}".encode()

    def keep(self, *states: str) -> None:
        """Keep the nodes in these states for more checks than it takes to drop a server."""
        self.states, before = list(states), self.asked[0]
        wait_for(lambda: self.asked[0] > before + 10, what="further checks")

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port), timeout=60)

    def reached(self) -> str:
        with self.connect() as connection:
            return _received(connection)


def _address(of: socket.socket) -> str:
    return f"127.0.0.1:{of.getsockname()[1]}"


def _received(connection: socket.socket) -> str:
    with suppress(ConnectionResetError):
        return connection.recv(100).decode()
    return ""


def _serve(stack: ExitStack, handler: type[StreamRequestHandler]) -> str:
    server = stack.enter_context(ThreadingTCPServer(("127.0.0.1", 0), handler))
    threading.Thread(target=server.serve_forever, args=(0.02,)).start()
    stack.callback(server.shutdown)
    return _address(server.socket)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    command = installations.haproxy()
    with ExitStack() as stack:
        site = Site(stack)
        text = (installations.REPOSITORY / "conf/haproxy.cfg").read_text()
        text = text.replace("2727", str(processes.free_port()))
        text = text.replace("bind :3306", f"bind 127.0.0.1:{site.port}")
        for number, (server, node) in enumerate(zip(site.servers, site.nodes, strict=True), 1):
            text = text.replace(f"db{number}.example.com:3306", server)
            text = text.replace(f"n{number}.example.com:2728", node)
        file, log = tmp_path / "haproxy.cfg", tmp_path / "haproxy.log"
        file.write_text(text)
        stack.callback(processes.kill, processes.start([*command, "-db", "-f", str(file)], log=log))
        wait_for(lambda: site.asked, what="a first check", explain=lambda: processes.tail(log))
        yield site


def test_haproxy_keeps_the_current_primary_until_a_node_reports_a_new_primary(
    site: Site,
) -> None:
    assert not site.reached(), "at its start HAProxy takes the replicas for up"
    for state, server in (("knows", site.servers[1]), ("0.3.0", site.servers[2])):
        site.primary, site.states = server, ["leaderless", "frozen", state]
        assert wait_for(site.reached, what="a primary") == server
        with site.connect() as session:
            assert _received(session) == server
            site.keep("leaderless", "frozen", "unsure" if state == "knows" else "leaderless")
            session.sendall(b"x")
            assert _received(session) == "x" and site.reached() == server
            site.primary, site.states[2] = "nobody", state
            assert not _received(session)
    site.keep("leaderless", "frozen", "frozen")
    assert not site.reached(), "a dropped server stays out"
