"""A server on loopback that asks every client for its password, and keeps what it gets."""

import contextlib
import functools
import socket
import ssl
import tempfile
import threading
from itertools import cycle
from pathlib import Path
from typing import Self

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from kingbus.mysql.protocol.constants import SERVER_CAPABILITIES, Capability
from kingbus.mysql.protocol.messages import InitialHandshakePacket, encode_auth_switch
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.servers.wire.driver import SSL_REQUEST_BYTES
from tests.support.certificates import certificate

WAYS = (
    "caching_sha2_password",
    "sha256_password",
    "switch to caching_sha2_password",
    "switch to sha256_password",
    "switch to mysql_clear_password",
    "switch to dialog",
)
"""The plugin of the greeting, or the one that the server changes to."""
_SALT = b"s" * 20
_DENIED = b"\xff\x15\x04#28000Access denied"


@functools.cache
def _key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(public_exponent=65537, key_size=2048)


@functools.cache
def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.TemporaryDirectory() as directory:
        context.load_cert_chain(*certificate(Path(directory)))
    return context


class _Client:
    def __init__(self, connected: socket.socket, received: list[bytes]) -> None:
        self.socket = connected
        self._received = received
        self._number = 0

    def send(self, payload: bytes) -> None:
        self.socket.sendall(frame_payload_as_packets(payload, self._number)[0])

    def ask(self, payload: bytes) -> bytes:
        self.send(payload)
        return self.read()

    def read(self) -> bytes:
        header = self._exactly(4)
        self._number = header[3] + 1
        self._received.append(self._exactly(int.from_bytes(header[:3], "little")))
        return self._received[-1]

    def _exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := self.socket.recv(count - len(data))):
                raise ConnectionResetError
            data += more
        return data


class PasswordCollector:
    """Refuses each login in the end. `connections` counts the clients."""

    def __init__(self, way: str = WAYS[0], *, tls: bool = False) -> None:
        self._way, self._tls = way, tls
        self._received: list[bytes] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self.connections = 0
        self.port: int = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()

    def has(self, password: str) -> bool:
        """Whether it has learned this password."""
        return any(password.encode() in each for each in self._received)

    def _serve(self) -> None:
        while True:
            try:
                client = _Client(self._listener.accept()[0], self._received)
            except OSError:
                return
            self.connections += 1
            client.socket.settimeout(10)
            with contextlib.suppress(OSError):
                self._collect(client)
            client.socket.close()

    def _collect(self, client: _Client) -> None:
        switches, _, plugin = self._way.rpartition(" ")
        offered = SERVER_CAPABILITIES & ~Capability.SSL
        greeting = InitialHandshakePacket(
            server_version="8.4.0",
            thread_id=1,
            salt=_SALT,
            capabilities=offered | Capability.SSL if self._tls else offered,
            auth_plugin="mysql_native_password" if switches else plugin,
        )
        is_encrypted = len(client.ask(greeting.encode())) == SSL_REQUEST_BYTES
        if is_encrypted:
            client.socket = _context().wrap_socket(client.socket, server_side=True)
            client.read()
        if plugin == "dialog":
            client.ask(b"\xfedialog\0\4Password: ")
        elif switches:
            client.ask(encode_auth_switch(plugin, _SALT))
        if plugin == "caching_sha2_password":
            client.ask(b"\1\4")  # full authentication
        if "sha2" in plugin and not is_encrypted:
            self._ask_under_key(client)
        client.send(_DENIED)

    def _ask_under_key(self, client: _Client) -> None:
        form = serialization.PublicFormat.SubjectPublicKeyInfo
        public = _key().public_key().public_bytes(serialization.Encoding.PEM, form)
        sha1 = hashes.SHA1()
        masked = _key().decrypt(client.ask(b"\1" + public), padding.OAEP(padding.MGF1(sha1), sha1, None))
        self._received.append(bytes(a ^ b for a, b in zip(masked, cycle(_SALT))))
