"""Clients that say odd, half or no things: each visit follows from a seed and its number.

What they send is bounded and changes nothing where it is understood after all.
"""

import contextlib
import socket
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random

from kingbus.base.pb import peer_pb2
from kingbus.transport.codec import PROTOCOL, FrameType, encode_frame

PATIENCE_SECONDS = 0.5
"""For an answer; many are owed none."""

_PATHS = (b"/", b"/status", b"/metrics", b"/ready", b"/binlog/files", b"/nowhere", b"*", b"/%ff%00", b"")
_FIELDS = (
    b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: bKdPyn3u98cTfZJSh4TNeQ==\r\n",
    b"Connection: Upgrade\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA\r\n",
    b"Expect: 100-continue\r\n",
    b"Transfer-Encoding: chunked\r\n",
    b"Content-Length: 7\r\n",
    b"Content-Length: -1\r\n",
    b"Authorization: Bearer \x1b[2J\r\n",
    b"Origin: http://elsewhere.example\r\n",
    b"Connection: close\r\n",
    b" folded: x\r\n",
    b"X: " + b"y" * 70_000 + b"\r\n",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """Of one node on loopback."""

    admin: int
    metrics: int
    peers: int
    replicas: int


class OddClients:
    """See the module; `visit` may be called from several threads."""

    def __init__(self, ports: Ports, *, seed: int) -> None:
        """Nobody is visited yet."""
        self._seed = seed
        self._kinds: Sequence[tuple[int, Callable[[Random], bytes]]] = (
            (ports.admin, _http),
            (ports.metrics, _http),
            (ports.peers, _peer),
            (ports.replicas, _mysql),
        )

    def visit(self, number: int) -> None:
        """One connection from its beginning to its end."""
        draw = Random(f"{self._seed}/{number}")
        port, say = draw.choice(self._kinds)
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_SECONDS) as connection,
        ):
            if draw.random() < 0.3:
                connection.recv(4096)  # where a greeting comes first
            data = _spoilt(draw, say(draw))
            cut = draw.randrange(len(data) + 1)
            connection.sendall(data[:cut])
            connection.sendall(data[cut:])
            match draw.randrange(4):
                case 0:  # gone at once, with a reset
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                case 1:
                    connection.shutdown(socket.SHUT_WR)
                    while connection.recv(65536):
                        pass
                case 2:
                    connection.recv(65536)


def _spoilt(draw: Random, data: bytes) -> bytes:
    """As it is, cut off, with bytes changed, or with more behind it."""
    match draw.randrange(6):
        case 0:
            return data[: draw.randrange(len(data) + 1)]
        case 1:
            changed = bytearray(data)
            for _ in range(draw.randrange(1, 5)):
                if changed:
                    changed[draw.randrange(len(changed))] = draw.randrange(256)
            return bytes(changed)
        case 2:
            return data + draw.randbytes(draw.randrange(200))
        case _:
            return data


def _http(draw: Random) -> bytes:
    # What would change something comes with a body that is no JSON, to routes that need one.
    changes = draw.random() < 0.3
    method = draw.choice(
        (b"POST", b"PUT", b"DELETE") if changes else (b"GET", b"HEAD", b"OPTIONS", b"PRI", b"\x16\x03")
    )
    path = b"/members" if changes else draw.choice(_PATHS)
    version = draw.choice((b"HTTP/1.1", b"HTTP/1.1", b"HTTP/1.0", b"HTTP/2.0", b"HTTP/9", b""))
    fields = b"".join(draw.sample(_FIELDS, draw.randrange(4)))
    request = method + b" " + path + b" " + version + b"\r\nHost: 127.0.0.1\r\n" + fields + b"\r\n"
    return (request + draw.choice((b"", b'{"name":', b"\x81\x80\0\0\0\0", b"ffffffff\r\nx"))) * draw.choice(
        (1, 1, 1, 5)
    )


def _mysql(draw: Random) -> bytes:
    name = draw.choice((b"repl", b"\x1b]0;x\x07", b"n" * 300, b""))
    capabilities = draw.choice((0x000AA285, 0x00BFF7DF, 0x00000800, draw.getrandbits(32)))
    answer = struct.pack("<IIB", capabilities, draw.getrandbits(32), draw.randrange(256))
    answer += b"\0" * 23 + name + b"\0" + bytes((draw.randrange(256),)) + draw.randbytes(20)
    answer += draw.choice((b"", b"mysql_native_password\0", b"\xfe" + b"\xff" * 8, b"\xfc\x10\x00\x05abc"))
    length = draw.choice((len(answer), len(answer), len(answer) + 9, 0xFFFFFF, 0))
    return length.to_bytes(3, "little") + bytes((draw.choice((1, 1, 0, 7)),)) + answer


def _peer(draw: Random) -> bytes:
    hello = peer_pb2.Hello(
        protocol=draw.choice((PROTOCOL, PROTOCOL, 0, 99)),
        cluster_id=draw.choice((0, 0, draw.getrandbits(64))),
        sender=draw.choice((0, draw.getrandbits(64))),
        lane=draw.choice(("call", "call", "append", "urgent", "\x1b[2J")),
        version="v" * draw.choice((3, 5000)),
        peer_urls=["http://127.0.0.1:1"] * draw.choice((0, 1, 40)),
    )
    call = peer_pb2.Call(
        method=draw.choice(("health", "cluster", "retention", "admin", "\x1b[2J")),
        body=draw.choice((b"", b"{", b"[" * 5000, draw.randbytes(50))),
    )
    frames = [encode_frame(FrameType.HELLO, hello), encode_frame(FrameType.CALL, call)]
    return b"".join(draw.choices(frames, k=draw.randrange(4)) if draw.random() < 0.3 else frames)
