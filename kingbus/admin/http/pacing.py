"""Limits the rate of the work that proxies cause, so that commits, Raft and the guards keep the event loop."""

import math
import select
import socket
from typing import Final

import trio

HANDSHAKE_GAP_SECONDS: Final = 0.008
"""A thousand waiting proxies need 80 handshakes a second."""
HANDSHAKE_BACKOFF_SECONDS_MAX: Final = 0.1
_USUAL_LATENESS_SECONDS: Final = 0.004
_BACKOFF_FACTOR: Final = 4
TLS_HANDSHAKE_RECORD_TYPE: Final = 0x16
_ACCEPTS_AT_ONCE: Final = 32
_HELLO_BYTES_MAX: Final = 4096
_HTTP_ALPN_ENTRY: Final = b"\x08http/1.1"


class Turnstile:
    """Lets one task pass every `gap` seconds. The callers limit their number and their wait.

    The newest goes first. In the order of arrival, an overload would make every answer too late, and every client
    would ask again. While the event loop is late, the gap grows by up to `backoff_max` seconds.
    """

    def __init__(self, gap: float, *, backoff_max: float = 0.0) -> None:
        self._backoff_max = backoff_max
        self._gap = gap
        self._opens_at = -math.inf
        self._is_taken = False
        self._waiting: dict[trio.Event, None] = {}

    async def wait_for_turn(self) -> None:
        called, arrived_at = trio.Event(), trio.current_time()
        try:
            if self._is_taken:
                self._waiting[called] = None
                await called.wait()
            self._is_taken = True
            if trio.current_time() < self._opens_at:
                await trio.sleep_until(self._opens_at)
            now = trio.current_time()
            late = now - max(self._opens_at, arrived_at) - _USUAL_LATENESS_SECONDS
            self._opens_at = now + self._gap + min(self._backoff_max, _BACKOFF_FACTOR * max(0.0, late))
        finally:
            if called in self._waiting:
                del self._waiting[called]
            elif self._waiting:
                self._waiting.popitem()[0].set()
            else:
                self._is_taken = False

    def give_back(self) -> None:
        """Let the next task pass at once, because the one that has just passed has nothing to do."""
        self._opens_at = trio.current_time()


class DrainingListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts many connections in one turn of the event loop, and drops abandoned handshakes at once.

    With one a turn, a busy node would fall behind the kernel's queue, and find only proxies that have given up and
    are asking again. The listener takes ownership of the socket.
    """

    def __init__(self, opened: socket.socket) -> None:
        opened.settimeout(0)
        self._socket = opened
        self._accepts_left = 0

    async def accept(self) -> trio.SocketStream:
        while True:
            if not self._accepts_left:
                await trio.lowlevel.wait_readable(self._socket)
                self._accepts_left = _ACCEPTS_AT_ONCE
            self._accepts_left -= 1
            try:
                accepted, _ = self._socket.accept()
            except BlockingIOError, ConnectionError:
                self._accepts_left = 0
                continue
            if not _is_abandoned(accepted):
                return trio.SocketStream(trio.socket.from_stdlib_socket(accepted))
            accepted.close()

    async def aclose(self) -> None:
        self._socket.close()
        await trio.lowlevel.checkpoint()


def _is_abandoned(accepted: socket.socket) -> bool:
    """Return whether the client has left. One that speaks plain HTTP may close its side, and still read the reply."""
    if not _is_closed_by_peer(accepted.fileno()):
        return False
    try:
        first = accepted.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError:
        return True
    return not first or first[0] == TLS_HANDSHAKE_RECORD_TYPE


def _is_closed_by_peer(descriptor: int) -> bool:
    closed = select.poll()
    closed.register(descriptor, select.POLLRDHUP)
    return bool(closed.poll(0))


class HandshakePacer:
    """Spaces out the TLS handshakes of a port.

    Prometheus, curl and HTTP libraries announce HTTP in their first message (ALPN), and HAProxy's checks do not. Each
    kind has its own queue, so that monitoring does not wait behind proxies.
    """

    def __init__(self) -> None:
        self._proxies = Turnstile(HANDSHAKE_GAP_SECONDS, backoff_max=HANDSHAKE_BACKOFF_SECONDS_MAX)
        self._others = Turnstile(HANDSHAKE_GAP_SECONDS)

    async def wait_for_turn(self, stream: trio.SocketStream) -> None:
        """Wait until the handshake may begin. Raises trio.BrokenResourceError if the client has given up by then."""
        hello = await stream.socket.recv(_HELLO_BYTES_MAX, socket.MSG_PEEK)
        turnstile = self._others if _HTTP_ALPN_ENTRY in hello else self._proxies
        await turnstile.wait_for_turn()
        if _is_closed_by_peer(stream.socket.fileno()):
            turnstile.give_back()
            raise trio.BrokenResourceError("the client has disconnected")
