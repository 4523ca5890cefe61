"""HAProxy with conf/haproxy.cfg, before nodes and a DNS server whose answers the test chooses."""

import re
import signal
import socket
import struct
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, StreamRequestHandler, TCPServer, ThreadingTCPServer, UDPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from kingbus.failover.node.proxies.primary_reads import Verdict
from kingbus.failover.node.proxies.primary_watch import Answer, choose_answer
from kingbus.failover.node.proxies.questions import build_answer_headers, read_follower
from kingbus.failover.node.proxies.routes import Location
from tests.support import installations, processes
from tests.support.waiting import wait_for

pytestmark = pytest.mark.process

DNS_ERROR_CODES = {"other": 2, "nx": 3, "refused": 5}
DNS_FAILURES = (*DNS_ERROR_CODES, "timeout")
"""The ways in which DNS can fail, as HAProxy's `hold` setting names them."""


class NameServer:
    """A DNS server that answers from `addresses`, or fails in the way that `failure` names."""

    def __init__(self, stack: ExitStack) -> None:
        self.addresses: dict[str, str] = {}
        self.failure = ""
        self.asked: Counter[str] = Counter()
        name_server = self

        class Handler(BaseRequestHandler):
            def handle(self) -> None:
                query, listener = self.request
                if reply := name_server.answer(query):
                    listener.sendto(reply, self.client_address)

        self.address = _serve(stack, UDPServer(("127.0.0.1", 0), Handler))

    def answer(self, query: bytes) -> bytes:
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        name, question = ".".join(labels), query[12 : end + 5]
        self.asked[name] += 1
        failure, record = self.failure or ("" if name in self.addresses else "nx"), b""
        if failure == "timeout":
            return b""
        if not failure and question.endswith(struct.pack("!HH", 1, 1)):  # Type A, class IN.
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4)
            record += socket.inet_aton(self.addresses[name])
        flags = 0x8180 | DNS_ERROR_CODES.get(failure, 0)
        return query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, 0) + question + record

    def wait_for_lookups(self, name: str) -> None:
        """Wait for more queries than HAProxy sends before it gives up a lookup of `name`."""
        before = self.asked[name]
        wait_for(lambda: self.asked[name] > before + 16, what=f"further queries for {name}")


class Site:
    """Three servers that greet with their address, three nodes, and a DNS server."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack, self._directory = stack, directory
        self.dns = NameServer(stack)
        self.port = processes.free_port()
        self.states = ["leaderless"] * 3
        self.primary = ""
        self.locations: dict[str, Location] = {}
        """Where the nodes find the servers."""
        self.asked: Counter[int] = Counter()
        self.question: dict[str, str] = {}
        self.delayed: dict[str, str] = {}
        """The headers of an old answer, which a node in the state `late` sends."""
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
                    while request := self.request.recv(4096).decode():
                        self.wfile.write(site.answer(site.nodes.index(_address(self.request)), request))

        self._server_handler = Server
        self.servers = [self.add_server("127.0.0.1", 0) for _ in range(3)]
        self.nodes = [_serve(stack, ThreadingTCPServer(("127.0.0.1", 0), Node)) for _ in range(3)]

    def add_server(self, host: str, port: int) -> str:
        return _serve(self._stack, ThreadingTCPServer((host, port), self._server_handler))

    def start_haproxy(self, hosts: Sequence[str] = ("127.0.0.1",) * 3, hold: str = "24d") -> None:
        """Start HAProxy with one of `hosts` for each pair of a server and a node.

        `hold` replaces the time for which the file keeps an address while DNS fails. HAProxy's default for that time is
        cut to 1 ms, so that a test notices if the file lacks a setting.
        """
        text = (installations.REPOSITORY / "conf/haproxy.cfg").read_text()
        text = text.replace("2727", str(processes.free_port())).replace(" 24d\n", f" {hold}\n")
        text = text.replace("bind 127.0.0.1:3306", f"bind 127.0.0.1:{self.port}")
        text = text.replace("timeout check 32s", "timeout check 2s").replace("stop-after 30s", "stop-after 1s")
        dns = [f"nameserver test {self.dns.address}", "timeout resolve 50ms", "timeout retry 50ms"]
        dns += [f"hold {failure} 1ms" for failure in DNS_FAILURES]
        text = text.replace("parse-resolv-conf", "\n  ".join(dns))
        for number, (host, server, node) in enumerate(zip(hosts, self.servers, self.nodes, strict=True), 1):
            text = text.replace(f"db{number}.example.com:3306", f"{host}:{_port(server)}")
            text = text.replace(f"n{number}.example.com:2728", f"{host}:{_port(node)}")
        self.file = self._directory / "haproxy.cfg"
        file, log = self.file, self._directory / "haproxy.log"
        file.write_text(text)
        # With no attempts, the system's resolver reads /etc/hosts but asks no DNS server.
        environment = {"RES_OPTIONS": "attempts:0"}
        command = [*installations.haproxy(), "-db", "-f", str(file)]
        self.process = process = processes.start(command, log=log, environment=environment)
        self._stack.callback(processes.kill, process)
        wait_for(lambda: self.asked, what="a first check", explain=lambda: processes.tail(log))

    def name_primary(self, host: str, server: str) -> None:
        """Let the nodes name `server` as the primary under `host`, and wait until it is in use."""
        self.primary, self.states = f"{host}:{_port(server)}", ["knows"] * 3
        wait_for(lambda: self.reached() == server, what=f"a session at {server}")

    def locate(self, name: str, ip: str) -> None:
        """Let the nodes find a server at `ip`, and wait until HAProxy has heard of it."""
        self.locations = {**self.locations, name: Location((ip,))}
        wait_for(lambda: re.search(f"{name}=~?{ip}", self.question["book"]), what=f"{name} in the book")

    def answer(self, node: int, request: str) -> bytes:
        self.asked[node] += 1
        state, url = self.states[node], urlsplit(request.split()[1])
        servers = url.path.removeprefix("/primary/")
        self.question = query = dict(parse_qsl(url.query, keep_blank_values=True), servers=servers)
        if state == "frozen":
            return b""
        if state == "leaderless":
            return b"HTTP/1.1 503 \r\ncontent-length: 0\r\n\r\n"
        verdict = None if state == "unsure" else Verdict(self.primary, locations=self.locations)
        listed = {each: each for each in servers.split(",")}
        found = choose_answer(verdict, listed, query["known"], None if state == "released" else read_follower(query))
        headers = build_answer_headers(known=query["known"], turn=int(query["turn"]), answer=found)
        head = "".join(f"{name}: {value}\r\n" for name, value in (self.delayed if state == "late" else headers).items())
        return f"HTTP/1.1 200 \r\n{head}content-length: 0\r\n\r\n".encode()

    def keep(self, *states: str) -> None:
        """Keep the nodes in these states for more checks than it takes to drop a server."""
        self.states, before = list(states), self.asked[0]
        wait_for(lambda: self.asked[0] > before + 12, what="further checks")

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port), timeout=60)

    def reached(self) -> str:
        with self.connect() as connection:
            return _received(connection)


def _address(of: socket.socket) -> str:
    host, port = of.getsockname()
    return f"{host}:{port}"


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])


def _received(connection: socket.socket) -> str:
    with suppress(ConnectionResetError):
        return connection.recv(100).decode()
    return ""


def _serve(stack: ExitStack, server: TCPServer) -> str:
    stack.enter_context(server)
    threading.Thread(target=server.serve_forever, args=(0.02,)).start()
    stack.callback(server.shutdown)
    return _address(server.socket)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def test_haproxy_keeps_the_current_primary_until_a_node_reports_a_new_primary(site: Site) -> None:
    site.start_haproxy()
    assert not site.reached(), "at its start HAProxy takes the replicas for up"
    site.keep("leaderless", "unsure", "unsure")
    assert not site.reached()
    for doubt, server in (("unsure", site.servers[1]), ("leaderless", site.servers[2])):
        site.primary, site.states = server, ["leaderless", "frozen", "knows"]
        assert wait_for(site.reached, what="a primary") == server
        with site.connect() as session:
            assert _received(session) == server
            site.keep("leaderless", "frozen", doubt)
            session.sendall(b"x")
            assert _received(session) == "x" and site.reached() == server
            site.primary, site.states[2] = "nobody", "knows"
            assert not _received(session)
    site.keep("leaderless", "frozen", "frozen")
    assert not site.reached(), "a dropped server stays out"


def test_haproxy_ignores_a_delayed_answer_even_if_the_primary_has_changed_back(site: Site) -> None:
    first, second, _ = site.servers
    site.start_haproxy()
    for server in (first, second, first):
        site.name_primary("127.0.0.1", server)
    with site.connect() as session:
        assert _received(session) == first
        site.delayed = build_answer_headers(known=first, turn=1, answer=Answer(second))
        site.keep("late", "leaderless", "leaderless")
        session.sendall(b"x")
        assert _received(session) == "x" and site.reached() == first
    lists = {"servers": ",".join(site.servers), "nodes": ",".join(site.nodes)}
    assert site.question.items() >= {"known": first, "turn": "3", "name": socket.gethostname(), **lists}.items()


def test_haproxy_ends_the_sessions_that_it_no_longer_checks_after_a_reload(site: Site) -> None:
    site.start_haproxy()
    site.name_primary("127.0.0.1", site.servers[0])
    with site.connect() as session:
        assert _received(session) == site.servers[0]
        site.process.send_signal(signal.SIGUSR1)
        assert not _received(session)


def test_haproxy_starts_with_unknown_names_and_uses_them_once_they_resolve(site: Site) -> None:
    site.start_haproxy(["localhost", "late.test", "never.test"])
    site.name_primary("localhost", site.servers[0])
    site.primary = f"late.test:{_port(site.servers[1])}"
    wait_for(lambda: not site.reached(), what="the former primary to be dropped")
    assert not site.asked[1]
    site.dns.addresses["late.test"] = "127.0.0.1"
    site.name_primary("late.test", site.servers[1])
    wait_for(lambda: site.asked[1], what="a check of the node whose name now resolves")


def test_haproxy_follows_a_moved_primary_and_keeps_it_while_dns_fails(site: Site) -> None:
    """The old address still accepts connections, as it would if another server had taken it."""
    site.start_haproxy(["localhost"] * 3)
    site.name_primary("localhost", site.servers[1])
    moved = site.add_server("127.0.0.2", _port(site.servers[1]))
    site.dns.addresses["localhost"] = "127.0.0.2"
    site.name_primary("localhost", moved)
    with site.connect() as session:
        assert _received(session) == moved
        for failure in DNS_FAILURES:
            site.dns.failure = failure
            site.dns.wait_for_lookups("localhost")
            session.sendall(b"x")
            assert _received(session) == "x" and site.reached() == moved, failure
        site.primary = "nobody"
        assert not _received(session)


def test_haproxy_keeps_using_names_that_only_the_systems_resolver_knows(site: Site) -> None:
    """DNS denies the name for longer than HAProxy can hold an address."""
    site.start_haproxy(["localhost"] * 3, hold="1ms")
    site.name_primary("localhost", site.servers[0])
    with site.connect() as session:
        assert _received(session) == site.servers[0]
        site.dns.wait_for_lookups("localhost")
        session.sendall(b"x")
        assert _received(session) == "x"
        site.name_primary("localhost", site.servers[2])
        assert not _received(session)


def test_haproxy_follows_new_and_moved_servers_without_a_reload(site: Site) -> None:
    """The old address still accepts connections, as it would with the lost machine back."""
    first, second, _ = site.servers
    site.start_haproxy(["localhost"] * 3)
    site.name_primary("localhost", first)
    with site.connect() as session:
        assert _received(session) == first
        moved, new = site.add_server("127.0.0.2", _port(second)), site.add_server("127.0.0.4", 0)
        for server, ip in ((first, "127.0.0.1"), (second, "127.0.0.1"), (moved, "127.0.0.2")):
            site.locate(f"localhost:{_port(server)}", ip)
        site.locate(f"db4:{_port(new)}", "127.0.0.4")
        session.sendall(b"x")
        assert _received(session) == "x"
        site.primary = f"localhost:{_port(moved)}"
        assert not _received(session)
    assert wait_for(site.reached, what="the next primary") == moved
    for host, server in (("db4", new), ("localhost", moved), ("localhost", first)):
        with site.connect() as session:
            assert _received(session)
            site.name_primary(host, server)
            assert not _received(session)
        ip = server.partition(":")[0]
        wait_for(lambda ip=ip: site.question["dialled"].endswith(f"/{ip}"), what="the last session's address")


def test_haproxy_takes_the_nodes_address_for_a_name_that_it_cannot_resolve(site: Site) -> None:
    site.start_haproxy(["localhost", "never.test", "localhost"])
    site.locations = {f"never.test:{_port(site.servers[1])}": Location(("127.0.0.1",))}
    site.name_primary("never.test", site.servers[1])


def test_haproxy_uses_no_address_of_the_nodes_if_it_knows_the_servers_by_others(site: Site) -> None:
    """As behind NAT, where the nodes' addresses may be those of strangers."""
    first, second, _ = site.servers
    site.start_haproxy(["localhost"] * 3)
    strangers = [site.add_server("127.0.0.9", _port(each)) for each in (first, second)]
    site.locations = {
        f"localhost:{_port(e)}": Location((ip,)) for e, ip in ((first, "127.0.0.9"), (second, "127.0.0.8"))
    }
    site.name_primary("localhost", first)
    wait_for(lambda: site.question["book"].startswith("apart/"), what="the nodes to notice")
    site.locate(f"localhost:{_port(second)}", "127.0.0.9")
    site.name_primary("localhost", second)
    site.primary = unlisted = f"db4:{_port(strangers[0])}"
    site.locate(unlisted, "127.0.0.9")
    site.keep("knows", "knows", "knows")
    assert not site.reached()


def test_haproxy_works_with_nodes_that_tell_no_addresses(site: Site) -> None:
    site.start_haproxy()
    site.locations = {site.servers[0]: Location(("127.0.0.1",))}
    site.name_primary("127.0.0.1", site.servers[0])
    site.states = ["released"] * 3
    site.primary = site.servers[1]
    wait_for(lambda: site.reached() == site.servers[1], what="the next primary")


def test_a_second_haproxy_does_not_share_the_addresses(site: Site) -> None:
    site.start_haproxy()
    command = [*installations.haproxy(), "-db", "-f", str(site.file)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, env={"RES_OPTIONS": "attempts:0"})
    assert done.returncode == 1 and "cannot bind" in done.stderr, done
