"""Crowds of proxies before a site that `kingbus setup` has built: real HAProxies, or simulated ones."""

import itertools
import re
import ssl
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pymysql
import trio

from kingbus.base.net.open_files import raise_open_files_limit
from tests.support import installations, processes
from tests.support.servers import MySQLServer

CountPrimaries = Callable[[], Counter[str]]
"""Counts the proxies by the server to which they lead."""


def listed(folder: Path, what: str) -> str:
    """Return the SERVERS or the NODES of a site's haproxy.cfg."""
    (found,) = re.findall(rf"setenv KINGBUS_{what} (\S+)", (folder / "haproxy.cfg").read_text())
    return str(found)


@contextmanager
def real_proxies(folder: Path, count: int, any_server: MySQLServer) -> Iterator[CountPrimaries]:
    """Start HAProxies with the site's file, in which only the two ports are changed."""

    def reached(port: int) -> str:
        with suppress(pymysql.err.OperationalError), any_server.connect(host="127.0.0.1", port=port) as connection:
            cursor = connection.cursor()
            cursor.execute("SELECT @@port")
            return f"{any_server.host}:{cursor.fetchall()[0][0]}"
        return ""

    ports = [processes.free_port() for _ in range(count)]
    with ExitStack() as stack:
        for port in ports:
            text = re.sub(r"(?<=[ :])2727\b", str(processes.free_port()), (folder / "haproxy.cfg").read_text())
            file = folder.parent / f"haproxy{port}.cfg"
            file.write_text(text.replace("bind 127.0.0.1:3306\n", f"bind 127.0.0.1:{port}\n"))
            command = [*installations.haproxy(), "-db", "-f", str(file)]
            stack.callback(processes.kill, processes.start(command, log=file.with_suffix(".log")))
        yield lambda: Counter(map(reached, ports))


@dataclass
class _SimulatedProxy:
    """Follows the rules of `backend relay` in conf/haproxy.cfg, with one line for each node.

    All share a thread, and so a limit on `handshakes`. Without it, the thread would answer each node too late.
    They also resume each other's TLS `sessions`, where HAProxy resumes its own.
    """

    target: str
    context: ssl.SSLContext
    handshakes: trio.Semaphore
    sessions: dict[str, ssl.SSLSession]
    primary: str = ""
    turn: str = "0"
    in_line: trio.Lock = field(default_factory=trio.Lock)
    """Lets every proxy reach one node before any reaches its second."""

    async def keep_asking(self, node: str) -> None:
        while True:
            headers: dict[str, str] = {}
            with suppress(OSError, trio.TooSlowError, trio.BrokenResourceError):
                headers = await self._ask(node)
            if f"/{self.turn}:{self.primary}/" in headers.get("kingbus-valid", ""):
                self.turn, self.primary = headers["kingbus-turn"], headers["kingbus-primary"]
                await trio.sleep(1)
            else:
                await trio.sleep(0.1)

    async def _ask(self, node: str) -> dict[str, str]:
        host, port = node.split(":")
        with trio.socket.socket() as plain:
            async with self.in_line, self.handshakes:
                await plain.connect((host, int(port)))
                stream = trio.SSLStream(trio.SocketStream(plain), self.context, server_hostname=host)
                if node in self.sessions:
                    stream.session = self.sessions[node]
                request = f"GET {self.target}&known={self.primary}&turn={self.turn} HTTP/1.0\r\n\r\n"
                await stream.send_all(request.encode())
            with trio.fail_after(32):
                head = (await stream.receive_some()).decode()
            if node not in self.sessions and stream.session is not None:
                self.sessions[node] = stream.session
            return dict(re.findall(r"(kingbus-\w+): (\S*)", head))


@contextmanager
def simulated_proxies(folder: Path, count: int) -> Iterator[CountPrimaries]:
    """Start proxies that ask the nodes over TLS, but pass no connection on."""
    raise_open_files_limit()
    context, stop = ssl.create_default_context(cafile=folder / "ca.pem"), threading.Event()
    servers, nodes = listed(folder, "SERVERS"), listed(folder, "NODES")
    handshakes = trio.Semaphore(100)
    sessions: dict[str, ssl.SSLSession] = {}
    proxies = [
        _SimulatedProxy(f"/primary/{servers}?name=app{n}&nodes={nodes}", context, handshakes, sessions)
        for n in range(count)
    ]

    async def run() -> None:
        async with trio.open_nursery() as nursery:
            for proxy, order in zip(proxies, itertools.cycle(itertools.permutations(nodes.split(",")))):
                for node in order:
                    nursery.start_soon(proxy.keep_asking, node)
            await trio.to_thread.run_sync(stop.wait, abandon_on_cancel=True)
            nursery.cancel_scope.cancel()

    thread = threading.Thread(target=trio.run, args=(run,))
    thread.start()
    try:
        yield lambda: Counter(proxy.primary for proxy in proxies)
    finally:
        stop.set()
        thread.join()
